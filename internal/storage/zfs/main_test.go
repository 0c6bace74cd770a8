package zfs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/moby/sys/mountinfo"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// The tests run in a child process that is PID 1 of its own PID and mount namespaces, so its zfs-fuse, pools and files
// disappear with it, however it exits.
const (
	peerEnv       = "SAUH_ZFS_PEER"    // set for a second zfs-fuse daemon
	insideEnv     = "SAUH_ZFS_TEST"    // set inside the namespaces
	machineEnv    = "SAUH_ZFS_MACHINE" // set in a virtual machine of test/vm, whose kernel has OpenZFS and a pool
	skipReasonEnv = "SAUH_ZFS_LACKS"
	scratch       = "/mnt" // a tmpfs for all files
	pool          = "tank"
)

// zfsFuse is the zfs-fuse daemon that these tests use.
var zfsFuse *os.Process

func TestMain(m *testing.M) {
	if os.Getenv(machineEnv) != "" {
		os.Exit(m.Run())
	}
	if dir := os.Getenv(peerEnv); dir != "" {
		err := daemon(dir, filepath.Base(dir))
		fmt.Println(err)
		time.Sleep(time.Hour) // until the test ends it
	}
	if os.Getenv(insideEnv) != "" {
		if err := errors.Join(makeMountsPrivate(), daemon(scratch, pool)); err != nil {
			fmt.Fprintln(os.Stderr, "start zfs-fuse:", err)
			os.Exit(1)
		}
		go ResolveStalls(context.Background()) // as the Sauh node agent does
		os.Exit(m.Run())
	}
	if why := missingRequirement(); why != "" {
		os.Setenv(skipReasonEnv, why)
		os.Exit(m.Run())
	}
	os.Exit(reexec())
}

// missingRequirement returns the first requirement that the machine lacks, or "".
func missingRequirement() string {
	if !testutil.Privileged() {
		return "needs root"
	}
	for _, program := range []string{"zfs-fuse", "zpool", "qemu-img", "qemu-io"} {
		if _, err := exec.LookPath(program); err != nil {
			return "needs " + program
		}
	}
	if _, err := os.Stat("/dev/fuse"); err != nil {
		return "needs /dev/fuse"
	}
	return ""
}

func needZFS(t *testing.T) {
	t.Helper()
	if why := os.Getenv(skipReasonEnv); why != "" {
		t.Skip(why)
	}
}

// reexec runs this program in its own namespaces.
func reexec() int {
	runtime.LockOSThread() // Pdeathsig fires when this thread exits
	cmd := exec.Command(os.Args[0], os.Args[1:]...)
	cmd.Env = append(os.Environ(), insideEnv+"=1", "TMPDIR="+scratch+"/tmp")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWPID, Pdeathsig: syscall.SIGKILL,
	}
	err := cmd.Run()
	var ended *exec.ExitError
	if err != nil && !errors.As(err, &ended) {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return cmd.ProcessState.ExitCode()
}

// makeMountsPrivate keeps later mounts out of the host. A second daemon's mounts below scratch still propagate here.
func makeMountsPrivate() error {
	if err := sys.PrivateMounts(); err != nil {
		return err
	}
	return errors.Join(unix.Mount("proc", "/proc", "proc", 0, ""), unix.Mount("tmpfs", scratch, "tmpfs", 0, ""),
		unix.Mount("", scratch, "", unix.MS_SHARED, ""))
}

// daemon starts a zfs-fuse with a pool in dir, and hides any existing ones.
func daemon(dir, pool string) error {
	for _, target := range []string{"/run", "/var/lib/zfs", "/etc/zfs"} {
		if err := (sys.Mount{Source: "tmpfs", Target: target, Type: "tmpfs"}).Do(); err != nil {
			return err
		}
	}
	for _, d := range []string{"/run/zfs", "/run/lock/zfs", dir + "/tmp"} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			return err
		}
	}
	if err := os.WriteFile("/etc/zfs/zfsrc", nil, 0o644); err != nil {
		return err
	}
	if err := startDaemon(); err != nil {
		return err
	}
	disk := filepath.Join(dir, "disk")
	if err := errors.Join(os.WriteFile(disk, nil, 0o600), os.Truncate(disk, 1<<30)); err != nil {
		return err
	}
	return command("zpool", "create", "-f", "-m", filepath.Join(dir, "pool"), pool, disk)
}

func startDaemon() error {
	cmd := exec.Command("zfs-fuse", "-n", "--no-kstat-mount", "-m", "64", "-v", "0", "--zfs-prefetch-disable", "-a",
		"0", "-e", "0")
	runtime.LockOSThread() // as in reexec
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	zfsFuse = cmd.Process
	return testutil.Poll(50*time.Millisecond, time.Minute, func() error { return exec.Command("zfs", "list").Run() })
}

func command(argv ...string) error {
	if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(argv, " "), err, out)
	}
	return nil
}

// secondNode returns a driver on another pool, like that of another node.
func secondNode(t *testing.T) *Driver {
	t.Helper()
	needZFS(t)
	if os.Getenv(machineEnv) == "" {
		return secondDaemon(t)
	}
	disk := filepath.Join(t.TempDir(), "far")
	must(t, os.WriteFile(disk, nil, 0o600), os.Truncate(disk, 1<<30),
		command("zpool", "create", "-f", "-m", "none", "far", disk))
	t.Cleanup(func() { must(t, command("zpool", "destroy", "-f", "far")) })
	return driver(t, Config{Name: "store", Pool: "far"})
}

// secondDaemon starts another zfs-fuse with additional environment variables, and returns a driver on it.
func secondDaemon(t *testing.T, env ...string) *Driver {
	t.Helper()
	// Its pool needs another name, because ZFS identifies mounts only by name.
	dir := filepath.Join(scratch, fmt.Sprintf("far%x", time.Now().UnixNano()))
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(append(os.Environ(), env...), peerEnv+"="+dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	if output, err := bufio.NewReader(out).ReadString('\n'); output != "<nil>\n" {
		t.Fatalf("start a second daemon: %s %v", output, err)
	}
	d := driver(t, Config{Name: "store", Pool: filepath.Base(dir)})
	d.run = func(ctx context.Context, in io.Reader, out io.Writer, argv ...string) error {
		return storage.Run(ctx, in, out,
			append([]string{"nsenter", "-t", strconv.Itoa(cmd.Process.Pid), "-m"}, argv...)...)
	}
	return d
}

// newDataset creates an empty dataset for one test; options are those of `zfs create`.
func newDataset(t *testing.T, options ...string) string {
	t.Helper()
	needZFS(t)
	name := fmt.Sprintf("%s/%x", pool, time.Now().UnixNano())
	// Not mounted itself, so that its volumes' mount points take none of its space.
	if err := command(append(append([]string{"zfs", "create", "-o", "canmount=off"}, options...),
		name)...); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		mounts, _ := mountinfo.GetMounts(nil)
		for _, m := range mounts {
			if strings.HasPrefix(m.Source, name+"/") && os.Getenv(machineEnv) == "" {
				_ = unmountDir(t, m.Mountpoint) // `zfs destroy` reports what stays mounted
			}
		}
		err := testutil.Poll(10*time.Millisecond, time.Minute, func() error {
			return command("zfs", "destroy", "-r", name)
		})
		if err != nil {
			t.Error(err)
		}
	})
	return name
}
