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

// Close leaves every guest that is arriving as it is, for Recover of the next agent, and waits for what runs.
func (t *Target) Close() {
	t.mu.Lock() // or a guest that begins to arrive would not be waited for
	t.end(ErrAbandoned)
	t.mu.Unlock()
	t.wg.Wait()
}

// Prepare starts the process that waits for the guest and returns where it
// listens. The rest happens in the background: when the memory is here the guest becomes
// this node's own and goes on; when it does not arrive the process is removed. It
// returns model.ErrBusy while the guest is claimed or a process of it is here, store.ErrConflict when
// the intent is not there, and the errors of Start.
func (t *Target) Prepare(ctx context.Context, r PrepareRequest) (PrepareAnswer, error) {
	run, err := t.begin(r)
	if err != nil {
		return PrepareAnswer{}, fmt.Errorf("receive guest %s: %w", r.VMID, err)
	}
	select {
	case <-run.prepared:
		if run.cause != nil {
			return PrepareAnswer{}, fmt.Errorf("receive guest %s: %w", r.VMID, run.cause)
		}
		return run.answer, nil
	case <-ctx.Done():
		run.abort("the source stopped waiting for the target")
		return PrepareAnswer{}, fmt.Errorf("receive guest %s: %w", r.VMID, ctx.Err())
	}
}

// Abort gives up receiving the guest and waits until that is settled, at most as
// long as ctx lasts. A guest that has changed hands stays, and an unknown one is no error.
func (t *Target) Abort(ctx context.Context, r AbortRequest) error {
	run := t.run(r.VMID, r.Task)
	if run == nil {
		return nil
	}
	run.abort(r.Reason)
	select {
	case <-run.over:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stop receiving guest %s: %w", r.VMID, ctx.Err())
	}
}

// Confirm takes the source's word that its QEMU cannot go on by itself. For a guest that nobody receives it is no news.
func (t *Target) Confirm(_ context.Context, r ConfirmRequest) error {
	if run := t.run(r.VMID, r.Task); run != nil {
		select {
		case run.words <- struct{}{}:
		default: // one is there already
		}
	}
	return nil
}

// Busy says whether this node is at work on the move of a guest, on whichever side.
func (t *Target) Busy(_ context.Context, r BusyRequest) (bool, error) {
	return t.deps.Claims.Busy(r.VMID), nil
}

// run is the one that receives the guest by the task given, or nil.
func (t *Target) run(id model.VMID, task string) *target {
	t.mu.Lock()
	defer t.mu.Unlock()
	if run := t.runs[id]; run != nil && run.note.Task == task {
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
	run := t.newRun(r.VMID, Note{
		Role: migrate.RoleTarget, Task: r.Task, IntentRevision: r.IntentRevision, WasRunning: r.WasRunning, Postcopy: r.Stream.Postcopy,
	})
	run.machine, run.stream, run.key, run.disks, run.content, run.sent = r.Machine, r.Stream, r.Key, r.Disks, r.Content, r.Sent
	t.runs[r.VMID] = run
	t.wg.Add(1)
	go func() {
		defer t.wg.Done()
		tell := run.run(t.ctx)
		t.forget(run)
		free()
		tell()
		close(run.over)
	}()
	return run, nil
}

func (t *Target) forget(run *target) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.runs, run.id)
}

func (t *Target) newRun(id model.VMID, n Note) *target {
	run := &target{
		committer: committer{TargetDeps: t.deps, id: id, note: n},
		state:     migrate.Target{Limit: sourceSilent, Word: n.Postcopy, LostLimit: t.deps.Config.LostLimit},
		aborts:    make(chan string, 1),
		words:     make(chan struct{}, 1),
		prepared:  make(chan struct{}),
		over:      make(chan struct{}),
	}
	run.aborted, run.stopWork = context.WithCancel(context.Background())
	run.driver = driver{began: time.Now(), step: run.step, do: run.do}
	return run
}

// sourceSilent is how long a process waits for a guest before the source is asked whether it is still at work. One that gives up deletes the intent, so only an agent that is off is
// silent for so long.
const sourceSilent = 24 * time.Hour

// mostDeaf is how often QEMU is asked for ten seconds in all, when the source has given up, whether it has everything.
const mostDeaf = int(10 * time.Second / lookTimeout)

