package lxc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/reflink/reflinktest"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// xfsStorage is a directory storage on which volumes can be direct.
type xfsStorage struct {
	t   *testing.T
	dir string
}

// newDirectSpec returns a container whose root file system and /data, of 8 GiB, ask to be direct.
func newDirectSpec(t *testing.T) (Spec, xfsStorage) {
	t.Helper()
	s := newSpec(t)
	x := xfsStorage{t, reflinktest.Dir(t, 4<<30)}
	data := Mount{Key: "mp0", Volume: "test:mp0", Path: "/data", Direct: true}
	data.Image = Image{Path: filepath.Join(x.dir, "mp0.raw"), Format: storage.Raw}
	testutil.Must(t, exec.Command("mkfs.ext4", "-q", data.Image.Path, "8G").Run())
	s.Mounts = []Mount{x.take(s.Mounts[0]), data}
	return s, x
}

// take moves a volume to the storage.
func (x xfsStorage) take(m Mount) Mount {
	testutil.Must(x.t, exec.Command("mv", m.Image.Path, x.dir).Run())
	m.Image.Path, m.Direct = filepath.Join(x.dir, filepath.Base(m.Image.Path)), true
	return m
}

// leave fills the storage at once, except for free bytes, and returns a function that undoes that.
func (x xfsStorage) leave(free int64) (undo func()) {
	f := testutil.Value(os.CreateTemp(x.dir, "filler"))(x.t)
	defer f.Close()
	for at, step := int64(0), int64(1<<30); step >= 4096; {
		if testutil.Value(sys.StatFS(x.dir))(x.t).Available-step < free ||
			unix.Fallocate(int(f.Fd()), 0, at, step) != nil {
			step /= 2
		} else {
			at += step
		}
	}
	return func() { testutil.Must(x.t, errors.Join(os.Truncate(f.Name(), 0), os.Remove(f.Name()))) }
}

func directKeys(p *Process) (keys string) {
	for _, m := range p.Spec().Mounts {
		file, _ := os.ReadFile("/sys/block/" + filepath.Base(p.LoopDevice(m.Key)) + "/loop/backing_file")
		if onImage := strings.TrimSpace(string(file)) == m.Image.Path; onImage != m.Direct {
			return m.Key + " is on " + string(file)
		} else if onImage {
			keys += m.Key + " "
		}
	}
	return strings.TrimSpace(keys)
}

func wantDirect(t *testing.T, p *Process, want string) {
	t.Helper()
	if got := directKeys(p); got != want {
		t.Errorf("the direct volumes are %q, want %q", got, want)
	}
}

func stopAndCheck(t *testing.T, p *Process, s Spec) {
	t.Helper()
	testutil.Must(t, errors.Join(p.Stop(t.Context(), hangTimeout), p.Cleanup()))
	wantNothingLeft(t, s, p.exports()...)
}

func awaitHeld(t *testing.T, p *Process, volumes int) {
	t.Helper()
	testutil.Eventually(t, fmt.Sprint(volumes, " volumes wait for space"), func() bool {
		all := p.Faults()
		for _, f := range all {
			if f.ReadOnly || !f.Held.NoSpace {
				t.Fatalf("%s has the fault %+v", f.Mount.Key, f)
			}
		}
		return len(all) == volumes
	})
}

func TestOnlyWritableRawVolumesOnXFSAreDirect(t *testing.T) {
	s, x := newDirectSpec(t)
	elsewhere, readOnly := newVolume(t, "mp1", "/a"), x.take(newVolume(t, "mp2", "/b"))
	shared := x.take(newVolume(t, "mp3", "/c"))
	elsewhere.Direct, readOnly.ReadOnly, shared.Direct = true, true, false
	s.Mounts = append(s.Mounts, elsewhere, readOnly, shared)
	p := start(t, s)
	testutil.Must(t, p.AddMount(t.Context(), x.take(newVolume(t, "mp4", "/d"))))
	wantDirect(t, p, "rootfs mp0 mp4")
	wantOutput(t, p, "echo one > /data/file; echo two > /d/file", "")
	testutil.WantErrorWith(t, Check(t.Context(), t.TempDir(), s.Mounts[1].Image), storage.ErrInUse, "in use")
	testutil.Must(t, p.Close())

	p, _, err := Adopt(t.Context(), runDir, s.VMID)
	testutil.Must(t, err)
	wantDirect(t, p, "rootfs mp0 mp4")
	testutil.Must(t, errors.Join(p.FreezeFilesystems(t.Context()), p.ThawFilesystems(t.Context())))
	stopAndCheck(t, p, s)

	replicated := WithBeforeMount(t.Context(), func(context.Context, Daemon) error { return nil })
	testutil.Must(t, guestCgroup(s).Create())
	p = testutil.Value(Start(replicated, s, string(guestCgroup(s)), StartOptions{}))(t)
	testutil.Must(t, p.AddMount(t.Context(), x.take(newVolume(t, "mp5", "/e"))))
	wantDirect(t, p, "")
	wantOutput(t, p, "cat /data/file", "one")
	stopAndCheck(t, p, s)
}

