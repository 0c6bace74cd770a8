package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	fusefs "github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// oneImage is a Resolver for which every volume is the same image.
type oneImage struct {
	node1

	path     string
	features storage.Features
	host     Host
}

func (r oneImage) Attach(context.Context, string) (storage.Attachment, error) {
	return storage.Attachment{Path: r.path, Format: formatByName(r.path)}, nil
}

func (r oneImage) Features(string) storage.Features { return r.features }
func (r oneImage) Host() Host                       { return r.host }

// spec returns a guest with one disk, whose volume is followed by options.
func (r oneImage) spec(tb testing.TB, options string) Spec {
	tb.Helper()
	g := testutil.Value(pveconf.ParseGuest([]byte("machine: pc-i440fx-9.2\nvirtio0: nas:100/a" + options + "\n")))(tb)
	return testutil.Value(FromConfig(tb.Context(), 100, g, "/run/sauh/qemu", TCG, r))(tb)
}

var (
	localStorage  = storage.Features{}
	resetStorage  = storage.Features{Shared: true, LateWrites: true}
	frozenStorage = storage.Features{Shared: true}
)

func TestAIOModeFollowsImageStorageAndNode(t *testing.T) {
	const file, device = "/images/a.qcow2", "/dev/vg/a"
	for _, c := range []struct {
		path     string
		features storage.Features
		ioUring  bool
		options  string
		want     string
	}{
		{file, localStorage, true, "", aioIOUring},
		{file, localStorage, false, "", aioThreads},
		{file, localStorage, false, ",aio=io_uring", aioThreads},
		{file, localStorage, true, ",aio=threads", aioThreads},
		{file, localStorage, true, ",aio=native", aioNative},
		{file, localStorage, true, ",cache=writeback", aioThreads},
		{file, localStorage, true, ",shared=1", aioThreads},
		{file, resetStorage, true, "", aioThreads},
		{file, resetStorage, true, ",aio=io_uring", aioThreads},
		{file, resetStorage, true, ",aio=native", aioNative},
		{file, frozenStorage, true, ",aio=native", aioThreads},
		{device, localStorage, false, "", aioNative},
		{device, localStorage, true, ",aio=io_uring", aioIOUring},
		{device, localStorage, true, ",shared=1", aioThreads},
		{device, resetStorage, true, "", aioNative},
		{device, frozenStorage, true, "", aioThreads},
	} {
		r := oneImage{path: c.path, features: c.features, host: Host{IOURing: c.ioUring}}
		from := oneImage{path: "/images/b.raw", host: Host{IOURing: true}}.spec(t, c.options)
		for how, s := range map[string]Spec{
			"started":  r.spec(t, c.options),
			"migrated": testutil.Value(Relocate(t.Context(), from, "/run/two", TCG, r))(t),
		} {
			if !mentions(Argv(s), `"aio":"`+c.want+`"`) {
				t.Errorf("%+v, %s: aio=%s", c, how, s.Disks[0].aio())
			}
		}
		if got := from.Disks[0].WithImage("nas:100/b", c.path, storage.Raw, c.features).aio(); c.ioUring &&
			got != c.want {
			t.Errorf("%+v, moved: aio=%s", c, got)
		}
	}
}

func TestAnOpenImageKeepsItsAIOMode(t *testing.T) {
	r := oneImage{path: "/dev/vg/a"}
	running := r.spec(t, "")
	older := r.spec(t, "") // as the previous release starts it
	older.Disks[0].DefaultAIO = ""
	for _, c := range []struct {
		s       Spec
		options string
		want    ChangeMethod
	}{
		{running, "", NoChange},
		{running, ",discard=on", InPlace},
		{running, ",aio=threads", Restart},
		{running, ",cache=writeback", Restart},
		{older, "", NoChange},
		{older, ",discard=on", InPlace},
		{older, ",aio=native", Restart},
	} {
		if got := c.s.ChangeMethod(c.s.WithDisk(r.spec(t, c.options).Disks[0]), "virtio0"); got != c.want {
			t.Errorf("from aio=%s to %q: method %d, want %d", c.s.Disks[0].aio(), c.options, got, c.want)
		}
	}
}

// write starts a write to the first disk, as the guest would.
func write(t *testing.T, p *Process) {
	t.Helper()
	line := fmt.Sprintf(`qemu-io -d %s "aio_write 0 4k"`, p.Spec().Disks[0].Backend())
	testutil.Must(t, p.Execute(t.Context(), "human-monitor-command", map[string]string{"command-line": line}, nil))
}

// hasThread reports whether the name of one of p's threads matches a pattern.
func hasThread(p *Process, pattern string) bool {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/comm", p.PID()))
	for _, f := range files {
		if ok, _ := filepath.Match(pattern, readFileOrEmpty(f)); ok {
			return true
		}
	}
	return false
}

