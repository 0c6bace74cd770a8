package qemumigrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qmp"
)

// failure is a migration's end that is not the one wished for.
type failure struct {
	text  string
	cause error // may be nil
}

func (f *failure) Error() string { return f.text }
func (f *failure) Unwrap() error { return f.cause }

// Source moves a guest of this node to another one and returns when that is over:
// nil if the guest now belongs to the target, otherwise an error that says why not and where
// the guest is. When ctx ends the migration is cancelled and the guest stays, unless the
// memory is already on the target: then the store decides and Source waits for it. An error wraps
// the first thing that went wrong, such as an error of Check, of Peer, or ctx's; ErrAbandoned
// means that nothing is settled.
//
// It returns model.ErrBusy while the guest is claimed by another migration.
//
// Source returns only when it is known where the guest is, so without a quorum it may take long.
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
	return s.toEnd(base)
}

func newSource(user context.Context, d SourceDeps, r Request) *source {
	s := &source{SourceDeps: d, Request: r, written: Written(r.Disks), user: user, state: migrate.Source{Config: d.Config}}
	s.driver = driver{began: time.Now(), step: s.step, do: s.do}
	return s
}

// toEnd runs the machine and says how it ended.
func (s *source) toEnd(ctx context.Context) error {
	defer s.stop()
	r := s.Request
	fin, err := s.run(ctx)
	if err != nil {
		return fmt.Errorf("migrate guest %s to %s: %w", r.VMID, r.Target, err)
	}
	if s.Progress != nil && s.seen.Round > 0 {
		s.Progress(s.seen, s.state.Journal.Rounds)
	}
	if fin.OK {
		s.logSummary()
	}
	s.log(r.VMID, fin.Reason)
	if s.note.Task != "" {
		s.mention(s.Notes.Remove(r.VMID))
	}
	if s.qemu != nil {
		s.forgetKeys(ctx, r.VMID, s.qemu)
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
	if p := s.seen; p.DowntimeMS > 0 {
		s.log(s.VMID, fmt.Sprintf("memory copied in %d ms; rounds: %d; downtime: %d ms", p.TotalMS, p.Round, p.DowntimeMS))
	}
}

// source is one run of the source's machine.
type source struct {
	SourceDeps
	Request
	written []Disk // of the request's disks
	driver
	user  context.Context // ends when the user cancels
	state migrate.Source
	note  Note
	qemu  QEMU
	key   string // of the stream
	to    PrepareAnswer
	cause error // the first error

	seen    model.MigrationProgress // the newest
	follows bool                    // the observer looks after the target node alone
	silent  bool                    // QEMU did not answer when it was looked at last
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
	ticker := time.NewTicker(lookEvery)
	defer ticker.Stop()
	cancelled := s.user.Done()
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
			s.blame(context.Cause(s.user))
			evs = []migrate.Event{migrate.Cancel{}}
		case ev, ok := <-s.events:
			evs = s.heard(ctx, ev, ok)
		case ev := <-s.observer.events():
			evs = []migrate.Event{ev}
		case <-ticker.C:
			evs = append(s.lookAtDisks(ctx), s.look(ctx)...)
		}
		fin, err = s.feed(ctx, evs...)
		s.follow(ctx)
	}
	return fin, err
}

// follow has the target node alone observed once the store has decided: while the guest fetches its memory from here, that node's end is the end
// of it.
func (s *source) follow(ctx context.Context) {
	if s.state.Phase != migrate.PhasePostcopy || s.follows {
		return
	}
	s.observer.stop()
	s.observer, s.follows = s.observeNode(ctx, s.note), true
}

