package sim

import (
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// minShutdownTime is the minimum time that a user allows a node to shut down and return.
const minShutdownTime = 20 * time.Second

// request changes a user's request for a node. The write uses the latest request, so the order of writes does not
// matter.
func (s *sim) request(n *node, change func(*ha.NodeRequest)) {
	change(&n.userRequest)
	s.edit(func() []op { return []op{{model.HARequestPrefix + n.name, n.userRequest}} })
}

// setMode makes a user disarm or arm the cluster.
func (s *sim) setMode(mode ha.Mode) {
	s.mode = mode
	s.edit(func() []op { return []op{{model.HAModeKey, s.mode}} })
}

// startMaintenance puts a node in maintenance, and returns the function that ends it.
func (s *sim) startMaintenance(f *Fault, n *node) func() {
	n.allowMoves(min(s.now+f.For, max(s.plan.Over, s.now)))
	s.request(n, func(q *ha.NodeRequest) { q.Maintenance = true })
	return func() { s.request(n, func(q *ha.NodeRequest) { q.Maintenance = false }) }
}

// disarm disarms the cluster or one node, either for a time or until a user arms it.
func (s *sim) disarm(f *Fault, n *node, r *rng) func() {
	how, until := ha.DisarmFreeze, int64(0)
	if r.chance(50) {
		how = ha.DisarmIgnore
	}
	singleNode, timed := r.chance(40), r.chance(30)
	if timed {
		until = n.unix(s.now + f.For)
	}
	arm := func() { s.setMode(ha.Mode{}) }
	if singleNode {
		s.request(n, func(q *ha.NodeRequest) { q.Disarm, q.Until = how, until })
		arm = func() { s.request(n, func(q *ha.NodeRequest) { q.Disarm, q.Until = ha.Armed, 0 }) }
	} else {
		s.setMode(ha.Mode{Disarm: how, Until: until})
	}
	if !timed {
		return arm
	}
	// arm it in any case, because a jump of the wall clocks can postpone the expiry
	s.at(max(s.plan.Over, s.now), nil, arm)
	return nil
}

// userShutsDown makes a user shut a node down gracefully. Some nodes lose their power or their agent meanwhile, and
// some never return.
func (s *sim) userShutsDown(f *Fault, n *node, r *rng) {
	a := n.agent
	if a == nil || !n.agentProc.runs() || !a.ha.running || a.shutdown != nil {
		return
	}
	how, boots := ha.NodeReboot, n.boots
	if r.chance(50) {
		how = ha.NodeShutdown
	}
	endsAt := min(s.now+max(f.For, minShutdownTime), max(s.plan.Over, s.now))
	n.allowMoves(endsAt)
	s.trace(n, "a user stops the node: %s, policy %s", how, s.shutdownPolicy())
	n.shutDown(how)
	delay, stayOff, losesPower := r.between(0, 6*time.Second), r.chance(50), r.chance(40)
	switch {
	case losesPower:
		s.after(delay, nil, func() {
			if n.boots == boots {
				n.powerOff("power loss during a clean shutdown")
				n.keepOff(stayOff)
			}
		})
	case r.chance(30):
		s.after(delay, &n.agentProc, func() {
			n.killAgent()
			s.after(r.between(200*time.Millisecond, 5*time.Second), &n.machine, n.startAgent)
		})
	}
	s.at(endsAt, nil, func() {
		switch {
		case n.boots != boots:
		case n.agent != nil && n.agent.shutdown != nil:
			n.reset("manual reset")
		case !n.machine.up && how == ha.NodeShutdown && !losesPower:
			n.keepOff(stayOff && r.chance(30))
		}
		if !n.machine.up && !n.bmc.power {
			n.bootLater()
		}
	})
}

// lastShutdown is a node's last graceful shutdown and its boot.
type lastShutdown struct {
	how        ha.ShutdownKind
	boot       string
	recordedAt time.Duration // when it recorded its clean shutdown in the liveness record
}

// keepOff leaves at most one node powered off for the rest of the run, so that its guests must be recovered without it.
func (n *node) keepOff(stayOff bool) {
	s := n.s
	if stayOff && s.poweredOff == nil && s.now < s.plan.Over+time.Second {
		s.poweredOff = n
		s.trace(n, "remains powered off")
	}
}

// allowMoves records that a user's action justifies moves away from the node until the given time, and a while longer.
func (n *node) allowMoves(until time.Duration) {
	n.movesAllowedUntil = max(n.movesAllowedUntil, until+moveGracePeriod)
}

// unrecoverable reports whether a guest cannot be recovered from the node that stays off: either the shutdown policy
// makes it wait for that node, or it has no protection record (the store's record of which node may run an HA-managed
// guest) for that node.
func (s *sim) unrecoverable(g *guest) bool {
	n := s.poweredOff
	if n == nil || s.owner(g) != n {
		return false
	}
	live, _ := s.store.data[model.LivePrefix+n.name].val.(model.Live)
	p, _ := s.store.data[model.ProtectedPrefix+g.id.String()].val.(model.Protected)
	return s.guestsAwait(n, live) || p.Node != n.name
}

// fenceExemption returns why a node that has shut down gracefully must not be fenced yet, or "".
func (s *sim) fenceExemption(n *node, was model.Live) string {
	switch {
	case !was.CleanShutdown || n.lastShutdown.boot != was.BootID:
		return ""
	case s.guestsWaitDuring(n.lastShutdown.how):
		return "its guests are waiting for it"
	case n.lastShutdown.how == ha.NodeReboot && s.now-n.lastShutdown.recordedAt < s.haParams.RebootTimeout*99/100:
		return "it has only just started rebooting"
	}
	return ""
}

// unix is the node's wall clock at a time.
func (n *node) unix(at time.Duration) int64 { return 1_700_000_000 + int64((at+n.wall)/time.Second) }
