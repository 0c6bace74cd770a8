package zfs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// These tests run whole replication cycles between real pools. The cycle's decisions are tested with fake storages in
// agent/protocol/snapsync; the subject here is the behavior of ZFS.

const replicatedVolume = "store:vm-100-disk-0"

// job replicates a guest's disk from one node to another.
type job struct {
	t              *testing.T
	id             string
	source, target *Driver
	rate           int64
	sent           int64
	log            string
	snapshots      func() []string
	complete       bool
}

// newJob returns a job with a disk of 8 MiB on its source and nothing on its target.
func newJob(t *testing.T) *job {
	t.Helper()
	j := &job{t: t, id: "100-0", source: node(t), target: node(t)}
	_, err := j.source.Allocate(t.Context(), storage.Allocation{VMID: 100, Name: "vm-100-disk-0", Size: 8 * units.MiB})
	must(t, err)
	return j
}

// node returns a driver on its own dataset, like that of another node.
func node(t *testing.T, options ...string) *Driver {
	t.Helper()
	return driver(t, Config{Name: "store", Pool: newDataset(t, options...), Sparse: true})
}

func (j *job) Storage(string) (snapsync.Storage, error) { return j.source, nil }

func (j *job) Snapshot(ctx context.Context, _ model.VMID, volumes []string, name string) error {
	return j.source.Snapshot(ctx, volumes[0], name)
}

func (j *job) receiver() snapsync.Receiver {
	return snapsync.Receiver{Storages: func() (map[string]snapsync.Storage, error) {
		return map[string]snapsync.Storage{"store": j.target}, nil
	}}
}

func (j *job) Lineages(ctx context.Context, _ model.VMID, volumes []string) (map[string]storage.Lineage, error) {
	return j.receiver().LineagesWithPartials(ctx, volumes)
}

func (j *job) Receive(
	ctx context.Context, _ model.VMID, v string, x snapsync.Transfer, send func(io.Writer) error,
) error {
	in, out := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		err := send(io.MultiWriter((*count)(&j.sent), out))
		out.CloseWithError(err)
		sent <- err
	}()
	err := j.receiver().Receive(ctx, v, x, in)
	in.CloseWithError(errors.Join(err, io.ErrClosedPipe))
	if own := <-sent; err == nil || own != nil && !errors.Is(own, io.ErrClosedPipe) && !errors.Is(own, err) {
		err = errors.Join(err, own)
	}
	return err
}

func (j *job) Prune(ctx context.Context, id model.VMID, keep snapsync.Retention) error {
	return j.receiver().Prune(ctx, id, keep)
}

type count int64

func (c *count) Write(b []byte) (int, error) { *c += count(len(b)); return len(b), nil }

func (j *job) cycle() snapsync.Cycle {
	j.log, j.sent = "", 0
	return snapsync.Cycle{
		Job: j.id, Guest: 100, Volumes: []string{replicatedVolume}, Local: j, Remote: j, Rate: j.rate, Now: time.Now,
		Snapshots: j.snapshots, Complete: j.complete,
		Logf: func(f string, a ...any) { j.log += fmt.Sprintf(f, a...) + "\n" },
	}
}

// wantSync runs a cycle and checks that it is full or incremental as expected, and that the replica then equals the
// disk.
func (j *job) wantSync(full bool, pattern int) {
	j.t.Helper()
	if _, err := j.cycle().Run(j.t.Context()); err != nil {
		j.t.Fatalf("job %s: %v\n%s", j.id, err, j.log)
	}
	if strings.Contains(j.log, ": full sync") != full || strings.Contains(j.log, "WARN") {
		j.t.Errorf("job %s: in full should be %v:\n%s", j.id, full, j.log)
	}
	j.wantReplicaPattern(pattern)
}

func (j *job) write(pattern int) {
	j.t.Helper()
	must(j.t, qemuIO(j.t, j.source, replicatedVolume, fmt.Sprintf("write -P %d 0 1M", pattern)))
}

