package dirty_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

// overhead is more than the headers of a sync in these tests.
const overhead = 16 << 10

// interrupt runs a sync whose link fails after a number of bytes.
func (r *fixture) interrupt(after int) {
	r.t.Helper()
	r.failAfter = after
	if err := r.cycle(); !errors.Is(err, errLinkDown) {
		r.t.Fatalf("got %v, want the link's error\n%q", err, r.log)
	}
	r.failAfter = 0
}

// restart replaces the guest's QEMU, which loses all bitmaps.
func (r *fixture) restart() {
	r.t.Helper()
	r.io("flush")
	r.guest.kill()
	r.boot()
}

// finish runs a sync that may send at most mib MiB, and compares the replica with the disk.
func (r *fixture) finish(mib int) {
	r.t.Helper()
	r.mustSync()
	if r.sent > mib<<20+overhead {
		r.t.Errorf("sent %d bytes, want at most %d MiB\n%q", r.sent, mib, r.log)
	}
	r.io("flush")
	image, err := r.local.Attach(r.t.Context(), r.volume)
	testutil.Must(r.t, err)
	replica := r.promotedImage()
	compare := exec.CommandContext(r.t.Context(), "qemu-img", "compare", "-U", image.Path, replica)
	if out, err := compare.CombinedOutput(); err != nil {
		r.t.Errorf("the replica differs from the disk: %s", out)
	}
	if left, _ := filepath.Glob(filepath.Join(filepath.Dir(replica), "partial.*")); len(left) > 0 {
		r.t.Errorf("left over: %v", left)
	}
}

// replicaHas checks the replica's image without promoting it.
func (r *fixture) replicaHas(value byte, mib int) {
	r.t.Helper()
	if got := testutil.Value(r.remote.ReadRaw(r.t.Context(), r.volume, 64<<20))(r.t)[mib<<20]; got != value {
		r.t.Errorf("the replica has %d at %d MiB, want %d", got, mib, value)
	}
}

func TestAnInterruptedFirstSyncResumes(t *testing.T) {
	for name, restart := range map[string]bool{"bitmap": false, "restart": true} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t, storage.QCOW2, 64<<20)
			r.io("write -P 1 0 16M")
			r.interrupt(8<<20 + overhead)
			r.io("write -P 2 1M 2M")  // already sent
			r.io("write -z -u 4M 1M") // likewise
			r.io("write -P 3 15M 2M") // not sent yet
			r.interrupt(1<<20 + overhead)
			r.io("write -P 4 1M 1M")
			r.interrupt(6<<20 + overhead)
			r.io("write -P 5 0 1M")
			r.io("write -z -u 9M 1M")
			if restart {
				r.restart()
			}
			r.finish(1 + 5)
		})
	}
}

func TestAFullSyncSendsOnlyTheDifferencesAndKeepsTheReplica(t *testing.T) {
	r := newFixture(t, storage.Raw, 64<<20)
	r.io("write -P 1 0 16M")
	r.mustSync()
	r.io("write -P 2 2M 4M")
	r.io("write -z -u 8M 1M")
	r.restart()
	r.interrupt(2<<20 + overhead)
	r.replicaHas(1, 2)
	r.io("write -P 1 2M 1M") // as the replica has it, but not the partial transfer
	r.finish(1 + 2)
}

func TestAnInterruptedIncrementalSyncResumes(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 64<<20)
	r.mustSync()
	r.io("write -P 2 0 8M")
	r.interrupt(6<<20 + overhead)
	r.io("write -P 3 0 1M")
	r.io("write -P 3 32M 1M")
	r.finish(1 + 2 + 1)
}

func TestACancelledSyncOfASparseDiskReportsProgressAndResumes(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 1<<40)
	r.io("write -P 1 0 4M")
	r.io("write -P 1 1000G 4M")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var phase string
	ctx = storage.WithProgress(storage.WithPhases(ctx, func(p string) { phase = p }), func(done, total int64) {
		if phase != model.PhaseReplicate || total != 8<<20 {
			t.Errorf("%d of %d bytes in phase %q, want 8 MiB in all", done, total, phase)
		}
		if done >= 6<<20 {
			cancel()
		}
	})
	if _, err := r.newCycle().Run(ctx); !errors.Is(err, context.Canceled) {
		t.Fatalf("the sync ended with %v", err)
	}
	testutil.Must(t, r.disk().Release(t.Context()))
	r.finish(3)
}

