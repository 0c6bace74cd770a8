package hacontrol

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// WorkerDeps are the dependencies of [Worker].
type WorkerDeps struct {
	Node       string
	BootID     string
	Log        *slog.Logger
	Store      store.Store
	Quorate    func() bool
	Cache      *storecache.Cache
	Files      state.Guests
	Lease      guest.Lease
	Guard      guest.Guard
	Processes  *guest.Table
	Locks      *guest.Locks
	Tasks      *task.List
	Starter    *lifecycle.Starter
	Protector  *guest.Protector
	Storages   *storages.Service
	Hooks      *guest.Hooks
	Queue      *migration.Queue
	Migrations *migration.Source
	Rules      *state.RuleCache
	Params     ha.Params
	Woken      <-chan struct{} // signalled after a local change
	// ReportStray raises an alarm for a local QEMU that runs a guest of owner.
	ReportStray func(id model.VMID, owner string, started time.Time)
}

// Worker runs ha.Worker. It builds the local view, and executes the actions on this node's guests. It registers
// HA-managed guests with the guard (the node's self-fencing daemon), which freezes them when the lease expires. A
// guest's protection record in the store names the node on which it is registered.
type Worker struct {
	WorkerDeps

	starts  *startSeries
	tracked trackedGuests

	// othersStopped means that the node is shutting down, and only HA resources are still running.
	othersStopped atomic.Bool

	mu    sync.Mutex
	leave LeaveState // guarded by mu
}

// NewWorker returns a new [Worker]. It starts nothing.
func NewWorker(d WorkerDeps) *Worker {
	return &Worker{WorkerDeps: d, starts: newStartSeries(d.Tasks)}
}

// LeaveState says whether the worker is done with this node's guests, so that the node may shut down. It is the result
// of ha.Worker.MayLeave for one view.
type LeaveState struct {
	Revision int64 // of the view
	Allowed  bool
	Why      string // the reason if Allowed is false
	Isolated bool   // leaving is allowed, but the view had no quorum or no lease
}

// Run keeps this node's HA resources in their requested state until ctx is done.
func (w *Worker) Run(ctx context.Context) {
	changed, stop := w.Cache.SubscribeFunc(w.viewDependsOn)
	defer stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { w.releaseExited(ctx) })
	state := ha.NewWorker(w.Node, w.Params)
	machine{
		Step: func(now time.Duration, ev ha.Event) (actions []ha.Action) {
			state = w.feedExits(state, now, &actions)
			var more []ha.Action
			state, more = state.Step(now, ev)
			w.updateLeave(state, now, ev)
			w.cancelBackupsOnLeaseLoss(ev)
			w.starts.endUnless(state.AwaitsStart)
			return append(actions, more...)
		},
		View: func() ha.Event { return w.View() },
		Do:   w.Do,
		Log:  LogAction(w.Log),
	}.run(ctx, changed, w.Woken)
	w.starts.endUnless(func(model.VMID) bool { return false }) // no further attempts will come
}

// updateLeave saves the worker's LeaveState after a step, for the graceful shutdown.
func (w *Worker) updateLeave(state ha.Worker, now time.Duration, ev ha.Event) {
	allowed, why := state.MayLeave(now)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.leave.Allowed, w.leave.Why = allowed, why
	if v, ok := ev.(ha.LocalView); ok {
		w.leave.Revision, w.leave.Isolated = v.Revision, allowed && !(v.Quorate && v.LeaseValid)
	}
}

// cancelBackupsOnLeaseLoss cancels the backups of stopped HA resources when the lease is lost. The guard does not stop
// the processes that read their disks, and another node may start the guests.
func (w *Worker) cancelBackupsOnLeaseLoss(ev ha.Event) {
	v, ok := ev.(ha.LocalView)
	if !ok || v.LeaseValid {
		return
	}
	for id := range v.Resources {
		if _, runs := v.Processes[id]; !runs {
			w.Locks.Cancel(id, "HA: this node has lost its lease")
		}
	}
}

