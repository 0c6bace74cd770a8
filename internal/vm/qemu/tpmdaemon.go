package qemu

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
	"sauh.dev/sauh/internal/vm/tpmproxy"
)

// swtpm writes its state directly, bypassing QEMU's block layer. For synchronous replication, package tpmproxy writes
// it instead, through a qemu-storage-daemon in the guest's cgroup.

// TPMDaemon is the storage daemon that writes a replicated TPM state.
type TPMDaemon struct {
	// Dir is a private directory with its sockets.
	Dir string
	// Exported is the node of its export, which passes requests on to the node Image.
	Exported, Image string

	monitor *tpmMonitor
}

func tpmDaemonOf(s Spec, monitor *tpmMonitor) TPMDaemon {
	return TPMDaemon{runFile(s.RunDir, s.VMID, suffixTPM), tpmproxy.Export, Disk{ID: tpmState}.Node(), monitor}
}

// TPMDaemon returns false unless the guest has a TPM state with [Disk.ViaStorageDaemon] set.
func (p *Process) TPMDaemon() (TPMDaemon, bool) {
	s := p.Spec()
	d, _ := s.Disk(tpmState)
	return tpmDaemonOf(s, &p.tpm), d.ViaStorageDaemon
}

// NBDSocket returns the path of the daemon's NBD socket.
func (d TPMDaemon) NBDSocket() string { return filepath.Join(d.Dir, "nbd") }

func (d TPMDaemon) socket() string { return filepath.Join(d.Dir, "qmp") }

// tpmMonitor keeps the connection to the daemon, which accepts one at a time.
type tpmMonitor struct {
	mu     sync.Mutex
	conn   *qmp.Conn
	closed bool
}

func (m *tpmMonitor) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed = true; m.conn != nil {
		_ = m.conn.Close()
	}
}

// QMP returns the connection to the daemon, which belongs to the guest's [Process].
func (d TPMDaemon) QMP(ctx context.Context) (_ *qmp.Conn, err error) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	m := d.monitor
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.closed:
		return nil, os.ErrClosed
	case m.conn == nil:
	case m.conn.Err() == nil:
		return m.conn, nil
	default:
		_ = m.conn.Close()
	}
	if m.conn, err = qmp.Dial(ctx, d.socket()); err != nil {
		return nil, model.Errorf(model.ErrUnavailable,
			"the storage daemon of the TPM is not responding; if that persists, stop and start the guest (%v)", err)
	}
	return m.conn, nil
}

// quit shuts the daemon down cleanly, once it is the guest's last process.
func (d TPMDaemon) quit(ctx context.Context, group sys.Cgroup) {
	for left, _ := group.Procs(); len(left) > 1 && ctx.Err() == nil; left, _ = group.Procs() {
		time.Sleep(time.Millisecond) // the TPM exits within a few milliseconds
	}
	if conn, err := d.QMP(ctx); err == nil {
		_ = conn.Execute(ctx, "quit", nil, nil) // otherwise it is killed
	}
}

// serveTPM starts the storage daemon for the disk d, and a proxy between QEMU and the end of the control channel in
// inherited. It closes volume, which is d's file, and returns a private directory with a copy for the TPM. After an
// error, the caller kills the cgroup.
func serveTPM(
	ctx context.Context, s Spec, d Disk, volume *os.File, cgroupDir string, output *os.File, inherited *inheritedFiles,
) (_ *os.File, err error) {
	dir, err := privateDirectory()
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			dir.Close()
		}
	}()
	state, err := copyTPMState(dir, volume, s.User)
	if err := errors.Join(err, volume.Close()); err != nil {
		return nil, err
	}
	defer state.Close()
	export, err := startTPMDaemon(ctx, s, d, cgroupDir, output)
	if err != nil {
		return nil, err
	}
	defer export.Close()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	qemu, tpm := os.NewFile(uintptr(ends[0]), tpmSocket), inherited.tpm
	inherited.tpm = os.NewFile(uintptr(ends[1]), tpmSocket)
	defer qemu.Close()
	defer tpm.Close()
	_, err = runHelper(s, cgroupDir, []*os.File{qemu, tpm, export, state}, "agent", "tpm")
	return dir, err
}

// copyTPMState copies a volume to a file of user in dir. It gives the volume its full size, because swtpm shrinks a
// file.
func copyTPMState(dir, volume *os.File, user uint32) (*os.File, error) {
	info, err := volume.Stat()
	if err == nil && info.Mode().IsRegular() && info.Size() < TPMStateSize {
		err = volume.Truncate(TPMStateSize)
	}
	if err != nil {
		return nil, err
	}
	content := make([]byte, TPMStateSize)
	if _, err := volume.ReadAt(content, 0); err != nil {
		return nil, err
	}
	fd, err := unix.Openat(int(dir.Fd()), tpmState, unix.O_RDWR|unix.O_CREAT|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, err
	}
	state := os.NewFile(uintptr(fd), tpmState)
	_, err = state.Write(bytes.TrimRight(content, "\x00"))
	if err = errors.Join(err, state.Truncate(TPMStateSize), state.Chown(int(user), int(user))); err != nil {
		state.Close()
		return nil, err
	}
	return state, nil
}

// startTPMDaemon returns a connection to its NBD server.
func startTPMDaemon(ctx context.Context, s Spec, d Disk, cgroupDir string, output *os.File) (*os.File, error) {
	daemon := tpmDaemonOf(s, nil)
	if err := errors.Join(os.RemoveAll(daemon.Dir), os.Mkdir(daemon.Dir, 0o700)); err != nil {
		return nil, err
	}
	args, err := imageServerArgs(ctx, []Disk{{ID: d.ID, Path: d.Path, Format: storage.Raw}})
	if err != nil {
		return nil, err
	}
	socket, err := listen(daemon.socket())
	if err != nil {
		return nil, err
	}
	// Without waiting, QEMU 10.0 can greet an early client twice or never.
	args = append(args, "--chardev", inheritedMonitor+",server=on,wait=on", "--monitor", "chardev=qmp")
	cmd := exec.CommandContext(context.WithoutCancel(ctx), StorageDaemon, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = "/", output, output, []*os.File{socket}
	err = sys.Confinement{Cgroup: cgroupDir}.Start(cmd)
	if socket.Close(); err != nil {
		return nil, fmt.Errorf("start %s: %w", StorageDaemon, err)
	}
	go func() { _ = cmd.Wait() }() // it ends with the guest
	monitor, err := qmp.Dial(ctx, daemon.socket())
	if err != nil {
		text := make([]byte, maxOutput)
		n, _ := output.ReadAt(text, 0) // what cannot be read is left out
		return nil, model.Errorf(model.ErrUnavailable, "%s cannot serve it: %s (%v)", StorageDaemon,
			lastErrorLine(unix.ByteSliceToString(text[:n])), err)
	}
	defer monitor.Close() //nolint:errcheck // all commands are complete
	graph := block.Of(monitor)
	if err := graph.AddNode(ctx, block.PassThrough(daemon.Exported, daemon.Image)); err != nil {
		return nil, err
	}
	conns, err := graph.Connect(ctx, daemon.NBDSocket(), 1)
	if err != nil {
		return nil, err
	}
	defer block.CloseAll(conns)
	if err := graph.Export(ctx, block.Export{ID: tpmState, Node: daemon.Exported, Writable: true}); err != nil {
		return nil, err
	}
	return conns[0].File()
}
