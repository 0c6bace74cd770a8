package qemumigrate

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qmp"
)

// failure is the error of a migration that did not succeed.
type failure struct {
	text  string
	cause error // may be nil
}

func (f *failure) Error() string { return f.text }
func (f *failure) Unwrap() error { return f.cause }

// Source migrates a guest from this node to another one. It returns nil if the target now owns the guest, and otherwise
// an error that says why not and where the guest is. The error wraps the first cause, such as an error of Check, Peer
// or ctx. It wraps model.ErrBusy if another migration has claimed the guest, and ErrAbandoned if the migration is left
// unresolved.
//
// When ctx ends, the migration is cancelled and the guest stays, unless the target already has the memory. In that
// case, the source's abort races with the target's commit, and the first transaction in the store wins.
//
// Unless the agent (the per-node daemon) stops, Source returns only when the outcome is known, which can take long
// without quorum.
func Source(ctx context.Context, d SourceDeps, r Request) error {
	free, err := d.Claims.Claim(r.VMID)
	if err != nil {
		return fmt.Errorf("migrate guest %s to %s: %w", r.VMID, r.Target, err)
	}
	defer free()
	base, abandon := context.WithCancelCause(context.WithoutCancel(ctx))
	defer abandon(nil)
	defer context.AfterFunc(d.Stopping, func() { abandon(ErrAbandoned) })()
	s := newSource(ctx, d, r)
	return s.runToEnd(base)
}

func newSource(userCtx context.Context, d SourceDeps, r Request) *source {
	s := &source{
		SourceDeps: d, Request: r, mirrored: MirroredDisks(r.Disks), userCtx: userCtx,
		state: migrate.Source{Config: d.Config},
	}
	s.driver = driver{began: time.Now(), step: s.step, do: s.do}
	return s
}

// runToEnd runs the state machine, cleans up, and returns the result.
func (s *source) runToEnd(ctx context.Context) error {
	defer s.stop()
	r := s.Request
	fin, err := s.run(ctx)
	if err != nil {
		return fmt.Errorf("migrate guest %s to %s: %w", r.VMID, r.Target, err)
	}
	if s.Progress != nil && s.lastProgress.Round > 0 {
		s.Progress(s.lastProgress, s.state.Journal.Rounds)
	}
	if fin.OK {
		s.logSummary()
	}
	s.log(r.VMID, fin.Reason)
	if s.local.Task != "" {
		s.logError(s.States.Remove(r.VMID))
	}
	if s.qemu != nil {
		s.dropKeyFiles(ctx, r.VMID, s.qemu)
	}
	if !fin.OK {
		return &failure{text: fmt.Sprintf("migrate guest %s to %s: %s", r.VMID, r.Target, fin.Reason), cause: s.cause}
	}
	return nil
}

// logSummary logs the last rounds and the downtime. QEMU reports them only when the copy is complete.
func (s *source) logSummary() {
	for _, line := range s.state.FinalRounds() {
		s.log(s.VMID, line)
	}
	if p := s.lastProgress; p.DowntimeMS > 0 {
		s.log(s.VMID,
			fmt.Sprintf("memory copied in %d ms; rounds: %d; downtime: %d ms", p.TotalMS, p.Round, p.DowntimeMS))
	}
}

// source is one run of the source's state machine.
type source struct {
	SourceDeps
	Request
	mirrored []Disk // the request's disks that QEMU mirrors
	driver
	userCtx  context.Context // ends when the user cancels
	state    migrate.Source
	local    LocalState
	qemu     QEMU
	key      string // the stream's key
	prepared PrepareResponse
	cause    error // the first error

	lastProgress model.Progress // the latest sample
	nodeOnly     bool           // the observer only checks the target's liveness
	unresponsive bool           // QEMU did not respond to the last poll
	// firstPass is how many bytes each mirror copies before the guest's writes wait for the target.
	firstPass map[string]int64

	events      <-chan qmp.Event
	unsubscribe context.CancelFunc
	observer    *observer
	endPacing   func()
}

func (s *source) step(now time.Duration, ev migrate.Event) (actions []migrate.Action) {
	s.state, actions = s.state.Step(now, ev)
	return actions
}

