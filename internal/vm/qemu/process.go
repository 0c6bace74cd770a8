package qemu

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qmp"
)

// qmpTimeout is the default limit for a QMP exchange. A healthy QEMU responds in milliseconds; otherwise it is frozen
// or blocked on storage I/O.
const qmpTimeout = 3 * time.Second

// killTimeout bounds the wait for a killed process. A process in uninterruptible I/O exits only when its storage
// responds.
const killTimeout = 10 * time.Second

// Process is a guest's QEMU process. It is safe for concurrent use. Close releases the handle and leaves the process
// running; Done signals its exit.
type Process struct {
	vmid  model.VMID
	facts Facts

	pidfd *sys.PidFD
	done  <-chan struct{} // closed when the process has exited
	wg    sync.WaitGroup
	crash string // set before done is closed

	// dialing is a mutex whose wait can be cancelled. Its holder may dial and set conn.
	dialing chan struct{}
	mu      sync.Mutex
	conn    *qmp.Conn
	closed  bool
	spec    Spec
	// changing is the ID of the device whose actual state may differ from spec, or "".
	changing string
	// move is the disk move in progress, or nil.
	move        *Move
	capture     Capture
	limitPaused bool

	tpm tpmMonitor

	// fake replaces pidfd and the monitor's socket in tests; see Simulate.
	fake FakeProcess
}

// Facts describes a process. It does not change after the start.
type Facts struct {
	PID int `json:"pid"`
	// StartTicks and BootID distinguish the process from a later one with the same PID.
	StartTicks uint64    `json:"start_ticks"`
	BootID     string    `json:"boot_id"`
	Cgroup     string    `json:"cgroup"`
	Started    time.Time `json:"started"`
}

// watch returns a Process for the process that st names. conn is its monitor connection, or nil if there is none yet. c
// is nil unless this agent (Sauh's per-node service) is the parent.
func watch(st state, conn *qmp.Conn, c *child) (*Process, error) {
	facts := st.Facts
	pidfd, err := sys.OpenPidFD(facts.PID)
	if err != nil {
		return nil, err
	}
	// The PID may have been reused before the pidfd was opened, but not afterwards.
	if ticks, err := sys.ProcessStart(facts.PID); err != nil || ticks != facts.StartTicks {
		_ = pidfd.Close()
		return nil, fmt.Errorf("process %d: %w", facts.PID, os.ErrProcessDone)
	}
	done := make(chan struct{})
	p := &Process{
		vmid: st.Spec.VMID, spec: st.Spec, changing: st.Changing, move: st.Move, capture: st.Capture, facts: facts,
		pidfd: pidfd, done: done, dialing: make(chan struct{}, 1), conn: conn,
	}
	p.limitPaused = st.LimitPaused
	p.wg.Go(func() {
		if pidfd.Wait() == nil {
			p.stopHelpers()
			if c != nil {
				c.reap()
				p.crash = c.crash()
				c.outputFile.Close()
			}
			close(done)
		}
	})
	return p, nil
}

// PID returns the process ID on this node.
func (p *Process) PID() int { return p.facts.PID }

// Spec returns the start Spec with all later changes. It includes a device that is being plugged or unplugged.
func (p *Process) Spec() Spec {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.spec
}

func (p *Process) changingDevice() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.changing
}

// saveSpec records s as the VM's current Spec, also in the state file for a restarted agent. changing is the device
// that is still being changed to match it.
func (p *Process) saveSpec(s Spec, changing string) error {
	st := p.state()
	st.Spec, st.Changing = s, changing
	return p.saveState(st)
}

// Capture records what a backup or clone may have done to the guest and must undo.
type Capture struct {
	// Active means that QEMU may have the block nodes and NBD exports that give a point-in-time view of the disks.
	Active bool `json:"active,omitempty"`
	// Frozen means that the guest's file systems may be frozen.
	Frozen bool `json:"frozen,omitempty"`
	Paused bool `json:"paused,omitempty"`
}

// Capture returns the value last passed to NoteCapture.
func (p *Process) Capture() Capture { return p.state().Capture }

// NoteCapture records c, also in the state file for a restarted agent.
func (p *Process) NoteCapture(c Capture) error {
	st := p.state()
	st.Capture = c
	return p.saveState(st)
}

func (p *Process) state() state {
	p.mu.Lock()
	defer p.mu.Unlock()
	return state{p.spec, p.facts, p.changing, p.move, p.capture, p.limitPaused}
}

func (p *Process) saveState(st state) error {
	if err := writeState(st); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spec, p.changing, p.move = st.Spec, st.Changing, st.Move
	p.capture, p.limitPaused = st.Capture, st.LimitPaused
	return nil
}

