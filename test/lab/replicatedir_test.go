//go:build room

package labtest

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/replicate"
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

	r.Sauh("n3", "ha remove "+g.id.SID())
	r.Must("n3", "replication remove 149-0 --force")
	r.Must("n3", "vm stop 149")
	r.Must("n3", "vm destroy 149")
}

func TestAFirstSyncResumesAfterEachKindOfInterruption(t *testing.T) {
	r := open(t)
	r.ownStorage()
	g := r.Guest(149).On("n1")
	r.Must("n1", "vm disk move 149 virtio0 --delete --storage own --format raw")
	const images = "/var/lib/sauh/own/images/149/"
	// mib is the space that files on a node take.
	mib := func(node, pattern string) (n int64) {
		_, _ = fmt.Sscan(r.Shell(node, "du -cm "+images+pattern+" 2>/dev/null | tail -1"), &n) // 0 without files
		return n
	}
	l := g.Ledger()
	size := mib("n1", "vm-*")
	r.Must("n3", "replication add 149 --to n2 --rate 2 --schedule "+notSoon())
	arrived := int64(0)
	for _, interrupt := range []func(){
		func() { r.Must("n1", "vm set 149 --name interrupted") },
		func() { r.Signal("n2", agentUnit, syscall.SIGKILL) },
		func() { r.Signal("n1", agentUnit, syscall.SIGKILL) },
		func() {
			r.Cut("n2")
			r.Throughout(30*time.Second, "the link is down", nil)
			r.Plug("n2")
		},
		func() { r.Must("n3", "replication set 149-0 --rate 1000") }, // for the next attempt
	} {
		r.Eventually("more of the disk has arrived", patience, func() error {
			now := mib("n2", "partial.*")
			if now > 0 && now < arrived { // du misses the file while a checkpoint renames it
				t.Fatalf("of %d MiB on the target, %d are left", arrived, now)
			}
			if now < arrived+size/8 {
				return fmt.Errorf("%d of %d MiB", now, size)
			}
			arrived = now
			return nil
		})
		interrupt()
	}
	r.Must("n1", "vm set 149 --name finished")
	if s := r.SyncedAfter("149-0", 0); s.Bytes > size<<20*2/3 {
		t.Errorf("the last attempt sent %d bytes of %d MiB", s.Bytes, size)
	}
	l.MustBeWhole()
	r.Must("n1", "vm suspend 149")
	r.SyncNow("n3", "149-0")
	sum := "md5sum <" + images + "vm-149-disk-0.raw"
	if here, there := r.Shell("n1", sum), r.Shell("n2", sum); here != there {
		t.Error("the replica differs from the disk")
	}

	r.Must("n3", "replication remove 149-0")
	r.Must("n3", "vm stop 149")
	r.Must("n3", "vm destroy 149")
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
	lost, span := l.MustBeWholeUntil(replicate.Moment(f.Snapshot))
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
