//go:build lab

package labtest

import (
	"fmt"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab"
)

// AwaitMigration waits until the guest runs on node and its migration has finished.
func (g *guest) AwaitMigration(node string, within time.Duration) {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("guest %d is started on %s", g.id, node), within, func() error {
		st, err := g.HA()
		if err == nil && (st.Node != node || st.Status != "started") {
			err = fmt.Errorf("%s on %s: %s", st.Status, st.Node, st.Reason)
		}
		return err
	})
	g.MustBe("running", node, waitTimeout)
}

// The node must not be fenced, which would show as a higher epoch.
func TestARebootUnderThePolicyMigrateRestartsNoGuest(t *testing.T) { rebootByMigration(open(t)) }

// rebootByMigration reboots n2 cleanly and checks that its guest migrates away and back without a restart. It returns
// the duration.
func rebootByMigration(r *testLab) time.Duration {
	t := r.t
	r.Must("n1", "ha options --shutdown-policy migrate")
	t.Cleanup(func() { r.Must("n1", "ha options --shutdown-policy conditional") })
	g := r.Guest(100).On("n2").WithHA()
	boot, l, epoch := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier(), r.epoch("n2")
	began := time.Now()
	res, err := r.Power(t.Context(), "n2", lab.PowerReboot)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("n2 went down %v after the command, and is up after %v", res.CutAt.Sub(began).Round(time.Millisecond),
		time.Since(began).Round(time.Millisecond))
	if res.CutAt.IsZero() {
		t.Fatal("n2 never went down")
	}
	r.AwaitHealthy()
	g.AwaitMigration("n2", waitTimeout)
	returnedAfter := time.Since(began)
	t.Logf("the guest is back on its node %v after the command", returnedAfter.Round(time.Millisecond))
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("the guest was restarted")
	}
	if now := r.epoch("n2"); now != epoch {
		t.Errorf("n2 was fenced: epoch %d, previously %d", now, epoch)
	}
	l.MustBeIntact()
	return returnedAfter
}

// Under the policy "conditional", a shutdown fails over without waiting for the lease.
func TestAShutdownFailsOverWithoutWaitingForTheLease(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n2").WithHA()
	boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	since := time.Now()
	res, err := r.Power(t.Context(), "n2", lab.PowerShutdown)
	if err != nil {
		t.Fatal(err)
	}
	g.MustStartElsewhere("n2", res.CutAt)
	r.mustBeFenced("n2", since, "it stopped cleanly")
	if now := g.MustRespond(waitTimeout).BootID; now == boot {
		t.Error("the guest was not restarted")
	}
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}
