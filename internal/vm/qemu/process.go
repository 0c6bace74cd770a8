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

// qmpTimeout bounds every dialogue with a monitor whose caller set no shorter
// deadline. A healthy QEMU answers in milliseconds; the one that does not is frozen, or hangs on its storage.
const qmpTimeout = 3 * time.Second

// killTimeout bounds the wait for the end of a killed process. A process in an
// uninterruptible wait for its storage ends only when that answers.
const killTimeout = 10 * time.Second

// Process is a QEMU process of a guest. It is safe for concurrent use. Close
// forgets the process and leaves it running; its end is told by Done.
type Process struct {
	vmid  model.VMID
	facts Facts

	pidfd *sys.PidFD
	done  <-chan struct{} // closed when the process ended
	wg    sync.WaitGroup
	crash string // set before done is closed

	// dialing is a lock that a context can give up waiting for. Its holder may dial and set conn.
	dialing chan struct{}
	mu      sync.Mutex
	conn    *qmp.Conn
	closed  bool
	spec    Spec
	// changing is the device of which it is not known whether the machine has what spec says; "" for none.
	changing string
	// move is the disk that is on its way to another image, nil for none.
	move        *Move
	capture     Capture
	limitPaused bool

	tpm tpmMonitor

	// standIn replaces pidfd and the monitor's socket in tests; see Simulate.
	standIn StandIn
}

// Facts are what is known of a process since its start.
type Facts struct {
	PID int `json:"pid"`
	// StartTicks and BootID tell the process from a later one with the same number.
	StartTicks uint64    `json:"start_ticks"`
	BootID     string    `json:"boot_id"`
	Cgroup     string    `json:"cgroup"`
	Started    time.Time `json:"started"`
}

// watch refers to the process that st names. conn is a connection to its monitor, nil for none yet, and c is nil unless
// this process is its parent.
func watch(st state, conn *qmp.Conn, c *child) (*Process, error) {
	facts := st.Facts
	pidfd, err := sys.OpenPidFD(facts.PID)
	if err != nil {
		return nil, err
	}
	// The number may have changed hands before it was opened; not after.
	if ticks, err := sys.ProcessStart(facts.PID); err != nil || ticks != facts.StartTicks {
		_ = pidfd.Close()
		return nil, fmt.Errorf("process %d: %w", facts.PID, os.ErrProcessDone)
	}
	done := make(chan struct{})
	p := &Process{vmid: st.Spec.VMID, spec: st.Spec, changing: st.Changing, move: st.Move, capture: st.Capture, facts: facts, pidfd: pidfd, done: done, dialing: make(chan struct{}, 1), conn: conn}
	p.limitPaused = st.LimitPaused
	p.wg.Go(func() {
		if pidfd.Wait() == nil {
			p.endOthers()
			if c != nil {
				c.reap()
				p.crash = c.crash()
				c.said.Close()
			}
			close(done)
		}
	})
	return p, nil
}

// PID is the process id in this node.
func (p *Process) PID() int { return p.facts.PID }

// Spec is what the process was started with, and what was changed since. While a device is plugged in or out it is there.
func (p *Process) Spec() Spec {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.spec
}

func (p *Process) underWay() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.changing
}

// keep notes what the machine is from now on, for later agents too. changing is the device that is being made so.
func (p *Process) keep(s Spec, changing string) error {
	st := p.state()
	st.Spec, st.Changing = s, changing
	return p.write(st)
}

// Capture is what a backup or a clone may have done to the guest, and must undo.
type Capture struct {
	// Active means that QEMU may have views of the disks.
	Active bool `json:"active,omitempty"`
	// Frozen is about the guest's file systems.
	Frozen bool `json:"frozen,omitempty"`
	Paused bool `json:"paused,omitempty"`
}

// Capture returns what NoteCapture has recorded last.
func (p *Process) Capture() Capture { return p.state().Capture }

