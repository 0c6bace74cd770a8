package sim

import (
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// ruleTexts returns the placement rules that a cluster may have. They concern the first two guests.
func (s *sim) ruleTexts() []string {
	first, both := s.guests[0].sid, s.guests[0].sid+","+s.guests[1].sid
	return []string{
		"resource-affinity: apart\n\tresources " + both + "\n\taffinity negative\n",
		"resource-affinity: together\n\tresources " + both + "\n\taffinity positive\n",
		"node-affinity: home\n\tresources " + first + "\n\tnodes n1:2,n2:1\n\tstrict 1\n",
	}
}

// userMigrates makes a user migrate a running guest through its own node.
func (s *sim) userMigrates(g *guest, r *rng) {
	n := s.owner(g)
	target := s.nodes[r.n(len(s.nodes))]
	if n == nil || n == target || n.agent == nil || !n.agentProc.runs() {
		return
	}
	a := n.agent
	if g.isContainer() && a.view.res != nil {
		s.userRelocates(a, g, target)
		return
	}
	if a.view.protected != nil && s.hasRule() {
		if why := ha.Assess(n.name, s.haParams, a.managerView()).WhyHAReverts(g.id, target.name); why != "" {
			s.trace(n, "a user's migration is refused: %s", why)
			return
		}
	}
	if a.proc(g.id) == nil || a.view.protected == nil || !a.lock(g.id, "migration") {
		return
	}
	g.movesAllowed++
	s.trace(n, "a user migrates %s to %s", g.sid, target.name)
	a.migrate(g.id, target.name, func(error) { a.unlock(g.id) })
}

// userAgent returns the agent that a user connects to, or nil if it does not respond.
func (s *sim) userAgent(f *Fault) *agent {
	n := s.nodes[f.Node%len(s.nodes)]
	if n.agent == nil || !n.agentProc.runs() || n.agent.view.res == nil {
		return nil
	}
	return n.agent
}

// resource returns a guest's settings in ha/resources.cfg, other than its state.
func (g *guest) resource() ha.Resource {
	return ha.Resource{Kind: g.kind(), MaxRestart: 1, MaxRelocate: 1, ResetOn: g.resetOn()}
}

// userSetsState makes a user change a guest's requested state.
func (s *sim) userSetsState(f *Fault, g *guest, r *rng) {
	a := s.userAgent(f)
	if a == nil {
		return
	}
	rec := a.node.cache[haResourcesKey]
	res, ok := rec.val.(*resources)
	if !ok {
		return
	}
	state := pveconf.HAStarted
	old := res.states[g.id]
	switch f.Kind {
	case faultUserStop:
		state = pveconf.HAStopped
	case faultUserHA:
		state = []pveconf.HAState{
			pveconf.HAIgnored, pveconf.HADisabled, "", pveconf.HAStopped, pveconf.HAStarted,
		}[r.n(5)]
	default:
	}
	if old == "" && f.Kind != faultUserHA {
		return
	}
	s.trace(a.node, "a user sets the requested state of %s to %q", g.sid, state)
	a.txn([]cond{{haResourcesKey, rec.mod}}, []op{{haResourcesKey, res.with(g.id, state, g.resource())}},
		func(reply) {})
}

// userCommands makes a user send HA a command to move or stop a guest.
func (s *sim) userCommands(f *Fault, g *guest, r *rng) {
	a := s.userAgent(f)
	if a == nil {
		return
	}
	key := model.HACommandPrefix + g.sid
	rec, conf := a.node.cache[key], a.node.cache[haResourcesKey]
	res, ok := conf.val.(*resources)
	if !ok || res.states[g.id] == "" {
		return
	}
	c := ha.Command{Kind: ha.CommandMigrate, Target: s.nodes[r.n(len(s.nodes))].name}
	conds, ops := []cond{{key, rec.mod}}, []op{{key, nil}}
	switch r.n(3) {
	case 0:
		c.Kind = ha.CommandRelocate
	case 1:
		c = ha.Command{Kind: ha.CommandStop, TimeoutSeconds: r.n(4)}
		conds = append(conds, cond{haResourcesKey, conf.mod})
		ops = append(ops, op{haResourcesKey, res.with(g.id, pveconf.HAStopped, g.resource())})
	default:
	}
	if c.Target != "" {
		g.movesAllowed++
	}
	ops[0].val = c
	s.trace(a.node, "a user issues a command for %s: %s %s", g.sid, c.Kind, c.Target)
	a.txn(conds, ops, func(reply) {})
}

// userSetsRule makes a user replace or remove the placement rule.
func (s *sim) userSetsRule(f *Fault, r *rng) {
	a := s.userAgent(f)
	if a == nil || len(s.guests) < 3 {
		return
	}
	text, all := "", s.ruleTexts()
	if i := r.n(len(all) + 1); i < len(all) {
		text = all[i]
	}
	set, err := readRules(text, s.nodes)
	if err != nil {
		panic("sim: " + err.Error())
	}
	s.trace(a.node, "a user sets rule %q", set.name)
	a.txn([]cond{{haRulesKey, a.node.cache[haRulesKey].mod}}, []op{{haRulesKey, set}}, func(reply) {})
}
