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
	"sauh.dev/sauh/internal/vm/qmp"
)

// Target receives guests on this node. Its methods are safe for concurrent use.
type Target struct {
	deps TargetDeps
	ctx  context.Context // ends with Close
	end  context.CancelCauseFunc
	wg   sync.WaitGroup

	mu   sync.Mutex
	runs map[model.VMID]*target
}

// NewTarget returns a Target; the caller closes it.
func NewTarget(d TargetDeps) *Target {
	t := &Target{deps: d, runs: map[model.VMID]*target{}}
	t.ctx, t.end = context.WithCancelCause(context.Background())
	return t
}

// Close stops all incoming migrations without resolving them, and waits for their goroutines. The restarted agent (the
// per-node daemon) resolves them in Recover.
func (t *Target) Close() {
	t.mu.Lock() // so that a migration that is just beginning is waited for
	t.end(ErrAbandoned)
	t.mu.Unlock()
	t.wg.Wait()
}

// Prepare starts the QEMU for an incoming guest, and returns where it listens. The migration continues in the
// background: when the memory has arrived, this node commits and resumes the guest; if it does not arrive, the process
// is removed. Prepare returns model.ErrBusy if the guest is claimed or has a process here, store.ErrConflict if there
// is no matching migration record, and the errors of Start.
func (t *Target) Prepare(ctx context.Context, r PrepareRequest) (PrepareResponse, error) {
	run, err := t.begin(r)
	if err != nil {
		return PrepareResponse{}, fmt.Errorf("receive guest %s: %w", r.VMID, err)
	}
	select {
	case <-run.prepared:
		if run.cause != nil {
			return PrepareResponse{}, fmt.Errorf("receive guest %s: %w", r.VMID, run.cause)
		}
		return run.response, nil
	case <-ctx.Done():
		run.abort("the source stopped waiting for the target")
		return PrepareResponse{}, fmt.Errorf("receive guest %s: %w", r.VMID, ctx.Err())
	}
}

// Abort stops receiving a guest, and waits until the migration is resolved or ctx ends. If the commit has succeeded,
// the guest stays on this node. An unknown migration is not an error.
func (t *Target) Abort(ctx context.Context, r AbortRequest) error {
	run := t.run(r.VMID, r.Task)
	if run == nil {
		return nil
	}
	run.abort(r.Reason)
	select {
	case <-run.done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stop receiving guest %s: %w", r.VMID, ctx.Err())
	}
}

// Confirm receives the source's confirmation that its QEMU cannot resume by itself. It ignores an unknown migration.
func (t *Target) Confirm(_ context.Context, r ConfirmRequest) error {
	if run := t.run(r.VMID, r.Task); run != nil {
		select {
		case run.confirms <- struct{}{}:
		default: // one is already pending
		}
	}
	return nil
}

// Busy reports whether this node is working on a guest's migration, as either side.
func (t *Target) Busy(_ context.Context, r BusyRequest) (bool, error) {
	return t.deps.Claims.Busy(r.VMID), nil
}

// run returns the incoming migration of a guest that belongs to task, or nil.
func (t *Target) run(id model.VMID, task string) *target {
	t.mu.Lock()
	defer t.mu.Unlock()
	if run := t.runs[id]; run != nil && run.local.Task == task {
		return run
	}
	return nil
}

func (t *Target) begin(r PrepareRequest) (*target, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() != nil {
		return nil, ErrAbandoned
	}
	free, err := t.deps.Claims.Claim(r.VMID)
	if err != nil {
		return nil, err
	}
	run := t.newRun(r.VMID, LocalState{
		Role: migrate.RoleTarget, Task: r.Task, IntentRevision: r.IntentRevision, WasRunning: r.WasRunning,
		Postcopy: r.Stream.Postcopy,
	})
	run.machine, run.stream, run.key, run.disks, run.content, run.sent = r.Machine, r.Stream, r.Key, r.Disks, r.Content,
		r.Sent
	t.runs[r.VMID] = run
	t.wg.Go(func() {
		notify := run.run(t.ctx)
		t.forget(run)
		free()
		notify()
		close(run.done)
	})
	return run, nil
}

