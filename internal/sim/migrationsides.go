package sim

import (
	"errors"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
)

// sourceRun is one run of the source's state machine.
type sourceRun struct {
	driver
	id     model.VMID
	target *node
	task   string
	state  migrate.Source
	record migrationRecord
	q, dst *qemu
	watch  *migrationWatch
	done   func(error)
}

// migrate migrates a running guest of this node. The caller holds the guest's lock.
func (a *agent) migrate(id model.VMID, target string, done func(error)) {
	to := a.s.nodeNamed(target)
	if a.migrating[id] || to == nil {
		done(model.ErrBusy)
		return
	}
	a.migrating[id] = true
	r := &sourceRun{id: id, target: to, task: a.s.newTask(a.node), done: done}
	r.state = migrate.Source{Config: migrate.Defaults()}
	r.driver = driver{
		a: a, began: a.node.local(), do: r.execute, finish: r.ended,
		step: func(now time.Duration, ev migrate.Event) (acts []migrate.Action) {
			r.state, acts = r.state.Step(now, ev)
			return acts
		},
	}
	a.outgoing[id] = r
	r.feed(migrate.Begin{})
	a.s.after(pollInterval, &a.node.agentProc, r.poll)
}

func (r *sourceRun) ended(fin migrate.Finish) {
	a := r.a
	r.watch.stop()
	if r.q != nil {
		r.q.listen = nil
	}
	delete(a.outgoing, r.id)
	if r.record.task != "" {
		delete(a.node.migrations, r.id)
	}
	a.migrating[r.id] = false
	a.s.trace(a.node, "migration of vm:%s: %v %s", r.id, fin.OK, fin.Reason)
	if fin.OK {
		r.done(nil)
		return
	}
	r.done(errors.New(fin.Reason))
}

func (r *sourceRun) poll() {
	if r.finished {
		return
	}
	r.a.s.after(pollInterval, &r.a.node.agentProc, r.poll)
	if r.busy || r.q == nil || r.q.listen == nil {
		r.feed(migrate.Tick{})
		return
	}
	var p migrate.Progress
	var st migrate.Migration
	q := r.q
	r.a.command(q, queryTimeout, func() {
		p = migrate.Progress{Round: q.rounds, Sent: q.sent}
		st.Status = q.migrationStatus
	}, func(ok bool) {
		if !ok {
			if !q.proc.up {
				r.feed(migrate.Exited{})
			}
			r.feed(migrate.Tick{})
			return
		}
		r.feed(p)
		r.feed(st)
		r.feed(migrate.Tick{})
	})
}

func (r *sourceRun) execute(act migrate.Action, done func(migrate.Event)) {
	a := r.a
	result := func(err error) {
		if err != nil {
			done(migrate.Failed{Reason: err.Error()})
			return
		}
		done(migrate.Done{})
	}
	switch act.(type) {
	case migrate.Check:
		r.check(result)
	case migrate.WriteIntent:
		r.writeIntent(done)
	case migrate.Prepare:
		r.prepare(result)
	case migrate.Transfer:
		q := r.q
		q.listen = r.feed
		a.command(q, qmpTimeout, func() { q.migrateTo(r.dst) }, func(ok bool) {
			if !ok {
				result(errFailed)
				return
			}
			result(nil)
		})
	case migrate.SlowCopy:
		q := r.q
		a.command(q, qmpTimeout, func() { q.slowCopy = true }, func(bool) { done(nil) })
	case migrate.Remove:
		a.destroy(r.q, func() { done(migrate.Done{}) })
	case migrate.Reconcile:
		r.resolve(done)
	default:
		done(nil)
	}
}

func (r *sourceRun) check(result func(error)) {
	a := r.a
	r.q = a.proc(r.id)
	if r.q == nil {
		result(model.ErrNotFound)
		return
	}
	state := ""
	q := r.q
	a.command(q, qmpTimeout, func() { state = q.state }, func(ok bool) {
		if !ok || state != "running" && state != "paused" {
			result(model.ErrBusy)
			return
		}
		r.record = migrationRecord{role: migrate.RoleSource, wasRunning: state == "running"}
		if !a.observer.Online(r.target.name, a.node.local()) {
			result(model.ErrUnavailable)
			return
		}
		call(a, r.target, 5*time.Second, func(t *agent, answer func(error)) {
			switch {
			case !a.s.store.quorate(t.node) || !t.leaseValid() || t.proc(r.id) != nil || t.shutdown != nil ||
				!a.s.guest(r.id).storage.reachable(t.node):
				answer(model.ErrUnavailable)
			default:
				answer(nil)
			}
		}, func(err error, ok bool) {
			if !ok {
				err = model.ErrUnavailable
			}
			result(err)
		})
	})
}

