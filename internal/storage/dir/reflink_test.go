package dir_test

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/reflink/reflinktest"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/storagetest"
	"sauh.dev/sauh/internal/testutil"
)

func xfs(t *testing.T) string { return reflinktest.Dir(t, units.GiB) }

func TestDirPassesTheSuiteOnXFS(t *testing.T) {
	testutil.Slow(t, "repeats the suite on another file system")
	xfs(t) // skips once instead of in every subtest
	s := suite(xfs)
	s.Small, s.Missing = nil, nil
	storagetest.Run(t, s)
}

// rawStore is a local storage whose raw images the test accesses as files.
type rawStore struct {
	*dir.Driver
	t    *testing.T
	root string
}

func newRawStore(t *testing.T, root string) rawStore {
	return rawStore{open(t, dir.Config{Name: "store", Path: root}), t, root}
}

func (s rawStore) path(volid string) string {
	return filepath.Join(s.root, "images", strings.TrimPrefix(volid, "store:"))
}

func (s rawStore) open(path string) *os.File {
	f := testutil.Value(os.OpenFile(path, os.O_RDWR, 0))(s.t)
	s.t.Cleanup(func() { f.Close() })
	return f
}

// filled returns a volume of size bytes whose first half has data.
func (s rawStore) filled(size int64) string {
	v := testutil.Value(s.Allocate(s.t.Context(), storage.Allocation{VMID: 100, Size: size}))(s.t)
	testutil.Value(s.open(s.path(v.ID)).Write(bytes.Repeat([]byte{7}, int(size/2))))(s.t)
	return v.ID
}

// differing returns how many bytes of b are not shared with a.
func (s rawStore) differing(a, b string) (n int64) {
	for _, r := range testutil.Value(reflink.Changes(s.open(a), s.open(b), 4096))(s.t) {
		n += r.Length
	}
	return n
}

func (s rawStore) files() []string {
	return testutil.Value(filepath.Glob(filepath.Join(s.root, "images", "*", "*")))(s.t)
}

func sameContent(t *testing.T, a, b string) {
	t.Helper()
	if !bytes.Equal(testutil.Value(os.ReadFile(a))(t), testutil.Value(os.ReadFile(b))(t)) {
		t.Errorf("%s differs from %s", b, a)
	}
}

// withHistory returns a volume with snapshots. Between them it is written, trimmed, grown and rolled back.
func (s rawStore) withHistory(size int64) (volid string, snapshots []string) {
	t, random := s.t, rand.New(rand.NewPCG(uint64(testutil.Seed(s.t)), 0))
	volid, snapshots = s.filled(size), []string{"zz", "before_y", "xx", "ww"}
	for i := range len(snapshots) + 1 {
		switch i {
		case 1:
			testutil.Must(t, os.Truncate(s.path(volid), size*2))
		case 3:
			testutil.Must(t, s.Rollback(t.Context(), volid, "zz"))
		}
		f := s.open(s.path(volid))
		now := testutil.Value(f.Stat())(t).Size()
		for range 8 {
			data := bytes.Repeat([]byte{byte(1 + random.IntN(255))}, 1+random.IntN(9000))
			testutil.Value(f.WriteAt(data, random.Int64N(now-9000)))(t)
			testutil.Must(t, unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE,
				random.Int64N(now), 1+random.Int64N(20000)))
		}
		if i < len(snapshots) {
			testutil.Must(t, s.Snapshot(t.Context(), volid, snapshots[i]))
		}
	}
	return volid, testutil.Value(s.Snapshots(t.Context(), volid))(t)
}

func TestARawImageIsSentWithItsSnapshots(t *testing.T) {
	memory := func(t *testing.T) string { return tmpfs(t, "64m") }
	for name, c := range map[string]struct {
		from, to func(*testing.T) string
		size     int64
	}{
		"XFS":              {xfs, xfs, 16 * units.MiB},
		"small, from XFS":  {xfs, memory, units.MiB},
		"small, to XFS":    {memory, xfs, units.MiB},
		"without reflinks": {memory, memory, units.MiB},
	} {
		t.Run(name, func(t *testing.T) {
			from, to := newRawStore(t, c.from(t)), newRawStore(t, c.to(t))
			volid, snapshots := from.withHistory(c.size)
			var wire bytes.Buffer
			testutil.Must(t, from.Send(t.Context(), volid, &wire))
			sent := int64(wire.Len())
			v := testutil.Value(to.Receive(t.Context(), storage.Allocation{VMID: 101}, &wire))(t)
			if got := testutil.Value(to.Snapshots(t.Context(), v.ID))(t); len(got) != 4 ||
				!slices.Equal(got, snapshots) || len(to.files()) != 5 {
				t.Fatalf("got the snapshots %v in %v, want %v", got, to.files(), snapshots)
			}
			sameContent(t, from.path(volid), to.path(v.ID))
			for _, s := range snapshots {
				sameContent(t, dir.SnapshotPath(from.path(volid), s), dir.SnapshotPath(to.path(v.ID), s))
			}
			if name == "XFS" {
				unshared := to.differing(dir.SnapshotPath(to.path(v.ID), "zz"), to.path(v.ID))
				if sent > c.size/2+2*units.MiB || unshared > 2*units.MiB {
					t.Errorf("%d bytes were sent, and %d are not shared with the first snapshot", sent, unshared)
				}
			}
			if testutil.Must(t, to.Delete(t.Context(), v.ID)); len(to.files()) > 0 {
				t.Errorf("the deletion has left %v", to.files())
			}
		})
	}
}