func (t *Target) forget(run *target) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.runs, run.id)
}

func (t *Target) newRun(id model.VMID, n LocalState) *target {
	run := &target{
		TargetDeps: t.deps, id: id, local: n,
		state: migrate.Target{
			Limit: sourceTimeout, NeedsConfirmation: n.Postcopy, PostcopyStallLimit: t.deps.Config.PostcopyStallLimit,
		},
		aborts:   make(chan string, 1),
		confirms: make(chan struct{}, 1),
		prepared: make(chan struct{}),
		done:     make(chan struct{}),
	}
	run.abortCtx, run.stopWork = context.WithCancel(context.Background())
	run.driver = driver{began: time.Now(), step: run.step, do: run.do}
	return run
}

// sourceTimeout is how long a target waits for a guest before it asks whether the source is still working. A source
// that gives up deletes the migration record, so this matters only if its agent is down.
const sourceTimeout = 24 * time.Hour

// maxUnanswered limits the queries, ten seconds in total, that check whether QEMU has all of the memory after the
// source has given up.
const maxUnanswered = int(10 * time.Second / pollTimeout)

// target is one run of the target's state machine.
type target struct {
	committer
	driver
	state      migrate.Target
	machine    []byte
	stream     migrate.Stream
	key        string
	disks      []Disk
	content    map[string][]byte // PrepareRequest.Content
	sent       map[string]string // PrepareRequest.Sent
	qemu       QEMU
	response   PrepareResponse
	cause      error         // why Prepare failed
	prepared   chan struct{} // closed when response and cause are final
	aborts     chan string
	confirms   chan struct{}
	done       chan struct{}
	unanswered int  // counts the queries after the source has given up; see maxUnanswered
	nodeOnly   bool // the observer only checks the source's liveness

	abortCtx context.Context //nolint:containedctx // ends with the first call of abort
	stopWork context.CancelFunc

	events      <-chan qmp.Event
	unsubscribe context.CancelFunc
	observer    *observer
	arrived     time.Time
}

func (r *target) step(now time.Duration, ev migrate.Event) (actions []migrate.Action) {
	r.state, actions = r.state.Step(now, ev)
	return actions
}

// abort requests an abort. While one request is pending, further ones are dropped.
func (r *target) abort(reason string) {
	r.stopWork()
	select {
	case r.aborts <- reason:
	default:
	}
}

// run runs the state machine. The caller calls notify, which reports the result, after it has released the claim.
func (r *target) run(ctx context.Context) (notify func()) {
	fin, err := r.loop(ctx)
	r.observer.stop()
	if r.unsubscribe != nil {
		r.unsubscribe()
	}
	r.finishPrepare(context.Cause(ctx))
	if err != nil {
		return func() {} // abandoned
	}
	if fin.Reason != "" {
		r.log(r.id, fin.Reason)
	}
	if err := r.States.Remove(r.id); err != nil {
		r.log(r.id, err.Error())
	}
	r.dropKeys(ctx)
	return func() {
		if r.Finished != nil {
			r.Finished(r.id, fin.OK, fin.Reason)
		}
	}
}

// dropKeys removes the stream's key from the process, if that is still running.
func (r *target) dropKeys(ctx context.Context) {
	if r.qemu == nil {
		return
	}
	select {
	case <-r.qemu.QMP().Done():
	default:
		if err := errors.Join(monitor{r.qemu.QMP()}.dropKeys(ctx), r.qemu.DropKeys(ctx)); err != nil &&
			!errors.Is(err, qmp.ErrClosed) {
			r.log(r.id, fmt.Sprintf("cannot remove the migration key: %v", err))
		}
	}
}

// finishPrepare lets the waiting call of Prepare return. Only the first call has an effect.
func (r *target) finishPrepare(cause error) {
	select {
	case <-r.prepared:
	default:
		r.cause = cause
		close(r.prepared)
	}
}

