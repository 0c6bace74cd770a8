package sim

import (
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
)

// migrationRecord is a node's local state file of a migration, which survives an agent restart; see
// internal/agent/protocol/qemumigrate. It is distinct from the migration's record in the store, which this package
// calls the intent (model.Intent).
type migrationRecord struct {
	role           migrate.Role
	task           string
	intentRevision int64
	wasRunning     bool
}

// The timeouts and intervals of a migration; see internal/agent/protocol/qemumigrate.
const (
	pollInterval      = 100 * time.Millisecond
	prepareTimeout    = 30 * time.Second
	abortTimeout      = 2 * time.Second
	storePollInterval = time.Second
	minResolveDelay   = 20 * time.Millisecond
	maxResolveDelay   = 500 * time.Millisecond
	recoverInterval   = 2 * time.Second
)

var errFenced = errors.New("this node was fenced during the migration")

// driver runs a migration state machine. It executes each event's actions, and feeds their results back before any
// external event.
type driver struct {
	a        *agent
	began    time.Duration
	step     func(now time.Duration, ev migrate.Event) []migrate.Action
	do       func(act migrate.Action, done func(migrate.Event))
	finish   func(migrate.Finish)
	results  []migrate.Event
	external []migrate.Event
	busy     bool
	finished bool
}

// feed queues an external event.
func (d *driver) feed(ev migrate.Event) {
	if !d.finished {
		d.external = append(d.external, ev)
		d.pump()
	}
}

func (d *driver) pump() {
	for !d.busy && !d.finished {
		var ev migrate.Event
		switch {
		case len(d.results) > 0:
			ev, d.results = d.results[0], d.results[1:]
		case len(d.external) > 0:
			ev, d.external = d.external[0], d.external[1:]
		default:
			return
		}
		d.busy = true
		d.run(d.step(d.a.node.local()-d.began, ev))
	}
}

func (d *driver) run(actions []migrate.Action) {
	if len(actions) == 0 {
		d.busy = false
		d.a.s.after(0, &d.a.node.agentProc, d.pump)
		return
	}
	if fin, ok := actions[0].(migrate.Finish); ok {
		d.finished = true
		d.finish(fin)
		return
	}
	d.do(actions[0], func(ev migrate.Event) {
		if ev != nil {
			d.results = append(d.results, ev)
		}
		d.run(actions[1:])
	})
}

// migrationWatch reports store events to one side of a migration: the migration's outcome, a fencing of the other node,
// and a loss of quorum.
type migrationWatch struct {
	a        *agent
	id       model.VMID
	record   migrationRecord
	peer     string
	epoch    uint64
	notify   func(migrate.Event)
	noQuorum int
	stopped  bool
	checking bool
}

func (a *agent) watchMigration(
	id model.VMID, n migrationRecord, other string, epoch uint64, notify func(migrate.Event),
) *migrationWatch {
	w := &migrationWatch{a: a, id: id, record: n, peer: other, epoch: epoch, notify: notify}
	a.watchers = append(a.watchers, w)
	a.s.after(storePollInterval, &a.node.agentProc, w.tick)
	return w
}

func (w *migrationWatch) stop() {
	if w == nil || w.stopped {
		return
	}
	w.stopped = true
	for i, o := range w.a.watchers {
		if o == w {
			w.a.watchers = append(w.a.watchers[:i:i], w.a.watchers[i+1:]...)
			return
		}
	}
}

func (w *migrationWatch) onRecord(rec record) {
	if rec.key == model.IntentPrefix+w.id.String() {
		w.checkOutcome()
	}
}

func (w *migrationWatch) tick() {
	if w.stopped {
		return
	}
	w.a.s.after(storePollInterval, &w.a.node.agentProc, w.tick)
	if n := w.a.view.node(w.peer); n.liveRev != 0 {
		switch {
		case n.live.Fenced:
			w.notify(migrate.Failed{Reason: "node " + w.peer + " was fenced"})
		case n.live.Epoch != w.epoch:
			w.notify(migrate.Failed{Reason: "node " + w.peer + " was fenced during the migration"})
		}
	}
	if !w.stopped {
		w.checkOutcome()
	}
}

