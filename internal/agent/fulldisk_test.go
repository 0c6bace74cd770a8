package agent_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/cluster/store/hybrid"
	"sauh.dev/sauh/internal/testutil"
)

// fillDisk restarts the agent with its etcd data on a file system that has too little space. Calling free frees the
// space.
func (n *loopbackNode) fillDisk() (free func()) {
	n.stop()
	dir, saved := n.opts.Paths.StoreData(), filepath.Join(n.t.TempDir(), "store")
	testutil.Must(n.t, os.CopyFS(saved, os.DirFS(dir)))
	testutil.Must(n.t, syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=30m,mode=700"))
	n.t.Cleanup(func() { n.stop(); testutil.Must(n.t, syscall.Unmount(dir, syscall.MNT_DETACH)) })
	testutil.Must(n.t, os.CopyFS(dir, os.DirFS(saved)))
	n.start()
	return func() { testutil.Must(n.t, syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_REMOUNT, "size=200m")) }
}

func TestAVoterWithAFullDiskIsReportedAndCanLoseItsVote(t *testing.T) {
	testutil.Slow(t, "waits for the store to allow three changes of its members")
	if !inOwnNamespaces(t) {
		return
	}
	n1, n2, n3 := newLoopbackNode(t, 1), newLoopbackNode(t, 2), newLoopbackNode(t, 3)
	n1.create()
	n2.join(n1)
	n3.join(n1)
	id := n3.member().Store.MemberID()
	awaitRecord := func(what string, votes int, suspended bool) {
		testutil.Eventually(t, what, func() bool {
			record := testutil.Value(n1.member().Roster.Node("n3"))(t)
			return record.Votes == votes && record.Suspended == suspended
		})
	}
	free := n3.fillDisk()
	awaitRecord("n3 reports its stopped member", 1, true)
	n3.mustWrite()

	testutil.Eventually(t, "n3 loses its vote", func() bool {
		return n1.member().Store.RemoveMember(t.Context(), id) == nil
	})
	free()
	awaitRecord("n3 is an ordinary client", 0, false)
	n3.mustWrite()
	if !hybrid.IsClient(n3.opts.Paths.StoreData()) {
		t.Error("n3 would start its removed member again")
	}
}
