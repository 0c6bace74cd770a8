//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// If QEMU 10.0 encrypted these connections itself, a failure could crash the source.
func TestFailedEncryptedMigrationWithSeveralChannelsLeavesTheSourceRunning(t *testing.T) {
	const channels = 4
	r := open(t)
	g := r.Guest(101).On("n1")
	boot, pid, l := g.MustRespond(waitTimeout).BootID, g.QEMU().pid, g.StartWriteVerifier()
	mustBeUnharmed := func() {
		l.MustProgress(waitTimeout)
		r.Eventually("only the source's QEMU is left", waitTimeout, func() error {
			if pids, err := g.cgroup("n1").Procs(); !slices.Equal(pids, []int{pid}) {
				return errors.Join(fmt.Errorf("the guest has the processes %v, want %d", pids, pid), err)
			}
			return nil
		})
	}
	testutil.Must(t, g.get("/dirty?mib_per_s=4000&mib=48&random=true", new(any)))
	for name, inject := range map[string]func(m *migration){
		"the user cancels":        faultInjectors()["the user cancels"],
		"the target's QEMU dies":  faultInjectors()["the target's QEMU dies"],
		"the source's relay dies": func(m *migration) { m.killRelay(m.from) },
		"the target's relay dies": func(m *migration) { m.killRelay(m.to) },
	} {
		r.step(name, func() {
			m := g.Begin("n1", api.MigrateRequest{
				Target: "n2", Online: true, Channels: channels, Compression: "zstd", BandwidthKiB: slowBandwidth / 4,
			})
			m.progress(func(p model.Progress) bool { return p.Phase == "precopy" && p.TransferredBytes > 4<<20 })
			sockets := 0
			if m.eachConnection(func(int) { sockets++ }); sockets <= channels {
				r.t.Errorf("the source has %d sockets for %d channels", sockets, channels)
			}
			inject(m)
			if err := r.API("n1").WaitTask(r.ctx(waitTimeout), m.upid, nil, nil); err == nil {
				r.t.Fatal("the migration succeeded")
			}
			mustBeUnharmed()
			g.MustOnlyBeOn("n1")
		})
	}
	// QEMU waits for its relay, which waits for the target. The next agent (the per-node daemon) must free both.
	r.step("the source's agent dies while the target hangs in the switchover", func() {
		m := migrationFault{"switchover", "the source's agent dies"}.hold(g)
		r.Signal("n1", agentUnit, syscall.SIGKILL)
		mustBeUnharmed()
		m.resume()
		r.AwaitAgents("n1")
		g.MustOnlyBeOn("n1")
	})
	g.Dirty(0)
	g.Migrate("n1", "n2", true)
	if g.MustRespond(waitTimeout).BootID != boot {
		t.Error("the guest rebooted")
	}
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

// killRelay kills the guest's relay on a node, which must run as the guest's user.
func (m *migration) killRelay(node string) {
	t := m.r.t
	t.Helper()
	for _, pid := range testutil.Value(m.g.cgroup(node).Procs())(t) {
		if args, _ := sys.ProcessArgs(pid); !slices.Contains(args, "relay") {
			continue
		}
		var process syscall.Stat_t
		testutil.Must(t, syscall.Stat(fmt.Sprintf("/proc/%d", pid), &process))
		if process.Uid != m.g.id.User() {
			t.Errorf("the relay on %s runs as user %d", node, process.Uid)
		}
		testutil.Must(t, syscall.Kill(pid, syscall.SIGKILL))
		return
	}
	t.Fatalf("the guest has no relay on %s", node)
}
