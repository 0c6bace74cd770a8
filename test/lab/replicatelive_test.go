//go:build room

package labtest

import (
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/replicate"
	"sauh.dev/sauh/internal/api"
)

// The guest itself refuses to go on with disks of different moments.
func TestAGuestWithSeveralImagesGoesOnFromOneMomentOfAll(t *testing.T) {
	r := open(t)
	r.ownStorage()
	g := r.Guest(157)
	g.twin, g.params = true, map[string]string{"virtio1": "own:1,format=raw", "tpmstate0": "own:1,version=v2.0"}
	g.On("n1")
	r.Must("n1", "vm disk move 157 virtio0 --delete --storage own")
	if err := r.API("n3").AddReplication(r.ctx(patience), "157-0", map[string]string{"target": "n2", "schedule": "every 2s"}); err != nil {
		t.Fatal(err)
	}
	first := r.SyncedAfter("157-0", 0)
	if len(first.Volumes) != 3 {
		t.Errorf("%q are copied", first.Volumes)
	}
	g.Protected()
	l := g.Ledger()
	r.SyncedAfter("157-0", r.SyncedAfter("157-0", first.Sync).Sync)

	r.PowerOff("n1")
	_, _ = l.running.Stop()
	f := r.failedOver("n3", g, patience, func(api.Failover) bool { return true })
	g.MustBe("running", "n2", patience)
	g.MustAnswer(patience)
	lost, span := l.MustBeWholeUntil(replicate.Moment(f.Snapshot))
	t.Logf("%d records of the last %.1f s are lost; Sauh says %.1f s", lost, span.Seconds(), f.Lost)
	r.PowerOn("n1")
	r.TurnedTo("157-0", "n2", "n1")
	r.Sauh("n3", "ha remove vm:157")
	r.Must("n3", "replication remove 157-0 --force")
	r.Must("n3", "vm stop 157")
	r.Must("n3", "vm destroy 157")
}
