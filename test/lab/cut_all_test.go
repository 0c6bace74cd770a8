//go:build room && (breaks || measure)

package labtest

import "testing"

// cutOff unplugs the node of a protected guest until another has taken the guest over. Nothing that was on its way may arrive when the cables are back.
func (g *guest) cutOff() {
	r := g.r
	r.t.Helper()
	old, l := g.QEMU(), g.Ledger()
	since := r.Cut(old.node)
	g.MustStartElsewhere(old.node, since)
	g.MustAnswer(patience)
	l.MustGoOn(patience)
	r.Plug(old.node)
	r.AllWell()
	l.MustGoOn(patience)
	g.MustBeRidOf(old)
	l.MustBeWhole()
}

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

// The server accepts every write that arrives, so only the guard's block of the old QEMU's sockets protects the disk.
func TestCutOwnersOnNFSNeverWriteAgain(t *testing.T) {
	r := open(t)
	st := r.Cluster("n1")
	owner := r.otherThan(st.Manager, st.Leader)
	r.startNFS(st.Leader, "")
	g := r.Guest(159).On(owner)
	r.Must("n1", "vm disk move 159 virtio0 --delete --storage vms")
	g.Protected().losesPath("2049")
	g.On(owner).Protected().cutOff()
	g.On(owner).Protected().mustSendNothingAfterTakeover("2049")
	r.Must("n1", "ha remove vm:159")
	r.Must("n1", "vm disk move 159 virtio0 --delete --storage nas")
}

// The guard cannot block what the kernel writes to a mounted storage, so it resets the node.
func TestCutOwnersOnAMountWithLateWritesAreResetBeforeTheTakeover(t *testing.T) {
	r := open(t)
	r.Must("n1", "storage set nas --late-writes yes")
	g := r.Guest(100).On("n2").Protected()
	g.cutOff()
	resets, successor := r.Node("n2").Resets, g.QEMU()
	if len(resets) != 1 || !resets[0].At.Before(successor.started) {
		t.Errorf("got the resets %+v, want one before %v started", resets, &successor)
	}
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
	r.endReplicated(g)
}
