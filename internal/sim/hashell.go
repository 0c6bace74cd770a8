package sim

import (
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

// shutdownTimeout is how long an HA resource may take to shut down; see internal/agent.
const shutdownTimeout = time.Minute

// haMachines runs the agent's two state machines of core/ha, the manager and the worker.
type haMachines struct {
	running bool

	manager     ha.State
	managerDue  bool
	managerWake int // incremented to cancel the timer of the previous ha.Wake action

	worker      ha.Worker
	workerBusy  bool // the worker is querying the guard (the node's self-fencing daemon)
	workerDue   bool // a worker step is scheduled
	workerAgain bool // another step must follow
	workerWake  int
	results     []ha.Event
	exited      []model.VMID
}

func (m *haMachines) start(a *agent) {
	p := a.s.haParams
	if a.s.mutation == mutNoBackoff {
		p.RetryMax = p.Retry
	}
	m.manager, m.worker = ha.New(a.node.name, p), ha.NewWorker(a.node.name, p)
	m.running = true
	m.changed(a)
}

// changed wakes both state machines.
func (m *haMachines) changed(a *agent) {
	if !m.running {
		return
	}
	if !m.managerDue {
		m.managerDue = true
		a.s.after(50*time.Microsecond, &a.node.agentProc, a.refreshManager)
	}
	m.wakeWorker(a)
}

// wakeWorker schedules a step of the worker.
func (m *haMachines) wakeWorker(a *agent) {
	if !m.running || m.workerDue {
		return
	}
	if m.workerBusy {
		m.workerAgain = true
		return
	}
	m.workerDue = true
	a.s.after(50*time.Microsecond, &a.node.agentProc, a.refreshWorker)
}

// processExited tells the worker that a process has exited.
func (m *haMachines) processExited(a *agent, q *qemu) {
	m.exited = append(m.exited, q.g.id)
	m.wakeWorker(a)
}

func (a *agent) refreshManager() {
	a.ha.managerDue = false
	a.stepManager(a.managerView())
}

func (a *agent) stepManager(ev ha.Event) {
	m := &a.ha
	if a.node.noManager {
		return
	}
	var actions []ha.Action
	a.s.result.ManagerSteps++
	m.manager, actions = m.manager.Step(a.node.local(), ev)
	m.managerWake++
	for _, act := range actions {
		if w, ok := act.(ha.Wake); ok {
			if a.s.mutation == mutShutdownExcused && a.wronglySkipsWake() {
				continue
			}
			wake := m.managerWake
			a.node.atLocal(max(w.At, a.node.local()+time.Millisecond), &a.node.agentProc, func() {
				if m.managerWake == wake && !m.managerDue {
					a.refreshManager()
				}
			})
			continue
		}
		a.s.trace(a.node, "manager: %s", traceReason(a, act))
		a.doManager(act, func(rev int64, err error) {
			if err != nil && a.s.tracing() {
				a.s.trace(a.node, "manager: action failed (%v): %s", err, act.Key())
			}
			a.stepManager(outcome(act, rev, err))
			a.stepManager(a.managerView())
		})
	}
}

// traceReason returns the action's log message, and skips building it unless tracing is on.
func traceReason(a *agent, act ha.Action) string {
	if !a.s.tracing() {
		return ""
	}
	return act.Why()
}

func outcome(act ha.Action, rev int64, err error) ha.Event {
	if err == nil {
		return ha.ActionDone{Action: act, Revision: rev}
	}
	kind := ha.FailOther
	switch {
	case errors.Is(err, errDeclined):
		kind = ha.FailRefused
	case errors.Is(err, errLocked):
		kind = ha.FailLocked
	case errors.Is(err, model.ErrConflict), errors.Is(err, model.ErrBusy):
		kind = ha.FailConflict
	case errors.Is(err, model.ErrNoQuorum), errors.Is(err, model.ErrUnavailable):
		kind = ha.FailUnready
	}
	return ha.ActionFailed{Action: act, Kind: kind, Reason: err.Error()}
}

// doManager executes a manager action: a transaction, or a request to a fence device.
func (a *agent) doManager(act ha.Action, done func(int64, error)) {
	if a.injectActionFailure("manager", act, done) {
		return
	}
	switch act := act.(type) {
	case ha.TakeManager:
		a.transact(act.Compares(), done, op{model.ManagerKey, act.Manager})
	case ha.FenceNode:
		if a.s.mutation == mutFenceUncompared {
			act.LiveRevision = anyRevision
		}
		// Fencing must raise the node's epoch (its fencing counter); this planted bug does not.
		if a.s.mutation == mutFenceSameEpoch {
			act.NewLive.Epoch--
		}
		a.transact(act.Compares(), done, op{model.LivePrefix + act.Node, act.NewLive})
	case ha.Recover:
		a.recoverGuest(act, done)
	case ha.ClearIntent:
		a.transact(act.Compares(), done, op{model.IntentPrefix + act.VMID.String(), nil})
	case ha.SetStatus:
		a.setStatus(act, done)
	case ha.DropCommand:
		a.transact(act.Compares(), done, op{act.Compares()[0].Key, nil})
	case ha.WriteHistory:
		a.transact(act.Compares(), done, op{model.HAHistoryPrefix + act.Node, act.History})
	case ha.QueryPower:
		a.queryPower(act, done)
	case ha.TriggerFence:
		a.triggerFence(act, done)
	default:
		panic("sim: unsupported manager action " + act.Key())
	}
}

// transact submits a transaction with an action's comparisons.
func (a *agent) transact(compares []ha.Compare, done func(int64, error), ops ...op) {
	conds := make([]cond, 0, len(compares))
	for _, c := range compares {
		if a.s.omitsComparison(c.Key) {
			c.Revision = anyRevision
		}
		conds = append(conds, cond{c.Key, c.Revision})
	}
	a.txn(conds, ops, func(rep reply) { done(rep.rev, rep.err) })
}

func (a *agent) setStatus(act ha.SetStatus, done func(int64, error)) {
	ops := []op{{act.Compares()[0].Key, act.Status}}
	if act.Command != 0 {
		ops = append(ops, op{act.Compares()[1].Key, nil})
	}
	a.transact(act.Compares(), done, ops...)
}

func (a *agent) recoverGuest(act ha.Recover, done func(int64, error)) {
	from := a.s.configKey(act.From, act.VMID)
	a.get(from, func(rep reply) {
		conf, ok := rep.rec.val.(*guestConf)
		switch {
		case rep.err != nil:
			done(0, rep.err)
			return
		case !ok:
			done(0, model.ErrConflict)
			return
		}
		if act.DropLock && conf.lock != "" {
			c := *conf
			c.lock = ""
			conf = &c
		}
		ops := []op{{from, nil}, {a.s.configKey(act.To, act.VMID), conf}}
		if a.s.mutation == mutMoveKeepsConfig {
			ops = ops[1:]
		}
		if a.s.mutation == mutMoveWritesMore {
			ops = append(ops, op{model.LeftBehindPrefix + act.VMID.String() + "/" + act.From, "unused0"})
		}
		ops = append(ops, op{model.ProtectedPrefix + act.VMID.String(), model.Protected{Node: act.To}})
		a.transact(act.Compares(), done, ops...)
	})
}

// refreshWorker queries which guests are registered with the guard, and then sends the worker a view.
func (a *agent) refreshWorker() {
	m := &a.ha
	m.workerDue = false
	if m.workerBusy {
		m.workerAgain = true
		return
	}
	m.workerBusy, m.workerAgain = true, false
	var names []string
	a.callGuard(guardDeadline, func(g *guardDaemon, reply func(error)) {
		for _, gr := range g.state.Groups() {
			if gr.State != lease.Killing {
				names = append(names, gr.Name)
			}
		}
		reply(nil)
	}, func(err error) {
		view := a.workerView(names, err == nil)
		a.workerRevision = view.Revision
		a.stepWorker(view)
		m.workerBusy = false
		if len(m.results) > 0 {
			ev := m.results[0]
			m.results = slices.Delete(m.results, 0, 1)
			a.stepWorker(ev)
			m.workerAgain = true
		}
		if m.workerAgain {
			m.wakeWorker(a)
		}
	})
}

func (a *agent) stepWorker(ev ha.Event) {
	m := &a.ha
	var actions, more []ha.Action
	for _, id := range m.exited {
		m.worker, more = m.worker.Step(a.node.local(), ha.ProcessGone{VMID: id})
		actions = append(actions, withoutWake(more)...)
	}
	m.exited = m.exited[:0]
	m.worker, more = m.worker.Step(a.node.local(), ev)
	actions = append(actions, more...)
	m.workerWake++
	for _, act := range actions {
		if w, ok := act.(ha.Wake); ok {
			wake := m.workerWake
			a.node.atLocal(max(w.At, a.node.local()+time.Millisecond), &a.node.agentProc, func() {
				if m.workerWake == wake {
					m.wakeWorker(a)
				}
			})
			continue
		}
		a.s.trace(a.node, "worker: %s", traceReason(a, act))
		a.doWorker(act, func(rev int64, err error) {
			if err != nil && a.s.tracing() {
				a.s.trace(a.node, "worker: action failed (%v): %s", err, act.Key())
			}
			m.results = append(m.results, outcome(act, rev, err))
			m.wakeWorker(a)
		})
	}
}

func withoutWake(actions []ha.Action) []ha.Action {
	return slices.DeleteFunc(actions, func(a ha.Action) bool {
		_, wake := a.(ha.Wake)
		return wake
	})
}

// doWorker executes a worker action under the guest's lock.
func (a *agent) doWorker(act ha.Action, done func(int64, error)) {
	if a.injectActionFailure("worker", act, done) {
		return
	}
	switch act := act.(type) {
	case ha.SetStatus:
		a.setStatus(act, done)
	case ha.RegisterGuest:
		a.underLock(act.VMID, "HA: protect", done, func(done func(int64, error)) { a.doRegisterGuest(act, done) })
	case ha.ReleaseGuest:
		a.underLock(act.VMID, "HA: unprotect", done, func(done func(int64, error)) { a.doReleaseGuest(act, done) })
	case ha.Start:
		a.underLock(act.VMID, "HA: start", done, func(done func(int64, error)) { a.doStart(act, done) })
	case ha.Stop:
		a.underLock(act.VMID, "HA: stop", done, func(done func(int64, error)) { a.doStop(act, done) })
	case ha.Discard:
		a.underLock(act.VMID, "HA: kill leftover process",
			done, func(done func(int64, error)) { a.doDiscard(act, done) })
	case ha.Handover:
		a.underLock(act.VMID, "HA: hand over", done, func(done func(int64, error)) { a.doHandover(act, done) })
	case ha.Migrate:
		a.underLock(act.VMID, "HA: migrate", done, func(done func(int64, error)) { a.doMigrate(act, done) })
	case ha.Reset:
		a.underLock(act.VMID, "HA: reset", done, func(done func(int64, error)) { a.doReset(act, done) })
	default:
		panic("sim: unsupported worker action " + act.Key())
	}
}

func (a *agent) underLock(id model.VMID, what string, done func(int64, error), do func(func(int64, error))) {
	if !a.lock(id, what) {
		// Deferred, because the state machine is in the middle of a step.
		a.s.after(0, &a.node.agentProc, func() { done(0, model.ErrBusy) })
		return
	}
	do(func(rev int64, err error) {
		a.s.after(0, &a.node.agentProc, func() {
			a.unlock(id)
			done(rev, err)
		})
	})
}

func (a *agent) doRegisterGuest(act ha.RegisterGuest, done func(int64, error)) {
	at := a.currentLease()
	g := a.s.guest(act.VMID)
	write := func(err error) {
		if err != nil || act.Written {
			done(0, err)
			return
		}
		a.transact(act.Compares(), done, op{
			model.ProtectedPrefix + act.VMID.String(), model.Protected{Node: a.node.name},
		})
	}
	if _, mine := a.node.cache[a.s.configKey(a.node.name, act.VMID)]; !mine {
		done(0, model.ErrNotFound)
		return
	}
	if a.proc(act.VMID) == nil || a.s.mutation == mutRecordWithoutGuard {
		write(nil)
		return
	}
	a.registerWithGuard(g, at, write)
}

func (a *agent) doReleaseGuest(act ha.ReleaseGuest, done func(int64, error)) {
	unprotect := func(rev int64, err error) {
		if err != nil {
			done(0, err)
			return
		}
		a.callGuard(guardDeadline, func(g *guardDaemon, reply func(error)) {
			reply(g.unprotect(act.VMID.String()))
		}, func(err error) {
			if q := a.proc(act.VMID); q != nil && err == nil {
				q.guarded, q.protect = false, false
			}
			done(rev, err)
		})
	}
	if a.s.mutation == mutRecordDeletedLate {
		a.callGuard(guardDeadline, func(g *guardDaemon, reply func(error)) {
			reply(g.unprotect(act.VMID.String()))
		}, func(error) {
			a.s.after(5*time.Second, &a.node.agentProc, func() {
				a.transact(act.Compares(), done, op{model.ProtectedPrefix + act.VMID.String(), nil})
			})
		})
		return
	}
	a.transact(act.Compares(), unprotect, op{model.ProtectedPrefix + act.VMID.String(), nil})
}

func (a *agent) doStart(act ha.Start, done func(int64, error)) {
	if a.proc(act.VMID) != nil {
		done(0, nil)
		return
	}
	a.startGuest(startRequest{id: act.VMID, haOnly: true, markers: act.FenceMarkers}, func(err error) { done(0, err) })
}

func (a *agent) doStop(act ha.Stop, done func(int64, error)) {
	q := a.proc(act.VMID)
	if q == nil {
		done(0, nil)
		return
	}
	if to := a.s.nodeNamed(act.Target); to != nil && !a.couldStart(q.g, to) {
		done(0, errDeclined)
		return
	}
	timeout := shutdownTimeout
	if act.Timeout > 0 {
		timeout = act.Timeout
	}
	if act.Hard {
		timeout = 0
	}
	a.stopGuest(q, timeout, func(err error) { done(0, err) })
}

// couldStart simulates asking the target of a relocation whether it could start the guest.
func (a *agent) couldStart(g *guest, to *node) bool {
	return to.agentProc.runs() && a.s.linked(a.node, to) && g.storage.reachable(to)
}

func (a *agent) doDiscard(act ha.Discard, done func(int64, error)) {
	q := a.proc(act.VMID)
	if q == nil {
		done(0, nil)
		return
	}
	a.get(model.IntentPrefix+act.VMID.String(), func(intent reply) {
		if intent.err != nil {
			done(0, intent.err)
			return
		}
		a.get(a.s.configKey(a.node.name, act.VMID), func(conf reply) {
			switch {
			case conf.err != nil:
				done(0, conf.err)
			case intent.rec.mod != 0 || conf.rec.mod != 0 && !(act.Incoming && q.awaitsMigration):
				done(0, model.ErrConflict)
			default:
				a.destroy(q, func() { done(0, nil) })
			}
		})
	})
}

// doHandover assigns a stopped guest to another node. It is the second step of a relocation.
func (a *agent) doHandover(act ha.Handover, done func(int64, error)) {
	if g := a.s.guest(act.VMID); g.failMoves > 0 {
		g.failMoves--
		done(0, errFailed)
		return
	}
	if a.proc(act.VMID) != nil || a.node.group(act.VMID.String()) != nil {
		done(0, model.ErrBusy)
		return
	}
	from := a.s.configKey(act.From, act.VMID)
	a.get(from, func(rep reply) {
		conf, ok := rep.rec.val.(*guestConf)
		switch {
		case rep.err != nil:
			done(0, rep.err)
			return
		case !ok:
			done(0, model.ErrConflict)
			return
		}
		ops := []op{{from, nil}, {a.s.configKey(act.To, act.VMID), conf}}
		if act.Protected {
			ops = append(ops, op{model.ProtectedPrefix + act.VMID.String(), model.Protected{Node: act.To}})
		}
		a.transact(act.Compares(), done, ops...)
	})
}

// doMigrate migrates a running guest.
func (a *agent) doMigrate(act ha.Migrate, done func(int64, error)) {
	a.get(model.HAStatusPrefix+a.s.guest(act.VMID).sid, func(rep reply) {
		switch {
		case rep.err != nil:
			done(0, rep.err)
		case rep.rec.mod != act.StatusRevision:
			done(0, model.ErrConflict)
		default:
			a.migrate(act.VMID, act.Target, func(err error) { done(0, err) })
		}
	})
}