// heard turns an event of QEMU into the machine's. MIGRATION does not say why it failed: that is asked for.
func (s *source) heard(ctx context.Context, ev qmp.Event, ok bool) []migrate.Event {
	if !ok {
		q, gone := s.reconnect(ctx, s.VMID, s.qemu)
		if gone {
			s.events = nil
			return []migrate.Event{migrate.Gone{}}
		} else if q == nil {
			return nil
		}
		s.resubscribe(ctx, q)
		return s.look(ctx)
	}
	if ev.Name == "MIGRATION_PASS" { // a round begins
		return s.look(ctx)
	}
	e, ok := translate(ev)
	if !ok {
		return nil
	}
	m, ok := e.(migrate.Migration)
	switch {
	case ok && m.Status == "failed":
		return s.look(ctx)
	case ok && m.Status == "completed":
		// The last figures, the downtime among them, are known only now.
		return append(s.look(ctx), e)
	}
	return []migrate.Event{e}
}

// look asks QEMU how far it is. A QEMU that does not answer in time is asked again soon.
func (s *source) look(ctx context.Context) []migrate.Event {
	if s.events == nil || s.state.Phase == migrate.PhaseDisks { // what QEMU says is of an earlier migration
		return []migrate.Event{migrate.Tick{}}
	}
	i, err := monitor{s.qemu.QMP()}.info(ctx)
	s.silent = errors.Is(err, context.DeadlineExceeded)
	if err != nil {
		return []migrate.Event{migrate.Tick{}}
	}
	s.seen = i.progress(s.state.Phase)
	if s.Progress != nil {
		s.Progress(s.seen, s.state.Journal.Rounds)
	}
	return []migrate.Event{
		i.counters(),
		migrate.Migration{Status: i.Status, Reason: i.Error},
		migrate.Tick{},
	}
}

func (s *source) blame(err error) {
	if s.cause == nil {
		s.cause = err
	}
}

// failed is the event for an error; what fails because the user cancelled is a cancel.
func (s *source) failed(err error) migrate.Event {
	if s.user.Err() != nil && errors.Is(err, s.user.Err()) {
		s.blame(context.Cause(s.user))
		return migrate.Cancel{}
	}
	s.blame(err)
	return migrate.Failed{Reason: err.Error()}
}

func (s *source) result(err error) migrate.Event {
	if err != nil {
		return s.failed(err)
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
	case migrate.HandDisks:
		return s.result(s.handDisks(ctx))
	case migrate.Transfer:
		return s.result(s.transfer(ctx))
	case migrate.SetDowntime:
		s.mention(monitor{s.qemu.QMP()}.setDowntime(ctx, a.Downtime))
	case migrate.SetThrottle:
		s.mention(monitor{s.qemu.QMP()}.setThrottle(ctx, a.Percent))
	case migrate.Brake:
		s.brake(ctx)
	case migrate.Confirm:
		s.confirm(ctx)
	case migrate.Split:
		return s.result(monitor{s.qemu.QMP()}.split(ctx, s.Config.Bandwidth > 0))
	case migrate.Forsake:
		s.abort(ctx, a.Reason)
	case migrate.Remove:
		// The kernel takes as long to delete a tap as QEMU takes to exit, so both happen at once.
		var disconnecting sync.WaitGroup
		disconnecting.Go(func() { s.qemu.Disconnect(ctx) })
		defer disconnecting.Wait()
		if last, ok := s.closeImages(ctx); ok {
			s.seen, s.state = last.progress(migrate.Phase(s.seen.Phase)), s.state.Last(time.Since(s.began), last.counters())
		}
		return s.result(s.qemu.Destroy(ctx))
	case migrate.Settle:
		return s.settle(ctx)
	}
	return nil
}

// brake does not wait long: a QEMU that waits for the target's disks is freed first, and one that waits for something else takes the command later.
func (s *source) brake(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	m := monitor{s.qemu.QMP()}
	if s.silent && s.Config.Disks {
		s.mention(m.breakCopies(ctx))
	}
	s.mention(m.brake(ctx))
}

const (
	// closeTimeout bounds the end that a QEMU makes by itself.
	closeTimeout = 2 * time.Second
	// wordTimeout is how long a source may take to see that the target has everything, which has just been said here.
	wordTimeout = 200 * time.Millisecond
	wordPoll    = 2 * time.Millisecond
)

