package lxc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qmp"
)

// Process is a running container: LXC's monitor, the container's own processes, qemu-storage-daemon ("the daemon") and
// the volume server, which presents the daemon's NBD exports as files for loop devices. It is safe for concurrent use.
// A reboot from inside replaces only the container's own processes.
type Process struct {
	// state does not change; spec and added have the changes since the start.
	state           state
	monitor, daemon *sys.PidFD
	// server is the volume server, or the daemon if there is none.
	server *sys.PidFD
	// exportMu is held while NBD exports of volumes are added or removed.
	exportMu sync.Mutex

	// ctx is cancelled by Close.
	ctx   context.Context
	close context.CancelFunc
	wg    sync.WaitGroup
	// unmounted is closed when the container has stopped and unmountErr is set.
	unmounted  chan struct{}
	unmountErr error
	done       chan struct{}

	connLock chan struct{} // guards conn; a channel, so that waiting can be cancelled
	conn     *qmp.Conn

	mu    sync.Mutex
	spec  Spec
	added []export
	// keepDaemon keeps the daemon running after Halt, until it is closed. It is nil otherwise.
	keepDaemon chan struct{}
	frozen     *freezer
	files      map[*os.File]bool // opened in the container; nil once it has stopped
}

// watch supervises the container of st. conn may be nil. It returns os.ErrProcessDone if the container does not run.
func watch(st state, conn *qmp.Conn) (*Process, error) {
	monitor, err := st.Monitor.open()
	if err != nil {
		return nil, err
	}
	daemon, err := st.Daemon.open()
	if err != nil {
		_ = monitor.Close()
		return nil, err
	}
	// a state without a server falls back to the daemon, or the container would be killed as a leftover
	server, err := cmp.Or(st.Server, st.Daemon).open()
	if err != nil {
		_, _ = monitor.Close(), daemon.Close()
		return nil, err
	}
	p := &Process{
		state: st, spec: st.Spec, monitor: monitor, daemon: daemon, server: server, conn: conn,
		connLock:  make(chan struct{}, 1),
		unmounted: make(chan struct{}), done: make(chan struct{}), files: map[*os.File]bool{},
	}
	p.ctx, p.close = context.WithCancel(context.Background())
	serving, daemonExited := context.WithCancel(p.ctx)
	p.wg.Go(func() {
		defer daemonExited()
		if daemon.Wait() == nil {
			_ = st.Cgroup.Kill() // the container has lost its volumes
			_ = p.ThawFilesystems(p.ctx)
		}
	})
	p.wg.Go(func() {
		if server.Wait() == nil && !daemon.Ended() {
			_ = daemon.DiscardUnsentOnExit(st.Daemon.PID) // as in a power loss
			_ = st.Cgroup.Kill()
		}
	})
	p.wg.Go(func() {
		if monitor.Wait() == nil {
			p.finish(serving)
		}
	})
	return p, nil
}

// finish unmounts the volumes and stops the remaining processes after the monitor has exited. serving ends when the
// daemon exits, or with Close.
func (p *Process) finish(serving context.Context) {
	_ = p.ThawFilesystems(serving)
	p.mu.Lock()
	files, hold := p.files, p.keepDaemon
	p.files = nil
	p.mu.Unlock()
	for f := range files {
		f.Close()
	}
	if p.unmountErr = p.current().unmount(serving); p.unmountErr == nil && (p.daemon.Ended() || p.server.Ended()) {
		p.unmountErr = errors.New("its storage daemon or volume server has exited")
	}
	close(p.unmounted)
	if hold != nil {
		_ = waitFor(serving, hold)
	}
	ctx, cancel := context.WithTimeout(serving, releaseTimeout)
	defer cancel()
	if conn, err := p.QMP(ctx); err == nil && quit(ctx, conn) == nil {
		<-ctx.Done()
	}
	if p.ctx.Err() != nil {
		return
	}
	_ = p.daemon.DiscardUnsentOnExit(p.state.Daemon.PID) // it has usually exited
	for p.current().kill(p.ctx) != nil {
		if !wait.Sleep(p.ctx, time.Second) {
			return
		}
	}
	close(p.done)
}

// Spec is what the container was started with, and its current limits.
func (p *Process) Spec() Spec {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.spec
}

// current is the state with the changes since the start.
func (p *Process) current() state {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.currentLocked()
}

func (p *Process) currentLocked() state {
	st := p.state
	st.Spec, st.Exports = p.spec, slices.Concat(st.Exports, p.added)
	return st
}

func (p *Process) exports() []export { return p.current().Exports }

func (p *Process) export(key string) (export, error) {
	for _, e := range p.exports() {
		if e.Key == key {
			return e, nil
		}
	}
	return export{}, model.Errorf(model.ErrNotFound, "%s is not mounted in container %s", key, p.state.Spec.VMID)
}

// PID is the process ID of LXC's monitor, which stays the same when the container reboots.
func (p *Process) PID() int { return p.state.Monitor.PID }

// DaemonPID is the process ID of the storage daemon.
func (p *Process) DaemonPID() int { return p.state.Daemon.PID }

