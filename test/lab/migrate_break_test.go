//go:build room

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

// blow strikes a migration from n1 to n2 in one of its phases.
type blow struct {
	phase string
	fault string
}

// breaks are the faults, by name. Each lets the migration go on that is held in its phase as soon as it has struck, or leaves that to strike.
func breaks() map[string]func(m *migration) {
	return map[string]func(m *migration){
		"the source's QEMU dies":  func(m *migration) { m.signal(m.from, syscall.SIGKILL) },
		"the target's QEMU dies":  func(m *migration) { m.signal(m.to, syscall.SIGKILL) },
		"the source's agent dies": func(m *migration) { m.r.Signal(m.from, agentUnit, syscall.SIGKILL) },
		"the target's agent dies": func(m *migration) { m.r.Signal(m.to, agentUnit, syscall.SIGKILL) },
		"the cluster network is cut": func(m *migration) {
			m.r.CutNetwork(m.to, lab.Cluster)
			m.letGo()
			m.r.Throughout(cutTime, "", nil)
			m.r.Plug(m.to)
		},
		"the user cancels": func(m *migration) {
			if err := m.r.API(m.from).CancelTask(m.r.ctx(patience), m.upid); err != nil {
				m.r.t.Log(err) // it may have ended
			}
		},
		"the target's memory is full": func(m *migration) { m.fillMemory() },
		"the target's QEMU is refused memory": func(m *migration) {
			allow := m.refuseMemory()
			m.letGo()
			m.r.Throughout(5*time.Second, "", nil)
			allow()
		},
	}
}

// cutTime is longer than a guest may stand still for a network that is silent.
const cutTime = 8 * time.Second

// signal reaches all QEMUs that the guest has on a node.
func (m *migration) signal(node string, sig syscall.Signal) {
	m.r.t.Helper()
	for _, pid := range m.qemus(node) {
		m.r.t.Logf("%s: %s to QEMU %d on %s", clock(), sig, pid, node)
		if err := syscall.Kill(pid, sig); err != nil {
			m.r.t.Fatal(err)
		}
	}
}

// strike makes one blow and demands that the guest runs at one place afterwards, with everything that it was told was written.
func (b blow) strike(t *testing.T) {
	r := open(t)
	g := b.ready(r.Guest(101).On("n1"))
	boot, l := g.MustAnswer(patience).BootID, g.Ledger()
	m := b.catch(g)
	breaks()[b.fault](m)
	m.letGo()
	r.AgentsAnswer(m.from, m.to)
	begin := time.Now()
	if b.phase == "disks" {
		g.mustBeWithItsDisk()
	}
	node := g.MustSettle()
	t.Logf("the guest is on %s %v after the blow", node, time.Since(begin).Round(time.Millisecond))
	l.MustGoOn(patience)
	t.Logf("it has started anew: %v", g.MustAnswer(patience).BootID != boot)
	g.Dirty(0)
	r.AllWell()
	g.MustOnlyBeOn(node)
	l.MustBeWhole()
}

// ready has a guest be as its migration needs it: with a disk that only its node has, or protected, because both does not go together.
func (b blow) ready(g *guest) *guest {
	if b.phase != "disks" {
		return g.Protected()
	}
	g.r.ownStorage()
	g.r.Must("n1", "vm disk move 101 virtio0 --delete --storage own")
	return g
}

// mustBeWithItsDisk demands that a guest is on the only node that has a disk of it. Nobody but its user starts it again if its QEMU died.
func (g *guest) mustBeWithItsDisk() {
	g.r.t.Helper()
	g.r.Eventually("the guest has one disk, where it is", patience, func() error {
		row, err := g.Find()
		if err != nil {
			return err
		}
		for _, n := range g.r.names {
			left := g.r.Shell(n, fmt.Sprintf("ls -A /var/lib/sauh/own/images/%d 2>/dev/null || true", g.id))
			if (left != "") != (n == row.Node) || strings.Contains(left, "\n") {
				return fmt.Errorf("the guest is on %s, and %s has %q", row.Node, n, left)
			}
		}
		if len(g.r.sampler.alive(g.id)) == 0 {
			_, _ = g.r.API(row.Node).StartGuest(g.r.ctx(patience), row.Node, g.id)
			return fmt.Errorf("it is off on %s", row.Node)
		}
		return nil
	})
}