// NoteCapture records c, for later agents too.
func (p *Process) NoteCapture(c Capture) error {
	st := p.state()
	st.Capture = c
	return p.write(st)
}

func (p *Process) state() state {
	p.mu.Lock()
	defer p.mu.Unlock()
	return state{p.spec, p.facts, p.changing, p.move, p.capture, p.limitPaused}
}

func (p *Process) write(st state) error {
	if err := writeState(st); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.spec, p.changing, p.move = st.Spec, st.Changing, st.Move
	p.capture, p.limitPaused = st.Capture, st.LimitPaused
	return nil
}

// Facts tells where and when the process started.
func (p *Process) Facts() Facts { return p.facts }

// Done is closed when the process has ended, whoever ended it. It stays open
// after Close.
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

// Running reports whether the process has not ended.
func (p *Process) Running() bool {
	if p.standIn != nil {
		return p.standIn.Status() != ""
	}
	return !p.pidfd.Ended()
}

// Close drops the connection and the watch. The process goes on; Adopt finds it again.
func (p *Process) Close() error {
	p.mu.Lock()
	conn := p.conn
	p.conn, p.closed = nil, true
	p.mu.Unlock()
	if conn != nil {
		_ = conn.Close()
	}
	if p.standIn != nil {
		return nil
	}
	err := p.pidfd.Close()
	p.wg.Wait()
	p.tpm.close()
	return err
}

// QMP returns the connection to the process's monitor, and dials it if there
// is none. The connection belongs to p. It returns within three seconds: a QEMU that is frozen
// gives model.ErrUnavailable, one that has ended model.ErrNotFound.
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
	if p.standIn != nil {
		return p.standIn.Dial(ctx)
	}
	return qmp.Dial(ctx, p.Spec().QMPSocket())
}

// current returns the connection unless it is over.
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

// Execute runs one QMP command within three seconds, or ctx's shorter deadline; see also qmp.WithCommandTimeout.
// Errors: model.ErrUnavailable if QEMU does not answer, model.ErrNotFound if it has ended, *qmp.Error if it refuses.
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

// explain turns an error of the connection into a sentence; QEMU's own refusals stay.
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
	return model.Errorf(model.ErrUnavailable, "QEMU for guest %s (process %d) is not responding: it is frozen or blocked on storage I/O (%v)", p.vmid, p.facts.PID, err)
}

// Status is the answer to QMP's query-status.
type Status struct {
	Status  string `json:"status"` // "running", "paused", "inmigrate", "io-error", "postmigrate" …
	Running bool   `json:"running"`
}

// Status asks QEMU for the guest's state. Errors as Execute.
func (p *Process) Status(ctx context.Context) (Status, error) {
	var s Status
	err := p.Execute(ctx, "query-status", nil, &s)
	return s, err
}

// Continue runs a paused guest.
func (p *Process) Continue(ctx context.Context) error { return p.Execute(ctx, "cont", nil, nil) }

// Powerdown presses the guest's ACPI power button and returns at once; Done tells when it is off.
func (p *Process) Powerdown(ctx context.Context) error {
	return p.Execute(ctx, "system_powerdown", nil, nil)
}

// Quit tells QEMU to end, disks flushed, and waits for it until ctx is done.
func (p *Process) Quit(ctx context.Context) error {
	// QEMU may be gone before its answer is: then there is nothing left to ask for.
	if err := p.Execute(ctx, "quit", nil, nil); err != nil && p.Running() && !errors.Is(err, qmp.ErrClosed) {
		return err
	}
	return p.Wait(ctx)
}

// Wait returns nil when the process has ended.
func (p *Process) Wait(ctx context.Context) error {
	select {
	case <-p.done:
		return nil
	case <-ctx.Done():
		return model.Errorf(model.ErrBusy, "guest %s (process %d) has not exited yet: %v", p.vmid, p.facts.PID, ctx.Err())
	}
}