// stop ends what the run started.
func (s *source) stop() {
	s.observer.stop()
	if s.endPacing != nil {
		s.endPacing()
	}
	if s.unsubscribe != nil {
		s.unsubscribe()
	}
}

func (s *source) run(ctx context.Context) (*migrate.Finish, error) {
	fin, err := s.feed(ctx, migrate.Begin{})
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	cancelled := s.userCtx.Done()
	for fin == nil && err == nil {
		var evs []migrate.Event
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-cancelled:
			if s.Stopping.Err() != nil {
				return nil, ErrAbandoned
			}
			cancelled = nil
			s.setCause(context.Cause(s.userCtx))
			evs = []migrate.Event{migrate.Cancel{}}
		case ev, ok := <-s.events:
			evs = s.qemuEvent(ctx, ev, ok)
		case ev := <-s.observer.events():
			evs = []migrate.Event{ev}
		case <-ticker.C:
			evs = append(s.pollMirrors(ctx), s.poll(ctx)...)
		}
		fin, err = s.feed(ctx, evs...)
		s.maybeObserveNode(ctx)
	}
	return fin, err
}

// maybeObserveNode switches the observer to the target's liveness when post-copy begins. The migration record is gone
// by then, and the fencing of the target ends the migration.
func (s *source) maybeObserveNode(ctx context.Context) {
	if s.state.Phase != migrate.PhasePostcopy || s.nodeOnly {
		return
	}
	s.observer.stop()
	s.observer, s.nodeOnly = s.observeNode(ctx, s.local), true
}

// qemuEvent converts a QMP event into events for the state machine. A MIGRATION event lacks the reason for a failure,
// so that is queried.
func (s *source) qemuEvent(ctx context.Context, ev qmp.Event, ok bool) []migrate.Event {
	if !ok {
		q, gone := s.reconnect(ctx, s.VMID, s.qemu)
		if gone {
			s.events = nil
			return []migrate.Event{migrate.Exited{}}
		} else if q == nil {
			return nil
		}
		s.resubscribe(ctx, q)
		return s.poll(ctx)
	}
	if ev.Name == "MIGRATION_PASS" { // a round begins
		return s.poll(ctx)
	}
	e, ok := translate(ev)
	if !ok {
		return nil
	}
	m, ok := e.(migrate.Migration)
	switch {
	case ok && m.Status == "failed":
		return s.poll(ctx)
	case ok && m.Status == "completed":
		// The final counters, including the downtime, are available only now.
		return append(s.poll(ctx), e)
	}
	return []migrate.Event{e}
}

// poll samples QEMU's progress. If QEMU does not respond in time, the next poll retries.
func (s *source) poll(ctx context.Context) []migrate.Event {
	if s.events == nil || s.state.Phase == migrate.PhaseDisks { // query-migrate would describe an earlier migration
		return []migrate.Event{migrate.Tick{}}
	}
	i, err := monitor{s.qemu.QMP()}.info(ctx)
	s.unresponsive = errors.Is(err, context.DeadlineExceeded)
	if err != nil {
		return []migrate.Event{migrate.Tick{}}
	}
	s.lastProgress = i.progress(s.state.Phase)
	if s.Progress != nil {
		s.Progress(s.lastProgress, s.state.Journal.Rounds)
	}
	return []migrate.Event{
		i.counters(),
		migrate.Migration{Status: i.Status, Reason: i.Error},
		migrate.Tick{},
	}
}

func (s *source) setCause(err error) {
	if s.cause == nil {
		s.cause = err
	}
}

// failureEvent returns the event for an error. An error that the user's cancellation caused becomes Cancel.
func (s *source) failureEvent(err error) migrate.Event {
	if s.userCtx.Err() != nil && errors.Is(err, s.userCtx.Err()) {
		s.setCause(context.Cause(s.userCtx))
		return migrate.Cancel{}
	}
	s.setCause(err)
	return migrate.Failed{Reason: err.Error()}
}

func (s *source) result(err error) migrate.Event {
	if err != nil {
		return s.failureEvent(err)
	}
	return migrate.Done{}
}

