package zfs

import (
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// failOver promotes the job's replica, sets the guest's old disk aside under another name, and reverses the job. It
// returns the set-aside volume.
func (j *job) failOver(at int64) string {
	j.t.Helper()
	f := model.Failover{At: at, Job: j.id, Volumes: []string{replicatedVolume}}
	f.Snapshot = testutil.Value(j.receiver().Adopt(j.t.Context(), j.id, f.Volumes))(j.t)
	j.source, j.target = j.target, j.source
	kept := testutil.Value(j.receiver().SetAside(j.t.Context(), f, false, j.t.Logf))(j.t)
	if len(kept) != 1 || kept[0].Bytes < units.MiB {
		j.t.Fatalf("set aside %+v, want one disk with at least 1 MiB of changes", kept)
	}
	return kept[0].Volume
}

func TestASetAsideDiskSharesItsBlocksWithTheReplica(t *testing.T) {
	j, ctx := newJob(t), t.Context()
	must(t, qemuIO(t, j.source, replicatedVolume, "write -P 1 0 8M"),
		j.source.Snapshot(ctx, replicatedVolume, "unreplicated"))
	j.wantSync(true, 1)
	j.write(2)
	kept := j.failOver(7)
	if c := testutil.Value(j.target.Capacity(ctx))(t); c.Used > 12*units.MiB {
		t.Errorf("8 MiB with 1 MiB of changes take %d bytes", c.Used)
	}
	j.wantReplicaPattern(1)
	j.snapshots = func() []string { return nil }
	j.write(3)
	j.wantSync(false, 3)
	if j.sent > 2*units.MiB || strings.Contains(j.log, "NOTE") {
		t.Errorf("the reverse sync sent %d bytes for 1 MiB\n%s", j.sent, j.log)
	}

	// Without the replica, the set-aside disk still has its data and its snapshots.
	must(t, j.target.Delete(ctx, replicatedVolume))
	must(t, qemuIO(t, j.target, kept, "read -P 2 0 1M"), qemuIO(t, j.target, kept, "read -P 1 1M 7M"))
	have := testutil.Value(j.target.Snapshots(ctx, kept))(t)
	if !strings.Contains(strings.Join(have, " "), "unreplicated") {
		t.Errorf("the set-aside disk has the snapshots %q", have)
	}
	must(t, j.target.Delete(ctx, kept))
}

func TestSetAsideDisksCanBeDeletedInAnyOrder(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles on real pools")
	j, ctx := newJob(t), t.Context()
	j.snapshots = func() []string { return []string{"old"} }
	must(t, j.source.Snapshot(ctx, replicatedVolume, "old"))
	var kept []string
	for i := range 3 { // the first and the last are on the same node
		j.write(2*i + 1)
		j.wantSync(i == 0, 2*i+1)
		j.write(2*i + 2)
		kept = append(kept, j.failOver(int64(i)))
	}
	j.write(7)
	j.wantSync(false, 7)

	err := j.target.Demote(ctx, replicatedVolume, "old")
	if !errors.Is(err, storage.ErrInUse) || !strings.Contains(err.Error(), "sauh storage free store:vm-100-lost-") {
		t.Errorf("a rollback past a failover: %v", err)
	}
	must(t, j.source.Delete(ctx, kept[1]))
	if have := j.snapshotNames(j.source); have != "old 100-0 " {
		t.Errorf("without its set-aside disk, the volume has the snapshots %q", have)
	}
	must(t, j.target.Delete(ctx, replicatedVolume), j.target.Delete(ctx, kept[0]),
		qemuIO(t, j.target, kept[2], "read -P 6 0 1M"))
	must(t, j.target.Delete(ctx, kept[2]))
	if left := testutil.Value(j.target.listDatasets(ctx))(t); len(left) != 1 {
		t.Errorf("left over: %+v", left)
	}
}

// An interrupted Branch leaves a volume that is destroyed before the next attempt.
func TestAnOlderSetAsideDiskCanBeDeletedAfterARepeatedBranch(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles on real pools")
	j, ctx := newJob(t), t.Context()
	var kept []string
	for i := range 3 { // the first and the last are on the same node
		j.write(2*i + 1)
		j.wantSync(i == 0, 2*i+1)
		j.write(2*i + 2)
		kept = append(kept, j.failOver(int64(i)))
	}
	have := testutil.Value(j.target.Snapshots(ctx, replicatedVolume))(t)
	must(t, j.target.Delete(ctx, replicatedVolume), j.target.Branch(ctx, replicatedVolume, kept[2], have[len(have)-1]))
	must(t, qemuIO(t, j.target, kept[0], "read -P 2 0 1M"), j.target.Delete(ctx, kept[0]))
	must(t, qemuIO(t, j.target, kept[2], "read -P 6 0 1M"))
	j.wantReplicaPattern(5)
}

func TestReleaseSnapshotsNamesTheSetAsideDiskThatNeedsThem(t *testing.T) {
	j, ctx := newJob(t), t.Context()
	j.snapshots = func() []string { return []string{"old"} }
	must(t, j.source.Snapshot(ctx, replicatedVolume, "old"))
	j.write(1)
	j.wantSync(true, 1)
	j.write(2)
	kept := j.failOver(7)
	j.write(3)
	j.wantSync(false, 3)
	for _, after := range []string{"old", ""} {
		err := j.target.ReleaseSnapshots(ctx, replicatedVolume, after)
		if !errors.Is(err, storage.ErrInUse) || !strings.Contains(err.Error(), "sauh storage free "+kept) {
			t.Errorf("after %q: %v", after, err)
		}
	}
	have := testutil.Value(j.target.Snapshots(ctx, replicatedVolume))(t)
	must(t, j.target.ReleaseSnapshots(ctx, replicatedVolume, have[len(have)-1]),
		j.target.ReleaseSnapshots(ctx, replicatedVolume, "absent"))

	// This is what a crash in the deletion of the set-aside disk leaves.
	name := strings.TrimPrefix(kept, "store:")
	must(t, j.target.detach(ctx, name), j.target.retryWhileBusy(ctx, func() error {
		_, err := j.target.zfs(ctx, "destroy", "-r", j.target.fullName(name))
		return err
	}))
	must(t, j.target.ReleaseSnapshots(ctx, replicatedVolume, "old"))
	if have := j.snapshotNames(j.target); have != "old 100-0 " {
		t.Errorf("without its set-aside disk, the volume has the snapshots %q", have)
	}
}