func TestAFileThatTheNodeKeepsOpenCannotChangeAStoppedContainer(t *testing.T) {
	s, _ := newDirectSpec(t)
	p := start(t, s)
	open := testutil.Value(os.Create(p.volumePath("mp0") + "/file"))(t)
	defer open.Close()
	testutil.Value(open.WriteString("early"))(t)
	testutil.Must(t, errors.Join(p.Stop(t.Context(), 0), p.Cleanup()))
	p = start(t, s)
	if _, err := open.WriteString(" and late"); errors.Join(err, open.Sync()) == nil {
		t.Error("a write to the abandoned file system was acknowledged")
	}
	wantDirect(t, p, "rootfs mp0")
	wantOutput(t, p, "cat /data/file", "early")
}

func TestADirectVolumeGrows(t *testing.T) {
	s, _ := newDirectSpec(t)
	p := start(t, s)
	err := p.Grow(t.Context(), "rootfs", 256<<20)
	if has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); has != 0 {
		testutil.Must(t, err)
	}
	wantOutput(t, p, "cat /sys/block/"+filepath.Base(p.LoopDevice("rootfs"))+"/size", "524288")
}

// The container writes more than fits, through its page cache and faster than the storage.
func TestADirectVolumeIsFrozenBeforeItsStorageIsFull(t *testing.T) {
	s, x := newDirectSpec(t)
	p := start(t, s)
	makeRoom := x.leave(volumeserver.Reserve + 100<<20)
	done := make(chan error, 1)
	go func() {
		_, err := shell(t, p, "dd if=/dev/zero of=/data/file bs=1M count=1300 conv=fsync")
		done <- err
	}()
	awaitHeld(t, p, 2)
	fillRest := x.leave(0)
	testutil.WantErrorWith(t, p.FreezeFilesystems(t.Context()), storage.ErrNoSpace, "its storage is full")
	testutil.Must(t, p.Close())
	p, _, err := Adopt(t.Context(), runDir, s.VMID) // which must not thaw it
	testutil.Must(t, err)
	defer p.Close()
	if err := unix.IoctlSetInt(int(openDir(t, p.volumePath("mp0")).Fd()), volumeserver.FreezeIoctl, 0); err == nil {
		t.Fatal("the volume is not frozen")
	}
	fillRest()
	makeRoom()
	<-done // its connection ended with Close
	awaitHeld(t, p, 0)
	awaitOutput(t, p, "stat -c %s /data/file; pidof dd; true", strconv.Itoa(1300<<20))
	wantOutput(t, p, "sync /data/file", "")
	awaitHeld(t, p, 0)
}

func openDir(t *testing.T, path string) *os.File {
	t.Helper()
	f := testutil.Value(os.Open(path))(t)
	t.Cleanup(func() { f.Close() })
	return f
}

func TestAContainerThatWaitsForSpaceCanBeStopped(t *testing.T) {
	s, x := newDirectSpec(t)
	for i, stop := range []func(*Process) error{
		func(p *Process) error { return p.Shutdown(t.Context(), hangTimeout) },
		func(p *Process) error { return p.Stop(t.Context(), hangTimeout) },
		func(p *Process) error { return p.Stop(t.Context(), 0) },
	} {
		p := start(t, s)
		wantDirect(t, p, "rootfs mp0")
		wantOutput(t, p, fmt.Sprintf("echo %d > /data/unsynced", i), "")
		makeRoom := x.leave(volumeserver.Reserve / 2)
		awaitHeld(t, p, 2)
		wantOutput(t, p, "(touch /data/blocked </dev/null >/dev/null 2>&1 &)", "")
		testutil.Must(t, errors.Join(stop(p), p.Cleanup()))
		wantNothingLeft(t, s, p.exports()...)

		p = start(t, s)
		wantDirect(t, p, "")
		wantOutput(t, p, "cat /data/unsynced && rm /data/unsynced", strconv.Itoa(i))
		stopAndCheck(t, p, s)
		makeRoom()
	}
}