func (s *source) do(ctx context.Context, a migrate.Action) migrate.Event {
	switch a := a.(type) {
	case migrate.Report:
		s.log(s.VMID, a.Line)
	case migrate.Check:
		return s.result(s.check())
	case migrate.WriteIntent:
		return s.writeIntent(ctx)
	case migrate.Prepare:
		return s.result(s.prepare())
	case migrate.Mirror:
		return s.result(s.mirror(ctx, a))
	case migrate.CompleteMirrors:
		return s.result(s.completeMirrors(ctx))
	case migrate.Transfer:
		return s.result(s.transfer(ctx))
	case migrate.SetDowntime:
		s.logError(monitor{s.qemu.QMP()}.setDowntime(ctx, a.Downtime))
	case migrate.SetThrottle:
		s.logError(monitor{s.qemu.QMP()}.setThrottle(ctx, a.Percent))
	case migrate.SlowCopy:
		s.slowCopy(ctx)
	case migrate.Confirm:
		s.confirm(ctx)
	case migrate.SwitchToPostcopy:
		return s.result(monitor{s.qemu.QMP()}.switchToPostcopy(ctx, s.Config.Bandwidth > 0))
	case migrate.AbortTarget:
		s.abort(ctx, a.Reason)
	case migrate.Remove:
		// The kernel takes as long to delete a tap as QEMU takes to exit, so both happen at once.
		var disconnecting sync.WaitGroup
		disconnecting.Go(func() { s.qemu.Disconnect(ctx) })
		defer disconnecting.Wait()
		if last, ok := s.closeImages(ctx); ok {
			s.lastProgress, s.state = last.progress(
				migrate.Phase(s.lastProgress.Phase),
			), s.state.WithFinalProgress(time.Since(s.began),
				last.counters())
		}
		return s.result(s.qemu.Destroy(ctx))
	case migrate.Reconcile:
		return s.reconcile(ctx)
	}
	return nil
}

// slowCopy executes migrate.SlowCopy with a short timeout. A QEMU that is blocked on the target's disks is freed first,
// and one that is blocked on something else executes the command later.
func (s *source) slowCopy(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	m := monitor{s.qemu.QMP()}
	if s.unresponsive && s.Config.Disks {
		s.logError(m.yankMirrors(ctx))
	}
	s.logError(m.slowCopy(ctx))
}

const (
	// closeTimeout limits the wait for QEMU to quit cleanly.
	closeTimeout = 2 * time.Second
	// completedTimeout is how long the source's QEMU may take to report "completed" after the store has reported the
	// commit.
	completedTimeout = 200 * time.Millisecond
	completedPoll    = 2 * time.Millisecond
)

// closeImages lets the source's QEMU quit cleanly after the commit, if it reports "completed". Such a process writes
// nothing more, and it releases its Ceph images. Ceph would keep the lock of a killed client for half a minute, during
// which the guest could not write. A process in any other state could still write or resume the guest, so the caller
// kills it.
//
// If ok is true, last has the final counters, which the caller lacks if the store reported the commit before QEMU's
// event arrived.
func (s *source) closeImages(ctx context.Context) (last info, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	m := monitor{s.qemu.QMP()}
	for end := time.Now().Add(completedTimeout); ; {
		i, err := m.info(ctx)
		if err != nil || time.Now().After(end) {
			return info{}, false
		}
		if i.Status == "completed" {
			last = i
			break
		}
		if !wait.Sleep(ctx, completedPoll) {
			return info{}, false
		}
	}
	if err := m.do(ctx, "quit", nil, nil); err != nil {
		return last, true // it has exited without responding, or the caller kills it
	}
	select {
	case <-s.qemu.QMP().Done():
	case <-ctx.Done():
	}
	return last, true
}

// confirm uses a short timeout, because the state machine repeats the confirmation as needed.
func (s *source) confirm(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	s.logError(s.Peer.Confirm(ctx, ConfirmRequest{VMID: s.VMID, Task: s.local.Task}))
}