func TestAConfinedGuestUsesIOUringAndFreezesWithItsWorkers(t *testing.T) {
	b := newTestbed(t)
	if !IOUringAllowed() || !ProbeDirect(b.disk) {
		t.Skip("needs io_uring and O_DIRECT")
	}
	r := oneImage{path: b.disk, host: ProbeHost()}
	s := b.spec(100)
	s.Disks = r.spec(t, ",cache=directsync").Disks
	p := b.start(t, s)
	testutil.Must(t,
		p.Change(t.Context(), p.Spec().WithDisk(r.spec(t, ",cache=directsync,iops=99").Disks[0]), "virtio0"))
	write(t, p)
	testutil.Eventually(t, "a worker of io_uring allocates the block", func() bool { return hasThread(p, "iou-wrk-*") })
	group := sys.Cgroup(p.facts.Cgroup)
	testutil.Must(t, group.Freeze())
	testutil.Eventually(t, "the group is frozen", func() bool { return testutil.Value(group.Frozen())(t) })
	testutil.Must(t, p.Kill(t.Context()))
}

func TestAGuestThatStartedWithoutIOUringGetsNoDiskWithIt(t *testing.T) {
	b := newTestbed(t)
	other := filepath.Join(b.runDir, "other.raw")
	testutil.Must(t, errors.Join(os.WriteFile(other, nil, 0o600), os.Truncate(other, 16<<20)))
	s := b.spec(100)
	s.Disks[0].DefaultAIO, s.IOUring = aioThreads, true // as from the source of a migration
	p := b.start(t, s)
	added := oneImage{path: other, host: Host{IOURing: true}}.spec(t, "").Disks[0]
	added.ID = "virtio1"
	testutil.Must(t, p.BeginMove(t.Context(), s.Disks[0].WithImage("nas:100/b", other, storage.Raw, localStorage)))
	if plugged, moved := p.Spec().WithDisk(added).Disks[1].aio(), p.Moving().To.aio(); plugged != aioThreads ||
		moved != aioThreads {
		t.Errorf("a new disk has aio=%s, and a moved one aio=%s", plugged, moved)
	}
}

// stalledFile is a file of zeroes whose writes wait until release is closed.
type stalledFile struct {
	fusefs.Inode

	arrived, release chan struct{}
}

func (*stalledFile) Getattr(_ context.Context, _ fusefs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Size, out.Mode = 16<<20, 0o600
	return 0
}

func (*stalledFile) Open(context.Context, uint32) (fusefs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, 0
}

func (*stalledFile) Read(_ context.Context, _ fusefs.FileHandle, p []byte, _ int64) (fuse.ReadResult, syscall.Errno) {
	clear(p)
	return fuse.ReadResultData(p), 0
}

func (f *stalledFile) Write(_ context.Context, _ fusefs.FileHandle, p []byte, _ int64) (uint32, syscall.Errno) {
	close(f.arrived)
	<-f.release
	return uint32(len(p)), 0
}

// stalledDevice returns a block device that holds its first write, like a SAN without a path, until release is called.
func stalledDevice(t *testing.T) (path string, arrived <-chan struct{}, release func()) {
	t.Helper()
	f := &stalledFile{arrived: make(chan struct{}), release: make(chan struct{})}
	dir, root := t.TempDir(), new(fusefs.Inode)
	server, err := fusefs.Mount(dir, root, &fusefs.Options{DirectMountStrict: true, OnAdd: func(ctx context.Context) {
		root.AddChild("image", root.NewPersistentInode(ctx, f, fusefs.StableAttr{}), false)
	}})
	if err != nil {
		t.Skip("needs FUSE: ", err)
	}
	t.Cleanup(func() {
		_ = unix.Unmount(dir, unix.MNT_FORCE|unix.MNT_DETACH)
		server.Wait()
	})
	return loopVolume(t, filepath.Join(dir, "image")), f.arrived, sync.OnceFunc(func() { close(f.release) })
}

// The guard resets its node unless a freeze or a kill is confirmed. With late writes, it does not rely on a freeze.
func TestFencingIsNotConfirmedWhileAWriteToSharedStorageIsInFlight(t *testing.T) {
	const observed = 300 * time.Millisecond // a confirmation takes a few milliseconds
	for _, features := range []storage.Features{resetStorage, frozenStorage} {
		for _, options := range []string{"", ",aio=native", ",aio=io_uring"} {
			t.Run(fmt.Sprint("late writes ", features.LateWrites, options), func(t *testing.T) {
				b := newTestbed(t)
				path, arrived, release := stalledDevice(t)
				defer release()
				s := b.spec(100)
				s.Disks = oneImage{path: path, features: features, host: ProbeHost()}.spec(t, options).Disks
				s.Disks[0].DetectZeroes = ""
				p := b.start(t, s)
				write(t, p)
				<-arrived
				group := sys.Cgroup(p.facts.Cgroup)
				testutil.Must(t, group.Freeze())
				time.Sleep(observed)
				if testutil.Value(group.Frozen())(t) && !features.LateWrites {
					t.Errorf("the group counts as frozen with aio=%s", s.Disks[0].aio())
				}
				testutil.Must(t, group.Kill())
				time.Sleep(observed)
				if !testutil.Value(group.Populated())(t) {
					t.Errorf("the group counts as dead with aio=%s", s.Disks[0].aio())
				}
				release()
				testutil.Must(t, group.WaitEmpty(t.Context()))
			})
		}
	}
}
