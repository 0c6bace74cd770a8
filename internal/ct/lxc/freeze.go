package lxc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/sys"
)

// freezer holds frozen file systems. A child process thaws them if this one dies: nothing else could, and processes
// that wait for a frozen file system cannot be killed.
type freezer struct {
	roots []*os.File
	// paused is the cgroup that is frozen in place of subvolumes, which cannot be frozen. It may be "".
	// marker exists meanwhile, so that a restarted agent can tell this from a pause by the user.
	paused sys.Cgroup
	marker string
	// lock keeps the volume server from freezing or thawing them.
	lock  *os.File
	child *exec.Cmd
	pipe  io.WriteCloser
	// frozen is closed when the attempt to freeze is over and err is set.
	frozen chan struct{}
	err    error
}

func (s Spec) pauseMarker() string { return s.path(socketDir, "paused") }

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
	var f *freezer
	var err error
	timedOut := poll(ctx, func() bool { // the volume server may be flushing a direct volume
		if f, err = p.beginFreeze(); errors.Is(err, unix.EWOULDBLOCK) {
			err = p.state.Spec.storageFailure(p.exports())
		}
		return f != nil || err != nil
	})
	if err = cmp.Or(err, timedOut); err == nil {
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
	if f.lock, err = sys.TryLockFile(p.state.Spec.freezeLock()); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			sys.CloseAll(append(f.roots, f.lock))
		}
	}()
	writable := slices.DeleteFunc(p.currentLocked().Exports, func(e export) bool { return e.ReadOnly })
	isSubvolume := func(e export) bool { return e.Image.IsSubvolume() }
	// The snapshot of a single subvolume is consistent by itself.
	if len(writable) > 1 && slices.ContainsFunc(writable, isSubvolume) && !p.Paused() {
		f.paused, f.marker = p.payload(), p.state.Spec.pauseMarker()
	}
	const script = `read -r done && exit
for root; do fsfreeze --unfreeze "$root"; done
[ -z "$0" ] || { echo 0 >"$0/cgroup.freeze" && rm "$MARKER"; }`
	f.child = exec.CommandContext(context.Background(), "sh", "-c", script, string(f.paused))
	f.child.Env = append(os.Environ(), "MARKER="+f.marker)
	for _, e := range slices.DeleteFunc(writable, isSubvolume) {
		root, err := p.openVolume(e.Key)
		if err != nil {
			return nil, err
		}
		f.child.Args, f.roots = append(f.child.Args, inherited(len(f.roots))), append(f.roots, root)
	}
	f.child.ExtraFiles, f.child.SysProcAttr = append(f.roots, f.lock), &syscall.SysProcAttr{Setsid: true}
	if f.pipe, err = f.child.StdinPipe(); err != nil {
		return nil, err
	}
	if err := f.child.Start(); err != nil {
		return nil, err
	}
	go func() {
		defer close(f.frozen)
		if f.paused != "" { // first, because a process that waits for a frozen file system cannot be paused
			if f.err = errors.Join(os.WriteFile(f.marker, nil, 0o600), p.Pause(p.ctx)); f.err != nil {
				return
			}
		}
		for _, root := range f.roots {
			if f.err = unix.IoctlSetInt(int(root.Fd()), volumeserver.FreezeIoctl, 0); f.err != nil {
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
	if os.Remove(p.state.Spec.pauseMarker()) == nil {
		_ = p.Resume() // otherwise the container is listed as paused
	}
	done := make(chan struct{})
	go func() { // it blocks while the storage daemon is frozen, at most until that exits
		defer close(done)
		for _, e := range p.exports() {
			if p.state.Spec.serverVolume(e).Frozen() {
				continue
			}
			if root, err := p.openVolume(e.Key); err == nil {
				_ = thaw(root) // it is usually not frozen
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
		if err := thaw(root); !errors.Is(err, unix.EINVAL) { // it was not frozen
			errs = append(errs, err)
		}
	}
	if f.paused != "" {
		errs = append(errs, f.paused.Thaw(), os.Remove(f.marker))
	}
	_, _ = io.WriteString(f.pipe, "\n") // the write fails only if the child has died
	_ = f.child.Wait()
	sys.CloseAll(append(f.roots, f.lock))
	return errors.Join(errs...)
}

func thaw(root *os.File) error { return unix.IoctlSetInt(int(root.Fd()), volumeserver.ThawIoctl, 0) }
