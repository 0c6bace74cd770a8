package lxc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qmp"
)

// qmpTimeout bounds a QMP exchange with qemu-storage-daemon. A healthy one answers in milliseconds.
const qmpTimeout = 3 * time.Second

// The ioctls of linux/fs.h and linux/ext4.h.
const (
	fiFreeze     = 0xc0045877
	fiThaw       = 0xc0045878
	ext4ResizeFS = 0x40086610
)

func dial(ctx context.Context, s Spec) (*qmp.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	return qmp.Dial(ctx, s.qmpSocket())
}

// SocketDir returns a root-only directory in which the storage daemon can create sockets and open files. It is removed
// with the container's other runtime files.
func (p *Process) SocketDir() string { return p.state.Spec.path(socketDir) }

// NBDSocket is where the storage daemon serves the volumes to the volume server (the process that backs the loop
// devices), to backups and to replication.
func (p *Process) NBDSocket() string { return p.state.Spec.nbdSocket() }

// QMP returns the connection to the storage daemon, which belongs to p. [Mount.Node] names a volume's block node.
// Errors: model.ErrUnavailable if the daemon does not respond, model.ErrNotFound if it has exited.
func (p *Process) QMP(ctx context.Context) (*qmp.Conn, error) {
	select {
	case p.connLock <- struct{}{}:
		defer func() { <-p.connLock }()
	case <-ctx.Done():
		return nil, p.explain(ctx.Err())
	}
	if p.ctx.Err() != nil {
		return nil, p.explain(os.ErrClosed)
	}
	if p.conn != nil {
		if p.conn.Err() == nil {
			return p.conn, nil
		}
		_ = p.conn.Close()
	}
	var err error
	if p.conn, err = dial(ctx, p.state.Spec); err != nil {
		return nil, p.explain(err)
	}
	return p.conn, nil
}

// Execute runs a QMP command within three seconds. Errors: as [Process.QMP], and *qmp.Error.
func (p *Process) Execute(ctx context.Context, command string, args, out any) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	if err := conn.Execute(ctx, command, args, out); err != nil {
		return fmt.Errorf("%s of container %s: %w", command, p.state.Spec.VMID, p.explain(err))
	}
	return nil
}

func (p *Process) explain(err error) error {
	var refusal *qmp.Error
	switch {
	case errors.As(err, &refusal) || errors.Is(err, context.Canceled):
		return err
	case p.state.Daemon.checkAlive() != nil:
		return notRunning(p.state.Spec.VMID)
	}
	return model.Errorf(model.ErrUnavailable, "the storage daemon of container %s is not responding: it is frozen or "+
		"blocked on storage I/O (%v)", p.state.Spec.VMID, err)
}

// volumePath is where this process finds the root directory of a volume.
func (p *Process) volumePath(key string) string {
	return inRootOf(p.PID(), p.state.Spec.path(mountDir, "volumes", key))
}

func (p *Process) openVolume(key string) (*os.File, error) {
	root, err := os.Open(p.volumePath(key))
	if p.monitor.Ended() {
		root.Close()
		return nil, notRunning(p.state.Spec.VMID)
	}
	return root, err
}

// freezer holds frozen file systems. A child process thaws them if this one dies: nothing else could, and processes
// that wait for a frozen file system cannot be killed.
type freezer struct {
	roots []*os.File
	child *exec.Cmd
	pipe  io.WriteCloser
	// frozen is closed when the attempt to freeze is over and err is set.
	frozen chan struct{}
	err    error
}

// SyncFilesystems writes out the volumes without blocking the container. It returns early when ctx ends.
func (p *Process) SyncFilesystems(ctx context.Context) {
	done := make(chan struct{})
	go func() { // a blocked call returns when the storage daemon exits
		defer close(done)
		for _, e := range p.exports() {
			if root, err := p.openVolume(e.Key); err == nil {
				_ = unix.Syncfs(int(root.Fd())) // FreezeFilesystems reports write errors
				root.Close()
			}
		}
	}()
	_ = waitFor(ctx, done)
}

// FreezeFilesystems flushes the writable volumes and blocks further writes until [Process.ThawFilesystems], so that
// their images are consistent. It is idempotent, and does nothing after [Process.Halt]. After an error, nothing is
// frozen.
func (p *Process) FreezeFilesystems(ctx context.Context) error {
	select {
	case <-p.unmounted:
		return p.unmountErr
	default:
	}
	f, err := p.beginFreeze()
	if err == nil {
		if err = waitFor(ctx, f.frozen); err == nil {
			err = f.err
		}
	}
	if err != nil {
		_ = p.ThawFilesystems(ctx) // it completes in the background
		return fmt.Errorf("freeze the file systems of container %s: %w", p.state.Spec.VMID, err)
	}
	return nil
}

