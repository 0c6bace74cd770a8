package repo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/kopia/kopia/repo/blob"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const childVariable = "SAUH_TEST_REPOSITORY_CHILD"

// child is a repository operation that runs in a child process.
type child struct {
	At    backup.Repository
	Ahead int64
	// KillAt is the number of the write or removal on the target before which the process kills itself. 0 means never.
	KillAt int64

	// Write is the number of the backup of guest 101 to write. Otherwise Delete or Annotate names the backup to change.
	// If none is set, maintenance runs.
	Write            int
	Delete, Annotate string
}

func TestMain(m *testing.M) {
	var c child
	if json.Unmarshal([]byte(os.Getenv(childVariable)), &c) != nil {
		os.Exit(m.Run())
	}
	if err := c.main(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func childImage(n int) *backuptest.Image { return filledImage(uint64(1000+n), packSize+mib) }

func (c child) main(ctx context.Context) error {
	var ahead, left atomic.Int64
	ahead.Store(c.Ahead)
	left.Store(c.KillAt)
	set := testSettings(&ahead)
	future := set.wrap
	set.wrap = func(b backend) backend { return selfKillingBackend{future(b), &left} }
	t, err := open(ctx, c.At, set)
	switch {
	case err != nil:
	case c.Write > 0:
		_, err = t.Write(ctx, source(101, c.Write, childImage(c.Write)), backup.WriteOptions{Notes: "old"})
	case c.Delete != "":
		err = t.Delete(ctx, c.Delete)
	case c.Annotate != "":
		err = t.Annotate(ctx, c.Annotate, backup.Annotation{Notes: new("new"), Protected: new(true)})
	default:
		err = t.Maintain(ctx)
	}
	return err
}

type selfKillingBackend struct {
	backend
	remainingSteps *atomic.Int64
}

func (b selfKillingBackend) step() {
	if b.remainingSteps.Add(-1) == 0 {
		syscall.Kill(os.Getpid(), syscall.SIGKILL)
		time.Sleep(time.Hour)
	}
}

func (b selfKillingBackend) put(ctx context.Context, id blob.ID, data []byte) error {
	if id != "kopia.maintenance" { // kopia writes that blob after each of a dozen maintenance tasks
		b.step()
	}
	return b.backend.put(ctx, id, data)
}

func (b selfKillingBackend) remove(ctx context.Context, id blob.ID) error {
	b.step()
	return b.backend.remove(ctx, id)
}

// run reports whether the process was killed.
func (c child) run(t *testing.T) bool {
	cmd := exec.CommandContext(t.Context(), os.Args[0])
	cmd.Env = append(os.Environ(), childVariable+"="+string(mustJSON(c)))
	out, err := cmd.CombinedOutput()
	killed := cmd.ProcessState != nil && cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL
	if err != nil && !killed {
		t.Errorf("step %d: %v: %s", c.KillAt, err, out)
	}
	return killed
}

// killAtEachStep calls try with a later step until its process finishes.
func killAtEachStep(t *testing.T, try func(step int64) (killed bool)) {
	t.Helper()
	step := int64(1)
	for try(step) {
		step++
	}
	if step < 4 {
		t.Errorf("the operation has only %d steps", step-1)
	}
}

func TestAKilledWriteListsNoPartialBackup(t *testing.T) {
	forEachBackend(t, (*testing.T).TempDir, func(t *testing.T, s *repotest.Server) {
		f := newFixture(t, s.Repository)
		earlier := filledImage(1, mib)
		first := f.write(100, 0, earlier)
		killAtEachStep(t, func(step int64) bool {
			n := int(step)
			killed := child{At: s.Repository, KillAt: step, Write: n}.run(t)
			f.wantRestored(first, earlier)
			name := record{Type: backup.VM, VMID: 101, Time: backuptest.Time(n).Unix()}.name()
			if slices.Contains(f.names(), name) || !killed {
				f.wantRestored(backup.Result{Info: backup.Info{Name: name}}, childImage(n))
				testutil.Must(t, f.Delete(t.Context(), name))
			}
			f.wantListed(first)
			return killed
		})
		f.collect()
		f.collect()
		if got := f.packBytes(); got > packSize { // kopia does not rewrite the only short pack
			t.Errorf("%d bytes of data are left, want one pack", got)
		}
		f.reopen().wantRestored(first, earlier)
	})
}

func TestDeleteAndAnnotateAreAtomicWhenKilled(t *testing.T) {
	f := newDirectoryFixture(t)
	at, image := f.at, filledImage(1, mib)
	at.Cache = t.TempDir()
	id := model.VMID(100)
	try := func(c func(name string) child, after func(backup.Info) []backup.Info) bool {
		id++
		result := f.write(id, 0, image)
		killed := c(result.Info.Name).run(t)
		got := testutil.Value(f.List(t.Context()))(t)
		got = slices.DeleteFunc(got, func(i backup.Info) bool { return i.VMID != id })
		if !killed || !slices.Equal(got, []backup.Info{result.Info}) {
			equal(t, "backups", got, after(result.Info))
		}
		if len(got) > 0 {
			f.wantRestored(result, image)
		}
		return killed
	}
	killAtEachStep(t, func(step int64) bool {
		return try(func(name string) child { return child{At: at, KillAt: step, Delete: name} },
			func(backup.Info) []backup.Info { return nil })
	})
	killAtEachStep(t, func(step int64) bool {
		return try(func(name string) child { return child{At: at, KillAt: step, Annotate: name} },
			func(i backup.Info) []backup.Info {
				i.Notes, i.Protected = "new", true
				return []backup.Info{i}
			})
	})
}

func TestKilledMaintenanceDamagesNothing(t *testing.T) {
	f := newDirectoryFixture(t)
	image := filledImage(1, packSize+4*mib)
	kept := f.write(100, 0, image)
	for n := 1; n < maxBatches/2+1; n++ {
		parent := kept
		kept = f.write(100, n, image.Discard(0, packSize+3*mib).Fill(uint64(1+n), 0, 1000))
		testutil.Must(t, f.Delete(t.Context(), parent.Info.Name))
	}
	at, before := f.at, f.packBytes()
	for range 4 { // over these days, maintenance compacts, marks, rewrites, drops and deletes
		// Each step of each day starts from the same state.
		saved := t.TempDir()
		testutil.Must(t, os.CopyFS(saved, os.DirFS(at.Path)))
		ahead := f.clockOffset.Add(int64(25 * time.Hour))
		killAtEachStep(t, func(step int64) bool {
			testutil.Must(t, errors.Join(os.RemoveAll(at.Path), os.CopyFS(at.Path, os.DirFS(saved))))
			at.Cache = t.TempDir()
			killed := child{At: at, Ahead: ahead, KillAt: step}.run(t)
			if killed && step%6 == 0 { // another node takes over
				testutil.Must(t, f.Maintain(t.Context()))
			}
			testutil.Must(t, os.RemoveAll(f.at.Cache))
			f.wantListed(kept)
			f.wantRestored(kept, image)
			return killed
		})
	}
	f.collect()
	f.wantRestored(kept, image)
	if got := f.packBytes(); got > before-packSize {
		t.Errorf("%d of %d bytes of data are left, want one pack less", got, before)
	}
}

func TestProcessesShareACache(t *testing.T) {
	f := newDirectoryFixture(t)
	at := f.at
	at.Cache = t.TempDir()
	var wg sync.WaitGroup
	for n := range 5 { // the first runs maintenance
		wg.Go(func() { child{At: at, Write: n}.run(t) })
	}
	wg.Wait()
	names := f.names()
	equal(t, "number of backups", len(names), 4)
	for i, name := range names {
		f.wantRestored(backup.Result{Info: backup.Info{Name: name}}, childImage(i+1))
	}
}

func TestAFullTargetCanBeRestoredFromAndFreed(t *testing.T) {
	var dir string
	mount := func(t *testing.T) string {
		dir = tmpfs(t, 64)
		return dir
	}
	forEachBackend(t, mount, func(t *testing.T, s *repotest.Server) {
		f := newFixture(t, s.Repository)
		earlier := filledImage(1, mib)
		first, second := f.write(100, 0, earlier), f.write(100, 1, filledImage(2, 12*mib))
		before := f.packBytes()
		_, err := f.Write(t.Context(), source(100, 2, filledImage(3, 64*mib)), backup.WriteOptions{})
		testutil.WantErrorWith(t, err, storage.ErrNoSpace, "add space")
		f.wantListed(first, second)
		if s.Repository.S3 != nil {
			f.wantRestored(first, earlier)
			return // MinIO frees space in the background
		}
		equal(t, "bytes of data after the failure", f.packBytes(), before)

		fill(t, dir)
		testutil.Must(t, f.verify(first))
		testutil.Must(t, f.Delete(t.Context(), second.Info.Name))
		f.retryMaintenance()
		later := filledImage(4, 8*mib)
		f.wantRestored(f.write(100, 2, later), later)
		f.wantRestored(first, earlier)
	})
}

// killingDisk kills a server at its first write.
type killingDisk struct{ kill func() }

func (d killingDisk) WriteAt(p []byte, _ int64) (int, error) {
	d.kill()
	return len(p), nil
}

func TestAKilledServerFailsTheOperation(t *testing.T) {
	forEachBackend(t, (*testing.T).TempDir, func(t *testing.T, s *repotest.Server) {
		if s.Kill == nil {
			return // TestAnUnmountedRepositoryIsUnavailable covers a directory
		}
		f := newFixture(t, s.Repository)
		earlier, image := filledImage(1, 16*mib), filledImage(2, 32*mib)
		first := f.write(100, 0, earlier)
		image.OnRead = func(offset int64, _ int) error {
			if offset == packSize+3*mib {
				s.Kill()
			}
			return nil
		}
		_, err := f.Write(t.Context(), source(100, 1, image), backup.WriteOptions{})
		testutil.WantErrorWith(t, err, model.ErrUnavailable, "check the target")
		testutil.WantErrorWith(t, f.Maintain(t.Context()), model.ErrUnavailable, "check the target")

		s.Start()
		dst := backup.Destination{Disks: map[string]io.WriterAt{device: killingDisk{s.Kill}}}
		testutil.WantErrorWith(t, f.Read(t.Context(), first.Info.Name, dst), model.ErrUnavailable, "check the target")

		s.Start()
		f.wantListed(first)
		f.reopen().wantRestored(first, earlier)
		equal(t, "incremental disks", f.write(100, 1, earlier).Incremental, []string{device})
	})
}
