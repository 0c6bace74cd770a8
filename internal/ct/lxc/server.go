package lxc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

func (s Spec) nbdSocket() string { return s.path(socketDir, "view.nbd") }

func (s Spec) serverSocket() string { return s.path(socketDir, "server") }

// export describes a volume of a running container.
func (s Spec) export(m Mount) export {
	e := newExport(s.path(exportDir), m.Key, m.Image, m.ReadOnly)
	e.Direct, e.ViaNBD, e.Redirectable = m.Direct, !m.Direct, !m.Direct && !m.ReadOnly
	return e
}

// name returns the NBD export name. It is unique, so that a write that the volume server (the process that backs the
// loop devices) is still retrying never reaches another volume with the same key.
func (e export) name() string { return filepath.Base(e.File) }

func (s Spec) serverVolume(e export) volumeserver.Volume {
	return volumeserver.Volume{
		Socket: s.nbdSocket(), Export: e.name(), File: e.File, Status: s.path(socketDir, e.name()),
	}
}

// serve adds the NBD export of a volume to the storage daemon. It is idempotent.
func (s Spec) serve(ctx context.Context, conn *qmp.Conn, e export) error {
	return block.Of(conn).Serve(ctx, s.nbdSocket(),
		block.Export{ID: e.name(), Name: e.name(), Node: nodeName(e.Key), Writable: !e.ReadOnly})
}

// addToServer makes the volume server provide the file of a volume that the storage daemon has opened.
func (s Spec) addToServer(ctx context.Context, conn *qmp.Conn, e export) error {
	err := s.serve(ctx, conn, e)
	if err == nil {
		err = volumeserver.Add(ctx, s.serverSocket(), s.serverVolume(e))
	}
	if err != nil {
		return fmt.Errorf("serve %s: %w", e.Key, err)
	}
	return nil
}

// startServer starts the volume server in the storage daemon's cgroup, so that the guard (the node's self-fencing
// daemon) freezes both when the node loses its HA lease.
func (l *launch) startServer(ctx context.Context) error {
	s := l.Spec
	listener, err := listen(s.serverSocket())
	if err != nil {
		return err
	}
	self, err := os.Open("/proc/self/exe")
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	args, env := volumeserver.Command(l.Daemon.PID)
	cmd := exec.CommandContext(context.WithoutCancel(ctx), inherited(1), args...)
	cmd.Dir, cmd.Env, cmd.ExtraFiles = "/", env, []*os.File{listener, self}
	err = sys.Confinement{
		Cgroup:  string(l.Cgroup.Child(sys.DiskCgroup)),
		Prepare: func() error { return prepareThread(s.path(exportDir), nil) },
	}.Start(cmd)
	sys.CloseAll(cmd.ExtraFiles)
	if err != nil {
		return fmt.Errorf("start the volume server: %w", err)
	}
	l.server = cmd.Process
	l.Server, _ = identify(cmd.Process.Pid) // if it has exited, the first request fails
	go func() { _ = cmd.Wait() }()          // the Process watches it
	for _, e := range l.Exports {
		if e.Direct {
			continue
		}
		if err := s.addToServer(ctx, l.conn, e); err != nil {
			return err
		}
	}
	avoidOOMKill(l.Server.PID)
	return nil
}

func (l *launch) killServer() { _ = l.server.Kill() } // it may have exited

// abortOnStorageFailure runs f, which mounts volumes and cannot be interrupted. If the volume server holds back one of
// their requests because the storage has failed, or if ctx ends, it calls abort to make their requests fail.
func (s Spec) abortOnStorageFailure(ctx context.Context, exports []export, abort func(), f func() error) error {
	exports = slices.Clone(exports) // f changes them
	done, cause := make(chan struct{}), make(chan error, 1)
	go func() {
		for {
			select {
			case <-done:
				cause <- nil
				return
			case <-time.After(200 * time.Millisecond):
			}
			if err := errors.Join(s.storageFailure(exports), context.Cause(ctx)); err != nil {
				abort()
				cause <- err
				return
			}
		}
	}()
	err := f()
	close(done)
	if aborted := <-cause; aborted != nil {
		return aborted
	}
	return err
}

func (s Spec) storageFailure(exports []export) error {
	for _, e := range exports {
		switch f := s.serverVolume(e).Failure(); {
		case f == nil:
		case f.NoSpace:
			return model.Errorf(storage.ErrNoSpace,
				"%s: cannot write to %s: its storage is full; free some space and retry",
				e.Key, e.Image.Path)
		default:
			return storage.Unreachablef("%s: cannot access %s: %s; check that its storage is online",
				e.Key, e.Image.Path, f.Reason)
		}
	}
	return nil
}

// attachAndMount mounts a volume of a container whose volume server has the given process ID. The mount is not attached
// to any directory.
func (e *export) attachAndMount(ctx context.Context, server int, m Mount) (*os.File, error) {
	if e.Image.IsSubvolume() {
		if m.Quota {
			return nil, model.Invalidf(e.Key, "a ZFS subvolume does not support quota=1; remove that option")
		}
		return e.mountSubvolume()
	}
	loop, err := e.attach(ctx, server)
	if err != nil {
		return nil, err
	}
	defer loop.Close()
	e.Read, e.Written = e.traffic()
	mount, err := e.mount(m.superblockFlags()...)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", e.Key, explainWrite(e.Image, err))
	}
	e.Errors = new(e.ext4Number("errors_count"))
	return mount, nil
}

// resize changes the size of a volume in the daemon. An NBD export forbids that, so it is replaced, and the volume
// server holds requests meanwhile.
func (p *Process) resize(ctx context.Context, e export, size int64) error {
	if e.Direct {
		return e.growImage(size)
	}
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	p.exportMu.Lock()
	defer p.exportMu.Unlock()
	err = block.Of(conn).Unexport(ctx, e.name())
	if err == nil {
		err = conn.Execute(ctx, "block_resize", map[string]any{"node-name": nodeName(e.Key), "size": size}, nil)
	}
	// If this fails, Reexport repairs it.
	err = errors.Join(err, p.state.Spec.serve(context.WithoutCancel(ctx), conn, e))
	if err != nil {
		return p.explain(err)
	}
	return nil
}

// Reexport restores the NBD exports of the volumes after an interrupted [Process.Grow]. It does nothing during one.
func (p *Process) Reexport(ctx context.Context) error {
	if !p.exportMu.TryLock() {
		return nil
	}
	defer p.exportMu.Unlock()
	conn, err := p.QMP(ctx)
	for _, e := range p.exports() {
		if err == nil && !e.Direct {
			err = p.state.Spec.serve(ctx, conn, e)
		}
	}
	return err
}