func TestTheJobsRemovalDeletesAPartialTransfer(t *testing.T) {
	r := newFixture(t, storage.Raw, 64<<20)
	r.io("write -P 1 0 4M")
	r.interrupt(2<<20 + overhead)
	for _, keep := range [][]string{r.volumes(), nil} {
		testutil.Must(t, r.Prune(t.Context(), 100, snapsync.Retention{Job: r.job, Volumes: keep}))
		if got := testutil.Value(r.remote.Staging(t.Context(), r.volume))(t).
			Partial; (got.Offset > 0) != (keep != nil) {
			t.Errorf("keeping %q leaves %+v", keep, got)
		}
	}
}

// mounted returns a storage on a file system of its own; args are those of mount(8).
func mounted(t *testing.T, args ...string) *dir.Driver {
	t.Helper()
	at := t.TempDir()
	if out, err := exec.CommandContext(t.Context(), "mount", append(args, at)...).CombinedOutput(); err != nil {
		t.Skipf("cannot mount a file system: %v: %s", err, out)
	}
	t.Cleanup(func() { _ = syscall.Unmount(at, syscall.MNT_DETACH) })
	return testutil.Value(dir.New(dir.Config{Name: "local", Path: at}))(t)
}

func TestASyncChecksTheSpaceThatItNeeds(t *testing.T) {
	r := newFixture(t, storage.Raw, 64<<20)
	r.remote = mounted(t, "-t", "tmpfs", "-o", "size=16m", "tmpfs")
	r.io("write -P 1 0 20M")
	if err := r.cycle(); !errors.Is(err, storage.ErrNoSpace) || r.sent > overhead {
		t.Errorf("20 MiB with space for 16: sent %d bytes: %v", r.sent, err)
	}
	r.io("write -z -u 6M 14M")
	r.mustSync()
	r.io("write -P 2 0 6M") // the log fits, and the image does not grow
	r.restart()
	r.mustSync()
	r.io("write -P 3 32M 6M") // the log fits, but could be applied only in part
	if err := r.cycle(); !errors.Is(err, storage.ErrNoSpace) {
		t.Errorf("a log that cannot be applied: %v", err)
	}
	image := r.promotedImage()
	r.wantPattern(image, 2, 5)
	r.wantPattern(image, 0, 32)
}

// failOver moves the guest to its replica, and makes its old node the target.
func (r *fixture) failOver() (kept string) {
	r.t.Helper()
	r.io("flush")
	r.guest.kill()
	r.promotedImage()
	r.local, r.remote = r.remote, r.local
	r.boot()
	f := model.Failover{At: 7, Volumes: r.volumes()}
	disks := testutil.Value(r.receiver().SetAside(r.t.Context(), f, false, r.t.Logf))(r.t)
	r.receiver().Seed(r.t.Context(), disks, r.t.Errorf)
	image, err := r.remote.Attach(r.t.Context(), disks[0].Volume)
	testutil.Must(r.t, err)
	return image.Path
}

func TestTheReverseSyncSendsOnlyTheDifferences(t *testing.T) {
	r := newFixture(t, storage.QCOW2, 64<<20)
	r.io("write -P 1 0 16M")
	r.mustSync()
	r.io("write -P 2 0 1M")
	r.io("write -P 2 32M 1M")
	kept := r.failOver()
	r.io("write -P 3 4M 1M")
	r.finish(2)
	r.wantPattern(kept, 2, 0)
	r.wantPattern(kept, 1, 4)
}

func TestASetAsideImageSharesItsBlocksWhereThereAreReflinks(t *testing.T) {
	testutil.Slow(t, "creates an XFS file system")
	device := filepath.Join(t.TempDir(), "xfs")
	testutil.Must(t, errors.Join(os.WriteFile(device, nil, 0o600), os.Truncate(device, 512<<20)))
	mkfs := exec.CommandContext(t.Context(), "mkfs.xfs", "-q", "-m", "reflink=1", device)
	if out, err := mkfs.CombinedOutput(); err != nil {
		t.Skipf("needs mkfs.xfs: %v: %s", err, out)
	}
	r := newFixture(t, storage.QCOW2, 64<<20)
	r.remote = mounted(t, "-o", "loop", device)
	r.io("write -P 1 0 32M")
	r.mustSync()
	r.failOver() // the guest is on XFS now
	r.mustSync()
	r.io("write -P 2 0 1M")
	r.io("flush")
	xfs := r.local
	before := testutil.Value(xfs.Capacity(t.Context()))(t).Used
	kept := r.failOver()
	r.finish(1)
	grown := testutil.Value(xfs.Capacity(t.Context()))(t).Used - before
	if t.Logf("the replica of 32 MiB added %d bytes", grown); grown > 8<<20 {
		t.Error("the replica does not share its blocks")
	}
	r.wantPattern(kept, 2, 0)
}