func (j *job) wantReplicaPattern(pattern int) {
	j.t.Helper()
	if err := qemuIO(j.t, j.target, replicatedVolume, fmt.Sprintf("read -P %d 0 1M", pattern)); err != nil {
		j.t.Errorf("the replica of job %s: %v", j.id, err)
	}
}

// snapshotNames returns the names of the disk's snapshots on a node, without their unique suffixes.
func (j *job) snapshotNames(d *Driver) (jobs string) {
	j.t.Helper()
	l, err := d.Lineage(j.t.Context(), replicatedVolume)
	must(j.t, err)
	for _, m := range l.Marks {
		name, _, _ := strings.Cut(strings.TrimPrefix(m.Snapshot, "rep_"), "_")
		jobs += name + " "
	}
	return jobs
}

func TestCycleRespectsRateLimit(t *testing.T) {
	testutil.Slow(t, "sends at a limited rate in real time")
	j := newJob(t)
	j.rate = 4e6
	for n, size := range []int{6, 3} { // MiB: full, then incremental
		must(t, qemuIO(t, j.source, replicatedVolume, fmt.Sprintf("write -P %d 0 %dM", n+1, size)))
		began := time.Now()
		j.wantSync(n == 0, n+1)
		took, must := time.Since(began), time.Duration(float64(j.sent)/4e6*float64(time.Second))
		if j.sent < int64(size)<<20 || took < must-100*time.Millisecond {
			t.Errorf("%d bytes took %v, and at 4 MB a second %v", j.sent, took, must)
		}
	}
}

func TestEachTargetHasItsOwnCommonSnapshot(t *testing.T) {
	one := newJob(t)
	two := &job{t: t, id: "100-1", source: one.source, target: node(t)}
	one.write(1)
	one.wantSync(true, 1)
	one.write(2)
	two.wantSync(true, 2)
	one.wantSync(false, 2)
	one.write(3)
	two.wantSync(false, 3)
	one.wantReplicaPattern(2)
	if here := one.snapshotNames(one.source); here != "100-0 100-1 " {
		t.Errorf("the guest's node has snapshots of the jobs %s", here)
	}

	// The guest migrates to the target of the second job, and its old disk becomes the replica.
	since := one.newest(two.target)
	must(t, two.target.Promote(t.Context(), replicatedVolume), two.source.Demote(t.Context(), replicatedVolume, since))
	two.source, two.target, one.source = two.target, two.source, two.target
	two.write(4)
	two.wantSync(false, 4)
	if remote := two.snapshotNames(two.target); remote != "100-1 " {
		t.Errorf("the new replica keeps unneeded snapshots of the jobs %s", remote)
	}
	one.wantSync(true, 4) // the guest's new node has no snapshot in common with the first target
	one.write(5)
	one.wantSync(false, 5)

	// Removing one job does not affect the other.
	must(t, one.cycle().DeleteSnapshots(t.Context()), one.Prune(t.Context(), 100, snapsync.Retention{Job: one.id}))
	if left, err := one.target.List(t.Context()); err != nil || len(left) != 0 ||
		two.snapshotNames(two.source) != "100-1 " {
		t.Errorf("a removed job leaves %v on the target, and snapshots of the jobs %s on the source: %v",
			left, two.snapshotNames(two.source), err)
	}
	two.write(6)
	two.wantSync(false, 6)
}

// newest is the name of the newest snapshot.
func (j *job) newest(d *Driver) string {
	j.t.Helper()
	l, err := d.Lineage(j.t.Context(), replicatedVolume)
	must(j.t, err)
	return l.Marks[len(l.Marks)-1].Snapshot
}

