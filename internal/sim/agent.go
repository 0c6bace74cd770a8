package sim

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

// agent is one process of a node's agent, the daemon that renews the lease and runs HA. It executes the core's actions
// as internal/agent does. It registers each HA-managed guest's cgroup (its group) with the guard (the node's
// self-fencing daemon). The node's epoch is a counter that rises each time the node is fenced.
type agent struct {
	s    *sim
	node *node

	// The state of the node's lease.
	renewer  lease.Renewer
	observer *lease.Observer
	epoch    uint64
	deadline time.Duration // on the local clock; 0 without a lease
	renewing time.Duration // local send time of the pending renewal

	view      views
	ha        haMachines
	procs     []*qemu // known processes, sorted by guest
	locks     map[model.VMID]string
	incoming  map[model.VMID]*targetRun
	outgoing  map[model.VMID]*sourceRun
	migrating map[model.VMID]bool
	// arriving marks the locks that are held for incoming guests.
	arriving              map[model.VMID]bool
	watchers              []*migrationWatch
	publishing            bool      // a write of the health record is in progress
	shutdown              *shutdown // the graceful shutdown in progress, or nil
	startsRefused         bool      // guest starts are refused, because the node is shutting down
	shutdownRecordDeleted bool      // the deletion of an earlier agent's shutdown record has begun
	workerRevision        int64     // the revision of the worker's last view
}

// startAgent starts a new agent process.
func (n *node) startAgent() {
	if n.agentProc.up || !n.machine.up {
		return
	}
	n.agentProc.begin()
	a := &agent{
		s: n.s, node: n, observer: lease.NewObserver(n.s.observerParams(), n.name),
		locks: map[model.VMID]string{}, incoming: map[model.VMID]*targetRun{}, outgoing: map[model.VMID]*sourceRun{},
		migrating: map[model.VMID]bool{}, arriving: map[model.VMID]bool{},
	}
	n.agent = a
	n.s.trace(n, "agent: started")
	n.s.store.topologyChanged()
	if n.s.store.leader != nil && n.s.store.connected(n.s.store.leader, n) {
		n.s.store.catchUp()
	}
	loading := n.s.rng.between(100*time.Millisecond, 400*time.Millisecond)
	if n.s.scenario != nil {
		loading = 2 * time.Second
	}
	n.s.after(loading, &n.agentProc, a.open)
}

// killAgent kills the agent. The QEMUs and the guard keep running.
func (n *node) killAgent() {
	if !n.agentProc.up {
		return
	}
	n.s.trace(n, "agent: killed")
	n.agentProc.end()
	n.agent = nil
	for _, q := range n.qemus {
		q.listen, q.guarded, q.awaitsMigration = nil, false, false
	}
	n.lagging = true
	n.s.store.topologyChanged()
}

// open loads the store cache, adopts the running guests, and starts the lease and HA.
func (a *agent) open() {
	a.view.load(a)
	for _, rec := range sortedPrefix(a.node.cache, model.LivePrefix) {
		a.recordLive(rec)
	}
	a.adopt(func() {
		a.recoverMigrations()
		a.firstEpoch(func(epoch uint64) {
			a.renewer = lease.NewRenewer(a.s.params, lease.Identity{
				BootID: a.bootID(), Online: int64(a.s.now / time.Second), MinEpoch: epoch,
			})
			a.stepLease(lease.Tick{})
		})
		a.ha.start(a)
		if a.s.mutation == mutForgetsEarly {
			a.deleteShutdownRecord()
		}
		a.publishHealth()
		a.startOnBoot()
	})
}

func (a *agent) bootID() string { return a.node.name + "." + strconv.Itoa(a.node.boots) }

