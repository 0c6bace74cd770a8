package sim

import (
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// shutdownPollInterval is how often a node that is shutting down checks its guests; see internal/agent.
	shutdownPollInterval = 100 * time.Millisecond
	// leaveTimeout bounds the write that marks the liveness record as cleanly shut down; see internal/agent.
	leaveTimeout = 10 * time.Second
)

// shutdown is a node's graceful shutdown, with the same steps as in internal/agent. It dies with its agent.
type shutdown struct {
	a        *agent
	how      ha.ShutdownKind
	rev      int64 // the revision of the announcement
	isolated bool  // the announcement failed for lack of quorum
	begun    map[model.VMID]bool
	leftAt   time.Duration
}

// shutDown shuts down or reboots a node gracefully: it announces that, waits for its guests to move or stop, marks its
// liveness record as cleanly shut down, and powers off.
func (n *node) shutDown(how ha.ShutdownKind) {
	a := n.agent
	if a == nil || !n.agentProc.runs() {
		n.die("powered off")
		if how == ha.NodeReboot {
			n.bootLater()
		}
		return
	}
	n.s.trace(n, "agent: stopping cleanly: %s", how)
	n.lastShutdown = lastShutdown{how: how, boot: a.bootID()}
	a.shutdown = &shutdown{a: a, how: how, begun: map[model.VMID]bool{}}
	a.shutdown.announce()
}

func (e *shutdown) after(d time.Duration, do func()) { e.a.s.after(d, &e.a.node.agentProc, do) }

// announce writes the shutdown record (ha/node), and retries until the node has lacked quorum or a lease for too long.
func (e *shutdown) announce() {
	a, n := e.a, e.a.node
	key := model.HANodePrefix + n.name
	a.txn([]cond{{key, n.cache[key].mod}}, []op{
		{key, ha.NodeMode{Shutdown: e.how, BootID: a.bootID()}},
	}, func(rep reply) {
		switch {
		case rep.err == nil:
			e.rev = rep.rev
			e.awaitWorker()
		case e.timedOut():
			e.isolated = true
			e.awaitWorker()
		default:
			e.after(time.Second, e.announce)
		}
	})
}

// timedOut reports whether the worker lets the node leave because it has lacked quorum or a lease for long enough.
func (e *shutdown) timedOut() bool {
	may, _ := e.a.ha.worker.MayLeave(e.a.node.local())
	return may && !(e.a.quorate() && e.a.leaseValid())
}

// awaitWorker waits until the HA worker, having seen the announcement, lets the node leave.
func (e *shutdown) awaitWorker() {
	a := e.a
	may, _ := a.ha.worker.MayLeave(a.node.local())
	if !may || a.workerRevision < e.rev && !e.timedOut() {
		e.after(shutdownPollInterval, e.awaitWorker)
		return
	}
	a.startsRefused = true
	e.stopAll()
}

// stopAll stops the remaining guests, which HA does not manage.
func (e *shutdown) stopAll() {
	a := e.a
	for _, q := range a.procs {
		id := q.g.id
		if e.begun[id] || !a.lock(id, "node shutdown") {
			continue
		}
		e.begun[id] = true
		a.stopGuest(q, shutdownTimeout, func(err error) {
			if err == nil {
				a.unlock(id)
				return
			}
			a.destroy(q, func() { a.unlock(id) })
		})
	}
	if len(a.procs)+len(a.locks) > 0 {
		e.after(shutdownPollInterval, e.stopAll)
		return
	}
	e.leave()
}

// leave marks the liveness record as cleanly shut down, unless there is no quorum.
func (e *shutdown) leave() {
	if e.isolated {
		e.powerDown()
		return
	}
	e.leftAt = e.a.s.now
	e.a.stepLease(lease.Leave{})
	e.awaitLeft()
}

func (e *shutdown) awaitLeft() {
	if live, ok := e.a.renewer.Live(); (!ok || !live.CleanShutdown) && e.a.s.now < e.leftAt+leaveTimeout {
		e.after(shutdownPollInterval, e.awaitLeft)
		return
	}
	e.powerDown()
}

