package sim

import (
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// sabotage makes one type of action fail on all nodes for a while, and checks that HA backs off.
type sabotage struct {
	action string // the type's name
	err    error
	series map[attempter]*attempts
}

// attempter identifies one state machine of one agent, and the key of the action that it retries.
type attempter struct {
	agent        *agent
	machine, key string
}

type attempts struct {
	first time.Duration
	count int
}

var errSabotage = errors.New("injected failure")

// drawSabotage has its own random numbers, so that it does not change the other faults of a seed.
func drawSabotage(s *sim, p Plan) []Fault {
	r := newRNG(s.seed ^ 0xbad)
	if len(p.Faults) == 0 || !r.chance(10) {
		return nil
	}
	return []Fault{{
		At: r.between(25*time.Second, p.Over-20*time.Second), Kind: faultActionFails,
		For: r.between(20*time.Second, 90*time.Second), Guest: r.n(len(s.guests)), Seed: r.next(),
	}}
}

// sabotage chooses an action and an error, and gives HA a reason for that action.
func (s *sim) sabotage(f *Fault, r *rng) (undo func()) {
	g := s.guests[f.Guest%len(s.guests)]
	owner, target := s.owner(g), s.nodes[r.n(len(s.nodes))]
	actions := []ha.Action{
		ha.FenceNode{},
		ha.Recover{},
		ha.SetStatus{},
		ha.TakeManager{},
		ha.WriteHistory{},
		ha.Stop{},
		ha.Handover{},
		ha.Migrate{},
		ha.RegisterGuest{},
	}
	action, errs := actions[r.n(len(actions))], []error{model.ErrConflict, model.ErrUnavailable, model.ErrInvalid}
	if _, stop := action.(ha.Stop); stop {
		errs = errs[:2] // three real failures would cause the error state
	}
	s.sabotaged = &sabotage{
		action: fmt.Sprintf("%T", action), err: fmt.Errorf("%w: %w", errSabotage, errs[r.n(len(errs))]),
		series: map[attempter]*attempts{},
	}
	s.trace(nil, "every %s fails: %v", s.sabotaged.action, s.sabotaged.err)
	heal := func() {}
	switch action.(type) {
	case ha.Stop, ha.Handover:
		s.requestMove(owner, g, ha.Command{Kind: ha.CommandRelocate, Target: target.name})
	case ha.Migrate:
		s.requestMove(owner, g, ha.Command{Kind: ha.CommandMigrate, Target: target.name})
	case ha.RegisterGuest:
		for range 2 { // which may remove the resource and add it again
			s.after(r.between(0, 5*time.Second), nil, func() { s.userSetsState(&Fault{Kind: faultUserHA}, g, r) })
		}
	default:
		owner.powerOff("power loss")
		heal = owner.bootLater
	}
	return func() {
		s.sabotaged = nil
		heal()
	}
}

// requestMove has a user request a move, if the node responds.
func (s *sim) requestMove(n *node, g *guest, c ha.Command) {
	if a := s.userAgent(&Fault{Node: n.i}); a != nil && a.view.res.states[g.id] != "" {
		key := model.HACommandPrefix + g.sid
		g.movesAllowed++
		a.txn([]cond{{key, n.cache[key].mod}}, []op{{key, c}}, func(reply) {})
	}
}

// injectActionFailure reports whether an injected fault makes the action fail. If so, it also reports the failure to
// done.
func (a *agent) injectActionFailure(machine string, act ha.Action, done func(int64, error)) bool {
	s, f := a.s, a.s.sabotaged
	if f == nil || f.action != fmt.Sprintf("%T", act) {
		return false
	}
	who := attempter{a, machine, act.Key()}
	t := f.series[who]
	if t == nil {
		t = &attempts{first: s.now}
		f.series[who] = t
	}
	t.count++
	// This rate allows for a move that is abandoned and requested again, which restarts its backoff.
	if lasted := s.now - t.first; t.count > 30+int(lasted/time.Second) {
		s.check.violate(ruleBackoff, "the %s of %s tried %q %d times in %v", machine, a.node.name, act.Key(), t.count,
			lasted)
	}
	s.after(time.Millisecond, &a.node.agentProc, func() { done(0, f.err) })
	return true
}