// An administrator replaces a replica with another disk whose snapshots have the same names.
func TestManuallyReplacedReplicaIsNotAnIncrementalBase(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles on real pools")
	j, other := newJob(t), node(t)
	j.write(1)
	j.wantSync(true, 1)
	_, err := other.Allocate(t.Context(), storage.Allocation{VMID: 100, Name: "vm-100-disk-0", Size: 8 * units.MiB})
	must(t, err, qemuIO(t, other, replicatedVolume, "write -P 7 0 8M"),
		other.Snapshot(t.Context(), replicatedVolume, j.newest(j.source)))
	must(t, j.target.Delete(t.Context(), replicatedVolume),
		replicate(t, other, j.target, replicatedVolume, "", j.newest(j.source)))
	j.write(2)
	j.wantSync(true, 2)
	must(t, qemuIO(t, j.target, replicatedVolume, "read -P 0 1M 7M"))

	// A promoted replica may hold the only copy of its data.
	must(t, j.target.Delete(t.Context(), replicatedVolume))
	_, err = j.target.Allocate(t.Context(), storage.Allocation{VMID: 100, Name: "vm-100-disk-0", Size: 8 * units.MiB})
	must(t, err, qemuIO(t, j.target, replicatedVolume, "write -P 9 0 1M"))
	before := j.newest(j.source)
	_, err = j.cycle().Run(t.Context())
	if !errors.Is(err, model.ErrConflict) || !strings.Contains(err.Error(), "not a replica, so it was left unchanged") {
		t.Errorf("a guest's disk was treated as a replica: %v", err)
	}
	if j.wantReplicaPattern(9); j.newest(j.source) != before {
		t.Error("a cycle that could not start has changed the snapshots")
	}
}

func TestRolledBackDiskIsReplicated(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles on real pools")
	j, ctx := newJob(t), t.Context()
	j.write(1)
	must(t, j.source.Snapshot(ctx, replicatedVolume, "old"))
	j.write(2)
	j.wantSync(true, 2)
	j.write(3)
	must(t, j.source.Snapshot(ctx, replicatedVolume, "young"))
	j.write(4)
	must(t, j.source.Rollback(ctx, replicatedVolume, "young")) // newer than the common snapshot, which still exists
	j.wantSync(false, 3)

	// delete the newer snapshots, as the Sauh node agent does
	for _, snapshot := range []string{"young", j.newest(j.source)} {
		must(t, j.source.DeleteSnapshot(ctx, replicatedVolume, snapshot))
	}
	must(t, j.source.Rollback(ctx, replicatedVolume, "old"))
	j.target.run = truncateStreams(j.target.run)
	if _, err := j.cycle().Run(ctx); err == nil {
		t.Error("a failed transfer was not reported")
	}
	j.target.run = storage.Run
	j.wantReplicaPattern(3)                       // until the new replica is complete
	if _, err := j.cycle().Run(ctx); err != nil { // full, or resumed if OpenZFS has kept a part
		t.Fatal(err)
	}
	j.wantReplicaPattern(1)
	j.write(5)
	j.wantSync(false, 5)
}

// failingJob is a job whose link fails after 3 MiB of each stream.
type failingJob struct{ *job }

func (f failingJob) Receive(
	ctx context.Context, id model.VMID, v string, x snapsync.Transfer, send func(io.Writer) error,
) error {
	var wire bytes.Buffer
	if err := send(&wire); err != nil {
		return err
	}
	return f.job.Receive(ctx, id, v, x, func(w io.Writer) error {
		_, err := io.Copy(w, io.LimitReader(&wire, 3*units.MiB))
		return err
	})
}

func TestResumedInitialSyncIncludesWritesBetweenAttempts(t *testing.T) {
	j := &job{t: t, id: "100-0"}
	j.source, j.target = openZFSNodes(t)
	if os.Getenv(machineEnv) != "" { // a pattern would be compressed to nothing
		must(t, command("zfs", "set", "compression=off", j.source.cfg.Pool))
	}
	newDisk(t, j.source)
	for attempt := range 2 {
		c := j.cycle()
		c.Remote = failingJob{j}
		if _, err := c.Run(t.Context()); err == nil || strings.Contains(j.log, "resuming") != (attempt > 0) {
			t.Fatalf("attempt %d: %v\n%s", attempt, err, j.log)
		}
		j.write(2 + attempt)
	}
	j.wantSync(false, 3)
	must(t, qemuIO(t, j.target, replicatedVolume, "read -P 1 1M 7M"))
}