// adopt takes over the processes of the previous agent, and releases empty cgroups from the guard.
func (a *agent) adopt(done func()) {
	n := a.node
	var names []string
	a.callGuard(guardDeadline, func(g *guardDaemon, reply func(error)) {
		for _, m := range g.state.Groups() {
			if m.State != lease.Killing {
				names = append(names, m.Name)
			}
		}
		reply(nil)
	}, func(error) {
		for _, q := range n.qemus {
			if a.s.mutation == mutThawUnchecked {
				q.cg.thaw()
			}
			_, recorded := n.migrations[q.g.id]
			q.guarded = contains(names, q.g.id.String())
			q.awaitsMigration = q.incoming && (recorded || q.state == "inmigrate")
			a.addProc(q)
		}
		for _, name := range names {
			if id, err := model.ParseVMID(name); err == nil && a.s.mutation == mutUnguardOnStart {
				a.callGuard(guardDeadline, func(g *guardDaemon, reply func(error)) {
					reply(g.unprotect(name))
				}, func(error) {})
			} else if err == nil && a.proc(id) == nil {
				a.releaseFromGuard(id, func() {})
			}
		}
		done()
	})
}

func contains(list []string, s string) bool {
	return slices.Contains(list, s)
}

func (a *agent) proc(id model.VMID) *qemu {
	for _, q := range a.procs {
		if q.g.id == id {
			return q
		}
	}
	return nil
}

func (a *agent) addProc(q *qemu) {
	i := 0
	for i < len(a.procs) && a.procs[i].g.id < q.g.id {
		i++
	}
	a.procs = append(a.procs, nil)
	copy(a.procs[i+1:], a.procs[i:])
	a.procs[i] = q
	a.wakeWorker()
}

// onExit cleans up after a guest process has exited, and then tells the worker.
func (a *agent) onExit(q *qemu) {
	a.s.after(time.Millisecond, &a.node.agentProc, func() {
		a.releaseFromGuard(q.g.id, func() {
			for i, o := range a.procs {
				if o == q {
					a.procs = append(a.procs[:i:i], a.procs[i+1:]...)
					a.ha.processExited(a, q)
					break
				}
			}
		})
	})
}

// releaseFromGuard releases a group from the guard if it is empty.
func (a *agent) releaseFromGuard(id model.VMID, done func()) {
	if cg := a.node.group(id.String()); cg != nil && cg.q != nil {
		done()
		return
	}
	a.callGuard(guardDeadline, func(g *guardDaemon, reply func(error)) {
		reply(g.unprotect(id.String()))
	}, func(err error) {
		if cg := a.node.group(id.String()); cg != nil && cg.q == nil && cg.mark == nil {
			a.node.removeGroup(cg)
		}
		if err != nil {
			a.releaseLater(id)
		}
		done()
	})
}

// releaseLater repeats the release of an exited guest's group, which the guard refuses without a lease.
func (a *agent) releaseLater(id model.VMID) {
	a.s.after(a.s.haParams.NoQuorumPoll, &a.node.agentProc, func() {
		switch cg := a.node.group(id.String()); {
		case cg == nil || cg.mark == nil || cg.q != nil:
		case !a.leaseValid() || a.proc(id) != nil || !a.lock(id, "HA: unprotect"):
			a.releaseLater(id)
		default:
			a.releaseFromGuard(id, func() { a.unlock(id) })
		}
	})
}

// stepLease steps the lease renewer and executes its actions in order.
func (a *agent) stepLease(ev lease.Event) {
	r, actions := a.renewer.Step(a.node.local(), ev)
	a.renewer = r
	a.runLeaseActions(actions, nil)
}