// target is one run of the target's machine.
type target struct {
	committer
	driver
	state    migrate.Target
	machine  []byte
	stream   migrate.Stream
	key      string
	disks    []Disk
	content  map[string][]byte // PrepareRequest.Content
	sent     map[string]string // PrepareRequest.Sent
	qemu     QEMU
	answer   PrepareAnswer
	cause    error         // why Prepare failed
	prepared chan struct{} // answer and cause are final
	aborts   chan string
	words    chan struct{}
	over     chan struct{}
	deaf     int  // how often QEMU did not answer when the source had given up
	follows  bool // the observer looks after the source node alone

	aborted  context.Context //nolint:containedctx // ends with the first call of abort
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

// abort asks once; further reasons add nothing.
func (r *target) abort(reason string) {
	r.stopWork()
	select {
	case r.aborts <- reason:
	default:
	}
}

// run returns what tells the end, to be called when the claim is free again.
func (r *target) run(ctx context.Context) (tell func()) {
	fin, err := r.loop(ctx)
	r.observer.stop()
	if r.unsubscribe != nil {
		r.unsubscribe()
	}
	r.ready(context.Cause(ctx))
	if err != nil {
		return func() {} // abandoned
	}
	if fin.Reason != "" {
		r.log(r.id, fin.Reason)
	}
	if err := r.Notes.Remove(r.id); err != nil {
		r.log(r.id, err.Error())
	}
	r.dropKeys(ctx)
	return func() {
		if r.Finished != nil {
			r.Finished(r.id, fin.OK, fin.Reason)
		}
	}
}

// dropKeys removes the stream's secret from a process that lives on.
func (r *target) dropKeys(ctx context.Context) {
	if r.qemu == nil {
		return
	}
	select {
	case <-r.qemu.QMP().Done():
	default:
		if err := errors.Join(monitor{r.qemu.QMP()}.dropKeys(ctx), r.qemu.DropKeys(ctx)); err != nil && !errors.Is(err, qmp.ErrClosed) {
			r.log(r.id, fmt.Sprintf("cannot remove the migration key: %v", err))
		}
	}
}

// ready answers Prepare, once.
func (r *target) ready(cause error) {
	select {
	case <-r.prepared:
	default:
		r.cause = cause
		close(r.prepared)
	}
}

func (r *target) loop(ctx context.Context) (*migrate.Finish, error) {
	fin, err := r.feed(ctx, migrate.Begin{})
	ticker := time.NewTicker(storeEvery)
	defer ticker.Stop()
	for fin == nil && err == nil {
		var evs []migrate.Event
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case reason := <-r.aborts:
			evs = r.look(ctx) // the last page may just have come
			if r.deaf++; len(evs) == 0 && r.events != nil && r.state.Phase == migrate.PhasePostcopy && r.deaf < mostDeaf {
				r.abort(reason) // a guest that is whole is not ended for an answer that is late
				continue
			}
			evs = append(evs, migrate.Abort{Reason: reason})
		case <-r.words:
			evs = []migrate.Event{migrate.Confirmed{}}
		case ev, ok := <-r.events:
			evs = r.heard(ctx, ev, ok)
		case ev := <-r.observer.events():
			evs = []migrate.Event{ev}
		case <-ticker.C:
			evs = append(r.look(ctx), migrate.Tick{})
			if len(evs) == 1 && r.Ready != nil && r.Ready(ctx, r.id) != nil {
				evs = []migrate.Event{migrate.Frozen{}}
			}
		}
		fin, err = r.feed(ctx, evs...)
		r.follow(ctx)
	}
	return fin, err
}

// follow is source.follow of this side.
func (r *target) follow(ctx context.Context) {
	if r.state.Phase != migrate.PhasePostcopy || r.follows {
		return
	}
	r.observer.stop()
	r.observer, r.follows = r.observeNode(ctx, r.note), true
}

func (r *target) heard(ctx context.Context, ev qmp.Event, ok bool) []migrate.Event {
	if !ok {
		q, gone := r.reconnect(ctx, r.id, r.qemu)
		if gone {
			r.events = nil
			return []migrate.Event{migrate.Gone{}}
		} else if q == nil {
			return nil
		}
		r.subscribe(ctx, q)
		return r.look(ctx)
	}
	e, ok := translate(ev)
	if !ok {
		return nil
	}
	if m, ok := e.(migrate.Migration); ok && m.Status == "failed" {
		return r.look(ctx)
	}
	return []migrate.Event{e}
}

