//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/api"
)

func TestGuestOnDirectoryStorageFailsOverToItsReplica(t *testing.T) {
	r := open(t)
	r.ownStorage()
	g := r.Guest(149).On("n1")
	boot := g.MustRespond(waitTimeout).BootID
	r.Must("n1", "vm disk move 149 virtio0 --delete --storage own --format qcow2")
	l := g.StartWriteVerifier()
	if err := r.API("n3").AddReplication(r.ctx(waitTimeout), "149-0", map[string]string{
		"target": "n2", "schedule": "every 5s",
	}); err != nil {
		t.Fatal(err)
	}
	first := r.SyncedAfter("149-0", 0)
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	next := r.SyncedAfter("149-0", r.SyncedAfter("149-0", first.Sync).Sync)
	if next.Bytes*4 > first.Bytes {
		t.Errorf("a later sync sent %d bytes, and the first %d", next.Bytes, first.Bytes)
	}
	l.MustProgress(waitTimeout)
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("the guest rebooted")
	}
	g.WithHA()
	r.SyncedAfter("149-0", next.Sync)

	f := g.partitionFromReplica(l)
	if len(f.Kept) != 1 || !strings.HasPrefix(f.Kept[0].Volume, "own:149/vm-149-lost-") {
		t.Fatalf("n1 keeps %+v", f.Kept)
	}
	remedy := "storage free " + f.Kept[0].Volume + " --node n1"
	if out := r.Sauh("n3", "doctor --json").out; !strings.Contains(out, "'sauh "+remedy+"'") {
		t.Errorf("the doctor does not list the set-aside disk:\n%s", out)
	}
	r.Must("n3", remedy)
	r.SyncNow("n3", "149-0")
}

// partitionFromReplica isolates n1, which runs a writing HA guest that is replicated to n2. The guest keeps writing
// there until the lease expires, so n1 returns with a diverged disk.
func (g *guest) partitionFromReplica(l *writeVerifier) (f api.Failover) {
	r := g.r
	r.t.Helper()
	r.Unplug("n1")
	_, _ = l.running.Stop()
	f = r.awaitFailover("n3", g, waitTimeout, func(api.Failover) bool { return true })
	r.Eventually("the guest runs on n2", waitTimeout, func() error { // n1 has only its stale view
		row, err := g.FindAt("n3")
		if err == nil && (row.Node != "n2" || row.Status != "running") {
			err = fmt.Errorf("it is %s on %s", row.Status, row.Node)
		}
		return err
	})
	g.MustRespond(waitTimeout)
	lost, span := l.MustBeIntactUntil(snapsync.SnapshotTime(f.Snapshot))
	r.t.Logf("%d records of the last %.1f s are lost; Sauh reports %.1f s", lost, span.Seconds(), f.Lost)

	after := g.StartWriteVerifier()
	r.Plug("n1")
	f = r.awaitFailover("n3", g, waitTimeout, func(f api.Failover) bool { return f.Settled })
	r.AwaitReversed(g.id.String()+"-0", "n2", "n1")
	r.t.Log(r.Must("n3", "replication list").out)
	after.MustBeIntact()
	g.MustOnlyBeOn("n2")
	return f
}
