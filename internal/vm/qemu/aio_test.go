package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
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
		{"/dev/zvol/tank/a", localStorage, true, "", aioIOUring},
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

func TestOnlyVolumesInAThinPoolAreThin(t *testing.T) {
	dir := t.TempDir()
	for below, want := range map[string]bool{"LVM-abc-tpool": true, "LVM-abc-real": false, "mpath-36": false} {
		device, link := filepath.Join(dir, "dm-"+below), filepath.Join(dir, "volume-"+below)
		dm := filepath.Join(device, "slaves/dm-0/dm")
		testutil.Must(t, errors.Join(os.MkdirAll(dm, 0o700), os.Symlink(device, link),
			os.WriteFile(filepath.Join(dm, "uuid"), []byte(below+"\n"), 0o600)))
		if got := isThinVolume(dir, link); got != want {
			t.Errorf("a volume on %s: got %v, want %v", below, got, want)
		}
	}
}

func TestAnOpenImageKeepsItsAIOMode(t *testing.T) {
	host := Host{IOURing: true}
	thick, zvol := oneImage{path: "/dev/vg/a", host: host}, oneImage{path: "/dev/zvol/tank/a", host: host}
	local := oneImage{path: "/images/a.raw", host: host}
	shared := oneImage{path: local.path, features: resetStorage, host: host}
	drive := func(options string) pveconf.Disk {
		return testutil.Value(pveconf.ParseGuest([]byte("virtio0: nas:100/a" + options + "\n")))(t).Drives()[0]
	}
	for _, c := range []struct {
		opened, now oneImage
		older       bool // started by the previous release, which had no default mode
		old, next   string
		want        ChangeMethod
		reason      string // it overrides ChangeMethod
	}{
		{thick, thick, false, "", "", NoChange, ""},
		{thick, thick, false, "", ",discard=on", InPlace, ""},
		{thick, thick, false, "", ",aio=native", InPlace, ""},
		{thick, thick, false, "", ",aio=threads", Restart, "aio=native, which can change only at start"},
		{thick, thick, false, "", ",cache=writeback", Restart, "cannot use the page cache"},
		{thick, thick, false, ",cache=writeback", "", InPlace, ""},
		{thick, thick, false, ",aio=native,cache=writeback", ",aio=native", InPlace, ""},
		{thick, thick, true, "", "", NoChange, ""},
		{thick, thick, true, "", ",cache=writeback", InPlace, ""},
		{thick, thick, true, "", ",aio=native", Restart, "aio=threads"},
		{zvol, zvol, false, "", ",cache=writeback,mbps=5", InPlace, ""},
		{shared, local, false, ",aio=io_uring", ",aio=io_uring,mbps=5", InPlace, ""},
		{local, shared, true, ",aio=io_uring", ",aio=io_uring,mbps=5", InPlace, ""},
	} {
		s := c.opened.spec(t, c.old)
		if s.IOUring = true; c.older {
			s.Disks[0].DefaultAIO = ""
		}
		open, next := s.Disks[0], s.WithDisk(c.now.spec(t, c.next).Disks[0])
		reason, method := open.RestartReason(drive(c.old), drive(c.next)), s.ChangeMethod(next, "virtio0")
		if (reason == "") != (c.reason == "") || !strings.Contains(reason, c.reason) ||
			reason == "" && (method != c.want || next.Disks[0].aio() != open.aio()) {
			t.Errorf("%+v: method %d, aio=%s, reason %q", c, method, next.Disks[0].aio(), reason)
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
