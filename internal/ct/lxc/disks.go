package lxc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qmp"
)

// qmpTimeout bounds a QMP exchange with qemu-storage-daemon. A healthy one answers in milliseconds.
const qmpTimeout = 3 * time.Second

// ext4ResizeFS is an ioctl of linux/ext4.h.
const ext4ResizeFS = 0x40086610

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
func (p *Process) volumePath(key string) string { return p.state.Spec.volumePath(p.PID(), key) }

func (s Spec) volumePath(monitor int, key string) string {
	return inRootOf(monitor, s.path(mountDir, "volumes", key))
}

func (p *Process) openVolume(key string) (*os.File, error) {
	root, err := os.Open(p.volumePath(key))
	if p.monitor.Ended() {
		root.Close()
		return nil, notRunning(p.state.Spec.VMID)
	}
	return root, err
}

// LoopDevice returns the path of a volume's mounted device, or "" if it has none.
func (p *Process) LoopDevice(key string) string {
	e, _ := p.export(key)
	return e.Loop
}

// Grow extends a volume and its mounted file system to size bytes. A block device must have that size already. It is
// idempotent.
func (p *Process) Grow(ctx context.Context, key string, size int64) error {
	e, err := p.export(key)
	if err != nil {
		return err
	}
	if e.ReadOnly {
		return model.Invalidf(key, "a read-only volume cannot grow while the container runs; shut it down first")
	}
	if e.Image.IsSubvolume() {
		return nil
	}
	if err := p.resize(ctx, e, size); err != nil {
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
	if !e.OnDevice {
		if err := p.growLoop(ctx, e, size); err != nil {
			return err
		}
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

func (p *Process) growLoop(ctx context.Context, e export, size int64) error {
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
	if e.Direct {
		file = e.Image.Path
	}
	err := poll(ctx, func() bool {
		failed = unix.Statx(unix.AT_FDCWD, file, unix.AT_STATX_FORCE_SYNC, unix.STATX_SIZE, &st)
		return failed != nil || int64(st.Size) >= size //nolint:gosec // the size of a file
	})
	if err := errors.Join(err, failed); err != nil {
		return err
	}
	return unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_SET_CAPACITY, 0)
}