// Started is the time of the start.
func (p *Process) Started() time.Time { return p.state.Started }

// Done is closed when the container has stopped and its cgroup is empty. It stays open after Close.
func (p *Process) Done() <-chan struct{} { return p.done }

// Running reports whether the storage daemon still runs. It is the last process to exit.
func (p *Process) Running() bool { return !p.daemon.Ended() }

// Close detaches from the container, which keeps running. It thaws frozen file systems.
func (p *Process) Close() error {
	err := p.ThawFilesystems(p.ctx)
	p.close()
	_, _, _ = p.monitor.Close(), p.daemon.Close(), p.server.Close() // closing twice is harmless
	p.wg.Wait()
	p.connLock <- struct{}{}
	defer func() { <-p.connLock }()
	if p.conn != nil {
		_ = p.conn.Close()
	}
	return err
}

// Cleanup removes the files and the cgroup of a container that has stopped, and closes p. It is idempotent.
func (p *Process) Cleanup() error {
	if p.Running() {
		return model.Errorf(model.ErrBusy, "container %s is still running", p.state.Spec.VMID)
	}
	if err := p.state.Cgroup.Remove(); err != nil {
		return err
	}
	select {
	case <-p.done:
		_ = p.Close()
	default: // closing now would leave Done open
	}
	return os.RemoveAll(p.state.Spec.path())
}

// Wait returns nil when [Process.Done] is closed.
func (p *Process) Wait(ctx context.Context) error {
	if err := waitFor(ctx, p.done); err != nil {
		return model.Errorf(model.ErrBusy, "container %s has not exited yet: %v", p.state.Spec.VMID, err)
	}
	return nil
}

// Shutdown asks the container's init to power off, and waits for up to timeout until the container is done.
func (p *Process) Shutdown(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	p.releaseDaemon()
	if err := p.signalUntil(ctx, p.done); errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("the container did not shut down within %s; its init may be ignoring the halt signal",
			timeout)
	} else if err != nil {
		return err
	}
	return nil
}

// signalUntil sends the halt signal, and waits for done. The kernel drops a signal for an init that has no handler
// yet, so it is repeated. An application gets it only once, because a second one often means "exit immediately".
func (p *Process) signalUntil(ctx context.Context, done <-chan struct{}) error {
	s := p.Spec()
	signal, err := s.haltSignal()
	if err != nil {
		return err
	}
	if err := p.ThawFilesystems(ctx); err != nil {
		return err
	}
	for _, e := range p.current().directExports() { // without that, the shutdown may time out
		_ = volumeserver.UseReserve(ctx, s.serverSocket(), s.serverVolume(e))
	}
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()
	const repeatAfter = 3 * time.Second // an init may have a handler before it acts on the signal
	var receivedAt time.Time
	for received := 0; ; {
		pid, err := p.initPID()
		if err == nil && (pid != received || len(s.Entrypoint) == 0 && time.Since(receivedAt) > repeatAfter) {
			caught, _ := strconv.ParseUint(statusField(pid, "SigCgt"), 16, 64)
			blocked, _ := strconv.ParseUint(statusField(pid, "SigBlk"), 16, 64)
			if unix.Kill(pid, signal) == nil && (caught|blocked)&(1<<(signal-1)) != 0 {
				received, receivedAt = pid, time.Now()
			}
		}
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		}
	}
}

// Halt shuts the container down, or kills it after timeout, and returns when its volumes are unmounted. The storage
// daemon keeps running, and Done stays open, until [Process.Stop].
func (p *Process) Halt(ctx context.Context, timeout time.Duration) error {
	p.mu.Lock()
	if p.keepDaemon == nil {
		p.keepDaemon = make(chan struct{})
	}
	p.mu.Unlock()
	if err := p.Resume(); err != nil {
		p.releaseDaemon()
		return err
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := p.signalUntil(limited, p.unmounted); err != nil {
		if ctx.Err() != nil { // if it still shuts down, it ends as usual
			p.releaseDaemon()
			return context.Cause(ctx)
		}
		p.killContainer()
	}
	if err := waitFor(ctx, p.unmounted); err != nil {
		p.releaseDaemon()
		return err
	}
	if p.unmountErr != nil {
		return fmt.Errorf("unmount the volumes of container %s: %w", p.state.Spec.VMID, p.unmountErr)
	}
	return nil
}

// releaseDaemon lets the daemon quit if Halt has kept it running.
func (p *Process) releaseDaemon() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.keepDaemon != nil {
		close(p.keepDaemon)
		p.keepDaemon = nil
	}
}

// killContainer kills everything but the daemon. The monitor comes first, or it might boot the container again.
func (p *Process) killContainer() {
	// the monitor moves between start and monitor
	for _, name := range []string{startCgroup, monitorCgroup, startCgroup, payloadCgroup} {
		_ = p.state.Cgroup.Child(name).Kill() // Stop kills the whole cgroup if this has no effect
	}
}