func (p *Process) beginFreeze() (_ *freezer, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.frozen != nil {
		return p.frozen, nil
	}
	f := &freezer{frozen: make(chan struct{})}
	defer func() {
		if err != nil {
			sys.CloseAll(f.roots)
		}
	}()
	const script = `read -r done || for root; do fsfreeze --unfreeze "$root"; done`
	f.child = exec.CommandContext(context.Background(), "sh", "-c", script, "thaw")
	for _, e := range p.currentLocked().Exports {
		if e.ReadOnly {
			continue
		}
		root, err := p.openVolume(e.Key)
		if err != nil {
			return nil, err
		}
		f.child.Args, f.roots = append(f.child.Args, inherited(len(f.roots))), append(f.roots, root)
	}
	f.child.ExtraFiles, f.child.SysProcAttr = f.roots, &syscall.SysProcAttr{Setsid: true}
	if f.pipe, err = f.child.StdinPipe(); err != nil {
		return nil, err
	}
	if err := f.child.Start(); err != nil {
		return nil, err
	}
	go func() {
		defer close(f.frozen)
		for _, root := range f.roots {
			if f.err = unix.IoctlSetInt(int(root.Fd()), fiFreeze, 0); f.err != nil {
				return
			}
		}
	}()
	p.frozen = f
	return f, nil
}

// ThawFilesystems undoes [Process.FreezeFilesystems]. It is idempotent. If ctx ends, the thaw continues.
func (p *Process) ThawFilesystems(ctx context.Context) error {
	p.mu.Lock()
	f := p.frozen
	p.frozen = nil
	p.mu.Unlock()
	if f == nil {
		return nil
	}
	result := make(chan error, 1)
	go func() { result <- f.thaw() }()
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("thaw the file systems of container %s: %w", p.state.Spec.VMID, ctx.Err())
	}
}

// thawAbandoned thaws the file systems that the agent (Sauh's per-node service) left frozen before its restart, in case
// the freezer's child process was killed with it.
func (p *Process) thawAbandoned(ctx context.Context) {
	done := make(chan struct{})
	go func() { // it blocks while the storage daemon is frozen, at most until that exits
		defer close(done)
		for _, e := range p.exports() {
			if root, err := p.openVolume(e.Key); err == nil {
				_ = unix.IoctlSetInt(int(root.Fd()), fiThaw, 0) // it is usually not frozen
				root.Close()
			}
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_ = waitFor(ctx, done)
}

func (f *freezer) thaw() error {
	<-f.frozen
	var errs []error
	for _, root := range f.roots {
		if err := unix.IoctlSetInt(int(root.Fd()), fiThaw, 0); !errors.Is(err, unix.EINVAL) { // it was not frozen
			errs = append(errs, err)
		}
	}
	_, _ = io.WriteString(f.pipe, "\n") // the write fails only if the child has died
	_ = f.child.Wait()
	sys.CloseAll(f.roots)
	return errors.Join(errs...)
}

// Grow extends a volume and its mounted file system to size bytes. A block device must have that size already. It is
// idempotent.
func (p *Process) Grow(ctx context.Context, key string, size int64) error {
	i := slices.IndexFunc(p.exports(), func(e export) bool { return e.Key == key })
	if i < 0 {
		return model.Errorf(model.ErrNotFound, "%s is not mounted in container %s", key, p.state.Spec.VMID)
	}
	e := p.exports()[i]
	if e.ReadOnly {
		return model.Invalidf(key, "a read-only volume cannot grow while the container runs; shut it down first")
	}
	err := p.resize(ctx, e, size)
	if err != nil {
		return fmt.Errorf("resize %s: %w", key, err)
	}
	result := make(chan error, 1)
	go func() { result <- p.growFilesystem(ctx, e, size) }() // a blocked call returns when the storage daemon exits
	select {
	case err = <-result:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("grow the file system of %s: %w", key, err)
	}
	return nil
}

func (p *Process) growFilesystem(ctx context.Context, e export, size int64) error {
	root, err := p.openVolume(e.Key)
	if err != nil {
		return err
	}
	defer root.Close()
	loop := e.openLoop()
	if loop == nil {
		return notRunning(p.state.Spec.VMID)
	}
	defer loop.Close()
	// The loop device takes its size from the kernel's cached attributes of the file, which the volume server updates
	// when it has reconnected.
	var st unix.Statx_t
	var failed error
	file := inRootOf(p.state.Server.PID, e.File)
	err = poll(ctx, func() bool {
		failed = unix.Statx(unix.AT_FDCWD, file, unix.AT_STATX_FORCE_SYNC, unix.STATX_SIZE, &st)
		return failed != nil || int64(st.Size) >= size //nolint:gosec // the size of a file
	})
	if err := errors.Join(err, failed); err != nil {
		return err
	}
	if err := unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_SET_CAPACITY, 0); err != nil {
		return err
	}
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(root.Fd()), &fs); err != nil {
		return err
	}
	blocks := uint64(size / fs.Bsize)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, root.Fd(), ext4ResizeFS, uintptr(unsafe.Pointer(&blocks)))
	switch errno {
	case 0:
		return nil
	case unix.EPERM:
		return model.Errorf(model.ErrUnavailable, "the kernel refuses, because the file system has errors or the "+
			"agent lacks CAP_SYS_RESOURCE; shut the container down and repeat the resize")
	default:
		return errno
	}
}