func (r *target) loop(ctx context.Context) (*migrate.Finish, error) {
	fin, err := r.feed(ctx, migrate.Begin{})
	ticker := time.NewTicker(storeInterval)
	defer ticker.Stop()
	for fin == nil && err == nil {
		var evs []migrate.Event
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case reason := <-r.aborts:
			evs = r.poll(ctx) // the last page may just have arrived
			if r.unanswered++; len(evs) == 0 && r.events != nil && r.state.Phase == migrate.PhasePostcopy &&
				r.unanswered < maxUnanswered {
				r.abort(reason) // do not terminate a guest that may be complete because of one late response
				continue
			}
			evs = append(evs, migrate.Abort{Reason: reason})
		case <-r.confirms:
			evs = []migrate.Event{migrate.Confirmed{}}
		case ev, ok := <-r.events:
			evs = r.qemuEvent(ctx, ev, ok)
		case ev := <-r.observer.events():
			evs = []migrate.Event{ev}
		case <-ticker.C:
			evs = append(r.poll(ctx), migrate.Tick{})
			if len(evs) == 1 && r.Ready != nil && r.Ready(ctx, r.id) != nil {
				evs = []migrate.Event{migrate.Frozen{}}
			}
		}
		fin, err = r.feed(ctx, evs...)
		r.maybeObserveNode(ctx)
	}
	return fin, err
}

// maybeObserveNode is the target's version of source.maybeObserveNode.
func (r *target) maybeObserveNode(ctx context.Context) {
	if r.state.Phase != migrate.PhasePostcopy || r.nodeOnly {
		return
	}
	r.observer.stop()
	r.observer, r.nodeOnly = r.observeNode(ctx, r.local), true
}

func (r *target) qemuEvent(ctx context.Context, ev qmp.Event, ok bool) []migrate.Event {
	if !ok {
		q, gone := r.reconnect(ctx, r.id, r.qemu)
		if gone {
			r.events = nil
			return []migrate.Event{migrate.Exited{}}
		} else if q == nil {
			return nil
		}
		r.subscribe(ctx, q)
		return r.poll(ctx)
	}
	e, ok := translate(ev)
	if !ok {
		return nil
	}
	if m, ok := e.(migrate.Migration); ok && m.Status == "failed" {
		return r.poll(ctx)
	}
	return []migrate.Event{e}
}

// poll queries QEMU's migration status, in case an event was missed.
func (r *target) poll(ctx context.Context) []migrate.Event {
	if r.events == nil {
		return nil
	}
	i, err := monitor{r.qemu.QMP()}.info(ctx)
	if err != nil {
		return nil
	}
	return []migrate.Event{migrate.Migration{Status: i.Status, Reason: i.Error}}
}

func (r *target) do(ctx context.Context, a migrate.Action) migrate.Event {
	switch a := a.(type) {
	case migrate.Report:
		r.log(r.id, a.Line)
	case migrate.Start:
		err := r.start(ctx)
		r.finishPrepare(err)
		if err != nil {
			return migrate.Failed{Reason: err.Error()}
		}
		return migrate.Done{}
	case migrate.Commit:
		r.arrived = time.Now()
		return migrate.Decided{Outcome: r.commitUntilDecided(ctx, r.qemu.QMP().Done())}
	case migrate.Continue:
		return r.resume(ctx)
	case migrate.Announce:
		if err := (monitor{r.qemu.QMP()}).announce(ctx); err != nil {
			r.log(r.id, fmt.Sprintf("cannot announce the guest's location to the network: %v", err))
		}
	case migrate.AskSource:
		return askIfAlive(ctx, r.Peer(r.local.Other), r.id)
	case migrate.Remove:
		if err := r.qemu.Destroy(ctx); err != nil {
			return migrate.Failed{Reason: err.Error()}
		}
		return migrate.Done{}
	case migrate.Reconcile:
		return r.reconcile(ctx)
	}
	return nil
}

