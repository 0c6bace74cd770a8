//go:build room && (breaks || measure)

package labtest

import "testing"

// The node's part of Ceph is cut off with its guest.
func TestCutOwnersOnCephNeverWriteAgain(t *testing.T) {
	r := open(t)
	r.startCeph()
	r.Must("n1", "ha fence set ceph blocklist storages=fast")
	r.Rehearsed()
	g := r.Guest(158).On("n1")
	r.Must("n1", "vm disk move 158 virtio0 --delete --storage fast")
	for owner := ""; owner != "n3"; {
		owner = map[string]string{"": "n2", "n2": "n3"}[owner]
		g.On(owner).Protected().cutOff()
	}
	r.Must("n1", "ha remove vm:158")
	r.Must("n1", "vm disk move 158 virtio0 --delete --storage nas")
}

// Here the owner has its own disk, which goes on until its lease is over. It is not the guest's any more.
func TestCutOwnersOnZFSNeverWriteAgain(t *testing.T) {
	r := open(t)
	r.startZFS("n1")
	r.startZFS("n2")
	r.Must("n3", "storage add zfspool tank --pool tank --nodes n1,n2")
	g := r.Guest(147).On("n1")
	r.Must("n1", "vm disk move 147 virtio0 --delete --storage tank")
	if err := r.API("n3").AddReplication(r.ctx(patience), "147-0", map[string]string{"target": "n2", "schedule": "every 10s"}); err != nil {
		t.Fatal(err)
	}
	first := r.SyncedAfter("147-0", 0)
	g.Protected()
	l := g.Ledger()
	r.SyncedAfter("147-0", r.SyncedAfter("147-0", first.Sync).Sync)
	if f := g.cutFromItsCopy(l); len(f.Kept) != 1 || f.Kept[0].Bytes <= 0 {
		t.Errorf("n1 keeps %+v", f.Kept)
	}
}
