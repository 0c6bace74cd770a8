// Package nfs3test runs a real NFS server, nfs-ganesha, in namespaces that last as long as a package's tests.
//
// The tests run in the same namespaces, because clients look up the server's ports on port 111. Start reading with
// [Main].
package nfs3test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// Server is the address of the server.
const Server = "127.0.0.1"

const (
	insideEnv     = "SAUH_NFS_TEST"  // set in the tests' namespaces
	skipReasonEnv = "SAUH_NFS_LACKS" // why there is no server
	scratch       = "/mnt"           // a tmpfs for all files
	large         = scratch + "/nas"
	small         = scratch + "/small"
)

const configuration = `NFS_CORE_PARAM { Protocols = 3; Allow_Set_IO_Flusher_Fail = true; }
NFSV4 { Graceless = true; RecoveryBackend = fs; }
EXPORT { Export_Id = 1; Path = /mnt/nas; Pseudo = /mnt/nas; Access_Type = RW; Squash = No_Root_Squash; Sectype = sys; FSAL { Name = VFS; } }
EXPORT { Export_Id = 2; Path = /mnt/small; Pseudo = /mnt/small; Access_Type = RW; Squash = No_Root_Squash; Sectype = sys; FSAL { Name = VFS; } }
EXPORT { Export_Id = 3; Path = /mnt/closed; Pseudo = /mnt/closed; Access_Type = RO; Sectype = sys; FSAL { Name = VFS; } }
`

// Main is called by TestMain in place of m.Run. If the server cannot run on this machine, the tests run without it.
func Main(m *testing.M) int {
	if os.Getenv(insideEnv) != "" {
		if err := serve(); err != nil {
			fmt.Fprintln(os.Stderr, "start nfs-ganesha:", err)
			return 1
		}
		return m.Run()
	}
	if why := missingRequirement(); why != "" {
		_ = os.Setenv(skipReasonEnv, why) // the name is valid
		return m.Run()
	}
	runtime.LockOSThread() // Pdeathsig fires when this thread exits
	cmd := exec.CommandContext(context.Background(), os.Args[0], os.Args[1:]...)
	cmd.Env = append(os.Environ(), insideEnv+"=1", "TMPDIR="+scratch+"/tmp")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWPID | syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL,
	}
	err := cmd.Run()
	var ended *exec.ExitError
	if err != nil && !errors.As(err, &ended) {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return cmd.ProcessState.ExitCode()
}

// missingRequirement returns the first requirement that the machine lacks, or "".
func missingRequirement() string {
	if !testutil.Privileged() {
		return "needs root"
	}
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		return "needs loop devices"
	}
	for _, program := range []string{"mkfs.ext4", "ganesha.nfsd", "rpcbind", "rpcinfo", "ip", "qemu-img", "qemu-io"} {
		if _, err := exec.LookPath(program); err != nil {
			return "needs " + program
		}
	}
	return ""
}

// serve mounts private file systems over the server's directories, and starts it.
func serve() error {
	err := sys.PrivateMounts()
	for _, m := range []sys.Mount{
		{Type: "proc", Target: "/proc"},
		{Type: "tmpfs", Target: "/run"},
		{Type: "tmpfs", Target: "/var/lib/nfs"},
		{Type: "tmpfs", Target: scratch},
	} {
		m.Source = m.Type // the server's mount table parser needs a source
		err = cmp.Or(err, m.Do())
	}
	err = cmp.Or(err, mountImage(large, "64G", "65536"), mountImage(small, "16M", "256"),
		mountImage(scratch+"/closed", "2M", "16"))
	for _, dir := range []string{"/run/rpcbind", "/run/ganesha", "/var/lib/nfs/ganesha", scratch + "/tmp"} {
		err = cmp.Or(err, os.MkdirAll(dir, 0o755))
	}
	err = cmp.Or(err, os.WriteFile("/run/ganesha/conf", []byte(configuration), 0o600),
		exec.CommandContext(context.Background(), "ip", "link", "set", "lo", "up").Run())
	if err != nil {
		return err
	}
	if err := exec.CommandContext(context.Background(), "rpcbind").Run(); err != nil { // it daemonizes
		return fmt.Errorf("rpcbind: %w", err)
	}
	if err := exec.CommandContext(context.Background(), "ganesha.nfsd", "-F", "-f", "/run/ganesha/conf",
		"-L", "/run/ganesha/log", "-p", "/run/ganesha/pid").Start(); err != nil {
		return err
	}
	answers := func(program string) bool {
		return exec.CommandContext(context.Background(), "rpcinfo", "-t", Server, program, "3").Run() == nil
	}
	for end := time.Now().Add(time.Minute); !answers("nfs") || !answers("mountd"); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			log, _ := os.ReadFile("/run/ganesha/log")
			return fmt.Errorf("the server is not responding: %s", log)
		}
	}
	return nil
}