// truncateStreams cuts off every received stream after 100 kB.
func truncateStreams(run runner) runner {
	return func(ctx context.Context, in io.Reader, out io.Writer, argv ...string) error {
		if in != nil && len(argv) > 1 && argv[1] == "receive" {
			in = io.LimitReader(in, 100_000)
		}
		return run(ctx, in, out, argv...)
	}
}

func TestFullTargetKeepsItsReplica(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles on real pools")
	j := newJob(t)
	must(t, j.source.Resize(t.Context(), replicatedVolume, 40*units.MiB, false))
	// OpenZFS would compress the data to almost nothing
	for _, property := range []string{"quota=16M", "compression=off"} {
		must(t, command("zfs", "set", property, j.target.cfg.Pool))
	}
	j.write(1)
	j.wantSync(true, 1)
	must(t, qemuIO(t, j.source, replicatedVolume, "write -P 2 0 30M"))
	for range 2 {
		if _, err := j.cycle().Run(t.Context()); !errors.Is(err, storage.ErrNoSpace) {
			t.Fatalf("30 MiB for 16: %v", err)
		}
		j.wantReplicaPattern(1)
	}
	if here, remote := j.snapshotNames(j.source), j.snapshotNames(j.target); here != "100-0 100-0 " ||
		remote != "100-0 " {
		t.Errorf("after two failures, the source has snapshots of the jobs %s and the target of %s", here, remote)
	}
	must(t, command("zfs", "set", "quota=none", j.target.cfg.Pool))
	j.wantSync(false, 2)
}

// Hourly snapshot tools snapshot every dataset, including replicas.
func TestForeignSnapshotsOfReplicaDoNotBlockSync(t *testing.T) {
	j := newJob(t)
	j.write(1)
	j.wantSync(true, 1)
	for _, name := range []string{"hourly-1", "autosnap_2026-12-24_11:00:02_hourly"} {
		must(t, command("zfs", "snapshot", j.target.fullName("vm-100-disk-0")+"@"+name))
	}
	must(t, j.receiver().CheckAt(t.Context(), replicatedVolume, j.newest(j.source)))
	j.write(2)
	j.wantSync(false, 2)
	if remote := j.snapshotNames(j.target); remote != "100-0 " {
		t.Errorf("the replica has the snapshots %s", remote)
	}
}

func TestAReplicaCanBeRolledBackToTheGuestsSnapshots(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles on real pools")
	j, ctx := newJob(t), t.Context()
	snapshot := func(name string, pattern int) {
		j.write(pattern)
		must(t, j.source.Snapshot(ctx, replicatedVolume, name))
		j.write(pattern + 1)
	}
	snapshot("one", 1)
	j.wantSync(true, 2) // by a release that does not replicate snapshots
	j.snapshots = func() []string { return []string{"one", "two"} }
	snapshot("two", 3)
	j.wantSync(false, 4)
	j.complete = true
	j.wantSync(true, 4)

	must(t, j.source.DeleteSnapshot(ctx, replicatedVolume, "two"))
	snapshot("two", 5)
	j.wantSync(false, 6)
	must(t, j.source.DeleteSnapshot(ctx, replicatedVolume, j.newest(j.source)),
		j.source.Rollback(ctx, replicatedVolume, "two"))
	j.wantSync(false, 5)
	if remote := j.snapshotNames(j.target); remote != "one two 100-0 " {
		t.Errorf("the replica has the snapshots %s", remote)
	}
	must(t, j.target.Demote(ctx, replicatedVolume, "one"))
	j.wantReplicaPattern(1)
}