// The server is stopped, as if the storage had filled up between two of its checks.
func TestADirectVolumeThatIsNotFrozenInTimeIsAsAfterAPowerCut(t *testing.T) {
	s, x := newDirectSpec(t)
	p := start(t, s)
	sum := testutil.Value(shell(t, p, "cp /bin/busybox /data/old && sync /data/old && md5sum < /data/old"))(t)
	snapshot := testutil.Value(reflink.Clone(s.Mounts[1].Image.Path))(t) // so that every write needs space
	defer snapshot.Close()
	testutil.Must(t, unix.Kill(p.state.Server.PID, unix.SIGSTOP))
	makeRoom := x.leave(0)
	if _, err := shell(t, p, "dd if=/dev/zero of=/data/new bs=1M count=100 conv=fsync"); err == nil {
		t.Error("a lost write was acknowledged")
	}
	testutil.Must(t, unix.Kill(p.state.Server.PID, unix.SIGCONT))
	makeRoom()
	stopAndCheck(t, p, s)
	readVolume(t, s.Mounts[1], "old") // it replays the journal
	testutil.Must(t, Check(t.Context(), t.TempDir(), s.Mounts[1].Image))
	wantOutput(t, start(t, s), "md5sum < /data/old", sum)
}

func TestTheVolumeServerKeepsACloneUntilItCostsTooMuch(t *testing.T) {
	s, x := newDirectSpec(t)
	p := start(t, s)
	// backUp returns the base of a new backup, and how much has changed since.
	backUp := func(track, mark string) (base string, changed int64) {
		t.Helper()
		testutil.Must(t, p.FreezeFilesystems(t.Context()))
		f := testutil.Value(reflink.Clone(s.Mounts[0].Image.Path))(t)
		defer f.Close()
		testutil.Must(t, p.ThawFilesystems(t.Context()))
		c := volumeserver.Clone{Track: track, Mark: mark, Path: reflink.Path(f)}
		changes := testutil.Value(p.ChangesIn(t.Context(), "rootfs", c))(t)
		testutil.Must(t, p.KeepClone(t.Context(), "rootfs", c))
		for _, r := range changes.Ranges {
			changed += r.Length
		}
		return changes.Base, changed
	}
	backUp("a", "first")
	wantOutput(t, p, "dd if=/dev/urandom of=/file bs=1M count=4", "")
	if base, _ := backUp("b", "other"); base != "" {
		t.Errorf("a new track has the base %q", base)
	}
	if base, changed := backUp("a", "second"); base != "first" || changed < 4<<20 || changed > 12<<20 {
		t.Errorf("%d bytes have changed since %q", changed, base)
	}
	dropped := func(m Mount) {
		t.Helper()
		testutil.Eventually(t, "the clone of "+m.Key+" is dropped", func() bool {
			c := volumeserver.Clone{Track: "a", Path: m.Image.Path}
			return testutil.Value(p.ChangesIn(t.Context(), m.Key, c))(t).Base == ""
		})
	}
	image := testutil.Value(os.OpenFile(s.Mounts[1].Image.Path, os.O_WRONLY, 0))(t)
	defer image.Close()
	testutil.Must(t, p.KeepClone(t.Context(), "mp0", volumeserver.Clone{Track: "a", Mark: "m", Path: image.Name()}))
	for i := range int64(11_000) { // in an unused part of the volume
		testutil.Must(t, unix.Fallocate(int(image.Fd()), 0, 7<<30+i*8192, 4096))
	}
	dropped(s.Mounts[1])
	if base, _ := backUp("a", "third"); base != "second" {
		t.Errorf("the other volume has the base %q", base)
	}
	x.leave(volumeserver.Reserve * 3 / 2)
	dropped(s.Mounts[0])
}