// mountImage mounts an empty ext4 file system in a sparse file on dir, because nfs-ganesha 6 does not export tmpfs. Its
// loop device is released with the namespace. With inline_data, small directories use no space, as tests expect.
func mountImage(dir, size, inodes string) error {
	const script = `mkdir "$1" && mkfs.ext4 -q -b 4096 -m 0 -N "$3" -I 1024 -O inline_data,^has_journal "$1.img" "$2" &&
		mount -o loop,noinit_itable "$1.img" "$1" && rmdir "$1/lost+found"`
	if out, err := exec.CommandContext(context.Background(), "sh", "-c", script, "sh", dir, size,
		inodes).CombinedOutput(); err != nil {
		return fmt.Errorf("mount %s: %w: %s", dir, err, out)
	}
	return nil
}

// Need skips the test if there is no server.
func Need(t *testing.T) {
	t.Helper()
	if why := os.Getenv(skipReasonEnv); why != "" {
		t.Skip(why)
	}
}

// Export returns an empty exported directory, which the tests can also access locally.
func Export(t *testing.T) string {
	t.Helper()
	Need(t)
	dir, err := os.MkdirTemp(large, "")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

//nolint:gochecknoglobals // the tests of a process share one server
var (
	smallMu   sync.Mutex
	smallUser atomic.Value // the name of the test that holds smallMu
)

// SmallExport returns an empty export of 16 MiB. There is only one, so it waits until other tests are done with it. A
// test shares it with its subtests.
func SmallExport(t *testing.T) string {
	t.Helper()
	Need(t)
	if user, _ := smallUser.Load().(string); !strings.HasPrefix(t.Name()+"/", user+"/") {
		smallMu.Lock()
		smallUser.Store(t.Name())
		t.Cleanup(func() {
			smallUser.Store("")
			smallMu.Unlock()
		})
	}
	files, err := filepath.Glob(small + "/*")
	for _, f := range files {
		err = cmp.Or(err, os.RemoveAll(f))
	}
	if err != nil {
		t.Fatal(err)
	}
	return small
}

// ReadOnlyExport returns a read-only export.
func ReadOnlyExport(t *testing.T) string {
	t.Helper()
	Need(t)
	return scratch + "/closed"
}

// Stop suspends the server until the test ends. It then accepts connections but does not respond.
func Stop(t *testing.T) {
	t.Helper()
	Need(t)
	text, err := os.ReadFile("/run/ganesha/pid")
	var pid int
	if err == nil {
		_, err = fmt.Sscan(string(text), &pid)
	}
	if err = cmp.Or(err, unix.Kill(pid, unix.SIGSTOP)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Kill(pid, unix.SIGCONT) })
	for state := ""; state != "T"; time.Sleep(time.Millisecond) { // wait for all its threads
		state = "T"
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
		for _, file := range threads {
			text, _ := os.ReadFile(file)
			if _, rest, _ := strings.Cut(string(text), ") "); !strings.HasPrefix(rest, "T") {
				state = rest
			}
		}
	}
}