func (s *source) abort(ctx context.Context, reason string) {
	ctx, cancel := context.WithTimeout(ctx, abortTimeout)
	defer cancel()
	s.logError(s.Peer.Abort(ctx, AbortRequest{VMID: s.VMID, Task: s.local.Task, Reason: reason}))
}

func (s *source) logError(err error) {
	if err != nil {
		s.log(s.VMID, err.Error())
	}
}

func (s *source) check() error {
	q, err := s.Find(s.userCtx, s.VMID)
	if errors.Is(err, model.ErrNotFound) {
		return model.Errorf(model.ErrNotFound, "guest %s is not running on node %s; migrate it without --online",
			s.VMID, s.Node)
	}
	if err != nil {
		return err
	}
	s.qemu = q
	status, err := monitor{q.QMP()}.status(s.userCtx)
	if err != nil {
		return err
	}
	if status != "running" && !isPausedStatus(status) {
		return model.Errorf(model.ErrBusy, "cannot migrate guest %s while QEMU is in state %q", s.VMID, status)
	}
	s.local = LocalState{Role: migrate.RoleSource, WasRunning: status == "running"}
	if s.Check == nil {
		return nil
	}
	return s.Check(s.userCtx, s.Request)
}

// isPausedStatus reports whether a QEMU status is that of a guest that waits to be resumed, as after a start with
// freeze=1.
func isPausedStatus(status string) bool { return status == "paused" || status == "prelaunch" }

func (s *source) writeIntent(ctx context.Context) migrate.Event {
	in, rev, sent, err := s.Deps.writeIntent(ctx, s.Request)
	if err != nil {
		s.setCause(err)
		uncertain := sent && errors.Is(err, store.ErrNoQuorum)
		if uncertain {
			s.local.Task = s.Task
		}
		return migrate.Failed{Reason: err.Error(), Uncertain: uncertain}
	}
	s.local.Task, s.local.IntentRevision = s.Task, rev
	s.local.Other, s.local.OtherEpoch, s.local.Postcopy = s.Target, in.TargetEpoch, s.Config.Stream.Postcopy
	s.local.Disks = s.Config.Disks
	if err := s.States.Save(s.VMID, s.local); err != nil {
		s.setCause(err)
		return migrate.Failed{Reason: err.Error(), Uncertain: true}
	}
	s.observer = s.observe(ctx, s.VMID, s.local)
	return migrate.Done{}
}

func (s *source) prepare() error {
	sent, err := s.sendUnused()
	if err != nil {
		return err
	}
	storage.Phase(s.userCtx, string(migrate.PhasePrepare))
	ctx, cancel := s.prepareContext()
	defer cancel()
	if s.Config.Stream.Secure || s.Config.Stream.Postcopy {
		s.key = newKey()
	}
	// Configure this side while the target starts its QEMU, which takes longer.
	configured := make(chan error, 1)
	go func() { configured <- monitor{s.qemu.QMP()}.setUpSource(ctx, s.qemu, s.key, s.Config) }()
	asked := time.Now()
	s.prepared, err = s.Peer.Prepare(ctx, PrepareRequest{
		VMID: s.VMID, Task: s.Task, IntentRevision: s.local.IntentRevision, WasRunning: s.local.WasRunning,
		Machine: s.Machine,
		Stream:  s.withSupportedOptions(s.Config.Stream), Key: s.key,
		Disks: slices.DeleteFunc(slices.Clone(s.Disks), func(d Disk) bool { return d.Unused }), Content: s.Content,
		Sent: sent,
	})
	if setupErr := <-configured; err == nil {
		err = setupErr
	}
	if err != nil && ctx.Err() != nil && s.userCtx.Err() == nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	s.log(s.VMID, fmt.Sprintf("target %s is ready after %d ms", s.Target, time.Since(asked).Milliseconds()))
	if line := s.singlePathNote(); line != "" {
		s.log(s.VMID, "NOTE: "+line)
	}
	if s.local.Peers = s.prepared.peers(); len(s.local.Peers) == 0 {
		return nil
	}
	return s.States.Save(s.VMID, s.local)
}