// Facts returns where and when the process started.
func (p *Process) Facts() Facts { return p.facts }

// Done returns a channel that is closed when the process exits for any reason. After Close, the channel is no longer
// closed.
func (p *Process) Done() <-chan struct{} { return p.done }

// Crash returns the exit status and the last message of a QEMU that has crashed. It is "" for any other, and for one
// that was adopted.
func (p *Process) Crash() string {
	select {
	case <-p.done:
		return p.crash
	default:
		return ""
	}
}

// Running reports whether the process is still alive.
func (p *Process) Running() bool {
	if p.fake != nil {
		return p.fake.Status() != ""
	}
	return !p.pidfd.Ended()
}

// Close closes the monitor connection and stops watching the process. The process keeps running and can be adopted
// again.
func (p *Process) Close() error {
	p.mu.Lock()
	conn := p.conn
	p.conn, p.closed = nil, true
	p.mu.Unlock()
	if conn != nil {
		_ = conn.Close()
	}
	if p.fake != nil {
		return nil
	}
	err := p.pidfd.Close()
	p.wg.Wait()
	p.tpm.close()
	return err
}

// QMP returns the monitor connection, which belongs to p, and dials it if necessary. It returns within three seconds,
// with model.ErrUnavailable if QEMU is frozen and model.ErrNotFound if it has exited.
func (p *Process) QMP(ctx context.Context) (*qmp.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	select {
	case p.dialing <- struct{}{}:
		defer func() { <-p.dialing }()
	case <-ctx.Done():
		return nil, p.explain(ctx.Err())
	}
	if conn := p.current(); conn != nil {
		return conn, nil
	}
	conn, err := p.dial(ctx)
	if err != nil {
		return nil, p.explain(err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		_ = conn.Close()
		return nil, fmt.Errorf("monitor of guest %s: %w", p.vmid, os.ErrClosed)
	}
	p.conn = conn
	return conn, nil
}

func (p *Process) dial(ctx context.Context) (*qmp.Conn, error) {
	if p.fake != nil {
		return p.fake.Dial(ctx)
	}
	return qmp.Dial(ctx, p.Spec().QMPSocket())
}

// current returns the connection, or nil if there is no usable one.
func (p *Process) current() *qmp.Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conn == nil {
		return nil
	}
	select {
	case <-p.conn.Done():
		_ = p.conn.Close()
		p.conn = nil
	default:
	}
	return p.conn
}

// Execute runs one QMP command within three seconds, or ctx's shorter deadline; see also qmp.WithCommandTimeout. It
// returns model.ErrUnavailable if QEMU does not respond, model.ErrNotFound if it has exited, and *qmp.Error if it
// rejects the command.
func (p *Process) Execute(ctx context.Context, command string, args, out any) error {
	ctx, cancel := qmp.CommandContext(ctx, qmpTimeout)
	defer cancel()
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	if err := conn.Execute(ctx, command, args, out); err != nil {
		return fmt.Errorf("%s of guest %s: %w", command, p.vmid, p.explain(err))
	}
	return nil
}

// explain converts a connection error to a user-facing error. QMP errors are returned unchanged.
func (p *Process) explain(err error) error {
	var refusal *qmp.Error
	switch {
	case errors.As(err, &refusal) || errors.Is(err, model.ErrUnavailable) || errors.Is(err, model.ErrNotFound):
		return err
	case !p.Running():
		return model.Errorf(model.ErrNotFound, "guest %s is not running anymore", p.vmid)
	case errors.Is(err, context.Canceled):
		return err
	}
	return model.Errorf(model.ErrUnavailable,
		"QEMU for guest %s (process %d) is not responding: it is frozen or blocked on storage I/O (%v)",
		p.vmid, p.facts.PID, err)
}

// Status is the result of query-status.
type Status struct {
	Status  string `json:"status"` // "running", "paused", "inmigrate", "io-error", "postmigrate" …
	Running bool   `json:"running"`
}

// Status returns the guest's run state. Errors are as for Execute.
func (p *Process) Status(ctx context.Context) (Status, error) {
	var s Status
	err := p.Execute(ctx, "query-status", nil, &s)
	return s, err
}

// Continue resumes a paused guest.
func (p *Process) Continue(ctx context.Context) error { return p.Execute(ctx, "cont", nil, nil) }

// Powerdown presses the guest's ACPI power button and returns immediately. Done signals when the guest is off.
func (p *Process) Powerdown(ctx context.Context) error {
	return p.Execute(ctx, "system_powerdown", nil, nil)
}

