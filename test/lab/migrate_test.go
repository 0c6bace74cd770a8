//go:build lab

package labtest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
)

func TestLiveMigration(t *testing.T) {
	r := open(t)
	g := r.Guest(101).On("n1")
	boot, e, l := g.MustRespond(waitTimeout).BootID, g.Echo(), g.StartWriteVerifier()
	for _, to := range []string{"n2", "n3", "n1"} {
		since, from := time.Now(), g.QEMU().node
		out := r.Must("n2", fmt.Sprintf("vm migrate 101 --to %s --online", to)).out
		if !strings.Contains(out, "migrated from node "+from+" to node "+to) || !strings.Contains(out, "transferred") {
			t.Errorf("vm migrate prints:\n%s", out)
		}
		l.MustProgress(waitTimeout)
		r.Record("downtime", longestGap(e, since))
		g.MustOnlyBeOn(to)
	}
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("the guest rebooted")
	}
	l.MustBeIntact()
}

func TestInterruptedMigrationLeavesGuestOnExactlyOneNode(t *testing.T) {
	r := open(t)
	for _, c := range []struct {
		name   string
		inject func(m *migration) // while the memory is being copied
		stays  bool               // the guest must be on the source afterwards
	}{
		{"cancel", func(m *migration) {
			if err := m.r.API("n1").CancelTask(m.r.ctx(waitTimeout), m.upid); err != nil {
				m.r.t.Error(err)
			}
		}, true},
		{"the target's QEMU dies", func(m *migration) { m.signal(m.to, syscall.SIGKILL) }, true},
		{"the source's agent dies", func(m *migration) { m.r.Signal("n1", agentUnit, syscall.SIGKILL) }, false},
		{"the target's agent dies", func(m *migration) { m.r.Signal("n2", agentUnit, syscall.SIGKILL) }, false},
	} {
		r.step(c.name, func() {
			t, g := r.t, r.Guest(101).On("n1").WithHA()
			boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
			m := migrationFault{"precopy", c.name}.hold(g)
			c.inject(m)
			m.resume()
			r.AwaitAgents("n1", "n2")
			node := g.MustStabilize()
			if c.stays && node != "n1" {
				t.Errorf("the guest is on %s", node)
			}
			l.MustProgress(waitTimeout)
			g.Dirty(0)
			g.MustOnlyBeOn(node)
			if now := g.MustRespond(waitTimeout).BootID; now != boot {
				t.Error("the guest rebooted")
			}
			l.MustBeIntact()
			r.AwaitHealthy()
		})
	}
}

// busyDirtyRate is a dirty rate in MiB/s beyond what the guest can reach, so that pre-copy needs several rounds.
const busyDirtyRate = 4000

// migration is a migration in progress.
type migration struct {
	r    *testLab
	g    *guest
	upid string
	from string
	to   string
}

// progress waits for a matching progress report.
func (m *migration) progress(fits func(model.Progress) bool) model.Task {
	m.r.t.Helper()
	last, ok := m.awaitProgressOrEnd(fits)
	if !ok {
		m.r.t.Fatalf("the migration was not observed in progress: %+v", last)
	}
	return last
}

// MustStabilize waits until the guest runs on exactly one node, responds, and has no migration in progress. It returns
// the node.
func (g *guest) MustStabilize() (node string) {
	g.r.t.Helper()
	g.r.Eventually("the guest is on exactly one node", waitTimeout, func() error {
		ps := g.r.sampler.alive(g.id)
		if len(ps) != 1 {
			return fmt.Errorf("%d processes: %v", len(ps), ps)
		}
		row, err := g.Find()
		if err != nil {
			return err
		}
		if node = row.Node; node != ps[0].node || row.Status != "running" || row.QMPStatus != "running" {
			return fmt.Errorf("it is listed as %+v, and its process is on %s", row, ps[0].node)
		}
		_, err = g.Stats()
		return err
	})
	return node
}

