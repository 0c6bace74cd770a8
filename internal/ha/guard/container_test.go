package guard

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// container is a cgroup that is registered with the guard (the node's self-fencing daemon), and has a container's
// layout and storage path: ext4 on a loop device on a FUSE export.
type container struct {
	t      *testing.T
	group  sys.Cgroup
	image  string
	daemon *exec.Cmd
	acks   string // a file outside the container that grows with each completed fsync
}

// payloadScript leaves unsynced data in the cache, and then overwrites and syncs a block without end. With
// data=writeback, the commits for the second file do not write the first.
const payloadScript = `mount -o data=writeback "$1" "$2" && rm "$1" && echo data > "$2/cached" &&
	while dd if=/dev/urandom of="$2/synced" bs=4k count=1 conv=fsync,notrunc status=none; do echo >> "$3"; done`

func startIn(t *testing.T, c sys.Cgroup, cmd *exec.Cmd) {
	t.Helper()
	must(t, c.Create())
	dir := testutil.Value(os.Open(string(c)))(t)
	defer dir.Close()
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(dir.Fd())}
	must(t, cmd.Start())
	go func() { _ = cmd.Wait() }()
}

func startContainer(r *rig) *container {
	t := r.t
	t.Helper()
	testutil.NeedQEMU(t)
	for _, program := range []string{"mke2fs", "unshare"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip("needs", program)
		}
	}
	for _, device := range []string{"/dev/fuse", "/dev/loop-control"} {
		if _, err := os.Stat(device); err != nil {
			t.Skip("needs", device)
		}
	}
	r.renew(1)
	must(t, r.client.Protect(t.Context(), testGroup("100", 1)))
	dir := t.TempDir()
	c := &container{
		t: t, group: sys.Cgroup(GuestsDir(r.root)).Child("100"),
		image: filepath.Join(dir, "image"), acks: filepath.Join(dir, "acks"),
	}
	export, device, root := filepath.Join(dir, "export"), filepath.Join(dir, "loop"), filepath.Join(dir, "root")
	must(t, errors.Join(os.WriteFile(export, nil, 0o600), os.Mkdir(root, 0o700)))
	must(t, exec.CommandContext(t.Context(), "mke2fs", "-q", "-t", "ext4", c.image, "4M").Run())
	t.Cleanup(func() {
		_ = c.group.Kill()
		_ = unix.Unmount(export, unix.MNT_DETACH)
	})
	c.daemon = exec.CommandContext(t.Context(), "qemu-storage-daemon",
		"--blockdev", "driver=file,node-name=d,filename="+c.image,
		"--export", "type=fuse,id=e,node-name=d,writable=on,allow-other=off,mountpoint="+export)
	startIn(t, c.group.Child(sys.DiskCgroup), c.daemon)
	testutil.Eventually(t, "the image is exported", func() bool { return size(export) > 0 })
	loop := testutil.Value(sys.AttachLoop(export, device))(t)
	defer loop.Close()
	startIn(t, c.group.Child("ct"), exec.CommandContext(t.Context(),
		"unshare", "-m", "sh", "-c", payloadScript, "sh", device, root, c.acks))
	mustGrow(t, c.acks)
	return c
}

// stall stops the daemon, like a storage that does not respond, and returns when the container waits for it.
func (c *container) stall() {
	c.t.Helper()
	must(c.t, c.daemon.Process.Signal(syscall.SIGSTOP))
	testutil.Eventually(c.t, "the container waits in the kernel", func() bool {
		pids, _ := c.group.Child("ct").Procs()
		for _, pid := range pids {
			stat, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
			if bytes.Contains(stat, []byte("(dd) D ")) {
				return true
			}
		}
		return false
	})
}

func (c *container) contents() []byte { return testutil.Value(os.ReadFile(c.image))(c.t) }

func (r *rig) mustNotReset() {
	r.t.Helper()
	if len(r.resets) > 0 {
		r.t.Error("the node was reset")
	}
}