// writeIntent writes the intent, the store's record of the migration. It includes both nodes' epochs, the counters that
// rise each time a node is fenced.
func (r *sourceRun) writeIntent(done func(migrate.Event)) {
	a := r.a
	refuse := func(err error) { done(migrate.Failed{Reason: err.Error()}) }
	in := model.Intent{VMID: r.id, Source: a.node.name, Target: r.target.name, Task: r.task}
	a.liveEpoch(a.node.name, false, func(epoch uint64, _ int64, err error) {
		if err != nil {
			refuse(err)
			return
		}
		in.SourceEpoch = epoch
		a.liveEpoch(r.target.name, false, func(epoch uint64, _ int64, err error) {
			if err != nil {
				refuse(err)
				return
			}
			in.TargetEpoch = epoch
			a.get(a.s.configKey(a.node.name, r.id), func(rep reply) {
				if rep.err != nil || rep.rec.mod == 0 {
					refuse(model.ErrNotFound)
					return
				}
				r.putIntent(in, rep.rec, done)
			})
		})
	})
}

func (r *sourceRun) putIntent(in model.Intent, conf record, done func(migrate.Event)) {
	a := r.a
	key := model.IntentPrefix + r.id.String()
	a.txn([]cond{{conf.key, conf.mod}, {key, 0}}, []op{{key, in}}, func(rep reply) {
		if rep.err != nil {
			uncertain := errors.Is(rep.err, model.ErrNoQuorum)
			if uncertain {
				r.record.task = r.task
			}
			done(migrate.Failed{Reason: rep.err.Error(), Uncertain: uncertain})
			return
		}
		r.record.task, r.record.intentRevision = r.task, rep.rev
		a.node.migrations[r.id] = r.record
		r.watch = a.watchMigration(r.id, r.record, r.target.name, in.TargetEpoch, r.feed)
		done(migrate.Done{})
	})
}

type prepareAnswer struct {
	q   *qemu
	err error
}

func (r *sourceRun) prepare(result func(error)) {
	rec := migrationRecord{
		role: migrate.RoleTarget, task: r.task, intentRevision: r.record.intentRevision,
		wasRunning: r.record.wasRunning,
	}
	call(r.a, r.target, prepareTimeout, func(t *agent, answer func(prepareAnswer)) {
		t.servePrepare(r.id, rec, answer)
	}, func(ans prepareAnswer, ok bool) {
		if !ok {
			ans.err = model.ErrUnavailable
		}
		r.dst = ans.q
		result(ans.err)
	})
}

func (r *sourceRun) resolve(done func(migrate.Event)) {
	a := r.a
	r.watch.stop()
	r.watch = nil
	st := &resolver{a: a, id: r.id, record: r.record, q: r.q}
	st.done = func(v migrate.Verdict) {
		end := func() { done(migrate.Reconciled{Verdict: v}) }
		if v == migrate.VerdictMoved {
			end()
			return
		}
		call(a, r.target, abortTimeout, func(t *agent, answer func(bool)) {
			run := t.incoming[r.id]
			if run == nil || run.record.task != r.record.task {
				answer(true)
				return
			}
			run.feed(migrate.Abort{Reason: "the source aborted the migration"})
			run.waiting = append(run.waiting, func() { answer(true) })
		}, func(bool, bool) { end() })
	}
	st.run()
}

// targetRun is one run of the target's state machine.
type targetRun struct {
	driver
	committer
	state    migrate.Target
	q        *qemu
	prepared func(prepareAnswer) // nil once it was called
	watch    *migrationWatch
	waiting  []func()
}

// servePrepare starts an incoming QEMU, and holds the guest's lock until the migration has ended here.
func (a *agent) servePrepare(id model.VMID, rec migrationRecord, answer func(prepareAnswer)) {
	if a.shutdown != nil || !a.lock(id, "arriving") {
		answer(prepareAnswer{err: model.ErrBusy})
		return
	}
	if a.migrating[id] {
		a.unlock(id)
		answer(prepareAnswer{err: model.ErrBusy})
		return
	}
	a.migrating[id] = true
	c := migrate.Defaults()
	t := &targetRun{committer: committer{a: a, id: id, record: rec}, prepared: answer}
	t.state = migrate.Target{Limit: c.Limit + c.SwitchoverLimit + c.OwnershipLimit + prepareTimeout}
	t.driver = driver{
		a: a, began: a.node.local(), do: t.execute, finish: t.ended,
		step: func(now time.Duration, ev migrate.Event) (acts []migrate.Action) {
			t.state, acts = t.state.Step(now, ev)
			return acts
		},
	}
	a.incoming[id] = t
	t.feed(migrate.Begin{})
	a.s.after(storePollInterval, &a.node.agentProc, t.poll)
}