// Quit makes QEMU flush its disks and exit, and waits for the exit until ctx is done.
func (p *Process) Quit(ctx context.Context) error {
	// QEMU may exit before it responds.
	if err := p.Execute(ctx, "quit", nil, nil); err != nil && p.Running() && !errors.Is(err, qmp.ErrClosed) {
		return err
	}
	return p.Wait(ctx)
}

// Wait waits until the process has exited or ctx is done.
func (p *Process) Wait(ctx context.Context) error {
	select {
	case <-p.done:
		return nil
	case <-ctx.Done():
		return model.Errorf(model.ErrBusy, "guest %s (process %d) has not exited yet: %v",
			p.vmid, p.facts.PID, ctx.Err())
	}
}

// BreakConnections aborts the process's TCP connections to peers. It works even while QEMU is blocked on one of them
// and ignores its monitor. It is idempotent.
func (p *Process) BreakConnections(peers []netip.AddrPort) error {
	if p.fake != nil {
		return nil
	}
	if _, err := p.pidfd.BreakConnections(p.facts.PID, peers); err != nil && p.Running() {
		return fmt.Errorf("guest %s: %w", p.vmid, err)
	}
	return nil
}

// Kill kills all processes in the guest's cgroup at once, frozen or not, and waits up to ten seconds for them to exit.
// If it returns nil, none is left, and writes that QEMU's own storage clients had queued in their sockets are never
// sent, so another node may open the disks. If those writes cannot be discarded, Kill still kills the guest, and only
// that call returns an error. The guarantee does not cover a process that had begun to exit before the call.
func (p *Process) Kill(ctx context.Context) error {
	if p.fake != nil {
		p.fake.Die()
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	discardErr := p.pidfd.DiscardUnsentOnExit(p.facts.PID)
	if !p.Running() {
		discardErr = nil
	}
	if err := errors.Join(killCgroup(ctx, p.facts.Cgroup), discardErr); err != nil {
		return fmt.Errorf("kill guest %s: %w", p.vmid, err)
	}
	return p.Wait(ctx)
}

// killCgroup kills all processes in a cgroup and waits until it is empty. A missing cgroup counts as empty.
func killCgroup(ctx context.Context, dir string) error {
	group := sys.Cgroup(dir)
	if err := group.Kill(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return group.WaitEmpty(ctx)
}

// Cleanup removes the files and the cgroup of an exited process. It is idempotent, and returns model.ErrBusy while the
// process runs. The caller must first unregister the cgroup from the guard (the node's self-fencing daemon).
func (p *Process) Cleanup() error {
	if p.Running() {
		return model.Errorf(model.ErrBusy, "guest %s is still running as process %d", p.vmid, p.facts.PID)
	}
	return errors.Join(removeFiles(p.Spec().RunDir, p.vmid), sys.Cgroup(p.facts.Cgroup).Remove())
}

// removeFiles removes a process's files. The state file goes last, so that an interrupted cleanup is repeated. The
// serial logs are kept, because they show why a guest stopped.
func removeFiles(runDir string, id model.VMID) error {
	if err := os.RemoveAll(runFile(runDir, id, suffixTPM)); err != nil {
		return fmt.Errorf("clean up guest %s: %w", id, err)
	}
	files := []string{
		suffixQMP, suffixSpare, suffixAgent, suffixNBD, suffixVNC, "serial0", "serial1", "serial2",
		"serial3", suffixState,
	}
	for _, suffix := range files {
		if err := os.Remove(runFile(runDir, id, suffix)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("clean up guest %s: %w", id, err)
		}
	}
	return nil
}

// minLogBytes is the minimum number of bytes kept of a console log.
const minLogBytes = 4 << 20

// TrimLogs frees old console output. A guest can print without limit, and the run directory is in memory.
func (p *Process) TrimLogs() error {
	s := p.Spec()
	var errs []error
	for n, where := range s.Serials {
		if where != "socket" {
			continue
		}
		if err := sys.KeepTail(s.SerialLog(n), minLogBytes); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Console connects to a guest's "display" (RFB) or to a serial port such as "serial0". The caller closes the
// connection. A display accepts any number of clients; a second client of a serial port sees nothing until the first
// disconnects. Console returns model.ErrNotFound if the guest is not running here or lacks that port.
func Console(ctx context.Context, runDir string, id model.VMID, port string) (net.Conn, error) {
	suffix := port
	if port == "display" {
		suffix = suffixVNC
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", runFile(runDir, id, suffix))
	if err != nil {
		return nil, model.Errorf(model.ErrNotFound,
			"guest %s has no %s: it was started without one, or is not active on this node (%v)", id, port, err)
	}
	return conn, nil
}
