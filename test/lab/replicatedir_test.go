//go:build room

package labtest

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/api"
)

func TestAGuestWithAnImageInADirectoryGoesOnFromItsCopy(t *testing.T) {
	r := open(t)
	r.ownStorage()
	g := r.Guest(149).On("n1")
	boot := g.MustAnswer(patience).BootID
	r.Must("n1", "vm disk move 149 virtio0 --delete --storage own --format qcow2")
	l := g.Ledger()
	if err := r.API("n3").AddReplication(r.ctx(patience), "149-0", map[string]string{"target": "n2", "schedule": "every 5s"}); err != nil {
		t.Fatal(err)
	}
	first := r.SyncedAfter("149-0", 0)
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	next := r.SyncedAfter("149-0", r.SyncedAfter("149-0", first.Sync).Sync)
	if next.Bytes*4 > first.Bytes {
		t.Errorf("a later cycle sent %d bytes, and the first %d", next.Bytes, first.Bytes)
	}
	l.MustGoOn(patience)
	if now := g.MustAnswer(patience).BootID; now != boot {
		t.Error("the guest booted again")
	}
	g.Protected()
	r.SyncedAfter("149-0", next.Sync)

	f := g.cutFromItsCopy(l)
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

// cutFromItsCopy cuts off n1, where a protected guest runs that is replicated to n2 and writes a ledger: it lives on, writes until its lease is over, and comes back with a disk of its own.
func (g *guest) cutFromItsCopy(l *ledger) (f api.Failover) {
	r := g.r
	r.t.Helper()
	r.Cut("n1")
	_, _ = l.running.Stop()
	f = r.failedOver("n3", g, patience, func(api.Failover) bool { return true })
	r.Eventually("it runs on n2", patience, func() error { // n1 says what it knew when it was cut off
		row, err := g.FindAt("n3")
		if err == nil && (row.Node != "n2" || row.Status != "running") {
			err = fmt.Errorf("it is %s on %s", row.Status, row.Node)
		}
		return err
	})
	g.MustAnswer(patience)
	lost, span := l.MustBeWholeUntil(snapsync.SnapshotTime(f.Snapshot))
	r.t.Logf("%d records of the last %.1f s are lost; Sauh says %.1f s", lost, span.Seconds(), f.Lost)

	after := g.Ledger()
	r.Plug("n1")
	f = r.failedOver("n3", g, patience, func(f api.Failover) bool { return f.Settled })
	r.TurnedTo(g.id.String()+"-0", "n2", "n1")
	r.t.Log(r.Must("n3", "replication list").out)
	after.MustBeWhole()
	g.MustOnlyBeOn("n2")
	return f
}