func (w *migrationWatch) checkOutcome() {
	if w.checking {
		return
	}
	w.checking = true
	w.a.migrationOutcome(w.id, w.record, func(f migrate.Outcome, err error) {
		w.checking = false
		switch {
		case w.stopped:
		case errors.Is(err, model.ErrNoQuorum):
			if w.noQuorum++; w.noQuorum == 3 {
				w.notify(migrate.NoQuorum{})
			}
		case err == nil:
			w.noQuorum = 0
			if f != migrate.Pending {
				w.notify(migrate.Decided{Outcome: f})
			}
		}
	})
}

// migrationState is what the store says about a migrating guest and this node: whether the migration's intent still
// exists, whether this node owns the guest, and whether that ownership has been unbroken since the migration, so that
// the guest's memory here is current.
type migrationState struct {
	hasIntent, isOwner, memoryCurrent bool
	revision                          int64 // of the intent, if there is one
	in                                model.Intent
}

// readMigrationState reads the intent and then the guest's ownership. Once the intent is gone the ownership is final,
// so this order gives a consistent result.
func (a *agent) readMigrationState(id model.VMID, n migrationRecord, done func(migrationState, error)) {
	a.get(model.IntentPrefix+id.String(), func(rep reply) {
		in, _ := rep.rec.val.(model.Intent)
		h := migrationState{in: in, revision: rep.rec.mod, hasIntent: rep.rec.mod != 0 && in.Task == n.task}
		if rep.err != nil {
			done(h, rep.err)
			return
		}
		a.get(a.s.configKey(a.node.name, id), func(rep reply) {
			h.isOwner = rep.rec.mod != 0
			if rep.err != nil || h.hasIntent || !h.isOwner || n.intentRevision == 0 {
				done(h, rep.err)
				return
			}
			if n.role == migrate.RoleSource {
				h.memoryCurrent = rep.rec.create < n.intentRevision
			} else {
				h.memoryCurrent = rep.rec.create == a.s.store.deletedAt(model.IntentPrefix+id.String(),
					n.intentRevision)
			}
			done(h, nil)
		})
	})
}

// deletedAt returns the first revision after the given one that deleted a key, or 0.
func (st *store) deletedAt(key string, after int64) int64 {
	for _, ch := range st.log[after:] {
		for _, rec := range ch.recs {
			if rec.key == key && rec.val == nil {
				return ch.rev
			}
		}
	}
	return 0
}

// migrationOutcome reports whether the migration is pending, or whether this node (Mine) or another (Theirs) owns the
// guest after it.
func (a *agent) migrationOutcome(id model.VMID, n migrationRecord, done func(migrate.Outcome, error)) {
	a.readMigrationState(id, n, func(h migrationState, err error) {
		switch {
		case err != nil:
			done(migrate.Pending, err)
		case h.hasIntent:
			done(migrate.Pending, nil)
		case h.isOwner && h.memoryCurrent:
			done(migrate.Mine, nil)
		default:
			done(migrate.Theirs, nil)
		}
	})
}

// liveEpoch reads a node's epoch (a counter that rises each time the node is fenced). It fails if the node is fenced or
// never registered.
func (a *agent) liveEpoch(node string, local bool, done func(epoch uint64, mod int64, err error)) {
	answer := func(rep reply) {
		live, _ := rep.rec.val.(model.Live)
		switch {
		case rep.err != nil:
			done(0, 0, rep.err)
		case rep.rec.mod == 0:
			done(0, 0, model.ErrUnavailable)
		case live.Fenced:
			done(live.Epoch, rep.rec.mod, model.ErrUnavailable)
		default:
			done(live.Epoch, rep.rec.mod, nil)
		}
	}
	if local {
		answer(reply{rec: a.node.cache[model.LivePrefix+node]})
		return
	}
	a.get(model.LivePrefix+node, answer)
}

// deleteIntent deletes the guest's intent if it still has the given revision.
func (a *agent) deleteIntent(id model.VMID, revision int64, done func(error)) {
	key := model.IntentPrefix + id.String()
	a.txn([]cond{{key, revision}}, []op{{key, nil}}, func(rep reply) { done(rep.err) })
}