// start checks the request against the store, and starts and prepares QEMU.
func (r *target) start(ctx context.Context) error {
	if _, err := r.Find(ctx, r.id); !errors.Is(err, model.ErrNotFound) {
		if err != nil {
			return err
		}
		return model.Errorf(model.ErrBusy, "node %s still has a process of guest %s; retry in a few seconds",
			r.Node, r.id)
	}
	if err := r.load(ctx); err != nil {
		return err
	}
	if epoch, _, err := r.epoch(ctx, r.Node, store.Linearizable); err != nil {
		return err
	} else if epoch != r.intent.TargetEpoch {
		return errFenced
	}
	hosts, err := r.hosts()
	if err != nil {
		return err
	}
	r.local.Other, r.local.OtherEpoch = r.intent.Source, r.intent.SourceEpoch
	if err := r.allocate(ctx); err != nil {
		return err
	}
	if err := r.States.Save(r.id, r.local); err != nil {
		return err
	}
	r.guarded = r.protectedKV.ModRevision != 0
	q, err := r.Start(ctx, StartRequest{
		VMID: r.id, Config: r.conf.Value, Machine: r.machine, Protected: r.guarded, Volumes: r.local.Volumes,
		Disks: r.disks,
	})
	if err != nil {
		return err
	}
	r.subscribe(ctx, q)
	if r.response, err = (monitor{q.QMP()}).listen(ctx, q, hosts, r.withSupportedOptions(r.stream), r.key); err != nil {
		return err
	}
	if err := r.exportDisks(ctx, hosts[0]); err != nil {
		return err
	}
	r.observer = r.observe(ctx, r.id, r.local)
	return nil
}

func (r *target) subscribe(ctx context.Context, q QEMU) {
	if r.unsubscribe != nil {
		r.unsubscribe()
	}
	sub, cancel := context.WithCancel(ctx)
	r.unsubscribe = cancel
	r.qemu, r.events = q, q.QMP().Subscribe(sub)
}

// hosts returns the addresses to listen on, with the one in the requested network first.
func (r *target) hosts() ([]string, error) {
	if r.stream.Network == "" {
		return r.Listen, nil
	}
	first, err := r.Address(r.stream.Network)
	others := slices.DeleteFunc(slices.Clone(r.Listen), func(host string) bool { return host == first })
	return append([]string{first}, others...), err
}

// resume resumes the guest, unless it was paused before the migration.
func (r *target) resume(ctx context.Context) migrate.Event {
	owned := time.Now()
	if err := prepareDisksForActivation(ctx, r.qemu, r.local); err != nil {
		return migrate.Failed{Reason: err.Error()}
	}
	r.addTrackingBitmaps(ctx)
	activate := monitor{r.qemu.QMP()}.cont
	if !r.local.WasRunning {
		activate = monitor{r.qemu.QMP()}.activateImages
	}
	if err := activate(ctx); err != nil {
		return migrate.Failed{Reason: err.Error()}
	}
	r.log(r.id, fmt.Sprintf("guest resumed on this node: ownership transfer %.1f ms, resume %.1f ms",
		milliseconds(owned.Sub(r.arrived)), milliseconds(time.Since(owned))))
	if r.Continued != nil {
		r.Continued(r.id)
	}
	return migrate.Done{}
}

// askIfAlive asks the other agent whether it is still working on a guest's migration. It returns nil if it is not, or
// does not respond.
func askIfAlive(ctx context.Context, other Peer, id model.VMID) migrate.Event {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if busy, err := other.Busy(ctx, BusyRequest{VMID: id}); err != nil || !busy {
		return nil
	}
	return migrate.Alive{}
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

func (r *target) reconcile(ctx context.Context) migrate.Event {
	r.observer.stop()
	r.observer = nil
	run := &resolver{deps: r.Deps, id: r.id, local: r.local, qemu: r.qemu, giveUp: true, commit: &r.committer}
	v, err := run.run(ctx)
	if err != nil {
		return nil // ctx ended
	}
	if run.reconnected(r.qemu) {
		r.subscribe(ctx, run.qemu)
	}
	return migrate.Reconciled{Verdict: v}
}