// BreakConnections ends the process's TCP connections to peers, also while QEMU hears nothing because it waits for one of them. Twice is once.
func (p *Process) BreakConnections(peers []netip.AddrPort) error {
	if p.standIn != nil {
		return nil
	}
	if _, err := p.pidfd.BreakConnections(p.facts.PID, peers); err != nil && p.Running() {
		return fmt.Errorf("guest %s: %w", p.vmid, err)
	}
	return nil
}

// Kill ends everything in the guest's cgroup at one stroke, frozen or not, and
// waits for its end, at most ten seconds. nil means that nothing of it runs any more. What QEMU had written to a storage by itself, without the kernel's
// file systems, is not sent after its end: another node may open the disks. If that cannot be arranged it is killed all the same, and the error says so once.
// This does not cover a process that had begun to exit before the call.
func (p *Process) Kill(ctx context.Context) error {
	if p.standIn != nil {
		p.standIn.Die()
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	kept := p.pidfd.ForgetConnections(p.facts.PID)
	if !p.Running() {
		kept = nil
	}
	if err := errors.Join(killCgroup(ctx, p.facts.Cgroup), kept); err != nil {
		return fmt.Errorf("kill guest %s: %w", p.vmid, err)
	}
	return p.Wait(ctx)
}

// killCgroup kills what is in a cgroup and waits until it is empty; a cgroup that is not there is empty.
func killCgroup(ctx context.Context, dir string) error {
	group := sys.Cgroup(dir)
	if err := group.Kill(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return group.WaitEmpty(ctx)
}

// Cleanup removes the files and the cgroup that an ended process has left. It is
// idempotent, and refuses with model.ErrBusy while the process runs. Whoever protected the cgroup takes
// the protection away before.
func (p *Process) Cleanup() error {
	if p.Running() {
		return model.Errorf(model.ErrBusy, "guest %s is still running as process %d", p.vmid, p.facts.PID)
	}
	return errors.Join(removeFiles(p.Spec().RunDir, p.vmid), sys.Cgroup(p.facts.Cgroup).Remove())
}

// removeFiles removes what a process left, the state file last, so that a
// clean-up that is cut short is found again. Logs of the serial port stay: they tell why a guest ended.
func removeFiles(runDir string, id model.VMID) error {
	if err := os.RemoveAll(runFile(runDir, id, suffixTPM)); err != nil {
		return fmt.Errorf("clean up guest %s: %w", id, err)
	}
	files := []string{suffixQMP, suffixSpare, suffixAgent, suffixNBD, suffixVNC, "serial0", "serial1", "serial2", "serial3", suffixState}
	for _, suffix := range files {
		if err := os.Remove(runFile(runDir, id, suffix)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("clean up guest %s: %w", id, err)
		}
	}
	return nil
}

// keptLog is how much of a console's log is kept at least, in bytes.
const keptLog = 4 << 20

// TrimLogs frees what the guest's consoles have printed long ago: a guest may print for ever, and the run directory is in the node's memory.
func (p *Process) TrimLogs() error {
	s := p.Spec()
	var errs []error
	for n, where := range s.Serials {
		if where != "socket" {
			continue
		}
		if err := sys.KeepEnd(s.SerialLog(n), keptLog); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Console connects to a guest's "display", which speaks RFB, or to "serial0" and so on; the caller closes it. A display has as many
// who look as want to; of a serial port a second one sees nothing until the first is closed.
// model.ErrNotFound if the guest does not run here, or without that port.
func Console(ctx context.Context, runDir string, id model.VMID, port string) (net.Conn, error) {
	suffix := port
	if port == "display" {
		suffix = suffixVNC
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", runFile(runDir, id, suffix))
	if err != nil {
		return nil, model.Errorf(model.ErrNotFound, "guest %s has no %s: it was started without one, or is not active on this node (%v)", id, port, err)
	}
	return conn, nil
}
