//go:build lab

package labtest

import (
	"fmt"
	"testing"
	"time"
)

// survivesOutage checks that n3 and its guest are unaffected by a short outage. disconnect unplugs n3's cables and
// waits.
func (r *testLab) survivesOutage(disconnect func()) {
	t := r.t
	g := r.Guest(100).On("n3").WithHA()
	before, boot, epoch := g.QEMU(), g.MustRespond(waitTimeout).BootID, r.epoch("n3")
	l, since := g.StartWriteVerifier(), time.Now()
	disconnect()
	plugged := r.Plug("n3")
	r.Eventually("n3 renews its lease and its guest runs", waitTimeout, func() error {
		if err := r.checkHealthAt("n1"); err != nil {
			return err
		}
		row, err := g.FindAt("n1")
		if err == nil && (row.Frozen || row.Status != "running") {
			err = fmt.Errorf("%+v", row)
		}
		return err
	})
	st := g.MustRespond(waitTimeout)
	t.Logf("the cluster recovered %v after the cables were plugged in", time.Since(plugged).Round(time.Millisecond))
	if st.BootID != boot {
		t.Errorf("the guest rebooted")
	}
	if ps := g.Processes(since); len(ps) != 1 || ps[0].pid != before.pid || ps[0].node != "n3" {
		t.Errorf("the guest's process changed from %v to %v", before, ps)
	}
	if now := r.epoch("n3"); now != epoch {
		t.Errorf("n3 was fenced: epoch %d, previously %d", now, epoch)
	}
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

func TestOnlyAnOutageLongerThanTheLeaseTriggersRecovery(t *testing.T) {
	r := open(t)
	r.survivesOutage(func() { r.managerLogged(r.Unplug("n3"), "n3 was unresponsive") })
	r.AwaitHealthy()

	g := r.Guest(100)
	before, boot, epoch := g.QEMU(), g.MustRespond(waitTimeout).BootID, r.epoch("n3")
	l := g.StartWriteVerifier()
	since := r.Unplug("n3")
	g.MustStartElsewhere("n3", since)
	r.MustBeFencedByLease("n3", since)
	after := g.MustRespond(waitTimeout)
	t.Logf("the guest responds %v after the partition", time.Since(since).Round(time.Millisecond))
	l.MustProgress(waitTimeout)
	plugged := r.Plug("n3")
	r.AwaitHealthy()
	t.Logf("the cluster recovered %v after the cables were plugged in", time.Since(plugged).Round(time.Millisecond))
	if after.BootID == boot {
		t.Error("the guest responds with the old boot ID")
	}
	if now := r.epoch("n3"); now != epoch+1 {
		t.Errorf("n3 has epoch %d, want %d", now, epoch+1)
	}
	g.MustHaveRecoveredOnce(since, before)
	l.MustBeIntact()
}

// epoch returns a node's epoch, which counts how often it was fenced.
func (r *testLab) epoch(node string) uint64 {
	r.t.Helper()
	for _, n := range r.Cluster("n1").Nodes {
		if n.Name == node {
			return n.Epoch
		}
	}
	r.t.Fatalf("no node %s", node)
	return 0
}