// MayLeave returns the latest LeaveState.
func (w *Worker) MayLeave() LeaveState {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.leave
}

// feedExits sends the worker the process exits since the last step.
func (w *Worker) feedExits(state ha.Worker, now time.Duration, actions *[]ha.Action) ha.Worker {
	for {
		select {
		case gone := <-w.Processes.Exits():
			var more []ha.Action
			state, more = state.Step(now, gone)
			for _, a := range more {
				if _, wake := a.(ha.Wake); !wake { // a Wake only sets the timer, and the next step returns a new one
					*actions = append(*actions, a)
				}
			}
		default:
			return state
		}
	}
}

// View returns the worker's current view, the snapshot of the store and of local processes from which it decides. As
// with the manager, an unreadable record prevents all decisions.
func (w *Worker) View() ha.LocalView {
	snap := w.Cache.Snapshot()
	_, valid := w.Lease.Valid()
	c, err := ReadCluster(snap, w.Rules)
	v := ha.LocalView{
		Revision: snap.Revision(), Quorate: err == nil && w.Quorate(), LeaseValid: valid,
		Resources: c.states, Config: c.config,
		Protected: c.protected, Intents: c.migrations, Statuses: c.statuses, Commands: c.commands,
		Fenced: map[string]uint64{}, Members: map[string]int64{}, Processes: map[model.VMID]ha.Process{},
		Busy:   w.Locks.Blockers(),
		Policy: c.policy, Mode: c.mode, Unix: c.unix, AwaitManager: ha.AwaitsManager(c.policy, c.rules),
		Request: c.requests[w.Node].Value, Health: c.health[w.Node].Value,
	}
	if mode := c.modes[w.Node].Value; mode.BootID == w.BootID {
		v.NodeMode, v.OthersRun = mode, mode.Shutdown != "" && !w.othersStopped.Load()
	}
	for name, l := range c.live {
		if l.Value.Fenced {
			v.Fenced[name] = l.Value.Epoch
		}
	}
	for name, n := range c.nodes {
		v.Members[name] = n.Revision
	}
	groups := w.Guard.Guarded()
	// if the file is unreadable, ReadCluster has failed too
	all, _ := state.Effective(snap, state.StorageCfgKey, pveconf.ParseStorages)
	for id, p := range w.Processes.List() {
		health := p.Health()
		hp := ha.Process{
			Guarded: groups[id.String()], AgentReady: health.AgentReady, Fault: health.Fault,
			Unfenceable: p.Unfenceable(all.Value),
		}
		if p.Incoming.Load() {
			hp.State = ha.ProcessIncoming
		}
		v.Processes[id] = hp
	}
	v.Guests = describe(snap, c, w.tracked.configs(snap, w.Node, v))
	return v
}

// Resources returns a predicate for HA-managed guests, which is unreliable if there is an error.
func (w *Worker) Resources() (func(model.VMID) bool, error) {
	c, err := ReadCluster(w.Cache.Snapshot(), w.Rules)
	return func(id model.VMID) bool { _, managed := c.states[id]; return managed }, err
}

// AwaitsManager reports whether a guest may start only with the manager's permission: it is an armed HA resource, and
// there are constraints that only the manager evaluates.
func (w *Worker) AwaitsManager(id model.VMID) bool {
	v := w.View()
	_, managed := v.Resources[id]
	return managed && v.AwaitManager && w.Armed()
}

// Armed reports whether HA is enabled for this node: neither the node nor the cluster is disarmed.
func (w *Worker) Armed() bool {
	v := w.View()
	return v.Mode.At(v.Unix) == ha.Armed && v.Request.DisarmAt(v.Unix) == ha.Armed
}

// LockStop is the holder of a guest's lock while the worker shuts it down.
const LockStop = "HA: stop"