// look is the safety net below the events.
func (r *target) look(ctx context.Context) []migrate.Event {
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
		r.ready(err)
		if err != nil {
			return migrate.Failed{Reason: err.Error()}
		}
		return migrate.Done{}
	case migrate.Commit:
		r.arrived = time.Now()
		return migrate.Decided{Fate: r.decide(ctx, r.qemu.QMP().Done())}
	case migrate.Continue:
		return r.proceed(ctx)
	case migrate.Announce:
		if err := (monitor{r.qemu.QMP()}).announce(ctx); err != nil {
			r.log(r.id, fmt.Sprintf("cannot announce the guest's location to the network: %v", err))
		}
	case migrate.Ask:
		return alive(ctx, r.Peer(r.note.Other), r.id)
	case migrate.Remove:
		if err := r.qemu.Destroy(ctx); err != nil {
			return migrate.Failed{Reason: err.Error()}
		}
		return migrate.Done{}
	case migrate.Settle:
		return r.settle(ctx)
	}
	return nil
}

// start checks the request against the store, and starts and prepares QEMU.
func (r *target) start(ctx context.Context) error {
	if _, err := r.Find(ctx, r.id); !errors.Is(err, model.ErrNotFound) {
		if err != nil {
			return err
		}
		return model.Errorf(model.ErrBusy, "node %s still has a process of guest %s; retry in a few seconds", r.Node, r.id)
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
	r.note.Other, r.note.OtherEpoch = r.intent.Source, r.intent.SourceEpoch
	if err := r.allocate(ctx); err != nil {
		return err
	}
	if err := r.Notes.Save(r.id, r.note); err != nil {
		return err
	}
	r.guarded = r.protect.ModRevision != 0
	q, err := r.Start(ctx, StartRequest{VMID: r.id, Config: r.conf.Value, Machine: r.machine, Protected: r.guarded, Volumes: r.note.Volumes, Disks: r.disks})
	if err != nil {
		return err
	}
	r.subscribe(ctx, q)
	if r.answer, err = (monitor{q.QMP()}).listen(ctx, q, hosts, r.usable(r.stream), r.key); err != nil {
		return err
	}
	if err := r.takeDisks(ctx, hosts[0]); err != nil {
		return err
	}
	r.observer = r.observe(ctx, r.id, r.note)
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

// hosts are where the memory may come to, the one that is wished for first.
func (r *target) hosts() ([]string, error) {
	if r.stream.Network == "" {
		return r.Listen, nil
	}
	first, err := r.Address(r.stream.Network)
	others := slices.DeleteFunc(slices.Clone(r.Listen), func(host string) bool { return host == first })
	return append([]string{first}, others...), err
}

// proceed lets the guest go on, unless its user had paused it before the migration.
func (r *target) proceed(ctx context.Context) migrate.Event {
	owned := time.Now()
	if err := claimDisks(ctx, r.qemu, r.note); err != nil {
		return migrate.Failed{Reason: err.Error()}
	}
	r.track(ctx)
	goOn := monitor{r.qemu.QMP()}.cont
	if !r.note.WasRunning {
		goOn = monitor{r.qemu.QMP()}.takeImages
	}
	if err := goOn(ctx); err != nil {
		return migrate.Failed{Reason: err.Error()}
	}
	r.log(r.id, fmt.Sprintf("guest resumed on this node: ownership transfer %.1f ms, resume %.1f ms",
		milliseconds(owned.Sub(r.arrived)), milliseconds(time.Since(owned))))
	if r.Continued != nil {
		r.Continued(r.id)
	}
	return migrate.Done{}
}

// alive asks the other node's agent whether it is still at work on a guest's move; nil if it is not, or does not say.
func alive(ctx context.Context, other Peer, id model.VMID) migrate.Event {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if busy, err := other.Busy(ctx, BusyRequest{VMID: id}); err != nil || !busy {
		return nil
	}
	return migrate.Alive{}
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

func (r *target) settle(ctx context.Context) migrate.Event {
	r.observer.stop()
	r.observer = nil
	run := &settling{deps: r.Deps, id: r.id, note: r.note, qemu: r.qemu, giveUp: true, commit: &r.committer}
	v, err := run.run(ctx)
	if err != nil {
		return nil // ctx ended
	}
	if run.reconnected(r.qemu) {
		r.subscribe(ctx, run.qemu)
	}
	return migrate.Settled{Verdict: v}
}