// stopCleanly kills the container's processes, and reports whether it then stopped completely. It waits for as long as
// the volumes make progress: the page cache of a container may hold gigabytes.
func (p *Process) stopCleanly(ctx context.Context, grace time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, max(grace, 2*time.Minute))
	defer cancel()
	thaw, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	if p.ThawFilesystems(thaw) != nil {
		return false
	}
	p.killContainer()
	for _, written := p.traffic(); ; {
		select {
		case <-p.done:
			return true
		case <-ctx.Done():
			return false
		case <-time.After(grace):
		}
		before := written
		if _, written = p.traffic(); written == before {
			return false
		}
	}
}

// Stop kills the container's processes and lets the volumes be unmounted. If they write nothing for grace, or at once
// if grace is zero, it kills the storage daemon too, which is like a power loss. nil means that nothing runs anymore.
func (p *Process) Stop(ctx context.Context, grace time.Duration) error {
	p.releaseDaemon()
	if grace > 0 && !p.Frozen() && p.stopCleanly(ctx, grace) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	discardErr := p.daemon.DiscardUnsentOnExit(p.state.Daemon.PID) // or the kernel would keep sending its writes
	if !p.Running() {
		discardErr = nil
	}
	if err := p.state.Cgroup.Kill(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("kill container %s: %w", p.state.Spec.VMID, err)
	}
	select {
	case <-p.done: // p may be closed
		return nil
	default:
		return errors.Join(p.Wait(ctx), discardErr)
	}
}

func (p *Process) payload() sys.Cgroup { return p.state.Cgroup.Child(payloadCgroup) }

// BeginPause is Pause without the wait. A process that waits for I/O is frozen before it learns the result.
func (p *Process) BeginPause() error { return p.payload().Freeze() }

// Pause freezes the container's processes. It is independent of a freeze by the guard (the node's self-fencing daemon).
func (p *Process) Pause(ctx context.Context) error {
	if err := p.BeginPause(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	if err := poll(ctx, func() bool { frozen, _ := p.payload().Frozen(); return frozen }); err != nil {
		const text = "cannot pause container %s: a process is waiting for I/O; retry later"
		return errors.Join(model.Errorf(model.ErrBusy, text, p.state.Spec.VMID), p.Resume())
	}
	return nil
}

// Resume undoes Pause. It is idempotent.
func (p *Process) Resume() error { return p.payload().Thaw() }

// Paused reports whether Pause is in effect.
func (p *Process) Paused() bool { return readCgroup(p.payload(), "cgroup.freeze") == "1" }

// Frozen reports whether the guard has frozen the whole cgroup, as it does when the node loses its HA lease.
func (p *Process) Frozen() bool { return readCgroup(p.state.Cgroup, "cgroup.freeze") == "1" }

// SetLimits changes the container's limits, and returns the names of those for which the node has no controller.
func (p *Process) SetLimits(l Limits) (missing []string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	next := p.currentLocked()
	next.Spec.Limits = l
	if missing, err = l.apply(next.Cgroup); err == nil {
		err = next.write()
	}
	if err != nil {
		_, _ = p.spec.Limits.apply(next.Cgroup) // some may have been set
		return nil, fmt.Errorf("set the limits of container %s: %w", p.spec.VMID, err)
	}
	p.spec = next.Spec
	return missing, nil
}

// initPID returns the process ID of the container's init on the node.
func (p *Process) initPID() (int, error) {
	isInit := func(pid int) bool {
		return statusField(pid, "PPid") == strconv.Itoa(p.PID()) && strings.HasSuffix(statusField(pid, "NSpid"), "\t1")
	}
	found := 0
	eachProcess(p.payload(), func(pid int) bool {
		if isInit(pid) {
			found = pid
		}
		return found == 0
	})
	if found == 0 || p.monitor.Ended() {
		return 0, model.Errorf(model.ErrBusy, "container %s is stopping or rebooting; retry later", p.state.Spec.VMID)
	}
	return found, nil
}

// openOfInit opens a file in the /proc directory of the container's init, such as "root".
func (p *Process) openOfInit(name string, flags int) (*os.File, error) {
	pid, err := p.initPID()
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(fmt.Sprintf("/proc/%d/%s", pid, name), flags, 0)
	if err != nil {
		return nil, fmt.Errorf("inspect container %s: %w", p.state.Spec.VMID, err)
	}
	// During a reboot, LXC's own code runs as init, in the node's root directory.
	monitor, err1 := os.Stat(fmt.Sprintf("/proc/%d/exe", p.PID()))
	program, err2 := os.Stat(fmt.Sprintf("/proc/%d/exe", pid))
	opened, err3 := f.Stat()
	current, err4 := os.Stat(f.Name())
	if again, _ := p.initPID(); errors.Join(err1, err2, err3, err4) != nil || again != pid ||
		os.SameFile(monitor, program) || !os.SameFile(opened, current) {
		f.Close()
		return nil, model.Errorf(model.ErrBusy, "container %s is stopping or rebooting; retry later", p.state.Spec.VMID)
	}
	return f, nil
}

// statusField returns a field of /proc/PID/status, or "".
func statusField(pid int, name string) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(text), "\n"+name+":\t")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}