// Do executes an action of the worker under the guest's lock. A Handover moves a stopped guest to another node, and a
// Migrate a running one. A Discard kills a process that must not exist on this node.
func (w *Worker) Do(ctx context.Context, a ha.Action) (int64, error) {
	switch a := a.(type) {
	case ha.SetStatus:
		return setStatus(ctx, w.Store, a)
	case ha.RegisterGuest:
		return w.underSharedLock(a.VMID, "HA: enable protection", func() (int64, error) {
			return w.doRegisterGuest(ctx, a)
		})
	case ha.ReleaseGuest:
		return w.underSharedLock(a.VMID, guest.LockUnprotect, func() (int64, error) {
			return w.doReleaseGuest(ctx, a)
		})
	case ha.Start:
		return w.underLock(ctx, a.VMID, "HA: start", func() (int64, error) { return 0, w.doStart(ctx, a) })
	case ha.Stop:
		if err := w.checkRelocation(ctx, a); err != nil {
			return 0, err
		}
		return w.underLock(ctx, a.VMID, LockStop, func() (int64, error) { return 0, w.doStop(ctx, a) })
	case ha.Discard:
		return w.underLock(ctx, a.VMID, "HA: kill stale process", func() (int64, error) {
			return 0, w.doDiscard(ctx, a)
		})
	case ha.Reset:
		return w.underLock(ctx, a.VMID, "HA: reset", func() (int64, error) { return 0, w.doReset(ctx, a) })
	case ha.Handover:
		if a.WithDisks {
			return w.moveWithDisks(ctx, ha.Migrate{
				VMID: a.VMID, Kind: a.Kind, Target: a.To, StatusRevision: a.StatusRevision, Reason: a.Reason,
			}, false)
		}
		return w.underLock(ctx, a.VMID, "HA: handover to "+a.To, func() (int64, error) { return w.doHandover(ctx, a) })
	case ha.Migrate:
		if a.WithDisks {
			return w.moveWithDisks(ctx, a, true)
		}
		return 0, w.migrate(ctx, a, true) // the migration takes the lock itself
	}
	return 0, fmt.Errorf("unsupported HA worker action %T", a)
}

func (w *Worker) underLock(ctx context.Context, id model.VMID, what string, f func() (int64, error)) (int64, error) {
	if err := w.Locks.Interrupt(ctx, id, what); err != nil {
		return 0, err
	}
	unlock, err := w.Locks.TryLock(id, what)
	if err != nil {
		return 0, err
	}
	defer unlock()
	return f()
}

// underSharedLock is like underLock, but shares the lock with a running backup instead of interrupting it.
func (w *Worker) underSharedLock(id model.VMID, what string, f func() (int64, error)) (int64, error) {
	unlock, err := w.Locks.TryLockOrBorrow(id, what)
	if err != nil {
		return 0, err
	}
	defer unlock()
	return f()
}

func (w *Worker) doRegisterGuest(ctx context.Context, a ha.RegisterGuest) (int64, error) {
	leaseState := w.Protector.Term()
	f, err := w.Files.Readable(a.VMID)
	if err != nil {
		return 0, err
	}
	if p := w.Processes.Get(a.VMID); p != nil {
		set, err := w.Storages.Read(ctx)
		if err != nil {
			return 0, err
		}
		if why := p.Unfenceable(set.All); why != "" && !a.Written { // it has started since the worker's view
			return 0, model.Errorf(model.ErrConflict, "guest %s cannot be protected: %s", a.VMID, why)
		}
		if err := w.Protector.Protect(ctx, a.VMID, f.Config, set, leaseState); err != nil {
			return 0, err
		}
	}
	if a.Written {
		return 0, nil
	}
	return state.Transact(ctx, w.Store, a.Compares(),
		store.Put(model.ProtectedPrefix+a.VMID.String(), state.MustJSON(model.Protected{Node: w.Node})))
}

func (w *Worker) doReleaseGuest(ctx context.Context, a ha.ReleaseGuest) (int64, error) {
	rev, err := state.Transact(ctx, w.Store, a.Compares(), store.Delete(model.ProtectedPrefix+a.VMID.String()))
	if err != nil {
		return 0, err
	}
	if err := w.Guard.Unprotect(ctx, a.VMID.String()); err != nil {
		return rev, fmt.Errorf("remove guest %s from the guard: %w", a.VMID, err)
	}
	return rev, nil
}