func (a *agent) runLeaseActions(actions []lease.Action, answer lease.Event) {
	if len(actions) == 0 {
		if answer != nil {
			a.stepLease(answer)
			return
		}
		if at, ok := a.renewer.Wake(); ok {
			a.node.atLocal(at, &a.node.agentProc, a.tickLease)
		}
		return
	}
	rest := actions[1:]
	then := func(ev lease.Event) {
		if ev == nil {
			ev = answer
		}
		a.runLeaseActions(rest, ev)
	}
	switch act := actions[0].(type) {
	case lease.Read:
		a.get(model.LivePrefix+a.node.name, func(rep reply) { then(readAnswer(rep)) })
	case lease.Renew:
		a.writeLive(act.Live, act.IfRevision, then)
	case lease.Register:
		a.s.trace(a.node, "agent: registered with epoch %d", act.Live.Epoch)
		a.writeLive(act.Live, act.IfRevision, then)
	case lease.Extend:
		a.extend(act, func() { then(nil) })
	case lease.Fenced:
		a.s.trace(a.node, "agent: was fenced in epoch %d", act.Epoch)
		if a.s.mutation == mutFencedIgnored {
			then(lease.FencedHandled(act))
			return
		}
		a.killEarlierEpochs(act.Epoch, func() { then(lease.FencedHandled(act)) })
	case lease.Removed:
		a.killEarlierEpochs(act.Epoch, func() { then(nil) })
	}
}

func (a *agent) tickLease() { a.stepLease(lease.Tick{}) }

func readAnswer(rep reply) lease.Event {
	if rep.err != nil {
		return lease.Unknown{}
	}
	live, ok := rep.rec.val.(model.Live)
	if !ok {
		return lease.ReadMissing{}
	}
	return lease.ReadBack{Live: live, Revision: rep.rec.mod}
}

// writeLive writes the liveness record, but only if the guard responds.
func (a *agent) writeLive(live model.Live, rev int64, done func(lease.Event)) {
	sent := a.node.local()
	write := func(err error) {
		if err != nil {
			a.s.after(a.s.params.Renew, &a.node.agentProc, func() { done(lease.Unknown{}) })
			return
		}
		key := model.LivePrefix + a.node.name
		conds := []cond{{key, rev}}
		if a.s.mutation == mutRenewUncompared {
			conds[0].mod = anyRevision
		}
		a.renewing = sent
		a.txn(conds, []op{{key, live}}, func(rep reply) {
			switch {
			case rep.err == nil:
				done(lease.Committed{Revision: rep.rev})
			case errors.Is(rep.err, model.ErrConflict):
				if a.s.mutation == mutConflictIsCommit {
					done(lease.Committed{Revision: rev + 1})
					return
				}
				done(lease.Conflict{})
			default:
				if a.s.mutation == mutUnknownIsCommit {
					done(lease.Committed{Revision: rev})
					return
				}
				done(lease.Unknown{})
			}
		})
	}
	if a.s.mutation == mutRenewWithoutGuard {
		write(nil)
		return
	}
	a.callGuard(guardDeadline, replyNil, write)
}

func replyNil(_ *guardDaemon, reply func(error)) { reply(nil) }

// extend sends the deadline to the guard. The lease counts only once the guard has confirmed it.
func (a *agent) extend(act lease.Extend, done func()) {
	n := a.node
	switch a.s.mutation {
	case mutDeadlineFromAck:
		act.Deadline = n.local() + a.s.params.Lease
	case mutDeadlineTwice:
		act.Deadline += a.s.params.Lease / 2
	default:
	}
	a.callGuard(guardDeadline, func(g *guardDaemon, reply func(error)) {
		ev := lease.Renewal(act)
		if a.s.mutation == mutDeadlineTwice {
			ev.Deadline = min(ev.Deadline, n.local()+a.s.params.Lease)
		}
		reply(g.step(ev))
	}, func(err error) {
		if err == nil {
			was := a.leaseValid()
			a.epoch, a.deadline = act.Epoch, act.Deadline
			if !was {
				a.ha.changed(a)
				a.deleteShutdownRecord()
			}
		}
		done()
	})
}

// leaseValid reports whether this node's lease is valid.
func (a *agent) leaseValid() bool {
	return a.deadline-a.s.params.FreezeMargin > a.node.local()
}

