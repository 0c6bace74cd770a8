package sim

import (
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

// guardDaemon simulates the guard (the node's self-fencing daemon), the process around lease.Guard; see
// internal/ha/guard. A group is a guest's cgroup, and is protected while it is registered with the guard. The node's
// epoch rises each time the node is fenced.
type guardDaemon struct {
	n              *node
	state          lease.Guard
	wake           time.Duration // local time of the next step
	pending        time.Duration // global time of the event that is scheduled for that step
	fences         []fenceCall
	thawFailed     []string
	lastMarkerRead map[string]time.Duration
}

type fenceCall struct {
	epoch uint64
	reply func(error)
}

// The guard's timings; see internal/ha/guard and internal/agent.
const (
	localDelay     = 60 * time.Microsecond
	markerInterval = 250 * time.Millisecond
	guardDeadline  = 500 * time.Millisecond
	killDeadline   = 5 * time.Second
)

// startGuard starts the guard, which adopts the cgroups that an earlier guard has marked as protected.
func (n *node) startGuard() {
	if n.guardProc.up {
		return
	}
	n.guardProc.begin()
	var found []lease.Group
	for _, g := range n.groups {
		if g.mark != nil {
			found = append(found, *g.mark)
		}
	}
	g := &guardDaemon{n: n, lastMarkerRead: map[string]time.Duration{}}
	if n.s.mutation == mutGuardForgetsFound {
		found = nil
	}
	g.state = lease.NewGuard(n.guardParams(), n.spec.watchdog, n.local(), found)
	n.guard = g
	n.s.trace(n, "guard: started, found %d groups", len(found))
	_ = g.step(lease.Tick{})
}

func (g *guardDaemon) tick() {
	failed := g.thawFailed
	g.thawFailed = nil
	if len(failed) > 0 {
		_ = g.step(lease.Done{ThawFailed: failed})
		return
	}
	_ = g.step(lease.Tick{})
}

// step applies ev and executes the resulting actions until they make no more progress. The mut constants in this file
// select mutations, deliberate bugs that the simulator must detect.
func (g *guardDaemon) step(ev lease.GuardEvent) error {
	n := g.n
	next, actions, refused := g.state.Step(n.local(), ev)
	g.state = next
	for len(actions) > 0 {
		done, progress := g.perform(actions)
		if !progress || n.guard != g || !n.guardProc.up {
			break
		}
		g.state, actions, _ = g.state.Step(n.local(), done)
	}
	if n.guard != g || !n.guardProc.up {
		return refused // the machine was reset
	}
	if len(g.fences) > 0 {
		g.answerFences()
	}
	g.readMarkers()
	g.schedule()
	return refused
}

// schedule keeps an event scheduled for the state machine's next step.
func (g *guardDaemon) schedule() {
	n := g.n
	g.wake = g.state.Next(n.local())
	at := n.clk.when(g.wake)
	if g.pending > n.s.now && g.pending <= at {
		return
	}
	g.pending = at
	n.s.at(at, &n.guardProc, g.onTimer)
}

func (g *guardDaemon) onTimer() {
	if g.n.guard != g || g.n.s.now < g.pending {
		return
	}
	if g.n.local() < g.wake {
		g.pending = g.n.clk.when(g.wake)
		g.n.s.at(g.pending, &g.n.guardProc, g.onTimer)
		return
	}
	g.tick()
}

// perform executes the actions in order; progress is false if none has a result yet.
func (g *guardDaemon) perform(actions []lease.GuardAction) (done lease.Done, progress bool) {
	n := g.n
	for _, a := range actions {
		switch a := a.(type) {
		case lease.Freeze:
			cg := n.group(a.Group.Name)
			if n.s.mutation == mutFreezeNothing {
				done.Frozen = append(done.Frozen, a.Group.Name)
				continue
			}
			if !g.block(a.Group) {
				continue
			}
			if cg == nil || cg.freeze() && n.confirmsFrozen(cg) || n.s.mutation == mutFreezeUnconfirmed {
				done.Frozen = append(done.Frozen, a.Group.Name)
			}
			if cg != nil {
				cg.seenFrozen = cg.frozen
			}
			n.s.trace(n, "guard: freezing %s", a.Group.Name)
		case lease.Thaw:
			n.s.trace(n, "guard: thawing %s", a.Group.Name)
			g.unblock(a.Group)
			if cg := n.group(a.Group.Name); cg != nil {
				cg.thaw()
			}
		case lease.Kill:
			if g.kill(a.Group) {
				done.Dead = append(done.Dead, a.Group.Name)
			}
		case lease.Reset:
			if n.s.mutation == mutNoReset {
				continue
			}
			n.s.check.onResetOrdered(n, a.Reason)
			if n.s.mutation == mutResetByReboot {
				n.reboot(a.Reason)
			} else {
				n.reset(a.Reason)
			}
			return lease.Done{}, false
		case lease.Feed:
			n.feed()
			done.Fed = true
		}
	}
	return done, done.Fed || len(done.Frozen)+len(done.Dead) > 0
}

// kill kills a group, and reports whether its process is gone and its cgroup removed.
func (g *guardDaemon) kill(gr lease.Group) bool {
	n := g.n
	cg := n.group(gr.Name)
	if cg == nil {
		return true
	}
	if n.s.mutation == mutKillNothing {
		cg.mark = nil
		return true
	}
	n.s.trace(n, "guard: killing %s from epoch %d", gr.Name, gr.Epoch)
	cg.freeze()
	g.block(gr)
	cg.kill()
	if n.s.mutation == mutBlockLifted {
		cg.lift()
	}
	if n.s.mutation == mutKillUnconfirmed {
		cg.mark = nil
		return true
	}
	return cg.q == nil && n.removeGroup(cg)
}

func (g *guardDaemon) answerFences() {
	waiting := g.fences[:0]
	for _, f := range g.fences {
		if g.state.Clean(f.epoch) {
			f.reply(nil)
		} else {
			waiting = append(waiting, f)
		}
	}
	g.fences = waiting
}

// readMarkers reads the fence markers of frozen groups. A fence marker is a file on shared storage that tells a node to
// fence itself, like SBD's poison pill. A marker's path is the name of its storage.
func (g *guardDaemon) readMarkers() {
	n := g.n
	paths := g.state.FenceMarkers()
	for _, path := range paths {
		last, read := g.lastMarkerRead[path]
		if read && n.s.now-last < markerInterval {
			continue
		}
		g.lastMarkerRead[path] = n.s.now
		st := n.s.storage(path)
		if st == nil || !st.reachable(n) {
			continue
		}
		if epoch, ok := st.markers[n.i]; ok && n.s.mutation != mutMarkerIgnored {
			n.s.after(time.Millisecond, &n.guardProc, func() {
				if n.guard == g {
					_ = g.step(lease.FenceMarkerRead{Epoch: epoch})
				}
			})
		}
	}
}

// protect marks the cgroup, and then protects the group.
func (g *guardDaemon) protect(gr lease.Group) error {
	n := g.n
	gr.BlockNetwork = gr.BlockNetwork && !n.quirks.cannotBlock
	ev := lease.ProtectGroup{Group: gr}
	if _, _, err := g.state.Step(n.local(), ev); err != nil {
		return err
	}
	cg := n.makeGroup(gr.Name)
	if n.s.mutation != mutNoMark {
		m := gr
		cg.mark = &m
	}
	return g.step(ev)
}

func (g *guardDaemon) unprotect(name string) error {
	if err := g.step(lease.UnprotectGroup{Name: name}); err != nil {
		return err
	}
	if cg := g.n.group(name); cg != nil {
		if cg.mark != nil {
			g.retire(*cg.mark)
		}
		cg.mark = nil
	}
	return nil
}

// errGuard is the error when the guard does not respond.
func errGuard() error { return model.Errorf(model.ErrUnavailable, "the guard does not respond") }

// callGuard sends a request to the guard. do must call reply exactly once, now or later. done receives the response, or
// an error after the deadline.
func (a *agent) callGuard(deadline time.Duration, do func(g *guardDaemon, reply func(error)), done func(error)) {
	n := a.node
	s := n.s
	until := s.now + deadline
	s.after(localDelay, nil, func() {
		switch {
		case !n.guardProc.up:
			s.after(localDelay, &n.agentProc, func() { done(errGuard()) })
			return
		case n.guardProc.stopped == 0:
			a.serveGuardCall(until, do, done)
			return
		}
		n.guardProc.waiting = append(n.guardProc.waiting, func() {
			if s.now < until { // otherwise the guard refuses, because the caller has given up
				do(n.guard, func(error) {})
			}
		})
		s.at(until, &n.agentProc, func() { done(errGuard()) })
	})
}

// serveGuardCall runs the request in the guard now.
func (a *agent) serveGuardCall(until time.Duration, do func(g *guardDaemon, reply func(error)), done func(error)) {
	n := a.node
	s := n.s
	answered := false
	do(n.guard, func(err error) {
		if answered {
			return
		}
		answered = true
		s.after(localDelay, &n.agentProc, func() { done(err) })
	})
	if !answered {
		s.at(until, &n.agentProc, func() {
			if !answered {
				answered = true
				done(errGuard())
			}
		})
	}
}