func TestSnapshotsThatCannotBeReceivedLeaveNothing(t *testing.T) {
	from, good, plain := newRawStore(t, xfs(t)), newRawStore(t, xfs(t)), newRawStore(t, tmpfs(t, "64m"))
	volid, _ := from.withHistory(8 * units.MiB)
	var wire bytes.Buffer
	testutil.Must(t, from.Send(t.Context(), volid, &wire))
	receive := func(to rawStore, f storage.Format, stream []byte) error {
		_, err := to.Receive(t.Context(), storage.Allocation{VMID: 101, Format: f}, bytes.NewReader(stream))
		if left := to.files(); len(left) > 0 {
			t.Errorf("%v has left %v", err, left)
		}
		return err
	}
	testutil.Must(t, good.CheckRawSnapshots(t.Context(), 8*units.MiB))
	testutil.WantErrorWith(t, plain.CheckRawSnapshots(t.Context(), 8*units.MiB), model.ErrInvalid, "no reflinks")
	testutil.WantErrorWith(t, receive(plain, "", wire.Bytes()), model.ErrInvalid, "no reflinks")
	testutil.WantErrorWith(t, receive(good, storage.QCOW2, wire.Bytes()), model.ErrInvalid, "not a volume stream")
	for _, name := range []string{"../other", "zz\x00\x00\x00\x00\x00\x00"} {
		renamed := bytes.Replace(wire.Bytes(), []byte("before_y"), []byte(name), 1)
		testutil.WantErrorWith(t, receive(good, "", renamed), model.ErrInvalid, "not a volume stream")
	}
	header := bytes.Index(wire.Bytes(), []byte("before_y")) - 16
	for _, length := range []int{header, header + 20, wire.Len() - 1} {
		if receive(good, "", wire.Bytes()[:length]) == nil {
			t.Errorf("%d of %d bytes were accepted", length, wire.Len())
		}
	}
}

func TestARawCopyOnXFSIsAReflink(t *testing.T) {
	s := newRawStore(t, xfs(t))
	volid := s.filled(8 * units.MiB)
	testutil.Must(t, s.Resize(t.Context(), volid, 3*units.GiB+4096, false))
	testutil.Value(s.open(s.path(volid)).WriteAt([]byte("end"), 3*units.GiB))(t)
	testutil.Must(t, s.Snapshot(t.Context(), volid, "one"))
	copyOf := func(into *dir.Driver, snapshot string) (storage.Volume, error) {
		src, release, err := s.Source(t.Context(), volid, snapshot)
		testutil.Must(t, err)
		defer release()
		return into.Copy(t.Context(), storage.Allocation{VMID: 101, Size: 4 * units.GiB}, src)
	}
	for _, snapshot := range []string{"", "one"} {
		v := testutil.Value(copyOf(s.Driver, snapshot))(t)
		if n := s.differing(s.path(volid), s.path(v.ID)); n != 0 || v.Size != 4*units.GiB {
			t.Errorf("the copy %+v has %d bytes of its own", v, n)
		}
	}
	other := newRawStore(t, xfs(t))
	if v := testutil.Value(copyOf(other.Driver, ""))(t); v.Used < 4*units.MiB {
		t.Errorf("the copy on another file system is %+v", v)
	}
	for name, lock := range map[string]unix.Flock_t{
		"QEMU": {Type: unix.F_RDLCK, Start: 101, Len: 1}, "a loop device": {Type: unix.F_WRLCK, Start: 99, Len: 201},
	} {
		writer := s.open(s.path(volid))
		testutil.Must(t, unix.FcntlFlock(writer.Fd(), unix.F_OFD_SETLK, &lock))
		if v, err := copyOf(s.Driver, ""); err == nil {
			t.Errorf("an image that %s writes was copied to %s", name, v.ID)
		}
		testutil.Value(copyOf(s.Driver, "one"))(t)
		writer.Close()
	}
}

func TestOnlyAContainersCloneOnALocalXFSIsAReflink(t *testing.T) {
	s := newRawStore(t, xfs(t))
	base := testutil.Value(s.MakeBase(t.Context(), s.filled(8*units.MiB)))(t)
	a := storage.Allocation{VMID: 101, Content: storage.RootDir, Size: 16 * units.MiB}
	for name, cfg := range map[string]dir.Config{
		"VM": {}, "shared": {Shared: true}, "qcow2": {Options: dir.Options{Format: storage.QCOW2}},
		"preallocation": {Options: dir.Options{Preallocation: "falloc"}},
	} {
		cfg.Name, cfg.Path = "store", s.root
		a := a
		if name == "VM" {
			a.Content = storage.Images
		}
		v := testutil.Value(open(t, cfg).Clone(t.Context(), base.ID, a))(t)
		if v.Format != storage.QCOW2 || v.Parent != base.ID {
			t.Errorf("%s: the clone is %+v, want an overlay", name, v)
		}
		testutil.Must(t, s.Delete(t.Context(), v.ID))
	}
	v := testutil.Value(s.Clone(t.Context(), base.ID, a))(t)
	if v.Format != storage.Raw || v.Size != a.Size || s.differing(s.path(base.ID), s.path(v.ID)) != 0 {
		t.Errorf("the clone is %+v, want a reflink", v)
	}
	testutil.Must(t, s.Delete(t.Context(), base.ID))
}