func (t *targetRun) ended(fin migrate.Finish) {
	a := t.driver.a
	t.watch.stop()
	if t.q != nil {
		t.q.listen = nil
	}
	t.ready(errors.New(fin.Reason))
	delete(a.incoming, t.id)
	delete(a.node.migrations, t.id)
	a.migrating[t.id] = false
	if p := a.proc(t.id); fin.OK && p != nil {
		p.awaitsMigration = false
	}
	a.unlock(t.id)
	for _, f := range t.waiting {
		f()
	}
}

func (t *targetRun) ready(err error) {
	if t.prepared != nil {
		t.prepared(prepareAnswer{q: t.q, err: err})
		t.prepared = nil
	}
}

func (t *targetRun) poll() {
	if t.finished {
		return
	}
	a := t.driver.a
	a.s.after(storePollInterval, &a.node.agentProc, t.poll)
	if t.busy || t.q == nil || t.q.listen == nil {
		t.feed(migrate.Tick{})
		return
	}
	q := t.q
	var st migrate.Migration
	a.command(q, queryTimeout, func() { st.Status = q.migrationStatus }, func(ok bool) {
		switch {
		case ok:
			t.feed(st)
		case !q.proc.up:
			t.feed(migrate.Exited{})
		}
		t.feed(migrate.Tick{})
	})
}

func (t *targetRun) execute(act migrate.Action, done func(migrate.Event)) {
	a := t.driver.a
	switch act.(type) {
	case migrate.Start:
		t.start(func(err error) {
			t.ready(err)
			if err != nil {
				done(migrate.Failed{Reason: err.Error()})
				return
			}
			done(migrate.Done{})
		})
	case migrate.Commit:
		if a.s.mutation == mutContBeforeCommit {
			q := t.q
			a.command(q, qmpTimeout, func() { q.cont() }, func(bool) {})
		}
		t.decide(true, minResolveDelay, func() bool { return !t.q.proc.up }, func(f migrate.Outcome) {
			done(migrate.Decided{Outcome: f})
		})
	case migrate.Continue:
		t.resumeGuest(done)
	case migrate.Reconcile:
		t.watch.stop()
		t.watch = nil
		st := &resolver{a: a, id: t.id, record: t.record, q: t.q, giveUp: true, commit: &t.committer}
		st.done = func(v migrate.Verdict) { done(migrate.Reconciled{Verdict: v}) }
		st.run()
	default:
		done(nil)
	}
}

// start checks the request against the store, and starts QEMU.
func (t *targetRun) start(done func(error)) {
	a := t.driver.a
	if a.proc(t.id) != nil {
		done(model.ErrBusy)
		return
	}
	t.load(func(err error) {
		if err != nil {
			done(err)
			return
		}
		a.liveEpoch(a.node.name, false, func(epoch uint64, _ int64, err error) {
			if err != nil || epoch != t.intent.TargetEpoch {
				done(errFenced)
				return
			}
			a.node.migrations[t.id] = t.record
			t.guarded = t.protect.mod != 0
			g := a.s.guest(t.id)
			a.prepareGroup(g, t.guarded, a.currentLease(), func(err error) {
				if err != nil {
					done(err)
					return
				}
				a.s.after(a.s.rng.between(minStartTime, maxStartTime), &a.node.agentProc, func() {
					a.exec(g, t.guarded, true, func(err error) { t.started(err, done) })
				})
			})
		})
	})
}

func (t *targetRun) started(err error, done func(error)) {
	a := t.driver.a
	if err == nil {
		t.q = a.proc(t.id)
		t.q.listen = t.feed
		t.watch = a.watchMigration(t.id, t.record, t.intent.Source, t.intent.SourceEpoch, t.feed)
	}
	done(err)
}

// resumeGuest resumes the guest, unless it was paused before the migration.
func (t *targetRun) resumeGuest(done func(migrate.Event)) {
	a, q := t.driver.a, t.q
	if !t.record.wasRunning {
		done(migrate.Done{})
		return
	}
	resumed := false
	a.command(q, qmpTimeout, func() { resumed = q.cont() }, func(ok bool) {
		if !ok || !resumed {
			done(migrate.Failed{Reason: "QEMU rejected the command"})
			return
		}
		done(migrate.Done{})
	})
}

// committer runs the transaction that makes this node the owner.
type committer struct {
	a       *agent
	id      model.VMID
	record  migrationRecord
	guarded bool

	intent        model.Intent
	intentRev     int64
	conf, protect record
}

