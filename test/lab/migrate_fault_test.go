//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
)

// migrationFault is a fault in one phase of a migration from n1 to n2.
type migrationFault struct {
	phase string
	fault string
}

// faultInjectors returns the faults by name. One that needs the held migration to continue resumes it; otherwise inject
// does.
func faultInjectors() map[string]func(m *migration) {
	return map[string]func(m *migration){
		"the source's QEMU dies":  func(m *migration) { m.signal(m.from, syscall.SIGKILL) },
		"the target's QEMU dies":  func(m *migration) { m.signal(m.to, syscall.SIGKILL) },
		"the source's agent dies": func(m *migration) { m.r.Signal(m.from, agentUnit, syscall.SIGKILL) },
		"the target's agent dies": func(m *migration) { m.r.Signal(m.to, agentUnit, syscall.SIGKILL) },
		"the cluster network is cut": func(m *migration) {
			m.r.UnplugNetwork(m.to, lab.Cluster)
			m.resume()
			m.r.Throughout(partitionTime, "", nil)
			m.r.Plug(m.to)
		},
		"the user cancels": func(m *migration) {
			if err := m.r.API(m.from).CancelTask(m.r.ctx(waitTimeout), m.upid); err != nil {
				m.r.t.Log(err) // it may have ended
			}
		},
		"the target's memory is full": func(m *migration) { m.fillMemory() },
		"the target's QEMU is refused memory": func(m *migration) {
			allow := m.refuseMemory()
			m.resume()
			m.r.Throughout(5*time.Second, "", nil)
			allow()
		},
	}
}

// partitionTime exceeds the time for which a guest may stay paused because of an unresponsive network.
const partitionTime = 8 * time.Second

// signal sends a signal to all QEMUs of the guest on a node.
func (m *migration) signal(node string, sig syscall.Signal) {
	m.r.t.Helper()
	for _, pid := range m.qemus(node) {
		m.r.t.Logf("%s: %s to QEMU %d on %s", clock(), sig, pid, node)
		if err := syscall.Kill(pid, sig); err != nil {
			m.r.t.Fatal(err)
		}
	}
}

// inject injects the fault and checks that the guest then runs on exactly one node, with all acknowledged writes.
func (b migrationFault) inject(t *testing.T) {
	r := open(t)
	g := b.prepare(r.Guest(101).On("n1"))
	boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	m := b.hold(g)
	faultInjectors()[b.fault](m)
	m.resume()
	r.AwaitAgents(m.from, m.to)
	begin := time.Now()
	if b.phase == "disks" {
		g.mustBeWithItsDisk()
	}
	node := g.MustStabilize()
	t.Logf("the guest is on %s %v after the fault", node, time.Since(begin).Round(time.Millisecond))
	l.MustProgress(waitTimeout)
	t.Logf("the guest rebooted: %v", g.MustRespond(waitTimeout).BootID != boot)
	g.Dirty(0)
	r.AwaitHealthy()
	g.MustOnlyBeOn(node)
	l.MustBeIntact()
}

// prepare gives the guest a local disk for the phase "disks", and otherwise adds it to HA. The two are mutually
// exclusive.
func (b migrationFault) prepare(g *guest) *guest {
	if b.phase != "disks" {
		return g.WithHA()
	}
	g.r.ownStorage()
	g.r.Must("n1", "vm disk move 101 virtio0 --delete --storage own")
	return g
}

// mustBeWithItsDisk checks that the guest is on the only node that has its disk. It restarts a dead QEMU, since the
// guest is not HA-managed.
func (g *guest) mustBeWithItsDisk() {
	g.r.t.Helper()
	g.r.Eventually("only the guest's node has its disk", waitTimeout, func() error {
		row, err := g.Find()
		if err != nil {
			return err
		}
		for _, n := range g.r.names {
			left := g.r.Shell(n, fmt.Sprintf("ls -A /var/lib/vz/images/%d 2>/dev/null || true", g.id))
			if (left != "") != (n == row.Node) || strings.Contains(left, "\n") {
				return fmt.Errorf("the guest is on %s, and %s has %q", row.Node, n, left)
			}
		}
		if len(g.r.sampler.alive(g.id)) == 0 {
			_, _ = g.r.API(row.Node).StartGuest(g.r.ctx(waitTimeout), row.Node, g.id)
			return fmt.Errorf("it is stopped on %s", row.Node)
		}
		return nil
	})
}