// closeImages lets a QEMU whose guest has left end by itself. It writes nothing any more, and takes leave of Ceph, which keeps the image of one that was killed for it for half a
// minute: the guest could write nothing so long. One that does not know that its guest has left may have something to write, or run it again, and is killed. ok means
// that last is how the copy ended, which is known here first when the store was quicker than QEMU's event.
func (s *source) closeImages(ctx context.Context) (last info, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	m := monitor{s.qemu.QMP()}
	for end := time.Now().Add(wordTimeout); ; {
		i, err := m.info(ctx)
		if err != nil || time.Now().After(end) {
			return info{}, false
		}
		if i.Status == "completed" {
			last = i
			break
		}
		if err := sleep(ctx, wordPoll); err != nil {
			return info{}, false
		}
	}
	if err := m.do(ctx, "quit", nil, nil); err != nil {
		return last, true // it is killed, or gone before it answered
	}
	select {
	case <-s.qemu.QMP().Done():
	case <-ctx.Done():
	}
	return last, true
}

// confirm does not keep the machine waiting: it is repeated as long as it matters.
func (s *source) confirm(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	s.mention(s.Peer.Confirm(ctx, ConfirmRequest{VMID: s.VMID, Task: s.note.Task}))
}

func (s *source) abort(ctx context.Context, reason string) {
	ctx, cancel := context.WithTimeout(ctx, abortTimeout)
	defer cancel()
	s.mention(s.Peer.Abort(ctx, AbortRequest{VMID: s.VMID, Task: s.note.Task, Reason: reason}))
}

func (s *source) mention(err error) {
	if err != nil {
		s.log(s.VMID, err.Error())
	}
}

func (s *source) check() error {
	q, err := s.Find(s.user, s.VMID)
	if errors.Is(err, model.ErrNotFound) {
		return model.Errorf(model.ErrNotFound, "guest %s is not running on node %s; migrate it without --online", s.VMID, s.Node)
	}
	if err != nil {
		return err
	}
	s.qemu = q
	status, err := monitor{q.QMP()}.status(s.user)
	if err != nil {
		return err
	}
	if status != "running" && !paused(status) {
		return model.Errorf(model.ErrBusy, "cannot migrate guest %s while QEMU is in state %q", s.VMID, status)
	}
	s.note = Note{Role: migrate.RoleSource, WasRunning: status == "running"}
	if s.Check == nil {
		return nil
	}
	return s.Check(s.user, s.Request)
}

// paused reports whether a QEMU status is that of a guest that waits to be resumed, as after a start with freeze=1.
func paused(status string) bool { return status == "paused" || status == "prelaunch" }

func (s *source) writeIntent(ctx context.Context) migrate.Event {
	in, rev, sent, err := s.Deps.writeIntent(ctx, s.Request)
	if err != nil {
		s.blame(err)
		uncertain := sent && errors.Is(err, store.ErrNoQuorum)
		if uncertain {
			s.note.Task = s.Task
		}
		return migrate.Failed{Reason: err.Error(), Uncertain: uncertain}
	}
	s.note.Task, s.note.IntentRevision = s.Task, rev
	s.note.Other, s.note.OtherEpoch, s.note.Postcopy = s.Target, in.TargetEpoch, s.Config.Stream.Postcopy
	s.note.Disks = s.Config.Disks
	if err := s.Notes.Save(s.VMID, s.note); err != nil {
		s.blame(err)
		return migrate.Failed{Reason: err.Error(), Uncertain: true}
	}
	s.observer = s.observe(ctx, s.VMID, s.note)
	return migrate.Done{}
}