// resolver applies migrate.Resolve until it reaches a verdict.
type resolver struct {
	a              *agent
	id             model.VMID
	record         migrationRecord
	q              *qemu
	giveUp         bool
	commit         *committer
	grace          time.Duration
	began          time.Duration
	retryDelay     time.Duration
	resumeFailures int
	done           func(migrate.Verdict)
}

func (st *resolver) run() {
	st.began, st.retryDelay = st.a.node.local(), minResolveDelay
	st.once()
}

func (st *resolver) once() {
	st.facts(func(f migrate.Facts, rev int64, err error) {
		if err != nil {
			st.retryLater()
			return
		}
		f.Waited = st.a.node.local() - st.began
		d := migrate.Resolve(f)
		if d.Step == migrate.StepNothing {
			st.done(d.Verdict)
			return
		}
		if st.a.s.tracing() {
			st.a.s.trace(st.a.node, "reconcile vm:%s as %s: %s: %s", st.id, st.record.role, d.Step, d.Reason)
		}
		st.do(d.Step, rev, func(err error) {
			if err == nil && d.Step != migrate.StepWait && d.Step != migrate.StepCancel && d.Step != migrate.StepYank {
				st.retryDelay = minResolveDelay
				st.a.s.after(0, &st.a.node.agentProc, st.once)
				return
			}
			st.retryLater()
		})
	})
}

func (st *resolver) retryLater() {
	st.a.s.after(st.retryDelay, &st.a.node.agentProc, st.once)
	st.retryDelay = min(2*st.retryDelay, maxResolveDelay)
}

// facts gathers the current facts, and the intent's revision if there is one.
func (st *resolver) facts(done func(migrate.Facts, int64, error)) {
	a := st.a
	f := migrate.Facts{
		Role: st.record.role, GiveUp: st.giveUp, WasRunning: st.record.wasRunning, Grace: st.grace,
		ResumeFailures: st.resumeFailures,
	}
	a.readMigrationState(st.id, st.record, func(h migrationState, err error) {
		if err != nil {
			done(f, 0, err)
			return
		}
		if h.hasIntent {
			st.record.intentRevision = h.revision
		}
		f.Intent, f.Owner, f.MemoryCurrent = h.hasIntent, h.isOwner, h.memoryCurrent
		ask := func() { st.queryQEMU(f, h.revision, done) }
		if !f.Intent || f.Role != migrate.RoleTarget {
			ask()
			return
		}
		a.liveEpoch(a.node.name, false, func(epoch uint64, _ int64, err error) {
			if errors.Is(err, model.ErrNoQuorum) {
				done(f, 0, err)
				return
			}
			f.EpochCurrent = err == nil && epoch == h.in.TargetEpoch
			a.liveEpoch(h.in.Source, false, func(epoch uint64, _ int64, err error) {
				if errors.Is(err, model.ErrNoQuorum) {
					done(f, 0, err)
					return
				}
				f.GiveUp = f.GiveUp || err != nil || epoch != h.in.SourceEpoch
				ask()
			})
		})
	})
}

// queryQEMU adds QEMU's state to the facts, and cleans up if the process is gone.
func (st *resolver) queryQEMU(f migrate.Facts, rev int64, done func(migrate.Facts, int64, error)) {
	q := st.q
	if q == nil {
		done(f, rev, nil)
		return
	}
	var state, mig string
	st.a.command(q, queryTimeout, func() { state, mig = q.state, q.migrationStatus }, func(ok bool) {
		if !q.proc.up {
			f.QEMU, f.Migration = "", ""
			st.a.destroy(q, func() { done(f, rev, nil) })
			return
		}
		f.QEMU, f.Migration, f.Unresponsive = state, mig, !ok
		done(f, rev, nil)
	})
}