// MustOnlyBeOn checks that nothing of the guest is left on any other node, and that no migration of it is recorded.
func (g *guest) MustOnlyBeOn(node string) {
	g.r.t.Helper()
	for _, n := range g.r.names {
		if g.r.Node(n).Power != lab.StateOn {
			continue
		}
		g.r.Eventually("nothing is left on "+n, waitTimeout, func() error {
			left := g.leftOn(n)
			if strings.Contains(left, ".move") || n != node && left != "" || n == node && left == "" {
				return fmt.Errorf("%s has %q", n, left)
			}
			return nil
		})
	}
	// A leftover migration record would block the next migration.
	if err := g.checkMigratable(node); err != nil {
		g.r.t.Errorf("guest %d cannot be modified: %v", g.id, err)
	}
}

// leftOn lists the guest's cgroup, files and network device on a node. It ignores the serial log and the lock file,
// which are never removed.
func (g *guest) leftOn(node string) string {
	g.r.t.Helper()
	return g.r.Shell(node,
		fmt.Sprintf("ls -d /sys/fs/cgroup/sauh/guests/%[1]d /run/sauh/qemu/%[1]d.* /sys/class/net/tap%[1]d* "+
			"2>/dev/null"+
			` | grep -v -e '\.log$' -e '\.lock$' || true`, g.id))
}

// checkMigratable requests a change that is refused while a migration is recorded.
func (g *guest) checkMigratable(node string) error {
	cfg, err := g.r.API(node).GuestConfig(g.r.ctx(waitTimeout), node, g.id, false)
	if err != nil {
		return err
	}
	if lock := cfg.Values["lock"]; lock != "" {
		return errors.New("locked: " + lock)
	}
	return g.r.API(node).SetGuestConfig(g.r.ctx(waitTimeout), node, g.id, map[string]string{"description": "moved"},
		nil, cfg.Digest)
}

func TestImpossibleMigrationIsRefusedAndChangesNothing(t *testing.T) {
	r := open(t)
	g := r.Guest(101).On("n1")
	r.Shell("n1", "ip link add vmbr7 type bridge && ip link set vmbr7 up")
	r.Must("n1", "vm create 119 --name bridged --memory 64 --net0 virtio,bridge=vmbr7")
	before, config := g.QEMU(), r.Must("n1", "vm config 101").out
	r.Refused("n2", "vm migrate 101 --to n1 --online", "guest 101 is already on node n1")
	r.Refused("n2", "vm migrate 101 --to n9 --online", "n9", "does not exist", "n1, n2, n3")
	r.Refused("n2", "vm migrate 101 --to n2", "running", "online")
	r.Refused("n2", "vm migrate 199 --to n2", "199", "does not exist")
	r.Refused("n2", "vm migrate 101", "--to")
	r.Refused("n2", "vm migrate 119 --to n2", "vmbr7", "does not exist", "n2")
	// losing the etcd leader would cause a no-quorum error instead
	target := r.otherThan("n1", r.Cluster("n1").Leader)
	from := r.otherThan("n1", target)
	r.PowerOff(target)
	r.Refused(from, "vm migrate 101 --online --to "+target, target)
	r.Eventually(target+" is reported offline", waitTimeout, func() error {
		for _, n := range r.Cluster("n1").Nodes {
			if n.Name == target && n.Online {
				return errors.New("it is shown online")
			}
		}
		return nil
	})
	r.Record("migration refused", r.Refused(from, "vm migrate 101 --online --to "+target, target+" is not online").took)
	if now := g.QEMU(); now.pid != before.pid {
		t.Errorf("the guest's process changed from %v to %v", &before, &now)
	}
	if now := r.Must("n1", "vm config 101").out; now != config {
		t.Errorf("the configuration changed from\n%sto\n%s", config, now)
	}
	g.MustOnlyBeOn("n1")
}

// Migrate migrates the guest and waits for the task.
func (g *guest) Migrate(from, to string, online bool) {
	g.r.t.Helper()
	g.task(func(ctx context.Context, c *client.Client) (string, error) {
		return c.MigrateGuest(ctx, from, g.id, to, online)
	})
}