func TestAContainerThatWaitsForItsStorageIsFrozenAndThawedWithoutAReset(t *testing.T) {
	muted := make(chan bool, 1000)
	r := startRig(t, func(c *Config) { c.mute = func(m map[string]bool) error { muted <- m["100"]; return nil } })
	c := startContainer(r)
	c.stall()
	r.freeze()
	must(t, c.daemon.Process.Signal(syscall.SIGCONT))
	before := c.contents()
	r.keepsFeeding()
	mustNotGrow(t, c.acks)
	if !bytes.Equal(before, c.contents()) {
		t.Error("the image of a frozen container changed")
	}
	if !<-muted {
		t.Error("the frozen container was not muted")
	}
	r.renew(1)
	mustGrow(t, c.acks)
	testutil.Eventually(t, "the container is unmuted", func() bool { return len(muted) > 0 && !<-muted })
	r.mustNotReset()
}

func TestKilledContainerDoesNotFlushItsCache(t *testing.T) {
	r := startRig(t)
	c := startContainer(r)
	r.freeze()
	before := c.contents()
	must(t, r.client.Fence(t.Context(), 2))
	if _, err := c.group.Populated(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the cgroup still exists: %v", err)
	}
	if !bytes.Equal(before, c.contents()) {
		t.Error("the image changed after the freeze")
	}
	r.mustNotReset()
}

func TestARestartedGuardFreezesAndThawsAContainerUnderLoad(t *testing.T) {
	first := startRig(t)
	c := startContainer(first)
	c.stall()
	// The first guard's clock is stopped, so it does nothing from here on.
	next := startRig(t, func(c *Config) { c.CgroupRoot = first.root })
	testutil.Eventually(t, "frozen", func() bool { return next.state("100") == lease.Frozen })
	must(t, c.daemon.Process.Signal(syscall.SIGCONT))
	next.renew(1)
	mustGrow(t, c.acks)
	next.mustNotReset()
}

func TestAContainersOwnCgroupsCannotKeepItAliveOrRunning(t *testing.T) {
	r := startRig(t)
	r.renew(1)
	must(t, r.client.Protect(t.Context(), testGroup("100", 1)))
	group := sys.Cgroup(GuestsDir(r.root)).Child("100")
	must(t, group.Child(sys.DiskCgroup).Create())
	file, _ := startGuest(t, r.root, "100")
	inner := group.Child("ct").Child("ns")
	must(t, inner.Create())
	for _, pid := range testutil.Value(group.Procs())(t) {
		_ = inner.Add(pid) // a child may have exited
	}
	dir := testutil.Value(os.OpenRoot(string(inner)))(t)
	defer dir.Close()
	must(t, dir.MkdirAll(strings.Repeat(strings.Repeat("x", 250)+"/", 20), 0o755)) // longer than PATH_MAX
	var err error
	for i := 0; err == nil && i <= maxDescendants; i++ {
		err = dir.Mkdir(strconv.Itoa(i), 0o755)
	}
	if !errors.Is(err, syscall.EAGAIN) {
		t.Errorf("creating more than %d cgroups: %v, want EAGAIN", maxDescendants, err)
	}
	r.freeze()
	must(t, inner.Thaw())
	testutil.Eventually(t, "the container is frozen", func() bool { return testutil.Value(inner.Frozen())(t) })
	mustNotGrow(t, file)
	must(t, r.client.Fence(t.Context(), 2))
	r.mustNotReset()
}

func TestTheSocketsOfAStorageDaemonAreBlockedEvenAfterItsCgroupWasRemoved(t *testing.T) {
	r := startBlockingRig(t)
	disk := sys.Cgroup(GuestsDir(r.root)).Child("100").Child(sys.DiskCgroup)
	must(t, disk.Create())
	c := startStorageClientIn(t, disk)
	r.freeze()
	c.mustNotDeliver()
	r.renew(1)
	c.mustDeliver()
	c.crash()
	must(t, disk.Remove())
	must(t, r.client.Unprotect(t.Context(), "100"))
	c.mustNotDeliver()
}