func (w *Worker) doStart(ctx context.Context, a ha.Start) error {
	if w.Processes.Get(a.VMID) != nil {
		return nil
	}
	return w.starts.try(ctx, a.VMID, func(ctx context.Context, logf guest.Logf) error {
		logf("%s", a.Reason)
		// Fence markers are files on shared storage that tell fenced nodes to kill their frozen guests.
		err := w.Starter.Start(ctx, lifecycle.Request{ID: a.VMID, HAOnly: true, Markers: a.FenceMarkers, Log: logf})
		if errors.Is(err, storage.ErrUnreachable) {
			return &storageError{err}
		}
		return err
	})
}

// checkRelocation asks the target of a relocation whether it could start the guest, before the guest is stopped.
func (w *Worker) checkRelocation(ctx context.Context, a ha.Stop) error {
	if a.Target == "" || w.Processes.Get(a.VMID) == nil {
		return nil
	}
	if err := w.Migrations.CheckRelocation(ctx, a.VMID, a.Target); err != nil {
		return refusedError{err}
	}
	// check again, because the target may have been slow to respond
	return w.checkStatus(ctx, ha.Guest{VMID: a.VMID, Kind: a.Kind}, a.StatusRevision)
}

// checkStatus returns store.ErrConflict if the guest's HA status has changed since the revision that requested the
// migration.
func (w *Worker) checkStatus(ctx context.Context, g ha.Guest, revision int64) error {
	rec, err := storecache.Read[ha.Status](ctx, w.Store, model.HAStatusPrefix+g.SID())
	if err == nil && rec.Revision != revision {
		return store.ErrConflict
	}
	return err
}

func (w *Worker) doStop(ctx context.Context, a ha.Stop) error {
	p := w.Processes.Get(a.VMID)
	if p == nil {
		return nil
	}
	upid, err := w.Tasks.Start(ctx, "hastop", a.VMID.String(), func(ctx context.Context, t *task.Task) error {
		t.Logf("%s", a.Why())
		ctx, release := w.whileStopWanted(ctx, a.VMID)
		defer release()
		w.Hooks.PreStop(ctx, a.VMID, t.Logf)
		if err := p.StopForHA(ctx, a, t.Logf); err != nil {
			return err
		}
		return p.WaitCleaned(ctx)
	})
	if err != nil {
		return err
	}
	return w.Tasks.Wait(ctx, upid)
}

// resetTimeout bounds the reset request to QEMU.
const resetTimeout = 5 * time.Second

func (w *Worker) doReset(ctx context.Context, a ha.Reset) error {
	p := w.Processes.Get(a.VMID)
	if p == nil {
		return store.ErrConflict
	}
	ctx, cancel := context.WithTimeout(ctx, resetTimeout)
	defer cancel()
	c, err := p.Control()
	if err == nil {
		err = c.PressReset(ctx)
	}
	if err != nil {
		return fmt.Errorf("reset guest %s: %w", a.VMID, err)
	}
	return nil
}

// doHandover executes a handover: it assigns a stopped guest, which has no process or cgroup here, to another node in
// one transaction.
func (w *Worker) doHandover(ctx context.Context, a ha.Handover) (int64, error) {
	if err := w.Processes.CheckAbsent(a.VMID); err != nil {
		return 0, err
	}
	return failover.HandOver(ctx, w.Store, a, func(format string, args ...any) {
		w.Log.Info("ha: " + fmt.Sprintf(format, args...))
	})
}