// prepareContext limits the wait for the target. The time to allocate volumes grows with their size, and the target
// limits it, so the timeout restarts whenever the target confirms that it is working.
func (s *source) prepareContext() (context.Context, func()) {
	limit := max(prepareTimeout, s.StartTimeout)
	if len(s.mirrored) > 0 {
		limit = max(limit, s.Config.StallLimit)
	}
	ctx, cancel := context.WithCancelCause(s.userCtx)
	timeout := time.AfterFunc(limit, func() {
		cancel(model.Errorf(model.ErrUnavailable, "node %s was not ready within %s; check it and its storages",
			s.Target, limit))
	})
	var asking sync.WaitGroup
	asking.Go(func() {
		for len(s.mirrored) > 0 && wait.Sleep(ctx, askInterval) {
			if askIfAlive(ctx, s.Peer, s.VMID) != nil {
				timeout.Reset(limit)
			}
		}
	})
	return ctx, func() {
		cancel(nil)
		asking.Wait()
		timeout.Stop()
	}
}

// singlePathNote returns a log line if part of the migration uses one network although multipath was requested, and
// otherwise "". Post-copy has its own tunnel, which uses either network.
func (s *source) singlePathNote() string {
	switch stream := s.Config.Stream; {
	case !stream.MPTCP || stream.Postcopy:
		return ""
	case !s.prepared.MPTCP:
		node := s.Target
		if !s.withSupportedOptions(stream).MPTCP {
			node = s.Node
		}
		return fmt.Sprintf("multipath: Multipath TCP is missing or disabled on %s; the migration uses one network "+
			"and fails if that network goes down", node)
	case len(s.mirrored) > 0:
		return "multipath: memory is sent over both networks, but disks use only one; the migration fails if that " +
			"network goes down"
	}
	return ""
}

// transfer starts the memory copy. It subscribes to QEMU's events just before, so that it gets all events of this
// migration and none of an earlier one.
func (s *source) transfer(ctx context.Context) error {
	s.subscribe(ctx)
	to, sender, err := s.destination(ctx)
	if err != nil {
		return err
	}
	s.startKernelPacing(ctx, sender)
	return monitor{s.qemu.QMP()}.transfer(ctx, to)
}

// destination starts the tunnel or relay that the stream needs. It returns the arguments for migrate, and the process
// whose connections can be paced.
func (s *source) destination(ctx context.Context) (to map[string]any, sender int, err error) {
	stream, target := s.Config.Stream, s.prepared
	switch {
	case stream.Postcopy:
		to, err = s.connect(ctx)
		return to, s.PID, err
	case stream.Relay:
		stream.MPTCP = target.MPTCP
		socket, pid, err := s.qemu.SendThroughRelay(s.userCtx, s.key, net.JoinHostPort(target.Host, target.Port),
			stream)
		return unixAddress(socket), pid, err
	}
	return address(s.qemu.QMP().Version(), target.Host, target.Port, target.MPTCP), s.PID, nil
}

func (s *source) subscribe(ctx context.Context) {
	if s.events != nil {
		return // subscribed when the mirrors started
	}
	sub, cancel := context.WithCancel(ctx)
	s.unsubscribe = cancel
	s.events = s.qemu.QMP().Subscribe(sub)
}

// resubscribe continues on a new connection to the process.
func (s *source) resubscribe(ctx context.Context, q QEMU) {
	if s.unsubscribe != nil {
		s.unsubscribe()
	}
	s.qemu, s.events = q, nil
	s.subscribe(ctx)
}

func (s *source) reconcile(ctx context.Context) migrate.Event {
	s.observer.stop()
	s.observer = nil
	run := &resolver{deps: s.Deps, id: s.VMID, local: s.local, qemu: s.qemu, unresponsive: s.unresponsive}
	v, err := run.run(ctx)
	if err != nil {
		return nil // ctx ended
	}
	if run.reconnected(s.qemu) {
		s.resubscribe(ctx, run.qemu)
	}
	if v != migrate.VerdictMoved && v != migrate.VerdictPostcopy {
		s.abort(ctx, s.state.Reason)
	}
	return migrate.Reconciled{Verdict: v, Copied: run.copied}
}
