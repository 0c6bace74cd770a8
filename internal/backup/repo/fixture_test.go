package repo

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/kopia/kopia/repo/blob"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const (
	mib    = 1 << 20
	device = "drive-scsi0"
	// keyDerivation is the reason that most tests pass to testutil.Slow.
	keyDerivation = "derives a repository's key several times"
)

// fixture is an open repository with a clock that tests can advance.
type fixture struct {
	*target
	t           *testing.T
	at          backup.Repository
	clockOffset *atomic.Int64
}

func newFixture(t *testing.T, at backup.Repository) fixture {
	t.Helper()
	testutil.Must(t, Init(t.Context(), at))
	return fixture{t: t, at: at, clockOffset: new(atomic.Int64)}.reopen()
}

func newDirectoryFixture(t *testing.T) fixture {
	t.Helper()
	testutil.Slow(t, keyDerivation)
	return newFixture(t, repotest.Directory(t, ""))
}

func testSettings(ahead *atomic.Int64) settings {
	set := defaults()
	set.retryDelay, set.waitOutOutages = time.Millisecond, false
	set.now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	set.wrap = func(b backend) backend { return futureBackend{b, set.now} }
	return set
}

// futureBackend passes kopia's comparison of its clock with the target's.
type futureBackend struct {
	backend
	now func() time.Time
}

func (b futureBackend) stat(ctx context.Context, id blob.ID) (blob.Metadata, error) {
	m, err := b.backend.stat(ctx, id)
	if id == "kopia.maintenance" {
		m.Timestamp = b.now()
	}
	return m, err
}

// reopen opens the repository as a node with an empty cache.
func (f fixture) reopen() fixture {
	f.t.Helper()
	f.at.Cache = f.t.TempDir()
	f.target = testutil.Value(open(f.t.Context(), f.at, testSettings(f.clockOffset)))(f.t)
	f.t.Cleanup(func() { testutil.Must(f.t, f.Close()) })
	return f
}

func source(id model.VMID, n int, image *backuptest.Image) backup.Source {
	return backuptest.VM(id, n, map[string]*backuptest.Image{device: image})
}

func filledImage(seed uint64, size int64) *backuptest.Image {
	return backuptest.NewImage(size).Fill(seed, 0, size)
}

// write backs up an image, and tracks its changes from then on.
func (f fixture) write(id model.VMID, n int, image *backuptest.Image) backup.Result {
	f.t.Helper()
	src := source(id, n, image)
	result := testutil.Value(f.Write(f.t.Context(), src, backup.WriteOptions{}))(f.t)
	image.Track(src.Disks[0].Mark)
	return result
}

func (f fixture) wantRestored(r backup.Result, image *backuptest.Image) {
	f.t.Helper()
	backuptest.WantDisks(f.t, f, r.Info.Name, map[string]*backuptest.Image{device: image})
}

func (f fixture) verify(r backup.Result) error {
	return f.Read(f.t.Context(), r.Info.Name, backup.Destination{})
}

func (f fixture) names() (names []string) {
	f.t.Helper()
	for _, info := range testutil.Value(f.List(f.t.Context()))(f.t) {
		names = append(names, info.Name)
	}
	slices.Sort(names)
	return names
}

func (f fixture) wantListed(results ...backup.Result) {
	f.t.Helper()
	var want []string
	for _, r := range results {
		want = append(want, r.Info.Name)
	}
	equal(f.t, "backups", f.names(), want)
}

// maintainNextDay advances the clock by a day and runs maintenance.
func (f fixture) maintainNextDay() error {
	f.clockOffset.Add(int64(25 * time.Hour))
	return f.Maintain(f.t.Context())
}

// daysToFree is the number of daily runs after which maintenance has freed a deleted backup's space.
const daysToFree = 6

func (f fixture) collect() {
	f.t.Helper()
	for range daysToFree {
		testutil.Must(f.t, f.maintainNextDay())
	}
}

// packBytes is the size of the packs of data.
func (f fixture) packBytes() int64 {
	f.t.Helper()
	return blob.TotalLength(testutil.Value(f.store.backend.list(f.t.Context(), "p"))(f.t))
}

func equal(t *testing.T, what string, got, want any) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

// describeDir describes everything below dir, by relative path.
func describeDir(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := map[string]string{}
	testutil.Must(t, filepath.Walk(dir, func(name string, info fs.FileInfo, err error) error {
		if err == nil && name != dir {
			all[strings.TrimPrefix(name, dir+"/")] = fmt.Sprint(info.Size(), info.ModTime())
		}
		return err
	}))
	return all
}

// addedBlobs returns the blob files with a prefix that appear while create runs.
func (f fixture) addedBlobs(prefix string, create func()) []string {
	pattern := filepath.Join(f.at.Path, prefix, "*", "*.f")
	before, _ := filepath.Glob(pattern)
	create()
	after, _ := filepath.Glob(pattern)
	return slices.DeleteFunc(after, func(name string) bool { return slices.Contains(before, name) })
}

// forEachBackend runs a test on each backend. The directory backend has no Kill and no Start.
func forEachBackend(t *testing.T, dir func(*testing.T) string, test func(*testing.T, *repotest.Server)) {
	testutil.Slow(t, "starts SSH and S3 servers")
	t.Run("directory", func(t *testing.T) { test(t, &repotest.Server{Repository: repotest.Directory(t, dir(t))}) })
	t.Run("sftp", func(t *testing.T) { test(t, repotest.StartSFTP(t, repotest.Options{Dir: dir(t)})) })
	t.Run("s3", func(t *testing.T) { test(t, repotest.StartS3(t, repotest.Options{Dir: dir(t)})) })
}

func tmpfs(t *testing.T, sizeMiB int) string {
	t.Helper()
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%dm", sizeMiB)); err != nil {
		t.Skipf("cannot mount a tmpfs: %v", err)
	}
	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

// fill uses all free space of a file system.
func fill(t *testing.T, dir string) {
	file := testutil.Value(os.CreateTemp(dir, "filler"))(t)
	defer file.Close()
	for block := make([]byte, 64<<10); ; {
		if _, err := file.Write(block); err != nil {
			return
		}
	}
}
