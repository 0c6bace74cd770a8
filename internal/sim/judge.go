package sim

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
)

// Verdict is the result of a scenario, compared with the outcome in the reference, Proxmox VE's HA manager.
type Verdict struct {
	Name  string `json:"name"`
	Class string `json:"class"`
	OK    bool   `json:"ok"`
	// Differs lists each deviation from the expected outcome.
	Differs []string `json:"differs,omitempty"`
	// Accepted is the reason why the deviations are correct. Differs then matches an Exception exactly, and OK is set.
	Accepted string `json:"accepted,omitempty"`
	// Balance compares the placement with the reference's if they differ in a scenario about load balancing.
	Balance string `json:"balance,omitempty"`
	// Recovery is the longest recovery as a percentage of the reference's; 0 if there was none.
	Recovery int `json:"recovery_percent,omitempty"`
}

// RunScenario runs one scenario and judges it; trace may be nil.
func RunScenario(sc *Scenario, trace io.Writer) Verdict { return runScenario(sc, mutNone, trace) }

func runScenario(sc *Scenario, planted mutation, trace io.Writer) Verdict {
	v := Verdict{Name: sc.Name, Class: sc.Expect.Class}
	s, err := newScenario(sc, trace)
	if err != nil {
		v.Differs = []string{err.Error()}
		return v
	}
	s.mutation = planted
	for _, c := range s.scenario.commands {
		s.at(c.at, nil, func() {
			if err := s.command(c.command); err != nil {
				v.Differs = append(v.Differs, err.Error())
			}
		})
	}
	for s.violation == nil && s.step(s.end) {
	}
	s.judge(&v)
	v.applyExceptions(s.violation != nil)
	return v
}

// applyExceptions sets OK if the scenario has no deviations, or exactly those of its exception. No exception covers a
// violated invariant.
func (v *Verdict) applyExceptions(invariantViolated bool) {
	i := slices.IndexFunc(Exceptions(), func(e Exception) bool { return e.Name == v.Name })
	if i < 0 {
		v.OK = len(v.Differs) == 0
		return
	}
	e := Exceptions()[i]
	if !invariantViolated && slices.Equal(v.Differs, e.Differs) {
		v.OK, v.Accepted = true, e.Reason
		return
	}
	for _, missing := range e.Differs {
		if !slices.Contains(v.Differs, missing) {
			v.Differs = append(v.Differs, "expected exception did not occur: "+missing)
		}
	}
}

func (v *Verdict) differs(format string, args ...any) {
	v.Differs = append(v.Differs, fmt.Sprintf(format, args...))
}

// judge compares the outcome with the reference's: each guest's node, state and running process, its number of moves,
// its downtime, and the nodes that must not be fenced. Scenarios of class B are about load balancing.
func (s *sim) judge(v *Verdict) {
	sc := s.scenario
	if s.violation != nil {
		v.differs("%s", s.violation)
		return
	}
	var misplaced []string
	for _, g := range s.guests {
		want, expected := sc.Outcome.Final[g.sid]
		node, state, running := s.final(g)
		switch {
		case !expected && state != "unmanaged":
			v.differs("%s is %s, expected unmanaged", g.sid, state)
		case !expected:
		case node != want.Node && running == want.Running && state == classOf(want.State) &&
			strings.HasPrefix(sc.Expect.Class, "B"):
			misplaced = append(misplaced, fmt.Sprintf("%s ended up on %s, expected %s", g.sid, node, want.Node))
		case node != want.Node || running != want.Running || state != classOf(want.State):
			v.differs("%s ended up %s on %s (running: %v), expected %s on %s (running: %v)",
				g.sid, state, node, running, classOf(want.State), want.Node, want.Running)
		}
		maxMoves, ok := sc.Expect.MaxMoves[g.sid]
		if sc.Inputs.Manager.Services[g.sid].Target != "" {
			maxMoves++ // a move that an earlier manager had begun
		}
		if ok && len(g.moves) > maxMoves {
			v.differs("%s moved %d times, expected at most %d", g.sid, len(g.moves), maxMoves)
		}
		s.judgeOutages(v, g)
	}
	s.judgeBalance(v, misplaced)
	for _, sid := range slices.Sorted(maps.Keys(sc.Outcome.Final)) {
		if _, id, err := splitSID(sid); err != nil || s.guest(id) == nil {
			v.differs("%s does not exist", sid)
		}
	}
	for _, name := range sc.Expect.NotFenced {
		if sc.fenced[name] {
			v.differs("%s was fenced", name)
		}
	}
}

// judgeBalance accepts a placement that differs from the reference's if it is as well balanced.
func (s *sim) judgeBalance(v *Verdict, misplaced []string) {
	if len(misplaced) == 0 {
		return
	}
	ours := s.imbalance(func(g *guest) string { node, _, _ := s.final(g); return node })
	theirs := s.imbalance(func(g *guest) string { return s.scenario.Outcome.Final[g.sid].Node })
	if ours <= theirs+0.01 {
		v.Balance = fmt.Sprintf("different placement, imbalance %.2f (reference: %.2f)", ours, theirs)
		return
	}
	for _, e := range misplaced {
		v.differs("%s (imbalance %.2f, reference: %.2f)", e, ours, theirs)
	}
}

