package guestfs

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
)

const (
	// scratch is a tmpfs that only the appliance sees. It holds the disks' overlays, and is large enough to replay the
	// largest XFS journal.
	scratch, scratchOptions = "/tmp", "size=3g,mode=1777"
	memoryMiB               = 512
	// tempDir is not scratch itself, because QEMU replaces a TMPDIR of /tmp by the node's /var/tmp.
	tempDir = scratch + "/tmp"
	// sandbox is the same as that of a guest's QEMU.
	sandbox = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"
)

// appliance is libguestfs's helper VM: a guestfish process with its QEMU, and the NBD servers of its disks. It runs one
// command at a time.
type appliance struct {
	cmd    *exec.Cmd
	input  *os.File
	output *os.File
	reader *bufio.Reader // of output
	// messages is a file in memory with guestfish's standard error.
	messages *os.File
	// delimiter ends the output of each command. It is random, and the VM never sees it.
	delimiter string
	listeners []net.Listener
	// activity is signalled after each disk read, and failure receives the first read error.
	activity chan struct{}
	failure  chan error
	// closed is set when the process has been killed.
	closed bool
	kill   func()
}

// launch starts an appliance with disks, which become /dev/sda, /dev/sdb and so on.
func launch(ctx context.Context, disks []backup.DiskReader, o backup.BrowseOptions) (*appliance, error) {
	guestfish, recipe, err := locate()
	if err != nil {
		return nil, err
	}
	image, lock, err := buildImage(ctx, recipe, o.Cache)
	if err != nil {
		return nil, err
	}
	storage.ResetStallTimeout(ctx)
	a := &appliance{delimiter: rand.Text(), activity: make(chan struct{}, 1), failure: make(chan error, 1)}
	err = a.start(guestfish, image, len(disks), o)
	lock.Close()
	if err == nil {
		err = a.boot(ctx, disks)
	}
	if err != nil {
		a.close()
		return nil, fmt.Errorf("start the libguestfs appliance: %w", err)
	}
	return a, nil
}

func (a *appliance) start(guestfish, image string, disks int, o backup.BrowseOptions) (err error) {
	var stdin, stdout *os.File
	if stdin, a.input, err = os.Pipe(); err != nil {
		return err
	}
	defer stdin.Close()
	if a.output, stdout, err = os.Pipe(); err != nil {
		return err
	}
	defer stdout.Close()
	fd, err := unix.MemfdCreate("guestfish", unix.MFD_CLOEXEC)
	if err != nil {
		return err
	}
	a.messages, a.reader = os.NewFile(uintptr(fd), "guestfish"), bufio.NewReaderSize(a.output, 64<<10)

	// sys.Confinement replaces the standard input, so the shell restores it from descriptor 3.
	cmd := exec.Command("/bin/sh", "-c", `exec "$0" <&3 3<&-`, guestfish) //nolint:noctx // close ends it
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = "/", stdout, a.messages, []*os.File{stdin}
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "LC_ALL=C", "HOME=" + scratch, "TMPDIR=" + tempDir, "LIBGUESTFS_PATH=" + scratch,
		"LIBGUESTFS_BACKEND=direct", fmt.Sprint("LIBGUESTFS_MEMSIZE=", memoryMiB),
	}
	if o.Emulate {
		cmd.Env = append(cmd.Env, "LIBGUESTFS_BACKEND_SETTINGS=force_tcg")
	}
	groups := []uint32{model.GuestsGroup}
	var kvm unix.Stat_t
	if unix.Stat("/dev/kvm", &kvm) == nil && kvm.Gid != 0 {
		groups = append(groups, kvm.Gid)
	}
	err = sys.Confinement{
		Cgroup: cmp.Or(o.Cgroup, o.Cache), User: o.User, Groups: groups,
		Prepare: func() error { return a.isolate(image, disks) },
	}.Start(cmd)
	if err == nil {
		// QEMU is in the process group of guestfish.
		a.cmd, a.kill = cmd, sync.OnceFunc(func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) })
	}
	return err
}

// isolate gives the calling thread a network without interfaces, and a scratch directory with the image and the disks'
// sockets. Both vanish with the appliance's last process.
func (a *appliance) isolate(image string, disks int) error {
	if err := unix.Unshare(unix.CLONE_NEWNS | unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("create namespaces: %w", err)
	}
	// As a slave, the namespace does not keep a storage mounted that the node unmounts.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return fmt.Errorf("isolate the mounts: %w", err)
	}
	dir, err := os.Open(image) // before the tmpfs is mounted, which may hide the image
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := unix.Mount("tmpfs", scratch, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, scratchOptions); err != nil {
		return fmt.Errorf("mount %s: %w", scratch, err)
	}
	if err := errors.Join(os.Mkdir(tempDir, 0o700), os.Chmod(tempDir, 0o777)); err != nil {
		return err
	}
	for _, name := range imageFiles() {
		from, to := fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), name), filepath.Join(scratch, name)
		if err := errors.Join(os.WriteFile(to, nil, 0o600), unix.Mount(from, to, "", unix.MS_BIND, "")); err != nil {
			return fmt.Errorf("mount %s: %w", to, err)
		}
	}
	for i := range disks {
		l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket(i)})
		if err != nil {
			return err
		}
		l.SetUnlinkOnClose(false) // other threads see the node's directory at that path
		a.listeners = append(a.listeners, l)
		if err := os.Chmod(socket(i), 0o666); err != nil {
			return err
		}
	}
	return os.WriteFile(filepath.Join(scratch, "README.fixed"), nil, 0o644)
}

func socket(disk int) string { return fmt.Sprintf("%s/disk%d.sock", scratch, disk) }

func (a *appliance) boot(ctx context.Context, disks []backup.DiskReader) error {
	commands := [][]string{{"config", "-sandbox", sandbox}}
	for i, d := range disks {
		go a.serve(a.listeners[i], d)
		// libguestfs puts a writable overlay on a read-only disk, so that journals can be replayed.
		commands = append(commands,
			[]string{"add", "", "format:raw", "readonly:true", "protocol:nbd", "server:unix:" + socket(i)})
	}
	for _, command := range append(commands, []string{"launch"}) {
		if err := a.run(ctx, io.Discard, command...); err != nil {
			return err
		}
	}
	return nil
}

// serve exports a disk to qemu-img and then to QEMU. It ends after close, once the reads in progress have returned.
func (a *appliance) serve(l net.Listener, d backup.DiskReader) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		_ = nbd.ServeReadOnly(conn, watchedDisk{a, d}, d.Size) // the client reports a broken connection
	}
}

type watchedDisk struct {
	a    *appliance
	disk io.ReaderAt
}

func (d watchedDisk) ReadAt(p []byte, offset int64) (int, error) {
	n, err := d.disk.ReadAt(p, offset)
	if n < len(p) {
		trySend(d.a.failure, err)
	}
	trySend(d.a.activity, struct{}{})
	return n, err
}

func trySend[T any](to chan<- T, value T) {
	select {
	case to <- value:
	default:
	}
}

// close kills the appliance, which has nothing to save. It may be called again.
func (a *appliance) close() {
	if a.closed {
		return
	}
	a.closed = true
	if a.cmd != nil {
		a.kill()
		_ = a.cmd.Wait() // it was killed
	}
	for _, f := range []*os.File{a.input, a.output, a.messages} {
		f.Close() // a nil file only returns an error
	}
	for _, l := range a.listeners {
		l.Close()
	}
}