func (st *resolver) do(step migrate.Step, rev int64, done func(error)) {
	a := st.a
	switch step {
	case migrate.StepAbort:
		a.deleteIntent(st.id, rev, func(err error) {
			if errors.Is(err, model.ErrConflict) {
				err = nil // another party decided first; resolve again
			}
			done(err)
		})
	case migrate.StepCommit:
		st.commit.commitOnce(done)
	case migrate.StepCancel, migrate.StepYank:
		a.command(st.q, qmpTimeout, st.q.cancel, func(bool) { done(nil) })
	case migrate.StepResume:
		q, resumed := st.q, false
		a.command(q, qmpTimeout, func() { resumed = q.cont() }, func(ok bool) {
			if !ok || !resumed {
				st.resumeFailures++
				done(errFailed)
				return
			}
			done(nil)
		})
	case migrate.StepDestroy:
		a.destroy(st.q, func() {
			st.q = nil
			done(nil)
		})
	default:
		done(nil)
	}
}

// recoverMigrations reconciles the migrations that an earlier agent of this node left, now and periodically.
func (a *agent) recoverMigrations() {
	n := a.node
	for _, q := range a.procs {
		if _, ok := n.migrations[q.g.id]; ok {
			a.reconcile(q.g.id)
		}
	}
	for _, g := range a.s.guests {
		if in, ok := a.view.intents[g.id]; ok && (in.Source == n.name || in.Target == n.name) {
			a.reconcile(g.id)
		}
	}
	a.s.after(recoverInterval, &n.agentProc, a.recoverAgain)
}

func (a *agent) recoverAgain() {
	for _, g := range a.s.guests {
		if in, ok := a.view.intents[g.id]; ok && in.Source == a.node.name {
			a.reconcile(g.id)
		}
	}
	a.s.after(recoverInterval, &a.node.agentProc, a.recoverAgain)
}

// reconcile resolves one guest's interrupted migration, unless the guest is locked.
func (a *agent) reconcile(id model.VMID) {
	if a.locks[id] != "" || a.migrating[id] {
		return
	}
	a.lock(id, "reconciling an interrupted migration")
	a.migrating[id] = true
	q := a.proc(id)
	a.loadMigrationRecord(id, q, func(n migrationRecord, found bool, err error) {
		end := func() {
			a.migrating[id] = false
			a.unlock(id)
		}
		if err != nil {
			a.s.after(recoverInterval, &a.node.agentProc, func() {
				end()
				a.reconcile(id)
			})
			return
		}
		if !found {
			end()
			return
		}
		st := &resolver{
			a: a, id: id, record: n, q: q, grace: migrate.Defaults().OwnershipLimit,
			commit: &committer{a: a, id: id, record: n},
		}
		st.done = func(v migrate.Verdict) {
			if a.s.tracing() {
				a.s.trace(a.node, "reconciled vm:%s: %s", id, v)
			}
			delete(a.node.migrations, id)
			if p := a.proc(id); p != nil {
				p.awaitsMigration = p.incoming && p.state == "inmigrate"
			}
			end()
		}
		st.run()
	})
}

// loadMigrationRecord returns the node's local migration record, or reconstructs it from the intent if the agent died
// before writing it.
func (a *agent) loadMigrationRecord(id model.VMID, q *qemu, done func(n migrationRecord, found bool, err error)) {
	n, recorded := a.node.migrations[id]
	a.get(model.IntentPrefix+id.String(), func(rep reply) {
		in, _ := rep.rec.val.(model.Intent)
		involvesThisNode := rep.rec.mod != 0 && (in.Source == a.node.name || in.Target == a.node.name)
		switch {
		case rep.err != nil:
			done(n, false, rep.err)
		case recorded && (!involvesThisNode || in.Task == n.task):
			done(n, true, nil)
		case !involvesThisNode:
			done(n, false, nil)
		default:
			n = migrationRecord{role: migrate.RoleTarget, task: in.Task, intentRevision: rep.rec.mod, wasRunning: true}
			if in.Source != a.node.name || q == nil {
				if in.Source == a.node.name {
					n.role = migrate.RoleSource
				}
				done(n, true, nil)
				return
			}
			n.role = migrate.RoleSource
			state := ""
			a.command(q, qmpTimeout, func() { state = q.state }, func(ok bool) {
				if !ok {
					done(n, false, errFailed)
					return
				}
				n.wasRunning = state != "paused"
				done(n, true, nil)
			})
		}
	})
}

func (s *sim) newTask(n *node) string {
	s.tasks++
	return fmt.Sprintf("%s/%d", n.name, s.tasks)
}