// Begin starts a migration and does not wait for it.
func (g *guest) Begin(from string, how api.MigrateRequest) *migration {
	g.r.t.Helper()
	upid, err := g.r.API("n3").Migrate(g.r.ctx(patience), from, g.id, how)
	if err != nil {
		g.r.t.Fatal(err)
	}
	return &migration{r: g.r, g: g, upid: upid, from: from, to: how.Target}
}

func (b blow) String() string { return fmt.Sprintf("%s/%s", b.phase, b.fault) }

// A few of all blows; `make test-full AREA=migrate-break` strikes each.
func TestAGuestSurvivesBlowsToItsMigration(t *testing.T) {
	overlap(t)
	for _, b := range []blow{
		{"precopy", "the source's QEMU dies"},
		{"postcopy", "the source's agent dies"},
	} {
		t.Run(b.String(), b.strike)
	}
}

// A guest that writes faster than the network carries it arrives all the same, without booting anew.
func TestAGuestThatWritesTooFastArrivesByPostcopy(t *testing.T) {
	r := open(t)
	g := r.Guest(101).On("n1")
	boot, l := g.MustAnswer(patience).BootID, g.Ledger()
	g.Dirty(busy)
	const limit, pause = 40000, 50 * time.Millisecond
	// Uncompressed a round lasts for a second.
	alone := g.Begin("n1", api.MigrateRequest{Target: "n2", Online: true, BandwidthKiB: limit, Downtime: pause, Convergence: "none", Compression: "none"})
	alone.progress(func(p model.MigrationProgress) bool { return p.Round >= 4 }) // each sends as much again: by copying alone it never arrives
	if err := r.API("n3").CancelTask(r.ctx(patience), alone.upid); err != nil {
		t.Fatal(err)
	}
	g.MustSettle()
	g.MustOnlyBeOn("n1")
	e, since := g.Echo(), time.Now()
	out := r.Must("n3", fmt.Sprintf("vm migrate 101 --to n2 --online --convergence postcopy --bwlimit %d --downtime %s", limit, pause)).out
	r.Record("downtime", longestGap(e, since))
	t.Log(out)
	l.MustGoOn(patience)
	g.MustAnswer(patience)
	g.Dirty(0)
	g.MustOnlyBeOn("n2")
	if now := g.MustAnswer(patience).BootID; now != boot {
		t.Error("the guest booted again")
	}
	l.MustBeWhole()
}

// With both networks at once a cut one costs neither the migration nor the guest's connections.
func TestAMoveOverBothNetworksOutlivesACutOne(t *testing.T) {
	r := open(t)
	g := r.Guest(101).On("n1")
	boot, l := g.MustAnswer(patience).BootID, g.Ledger()
	g.Dirty(busy)
	m := g.Begin("n1", api.MigrateRequest{Target: "n2", Online: true, BandwidthKiB: slow, Multipath: "1", Downtime: 300 * time.Millisecond})
	var seen int64
	m.progress(func(p model.MigrationProgress) bool {
		seen = p.TransferredBytes
		return p.Phase == "precopy" && seen > 0
	})
	r.CutNetwork("n2", lab.Cluster)
	cut := time.Now()
	m.progress(func(p model.MigrationProgress) bool { return p.TransferredBytes > seen+1<<20 })
	r.Record("copy resumed", time.Since(cut))
	g.Dirty(0)
	if err := r.API("n3").WaitTask(r.ctx(patience), m.upid, nil, nil); err != nil {
		t.Fatal(err)
	}
	l.MustGoOn(patience)
	r.Plug("n2")
	g.MustOnlyBeOn("n2")
	if now := g.MustAnswer(patience).BootID; now != boot {
		t.Error("the guest booted again")
	}
	l.MustBeWhole()
}