// imbalance returns a placement's imbalance as package place measures it.
func (s *sim) imbalance(where func(*guest) string) float64 {
	dc, _ := s.store.data[datacenterKey].val.(*datacenter)
	c := place.Cluster{Mode: dc.policy.PlacementMode, Memory: place.Memory{Percent: place.Unbounded}}
	for _, n := range s.nodes {
		pn := place.Node{
			Name: n.name, State: place.Online, MemoryMiB: n.spec.memoryMiB, CPUs: n.spec.cpus, Measured: true,
		}
		for _, g := range s.guests {
			if where(g) == n.name {
				pn.UsedCPUs += g.load.CPU
				pn.UsedMiB += g.load.MemoryMiB
			}
		}
		if n.machine.up {
			c.Nodes = append(c.Nodes, pn)
		}
	}
	for _, g := range s.guests {
		c.Guests = append(c.Guests, place.Guest{
			VMID: g.id, SID: g.sid, Node: where(g), HA: true, MemoryMiB: g.conf.memoryMiB, CPUs: float64(g.conf.cpus),
			UsedCPUs: g.load.CPU, UsedMiB: g.load.MemoryMiB,
		})
	}
	return place.NewPlanner(c).Imbalance()
}

// final returns a guest's final node and state class, and whether it runs.
func (s *sim) final(g *guest) (node, class string, running bool) {
	if n := s.owner(g); n != nil {
		node = n.name
	}
	for _, q := range g.qemus {
		running = running || q.writes()
	}
	if _, ok := s.currentResources().states[g.id]; !ok {
		return node, "unmanaged", running
	}
	st, _ := s.store.data[model.HAStatusPrefix+g.sid].val.(ha.Status)
	return node, classOf(string(st.State)), running
}

// classOf maps a state of Sauh or the reference to a common class.
func classOf(state string) string {
	switch state {
	case "started", "starting", "migrate", "relocate", "request_start", "request_start_balance":
		return "started"
	case "stopped", "request_stop", "":
		return "stopped"
	case "error":
		return "failed"
	case "recovery", "fence":
		return "recovery"
	}
	return state
}

// judgeOutages checks that no service is down longer than in the reference, and that a recovery takes at most 15% of
// the reference's time.
func (s *sim) judgeOutages(v *Verdict, g *guest) {
	var ours, longest, recovery float64
	history := s.scenario.Outcome.Services[g.sid]
	theirs, until := history.downtime()
	for _, o := range history.Outages {
		if strings.HasPrefix(o.Cause, "node-death") {
			recovery = max(recovery, o.Seconds)
		}
	}
	for _, o := range g.outages {
		sec := (o.to - o.from).Seconds()
		ours += sec
		longest = max(longest, sec)
	}
	backInTime := len(g.outages) == 0 || g.outages[len(g.outages)-1].to.Seconds() <= until
	if ours > theirs+1 && ours > 3 && !backInTime {
		v.differs("%s was down for %.1f s (reference: %.0f s)", g.sid, ours, theirs)
	}
	if recovery > 0 && len(g.outages) > 0 && !s.recoveryWaits(g) {
		v.Recovery = max(v.Recovery, int(100*longest/recovery))
		if longest > 0.15*recovery {
			v.differs("%s recovered after %.1f s, more than 15 %% of the reference's %.0f s", g.sid, longest, recovery)
		}
	}
}

// recoveryWaits reports whether the guest's recovery had to wait for a user or a node.
func (s *sim) recoveryWaits(g *guest) bool {
	for _, c := range s.scenario.commands {
		if c.at > 120*time.Second && (strings.HasPrefix(c.command, "power") || strings.HasPrefix(c.command, "crm") ||
			strings.Contains(c.command, g.sid)) {
			return true
		}
	}
	return false
}

// Exception is a scenario whose outcome rightly differs from the reference's.
type Exception struct {
	Name, Reason string
	// Differs lists all expected deviations, worded as in a Verdict. Any other deviation, or a missing one, is a
	// failure.
	Differs []string
}

// Exceptions lists all exceptions.
func Exceptions() []Exception {
	return []Exception{
		{
			"test-disarm-maintenance3",
			"the reference's own status record says node3, which matches Sauh; " +
				"its final state lists node1, where its simulator left a second instance of vm:103",
			[]string{"vm:103 ended up started on node3 (running: true), expected started on node1 (running: true)"},
		},
		{
			"test-service-command7",
			"a previous manager's record and the guest configuration name different nodes; the reference " +
				"ends in the error state, whereas Sauh follows the configuration, which determines ownership, " +
				"and executes the command",
			[]string{"vm:103 ended up started on node1 (running: true), expected failed on node2 (running: false)"},
		},
		{
			"test-shutdown-policy-migrate-fail1",
			"like vm:103, fa:109 left its node for the reboot; the reference loses track of that because the " +
				"first attempts failed, whereas Sauh moves both back",
			[]string{
				"fa:109 ended up started on node3 (running: true), expected started on node1 (running: true)",
				"fa:109 moved 2 times, expected at most 1",
			},
		},
	}
}
