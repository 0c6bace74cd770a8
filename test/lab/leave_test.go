//go:build room

package labtest

import (
	"fmt"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab"
)

// MustMove waits until the guest runs on node and is at rest there.
func (g *guest) MustMove(node string, within time.Duration) {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("guest %d is started on %s", g.id, node), within, func() error {
		st, err := g.HA()
		if err == nil && (st.Node != node || st.Status != "started") {
			err = fmt.Errorf("%s on %s: %s", st.Status, st.Node, st.Reason)
		}
		return err
	})
	g.MustBe("running", node, patience)
}

func TestARebootUnderThePolicyMigrateRestartsNoGuest(t *testing.T) { rebootByMigration(open(t)) }

// rebootByMigration reboots n2 in order and demands that its guest leaves and comes back without a restart. It returns how long that took.
func rebootByMigration(r *room) time.Duration {
	t := r.t
	r.Must("n1", "ha options --shutdown-policy migrate")
	t.Cleanup(func() { r.Must("n1", "ha options --shutdown-policy conditional") })
	g := r.Guest(100).On("n2").Protected()
	boot, l, epoch := g.MustAnswer(patience).BootID, g.Ledger(), r.epoch("n2")
	began := time.Now()
	res, err := r.Power(t.Context(), "n2", lab.PowerReboot)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("n2 went down %v after the command, and is up after %v", res.CutAt.Sub(began).Round(time.Millisecond), time.Since(began).Round(time.Millisecond))
	if res.CutAt.IsZero() {
		t.Fatal("n2 never went down")
	}
	r.AllWell()
	g.MustMove("n2", patience)
	home := time.Since(began)
	t.Logf("the guest is home %v after the command", home.Round(time.Millisecond))
	if now := g.MustAnswer(patience).BootID; now != boot {
		t.Error("the guest was restarted")
	}
	if now := r.epoch("n2"); now != epoch {
		t.Errorf("n2 was cut off: epoch %d, before %d", now, epoch)
	}
	l.MustBeWhole()
	return home
}

// A shutdown by the policy conditional is a failover that waits for nobody's lease.
func TestAShutdownFailsOverWithoutWaitingForTheLease(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n2").Protected()
	boot, l := g.MustAnswer(patience).BootID, g.Ledger()
	since := time.Now()
	res, err := r.Power(t.Context(), "n2", lab.PowerShutdown)
	if err != nil {
		t.Fatal(err)
	}
	g.MustStartElsewhere("n2", res.CutAt)
	r.mustBeFenced("n2", since, "it stopped cleanly")
	if now := g.MustAnswer(patience).BootID; now == boot {
		t.Error("the guest was not restarted")
	}
	l.MustGoOn(patience)
	l.MustBeWhole()
}