// load reads the records that the transaction compares.
func (c *committer) load(done func(error)) {
	a := c.a
	a.get(model.IntentPrefix+c.id.String(), func(rep reply) {
		in, _ := rep.rec.val.(model.Intent)
		switch {
		case rep.err != nil:
			done(rep.err)
			return
		case rep.rec.mod == 0 || rep.rec.mod != c.record.intentRevision || in.Task != c.record.task ||
			in.Target != a.node.name:
			done(model.ErrConflict)
			return
		}
		rev := rep.rec.mod
		a.get(a.s.configKey(in.Source, c.id), func(rep reply) {
			if rep.err != nil || rep.rec.mod == 0 {
				done(orNotFound(rep.err))
				return
			}
			conf := rep.rec
			a.get(model.ProtectedPrefix+c.id.String(), func(rep reply) {
				if rep.err == nil {
					c.intent, c.intentRev, c.conf, c.protect = in, rev, conf, rep.rec
				}
				done(rep.err)
			})
		})
	})
}

func orNotFound(err error) error {
	if err == nil {
		return model.ErrNotFound
	}
	return err
}

// registerWithGuard registers the guest with the guard (the node's self-fencing daemon) if the transaction will write
// its protection record (the store's record of which node may run an HA-managed guest).
func (c *committer) registerWithGuard(done func(error)) {
	if c.protect.mod == 0 || c.guarded {
		done(nil)
		return
	}
	c.a.registerWithGuard(c.a.s.guest(c.id), c.a.currentLease(), func(err error) {
		c.guarded = err == nil
		done(err)
	})
}

// commitOnce makes one complete attempt. A conflict is not an error, because the caller reads the state again
// afterwards.
func (c *committer) commitOnce(done func(error)) {
	end := func(err error) {
		if errors.Is(err, model.ErrConflict) {
			err = nil
		}
		done(err)
	}
	c.load(func(err error) {
		if err != nil {
			end(err)
			return
		}
		c.registerWithGuard(func(err error) {
			if err != nil {
				end(err)
				return
			}
			c.try(false, end)
		})
	})
}

// try sends the transaction, which compares the node's own liveness record too.
func (c *committer) try(local bool, done func(error)) {
	a := c.a
	if c.intentRev == 0 {
		done(model.ErrConflict)
		return
	}
	if !a.leaseValid() {
		done(model.ErrUnavailable)
		return
	}
	a.liveEpoch(a.node.name, local, func(epoch uint64, mod int64, err error) {
		if mod != 0 && (err != nil || epoch != c.intent.TargetEpoch) {
			done(errFenced)
			return
		}
		if err != nil {
			done(err)
			return
		}
		to := a.s.configKey(a.node.name, c.id)
		intent, protect := model.IntentPrefix+c.id.String(), model.ProtectedPrefix+c.id.String()
		conds := []cond{
			{intent, c.intentRev},
			{c.conf.key, c.conf.mod},
			{to, 0},
			{protect, c.protect.mod},
			{model.LivePrefix + a.node.name, mod},
		}
		if a.s.mutation == mutCommitWithoutIntent {
			for _, i := range []int{0, 2, 3, 4} {
				conds[i].mod = anyRevision
			}
		}
		ops := []op{{c.conf.key, nil}, {to, c.conf.val}, {intent, nil}}
		if c.protect.mod != 0 {
			ops = append(ops, op{protect, model.Protected{Node: a.node.name}})
		}
		a.txn(conds, ops, func(rep reply) { done(rep.err) })
	})
}

// decide repeats the transaction until the guest's owner is known.
func (c *committer) decide(local bool, pause time.Duration, gone func() bool, done func(migrate.Outcome)) {
	a := c.a
	c.try(local, func(err error) {
		if err == nil {
			done(migrate.Mine)
			return
		}
		a.migrationOutcome(c.id, c.record, func(f migrate.Outcome, ferr error) {
			switch {
			case a.s.mutation == mutCommitUnknownIsMine && errors.Is(err, model.ErrNoQuorum):
				done(migrate.Mine)
				return
			case ferr == nil && f != migrate.Pending:
				done(f)
				return
			case gone(), errors.Is(err, errFenced) && !local:
				done(migrate.Theirs)
				return
			}
			wait := pause
			if errors.Is(err, model.ErrConflict) {
				wait = 0
			} else {
				pause = min(2*pause, maxResolveDelay)
			}
			a.s.after(wait, &a.node.agentProc, func() {
				c.load(func(err error) {
					if err != nil {
						c.decide(false, pause, gone, done)
						return
					}
					c.registerWithGuard(func(error) { c.decide(false, pause, gone, done) })
				})
			})
		})
	})
}
