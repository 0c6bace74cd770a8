package qemu

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// The TPM writes its state by itself, past QEMU's block layer. For synchronous replication it gets a loop device
// instead, on the FUSE export of a storage daemon in the guest's cgroup. The TPM flushes its state before it responds.

// TPMDaemon is that storage daemon.
type TPMDaemon struct {
	// Dir is a private directory in which it may open files and create sockets.
	Dir string
	// Exported is the node of its export, which passes requests on to the node Image.
	Exported, Image string

	monitor *tpmMonitor
}

func tpmDaemonOf(s Spec, monitor *tpmMonitor) TPMDaemon {
	return TPMDaemon{runFile(s.RunDir, s.VMID, suffixTPM), "exported", Disk{ID: tpmState}.Node(), monitor}
}

// TPMDaemon returns false unless the guest has a TPM whose state is [Disk.Served].
func (p *Process) TPMDaemon() (TPMDaemon, bool) {
	s := p.Spec()
	d, _ := s.Disk(tpmState)
	return tpmDaemonOf(s, &p.tpm), d.Served
}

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
		return nil, model.Errorf(model.ErrUnavailable, "the storage daemon of the TPM is not responding (%v)", err)
	}
	return m.conn, nil
}

// quit makes the daemon close its image in order, once it is the last process of the guest.
func (d TPMDaemon) quit(ctx context.Context, group sys.Cgroup) {
	for left, _ := group.Procs(); len(left) > 1 && ctx.Err() == nil; left, _ = group.Procs() {
		time.Sleep(time.Millisecond) // the TPM exits within a few
	}
	if conn, err := d.QMP(ctx); err == nil {
		_ = conn.Execute(ctx, "quit", nil, nil) // otherwise it is killed
	}
}

// serveTPM starts the daemon for the disk d, and returns the device for the TPM. It closes state, which is d's file.
// After an error, the caller kills the cgroup.
func serveTPM(ctx context.Context, s Spec, d Disk, state *os.File, cgroupDir string, output *os.File) (*os.File, error) {
	info, err := state.Stat()
	if err == nil && info.Mode().IsRegular() && info.Size() < TPMStateSize { // the TPM shrinks its file
		err = state.Truncate(TPMStateSize)
	}
	if err := errors.Join(err, state.Close()); err != nil {
		return nil, err
	}
	daemon := tpmDaemonOf(s, new(tpmMonitor))
	defer daemon.monitor.close()
	export := filepath.Join(daemon.Dir, "export")
	err = errors.Join(os.RemoveAll(daemon.Dir), os.Mkdir(daemon.Dir, 0o700), os.WriteFile(export, nil, 0o600))
	if err != nil {
		return nil, err
	}
	args, err := imageServerArgs(ctx, []Disk{{ID: d.ID, Path: d.Path, Format: storage.Raw}})
	if err != nil {
		return nil, err
	}
	top, _ := json.Marshal(block.PassThrough(daemon.Exported, daemon.Image)) // both have only strings
	fuse, _ := json.Marshal(map[string]any{
		"type": "fuse", "id": tpmState, "node-name": daemon.Exported, "mountpoint": export, "writable": true,
		"allow-other": "off",
	})
	socket, err := listen(daemon.socket())
	if err != nil {
		return nil, err
	}
	// The daemon handles its options in order, so the export exists when the monitor responds.
	cmd := exec.CommandContext(context.WithoutCancel(ctx), StorageDaemon, append(args,
		"--blockdev", string(top), "--export", string(fuse), "--chardev", inheritedMonitor+",server=on,wait=on",
		"--monitor", "chardev=qmp")...)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = "/", output, output, []*os.File{socket}
	err = sys.Confinement{Cgroup: cgroupDir, Prepare: sys.UnshareMounts}.Start(cmd)
	if socket.Close(); err != nil {
		return nil, fmt.Errorf("start %s: %w", StorageDaemon, err)
	}
	go func() { _ = cmd.Wait() }() // it ends with the guest
	if daemon.monitor.conn, err = qmp.Dial(ctx, daemon.socket()); err != nil {
		text := make([]byte, maxSaid)
		n, _ := output.ReadAt(text, 0) // what cannot be read is left out
		return nil, model.Errorf(model.ErrUnavailable, "%s cannot serve it: %s (%v)", StorageDaemon,
			lastComplaint(unix.ByteSliceToString(text[:n])), err)
	}
	return sys.AttachFUSELoop(filepath.Join("/proc", strconv.Itoa(cmd.Process.Pid), "root", export), false)
}
