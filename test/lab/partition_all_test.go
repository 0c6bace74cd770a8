//go:build lab && (breaks || measure)

package labtest

import "testing"

// The partition also isolates the node's Ceph daemons.
func TestPartitionedOwnersOnCephNeverWriteAgain(t *testing.T) {
	r := open(t)
	r.startCeph()
	r.Must("n1", "ha fence set ceph blocklist storages=fast")
	r.AwaitFenceTests()
	g := r.Guest(158).On("n1")
	r.Must("n1", "vm disk move 158 virtio0 --delete --storage fast")
	for owner := ""; owner != "n3"; {
		owner = map[string]string{"": "n2", "n2": "n3"}[owner]
		g.On(owner).WithHA().isolateUntilRecovered()
	}
	r.Must("n1", "ha remove vm:158")
	r.Must("n1", "vm disk move 158 virtio0 --delete --storage nas")
}

// The old owner keeps writing to its local disk until its lease expires, but that disk no longer belongs to the guest.
func TestPartitionedOwnersOnZFSNeverWriteAgain(t *testing.T) {
	r := open(t)
	r.startZFS("n1")
	r.startZFS("n2")
	r.Must("n3", "storage add zfspool tank --pool tank --nodes n1,n2")
	g := r.Guest(147).On("n1")
	r.Must("n1", "vm disk move 147 virtio0 --delete --storage tank")
	if err := r.API("n3").AddReplication(r.ctx(waitTimeout), "147-0", map[string]string{
		"target": "n2", "schedule": "every 10s",
	}); err != nil {
		t.Fatal(err)
	}
	first := r.SyncedAfter("147-0", 0)
	g.WithHA()
	l := g.StartWriteVerifier()
	r.SyncedAfter("147-0", r.SyncedAfter("147-0", first.Sync).Sync)
	if f := g.partitionFromReplica(l); len(f.Kept) != 1 || f.Kept[0].Bytes <= 0 {
		t.Errorf("n1 keeps %+v", f.Kept)
	}
}