// powerDown brings the machine down, which takes a while.
func (e *shutdown) powerDown() {
	n := e.a.node
	wait := time.Duration(0)
	if n.s.scenario == nil {
		wait = n.s.rng.between(0, 5*time.Second)
	}
	n.s.after(wait, &n.machine, func() {
		n.powerOff("clean shutdown")
		if e.how == ha.NodeReboot {
			n.bootLater()
		}
	})
}

// deleteShutdownRecord deletes an earlier agent's shutdown record. It must be called only after the node has
// registered. Until then the liveness record still says that the node has shut down, and without the shutdown record HA
// would recover its guests at once.
func (a *agent) deleteShutdownRecord() {
	// it has never shut down gracefully
	if a.shutdownRecordDeleted || a.shutdown != nil || a.node.lastShutdown.boot == "" {
		return
	}
	a.shutdownRecordDeleted = true
	key := model.HANodePrefix + a.node.name
	again := func() {
		a.s.after(time.Second, &a.node.agentProc, func() {
			a.shutdownRecordDeleted = false
			a.deleteShutdownRecord()
		})
	}
	a.get(key, func(rep reply) {
		switch {
		case rep.err != nil:
			again()
		case rep.rec.mod != 0 && a.shutdown == nil:
			a.txn([]cond{{key, rep.rec.mod}}, []op{{key, nil}}, func(rep reply) {
				if rep.err != nil {
					again()
				}
			})
		}
	})
}

// shutdownPolicy returns the policy from datacenter.cfg.
func (s *sim) shutdownPolicy() ha.ShutdownPolicy {
	dc, ok := s.store.data[datacenterKey].val.(*datacenter)
	if !ok {
		return ha.ShutdownConditional
	}
	return dc.policy.Shutdown
}

// guestsAwait reports whether, according to the store, a node has shut down gracefully and its guests wait for its
// return.
func (s *sim) guestsAwait(n *node, live model.Live) bool {
	mode, _ := s.store.data[model.HANodePrefix+n.name].val.(ha.NodeMode)
	return live.CleanShutdown && mode.BootID == live.BootID && s.guestsWaitDuring(mode.Shutdown)
}

// guestsWaitDuring reports whether the shutdown policy makes guests wait for their node during this kind of shutdown.
func (s *sim) guestsWaitDuring(how ha.ShutdownKind) bool {
	switch s.shutdownPolicy() {
	case ha.ShutdownFreeze:
		return how != ""
	case ha.ShutdownFailover, ha.ShutdownMigrate:
		return how == ha.AgentRestart
	default:
		return how != "" && how != ha.NodeShutdown
	}
}

// wronglyExempts implements mutShutdownExcused: a node that stops responding during its shutdown counts as responsive
// until its lease expires.
func (a *agent) wronglyExempts(r *nodeRecord) bool {
	m := r.mode
	return m.Shutdown != "" && m.BootID == r.live.BootID && !r.live.CleanShutdown && !r.live.Fenced &&
		a.s.guestsWaitDuring(m.Shutdown) &&
		!a.observer.CheckTakeover(r.name, a.node.local()).TakeoverAllowed
}

// wronglySkipsWake is the second half of mutShutdownExcused: the manager's wake-up is dropped, unless it watches guests
// of a third node.
func (a *agent) wronglySkipsWake() bool {
	for i := range a.view.nodes {
		r := &a.view.nodes[i]
		sinceRenewal, known := a.observer.SinceRenewal(r.name, a.node.local())
		if !known || r.name == a.node.name || sinceRenewal < a.s.params.SuspectAfter() || !a.wronglyExempts(r) {
			continue
		}
		return !slices.ContainsFunc(a.view.guests, func(g ha.Guest) bool {
			return g.Node != r.name && g.Node != a.node.name
		})
	}
	return false
}