// killEarlierEpochs calls done when the guard has confirmed that all HA-managed guests of earlier epochs are dead.
func (a *agent) killEarlierEpochs(epoch uint64, done func()) {
	a.deadline = 0
	a.wakeWorker()
	deadline := killDeadline
	a.callGuard(deadline, func(g *guardDaemon, reply func(error)) {
		if a.s.mutation == mutFenceEpoch {
			epoch--
		}
		_ = g.step(lease.FenceOrder{Epoch: epoch})
		g.fences = append(g.fences, fenceCall{epoch, reply})
		g.answerFences()
	}, func(err error) {
		if err == nil {
			done()
			return
		}
		a.s.after(200*time.Millisecond, &a.node.agentProc, func() { a.killEarlierEpochs(epoch, done) })
	})
}

// firstEpoch determines the epoch for a new liveness record. It waits for the guard.
func (a *agent) firstEpoch(done func(uint64)) {
	var epoch uint64
	a.callGuard(guardDeadline, func(g *guardDaemon, reply func(error)) {
		epoch = g.state.Epoch()
		reply(nil)
	}, func(err error) {
		if err != nil {
			a.s.after(a.s.params.Renew, &a.node.agentProc, func() { a.firstEpoch(done) })
			return
		}
		done(max(epoch+1, uint64(a.node.cache[model.NodePrefix+a.node.name].create)))
	})
}

// observe applies a change that has arrived from the store.
func (a *agent) observe(ch *change) {
	if a.view.protected == nil {
		return // not loaded yet; open will load everything at once
	}
	quiet := true
	for _, rec := range ch.recs {
		if strings.HasPrefix(rec.key, model.LivePrefix) {
			a.recordLive(rec)
			if !a.view.applyLive(rec) {
				continue
			}
		} else {
			a.view.applyRecord(rec)
		}
		quiet = false
		for _, w := range a.watchers {
			w.onRecord(rec)
		}
	}
	a.view.rev = ch.rev
	if !quiet {
		a.ha.changed(a)
	}
}

func (a *agent) recordLive(rec record) {
	name := rec.key[len(model.LivePrefix):]
	live, ok := rec.val.(model.Live)
	if !ok {
		a.observer.Forget(name)
		return
	}
	at := a.node.local()
	if a.s.mutation == mutArrivalBackdated {
		at -= 4 * time.Second
	}
	a.observer.Record(name, live, rec.mod, at)
}

// get reads a key linearizably.
func (a *agent) get(key string, done func(reply)) {
	if a.s.mutation == mutLocalReads {
		rec := a.node.cache[key]
		a.s.after(30*time.Microsecond, &a.node.agentProc, func() { done(reply{rev: a.view.rev, rec: rec}) })
		return
	}
	a.s.store.submit(&request{a: a, read: key, done: done})
}

// txn submits a transaction.
func (a *agent) txn(conds []cond, ops []op, done func(reply)) {
	if err := validate(conds, ops); err != nil {
		a.s.check.violate(ruleCompared, "the store refused a transaction of %s: %v", a.node.name, err)
		a.s.after(0, &a.node.agentProc, func() { done(reply{err: err}) })
		return
	}
	a.s.store.submit(&request{a: a, conds: conds, ops: ops, done: done})
}

// wakeWorker wakes the HA worker.
func (a *agent) wakeWorker() { a.ha.wakeWorker(a) }

// lock takes a guest's lock.
func (a *agent) lock(id model.VMID, what string) bool {
	if _, held := a.locks[id]; held {
		return false
	}
	a.locks[id] = what
	a.wakeWorker()
	return true
}

func (a *agent) unlock(id model.VMID) {
	delete(a.locks, id)
	a.wakeWorker()
}

// quorate reports whether the agent believes that it has quorum. A scenario can deny the agent access to the store
// while its store member keeps running.
func (a *agent) quorate() bool { return a.s.store.quorate(a.node) && !a.node.storeDenied }