func TestAFullSyncOfSeveralDisksKeepsTheirCommonSnapshot(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles of three disks with QEMU and qemu-nbd")
	r := newBusy(t)
	r.io("write -P 7 128k 512k")
	r.mustSync()
	whole := r.pausedAt
	r.interrupt(100 << 10) // the first disk has a newer snapshot than the others
	r.restart()
	r.interrupt(100 << 10)
	r.wantNumberInReplicas(whole)
	if r.mustSync(); r.sent > 3*64<<10+overhead {
		t.Errorf("sent %d bytes for three blocks", r.sent)
	}
	r.wantNumberInReplicas(r.pausedAt)
}

// killedTarget is a target that was killed after it had written parts for which it has no checkpoint.
type killedTarget struct {
	*fixture
	at string // the replica's directory
}

func (k killedTarget) Receive(
	ctx context.Context, id model.VMID, v string, x snapsync.Transfer, send func(io.Writer) error,
) error {
	before, _ := filepath.Glob(filepath.Join(k.at, "partial.*"))
	err := k.fixture.Receive(ctx, id, v, x, send)
	if after, _ := filepath.Glob(filepath.Join(k.at, "partial.*")); err != nil && len(before) == 1 && len(after) == 1 {
		// The old checkpoint applies only if the file is still the same: an image, or a log that was resumed.
		old, now := strings.Split(filepath.Base(before[0]), "."), strings.Split(filepath.Base(after[0]), ".")
		if old[1] == now[1] && (old[1] == "0" || k.resumes()) {
			testutil.Must(k.t, os.Rename(after[0], before[0]))
		}
	}
	return err
}

func (r *fixture) resumes() bool { return strings.Contains(strings.Join(r.log, "\n"), "resuming") }

func TestAReplicaEqualsItsDiskAfterRandomInterruptions(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles with QEMU and qemu-nbd")
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	r, at := newFixture(t, storage.Raw, 8<<20), t.TempDir()
	r.remote = testutil.Value(dir.New(dir.Config{Name: "local", Path: at}))(t)
	read := func(d *dir.Driver) []byte { return testutil.Value(d.ReadRaw(t.Context(), r.volume, 8<<20))(t) }
	r.io("write -P 1 0 7M")
	var synced []byte
	for i := range 60 {
		for range random.IntN(6) { // few values, so that blocks return to earlier contents
			flags := []string{"-z -u", "-P 1", "-P 2"}[random.IntN(3)]
			r.io(fmt.Sprintf("write %s %dk %dk", flags, 4*random.IntN(1536), 4+4*random.IntN(512)))
		}
		if random.IntN(6) == 0 {
			r.restart()
		}
		cycle := r.newCycle()
		if r.failAfter = 1 + random.IntN(3<<20); i%20 == 19 {
			r.failAfter = 0
		}
		if random.IntN(3) == 0 {
			cycle.Remote = killedTarget{r, filepath.Join(at, "images", "100")}
		}
		_, err := cycle.Run(t.Context())
		testutil.Must(t, r.disk().Release(t.Context()))
		if err == nil {
			synced = read(r.local)
		} else if !errors.Is(err, errLinkDown) {
			t.Fatalf("attempt %d: %v\n%q", i, err, r.log)
		}
		if synced != nil && !bytes.Equal(read(r.remote), synced) {
			t.Fatalf("attempt %d (%v): the replica is not the disk at the last sync\n%q", i, err, r.log)
		}
	}
}

func TestMultiSegmentDiskSyncResumesAndSendsOnlyChanges(t *testing.T) {
	testutil.Slow(t, "copies several hundred MiB")
	r := newFixture(t, storage.QCOW2, 1<<30)
	r.io("write -P 1 0 300M")
	r.interrupt(280<<20 + 4*overhead)
	r.io("write -P 2 1M 1M")
	if r.mustSync(); r.sent > 22<<20 {
		t.Errorf("sent %d bytes for the remaining 21 MiB", r.sent)
	}
	r.io("write -P 3 255M 2M")
	r.io("write -P 3 900M 1M")
	r.restart()
	r.finish(3)
}