func (s *source) prepare() error {
	sent, err := s.sendIdle()
	if err != nil {
		return err
	}
	storage.Phase(s.user, string(migrate.PhasePrepare))
	ctx, cancel := s.preparing()
	defer cancel()
	if s.Config.Stream.Secure || s.Config.Stream.Postcopy {
		s.key = newKey()
	}
	// This side is made ready while the target starts its QEMU, which takes longer.
	offered := make(chan error, 1)
	go func() { offered <- monitor{s.qemu.QMP()}.offer(ctx, s.qemu, s.key, s.Config) }()
	asked := time.Now()
	s.to, err = s.Peer.Prepare(ctx, PrepareRequest{
		VMID: s.VMID, Task: s.Task, IntentRevision: s.note.IntentRevision, WasRunning: s.note.WasRunning, Machine: s.Machine,
		Stream: s.usable(s.Config.Stream), Key: s.key, Disks: slices.DeleteFunc(slices.Clone(s.Disks), func(d Disk) bool { return d.Idle }), Content: s.Content, Sent: sent,
	})
	if refused := <-offered; err == nil {
		err = refused
	}
	if err != nil && ctx.Err() != nil && s.user.Err() == nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	s.log(s.VMID, fmt.Sprintf("target %s is ready after %d ms", s.Target, time.Since(asked).Milliseconds()))
	if line := s.onePath(); line != "" {
		s.log(s.VMID, "NOTE: "+line)
	}
	if s.note.Peers = s.to.peers(); len(s.note.Peers) == 0 {
		return nil
	}
	return s.Notes.Save(s.VMID, s.note)
}

// preparing limits the wait for the target. The time to allocate disks grows with their size and is limited there, so
// it counts only while the target does not confirm that it is at work.
func (s *source) preparing() (context.Context, func()) {
	limit := max(prepareTimeout, s.StartTimeout)
	if len(s.written) > 0 {
		limit = max(limit, s.Config.StallLimit)
	}
	ctx, cancel := context.WithCancelCause(s.user)
	timeout := time.AfterFunc(limit, func() {
		cancel(model.Errorf(model.ErrUnavailable, "node %s was not ready within %s; check it and its storages",
			s.Target, limit))
	})
	var asking sync.WaitGroup
	asking.Go(func() {
		for len(s.written) > 0 && sleep(ctx, askEvery) == nil {
			if alive(ctx, s.Peer, s.VMID) != nil {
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

// onePath says what takes one network alone although both were asked for, "" if nothing does. Post-copy has a way of its own to go over either.
func (s *source) onePath() string {
	switch stream := s.Config.Stream; {
	case !stream.MPTCP || stream.Postcopy:
		return ""
	case !s.to.MPTCP:
		node := s.Target
		if !s.usable(stream).MPTCP {
			node = s.Node
		}
		return fmt.Sprintf("multipath: Multipath TCP is missing or disabled on %s; the migration uses one network "+
			"and fails if that network goes down", node)
	case len(s.written) > 0:
		return "multipath: memory is sent over both networks, but disks use only one; the migration fails if that network goes down"
	}
	return ""
}

// transfer listens to QEMU before it begins, so that nothing of this migration is
// missed and nothing of an earlier one heard.
func (s *source) transfer(ctx context.Context) error {
	s.subscribe(ctx)
	s.pace(ctx)
	to := address(s.qemu.QMP().Version(), s.to.Host, s.to.Port, s.to.MPTCP)
	if s.Config.Stream.Postcopy {
		var err error
		if to, err = s.connect(ctx); err != nil {
			return err
		}
	}
	return monitor{s.qemu.QMP()}.transfer(ctx, to)
}

func (s *source) subscribe(ctx context.Context) {
	if s.events != nil {
		return // since the disks are copied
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

func (s *source) settle(ctx context.Context) migrate.Event {
	s.observer.stop()
	s.observer = nil
	run := &settling{deps: s.Deps, id: s.VMID, note: s.note, qemu: s.qemu, silent: s.silent}
	v, err := run.run(ctx)
	if err != nil {
		return nil // ctx ended
	}
	if run.reconnected(s.qemu) {
		s.resubscribe(ctx, run.qemu)
	}
	if v != migrate.VerdictMoved && v != migrate.VerdictSplit {
		s.abort(ctx, s.state.Reason)
	}
	return migrate.Settled{Verdict: v, Copied: run.copied}
}