// migrate runs a migration task through the agent's only migration path.
func (w *Worker) migrate(ctx context.Context, a ha.Migrate, online bool) error {
	checkStillWanted := func(ctx context.Context) error {
		return w.checkStatus(ctx, ha.Guest{VMID: a.VMID, Kind: a.Kind}, a.StatusRevision)
	}
	if err := checkStillWanted(ctx); err != nil {
		return err
	}
	f, err := w.Files.Owner(a.VMID)
	if err == nil && f.Node == a.Target {
		return nil
	}
	release, err := w.Queue.Enter(ctx, a.VMID, checkStillWanted)
	if err != nil {
		return err
	}
	defer release()
	tasks := guest.Tasks{Locks: w.Locks, Store: w.Store, Cache: w.Cache}
	if err := tasks.Interrupt(ctx, a.VMID, "HA: migration to "+a.Target); err != nil {
		return err
	}
	r := api.MigrateRequest{Target: a.Target, Online: online}
	if a.Kind == ha.KindContainer {
		r.Online, r.Restart = false, online
	}
	upid, err := w.Migrations.Begin(ctx, a.VMID, r, func(ctx context.Context, t *task.Task) error {
		t.Logf("%s", a.Why())
		return checkStillWanted(ctx)
	})
	if online && migration.IsRefusal(err, a.Target, a.VMID) {
		return refusedError{err}
	}
	if err != nil {
		return err
	}
	return w.Tasks.Wait(ctx, upid)
}

func (w *Worker) doDiscard(ctx context.Context, a ha.Discard) error {
	p := w.Processes.Get(a.VMID)
	if p == nil {
		return nil
	}
	migrationRecord, err := storecache.Read[model.Intent](ctx, w.Store, model.IntentPrefix+a.VMID.String())
	if err != nil {
		return err
	}
	file, err := state.ReadGuestFile(ctx, w.Store, w.Node, a.VMID)
	if err != nil {
		return err
	}
	ownedHere := file.ModRevision != 0
	if migrationRecord.Revision != 0 || ownedHere && !(a.Incoming && p.Incoming.Load()) {
		return store.ErrConflict
	}
	if !ownedHere {
		w.checkStray(ctx, a.VMID, p)
	}
	if err := p.Kill(ctx); err != nil {
		return err
	}
	return p.WaitCleaned(ctx)
}

// strayTimeout bounds each query about a QEMU that is about to be killed.
const strayTimeout = 500 * time.Millisecond

// checkStray raises an alarm if a QEMU that is about to be killed may have run at the same time as the same guest on
// the node that owns it. That excludes a frozen, incoming or already migrated QEMU. It also excludes a guest whose
// protection record names this node, because no other node starts such a guest.
func (w *Worker) checkStray(ctx context.Context, id model.VMID, p *guest.Process) {
	f, err := w.Files.Owner(id)
	if err != nil || f.Node == w.Node || p.Incoming.Load() || w.Processes.Frozen(id) {
		return
	}
	// a record that cannot be decoded exempts no guest
	live, _ := storecache.Get[model.Live](w.Cache.Snapshot(), model.LivePrefix+w.Node)
	if live.Value.Blocklists(id) || w.protectedHere(ctx, id) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, strayTimeout)
	defer cancel()
	s, err := p.Status(ctx)
	switch {
	case err != nil:
		w.Log.Warn("killing a guest that is not frozen and does not report whether it has run", "vmid", id, "owner",
			f.Node, "err", err)
	case s == guest.StatusRunning:
		w.ReportStray(id, f.Node, p.Info().Started)
	}
}

// protectedHere reports whether the guest's protection record names this node, so that no other node runs it. It
// returns false if the record cannot be read in time.
func (w *Worker) protectedHere(ctx context.Context, id model.VMID) bool {
	ctx, cancel := context.WithTimeout(ctx, strayTimeout)
	defer cancel()
	protection, err := storecache.Read[model.Protected](ctx, w.Store, model.ProtectedPrefix+id.String())
	return err == nil && protection.Value.Node == w.Node
}

// SetOthersStopped tells the worker whether only HA resources still run on this node while it shuts down.
func (w *Worker) SetOthersStopped(stopped bool) { w.othersStopped.Store(stopped) }
