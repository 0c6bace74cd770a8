package snapsync_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const disk = "tank:a"

func withSnapshots() *nodes {
	n := newNodes()
	n.snapshots = func() []string { return []string{"s1", "s2", "s3"} }
	return n
}

func (n *nodes) take(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		testutil.Must(t, n.local.Snapshot(t.Context(), disk, name))
	}
}

// syncAndExpect runs a cycle and checks the replica's snapshots, in which "rep" is the cycle's own.
func (n *nodes) syncAndExpect(t *testing.T, full int, want string) {
	t.Helper()
	testutil.Must(t, n.cycle(t, disk))
	var got []string
	for _, m := range n.remote.volumes[disk].Marks {
		if !slices.Contains(n.local.volumes[disk].Marks, m) {
			t.Errorf("the replica has %v, which the source lacks", m)
		}
		if snapsync.IsJobSnapshot(m.Snapshot) {
			m.Snapshot = "rep"
		}
		got = append(got, m.Snapshot)
	}
	if strings.Join(got, " ") != want || n.fullSyncs() != full {
		t.Errorf("the replica has %q, want %q after %d full syncs: %q", got, want, full, n.log)
	}
}

func TestAReplicaFollowsTheGuestsSnapshots(t *testing.T) {
	n := withSnapshots()
	n.take(t, "s1", "hourly")
	n.syncAndExpect(t, 1, "s1 rep")
	n.take(t, "s2", "s3")
	n.syncAndExpect(t, 0, "s1 s2 s3 rep")
	testutil.Must(t, n.local.DeleteSnapshot(t.Context(), disk, "s1"))
	testutil.Must(t, n.local.DeleteSnapshot(t.Context(), disk, "s2"))
	n.take(t, "s1")
	n.syncAndExpect(t, 0, "s3 s1 rep")
	if n.invalidated != 0 {
		t.Error("the replica was invalidated although it always had a sync")
	}
}

func TestAnInterruptedCycleContinuesAfterTheLastSnapshotThatArrived(t *testing.T) {
	for _, resumable := range []bool{false, true} {
		n := withSnapshots()
		n.syncAndExpect(t, 1, "rep")
		n.take(t, "s1", "s2")
		n.failAt, n.after, n.partial = disk, 1, resumable
		if err := n.cycle(t, disk); err == nil {
			t.Fatal("the interruption was not noticed")
		}
		if _, err := n.receiver().Common(t.Context(), "100-0", []string{disk}); err != nil {
			t.Errorf("the previous sync is not usable: %v", err)
		}
		n.failAt = ""
		n.syncAndExpect(t, 0, "s1 s2 rep")
	}
}

func TestATransferIsNotResumedOverAnotherProgramsSnapshot(t *testing.T) {
	n := withSnapshots()
	n.syncAndExpect(t, 1, "rep")
	n.take(t, "s1")
	n.failAt, n.after, n.partial = disk, 1, true
	if err := n.cycle(t, disk); err == nil {
		t.Fatal("the interruption was not noticed")
	}
	testutil.Must(t, n.remote.Snapshot(t.Context(), disk, "hourly"))
	n.failAt = ""
	n.syncAndExpect(t, 0, "s1 rep")
}

func TestASyncAfterARollbackStartsFromThatSnapshot(t *testing.T) {
	n := withSnapshots()
	n.take(t, "s1", "s2")
	n.syncAndExpect(t, 1, "s1 s2 rep")
	n.local.volumes[disk] = storage.Lineage{Marks: n.local.volumes[disk].Marks[:1]}
	n.syncAndExpect(t, 0, "s1 rep")
	if n.invalidated != 1 {
		t.Errorf("the replica lost its last sync, and was invalidated %d times", n.invalidated)
	}
}

func TestOnlyAMigrationSendsSnapshotsOlderThanTheLastSync(t *testing.T) {
	n := newNodes() // the replica is of an earlier release
	n.take(t, "s1")
	n.syncAndExpect(t, 1, "rep")
	n.snapshots = withSnapshots().snapshots
	n.syncAndExpect(t, 0, "rep")
	n.complete = true
	n.syncAndExpect(t, 1, "s1 rep")
	n.syncAndExpect(t, 0, "s1 rep")
	if n.invalidated != 1 {
		t.Errorf("the replica lost its last sync once, and was invalidated %d times", n.invalidated)
	}
}

func TestAMigrationRefusesASnapshotThatCannotBeReplicated(t *testing.T) {
	n := withSnapshots()
	n.local.volumes[disk] = storage.Lineage{Marks: []storage.Mark{{Snapshot: "s1"}}}
	n.syncAndExpect(t, 1, "rep")
	n.complete = true
	if err := n.cycle(t, disk); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("got %v", err)
	}
}