// Begin starts a migration and does not wait for it.
func (g *guest) Begin(from string, req api.MigrateRequest) *migration {
	g.r.t.Helper()
	upid, err := g.r.API("n3").Migrate(g.r.ctx(waitTimeout), from, g.id, req)
	if err != nil {
		g.r.t.Fatal(err)
	}
	return &migration{r: g.r, g: g, upid: upid, from: from, to: req.Target}
}

func (b migrationFault) String() string { return fmt.Sprintf("%s/%s", b.phase, b.fault) }

// A sample of the faults; `make test-full AREA=migrate-break` injects all of them.
func TestGuestSurvivesMigrationFaults(t *testing.T) {
	overlap(t)
	for _, b := range []migrationFault{
		{"precopy", "the source's QEMU dies"},
		{"postcopy", "the source's agent dies"},
	} {
		t.Run(b.String(), b.inject)
	}
}

// A guest that dirties memory faster than the network can carry it still migrates, without a reboot.
func TestBusyGuestMigratesByPostcopy(t *testing.T) {
	r := open(t)
	g := r.Guest(101).On("n1")
	boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	g.Dirty(busyDirtyRate)
	const limit, pause = 40000, 50 * time.Millisecond
	// Without compression, a round takes a second.
	precopy := g.Begin("n1", api.MigrateRequest{
		Target: "n2", Online: true, BandwidthKiB: limit, Downtime: pause, Convergence: "none", Compression: "none",
	})
	// each round resends as much, so pre-copy never converges
	precopy.progress(func(p model.Progress) bool { return p.Round >= 4 })
	if err := r.API("n3").CancelTask(r.ctx(waitTimeout), precopy.upid); err != nil {
		t.Fatal(err)
	}
	g.MustStabilize()
	g.MustOnlyBeOn("n1")
	e, since := g.Echo(), time.Now()
	out := r.Must("n3", fmt.Sprintf("vm migrate 101 --to n2 --online --convergence postcopy --bwlimit %d --downtime %s",
		limit, pause)).out
	r.Record("downtime", longestGap(e, since))
	t.Log(out)
	l.MustProgress(waitTimeout)
	g.MustRespond(waitTimeout)
	g.Dirty(0)
	g.MustOnlyBeOn("n2")
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("the guest booted again")
	}
	l.MustBeIntact()
}

// A multipath migration and the guest's connections survive the loss of one network.
func TestMultipathMigrationSurvivesLossOfOneNetwork(t *testing.T) {
	r := open(t)
	g := r.Guest(101).On("n1")
	boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	g.Dirty(busyDirtyRate)
	m := g.Begin("n1", api.MigrateRequest{
		Target: "n2", Online: true, BandwidthKiB: slowBandwidth, Multipath: "1", Downtime: 300 * time.Millisecond,
	})
	var seen int64
	m.progress(func(p model.Progress) bool {
		seen = p.TransferredBytes
		return p.Phase == "precopy" && seen > 0
	})
	r.UnplugNetwork("n2", lab.Cluster)
	partitioned := time.Now()
	m.progress(func(p model.Progress) bool { return p.TransferredBytes > seen+1<<20 })
	r.Record("copy resumed", time.Since(partitioned))
	g.Dirty(0)
	if err := r.API("n3").WaitTask(r.ctx(waitTimeout), m.upid, nil, nil); err != nil {
		t.Fatal(err)
	}
	l.MustProgress(waitTimeout)
	r.Plug("n2")
	g.MustOnlyBeOn("n2")
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("the guest booted again")
	}
	l.MustBeIntact()
}
