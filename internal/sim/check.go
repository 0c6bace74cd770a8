package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Rule names an invariant.
type Rule string

// The invariants that every run is checked for. The guard is a node's self-fencing daemon, which freezes the guests
// registered with it when the lease expires. A protection record is the store's record that a guest is registered
// there. A node's epoch is a counter that rises each time it is fenced.
const (
	ruleOneWriter     Rule = "one-writer"     // at each instant at most one process can write a disk
	ruleOldMemory     Rule = "old-memory"     // no process resumes with memory from before another one wrote
	ruleLateWrite     Rule = "late-write"     // no write arrives after a successor has written
	ruleLease         Rule = "lease"          // no guest under the guard runs without a lease of the current epoch
	ruleOwnership     Rule = "file"           // a guest starts running only on its owner
	ruleOneConfig     Rule = "two-files"      // a guest has exactly one configuration file
	ruleGuarded       Rule = "guarded"        // a guest with a protection record ("acknowledged") is under the guard
	ruleTakeoverSafe  Rule = "proof"          // no node is fenced, and no guest reassigned, while it can still write
	ruleNeedlessFence Rule = "needless-fence" // a node that renews its lease is not fenced
	ruleNeedlessMove  Rule = "needless-move"  // no guest moves without a reason
	ruleEpoch         Rule = "epoch"          // a node's epoch never decreases, and fencing raises it
	ruleConverged     Rule = "rest"           // after the faults, every guest that can run does
	rulePlacement     Rule = "rules"          // after the faults, the placement rules hold
	ruleQuiet         Rule = "quiet"          // after the faults, the state stops changing
	ruleGuardResponds Rule = "guardless"      // a node renews only while its guard responds
	ruleOldGuestsDead Rule = "clean"          // a fenced node registers only after its old guests are dead
	ruleCompared      Rule = "compared"       // a transaction compares each key that it writes
	ruleBackoff       Rule = "backoff"        // an action that keeps failing backs off
	ruleReset         Rule = "needless-reset" // no machine is reset without a fault
)

// Violation is a violated invariant.
type Violation struct {
	Rule Rule          `json:"rule"`
	At   time.Duration `json:"at_ns"`
	What string        `json:"what"`
}

func (v Violation) String() string {
	return fmt.Sprintf("%s at %.3fs: %s", v.Rule, v.At.Seconds(), v.What)
}

// checks holds the state that the invariants need.
type checks struct {
	s                   *sim
	renewed             []time.Duration // by node: the global time at which its last committed renewal was sent
	sentAt              []time.Duration // the same time by the node's own clock
	boot                []int           // the node's boot in which that renewal was sent
	leaseCheckScheduled []bool          // a check is scheduled for the end of its lease
	lastWriteAt         time.Duration   // time and key of the last write other than a renewal
	lastWriteKey        string
}

func newChecks(s *sim) *checks {
	n := len(s.nodes)
	return &checks{
		s: s, renewed: make([]time.Duration, n), sentAt: make([]time.Duration, n), boot: make([]int, n),
		leaseCheckScheduled: make([]bool, n),
	}
}

// violate records a violation. The first one ends the run.
func (c *checks) violate(r Rule, format string, args ...any) {
	if c.s.violation != nil {
		return
	}
	c.s.violation = &Violation{r, c.s.now, fmt.Sprintf(format, args...)}
	c.s.trace(nil, "VIOLATION %s", c.s.violation)
}

// onCommit is called for each committed record.
func (c *checks) onCommit(r *request, old, rec record) {
	if strings.HasPrefix(rec.key, model.LivePrefix) {
		c.onLiveWritten(r, old, rec)
		return
	}
	c.lastWriteAt, c.lastWriteKey = c.s.now, rec.key
	if strings.HasPrefix(rec.key, model.ConfigPrefix+"nodes/") && rec.val != nil {
		c.onConfigWritten(r, rec)
		return
	}
	if strings.HasPrefix(rec.key, model.ProtectedPrefix) && rec.val != nil {
		c.onProtectionRecord(rec)
	}
}

func (c *checks) onLiveWritten(r *request, old, rec record) {
	n := c.s.nodeNamed(rec.key[len(model.LivePrefix):])
	live, _ := rec.val.(model.Live)
	was, _ := old.val.(model.Live)
	if live.Epoch < was.Epoch {
		c.violate(ruleEpoch, "the epoch of %s decreased from %d to %d", n.name, was.Epoch, live.Epoch)
	}
	if live.Fenced {
		c.lastWriteAt, c.lastWriteKey = c.s.now, rec.key
		c.onFenced(n, was, live)
		return
	}
	if r.a.node == n && live.BootID == r.a.bootID() {
		if !n.guardProc.up && r.sent > n.guardDied+time.Millisecond {
			c.violate(ruleGuardResponds, "%s renewed its lease although its guard died at %.3fs",
				n.name, n.guardDied.Seconds())
		}
		for _, q := range n.qemus {
			if was.Fenced && q.protect && q.proc.up && q.cg.mark != nil && q.cg.mark.Epoch < live.Epoch {
				c.violate(ruleOldGuestsDead, "%s registered with epoch %d while %s from epoch %d is still alive",
					n.name, live.Epoch, q, q.cg.mark.Epoch)
			}
		}
		if live.CleanShutdown {
			n.lastShutdown.recordedAt = c.s.now
		}
		c.renewed[n.i], c.sentAt[n.i], c.boot[n.i] = r.sent, n.clk.read(r.sent), n.boots
		c.watchLease(n)
	}
}

// watchLease keeps one check scheduled for the end of the node's lease.
func (c *checks) watchLease(n *node) {
	if c.leaseCheckScheduled[n.i] {
		return
	}
	c.leaseCheckScheduled[n.i] = true
	c.s.at(n.clk.when(c.sentAt[n.i]+c.s.params.Lease), nil, func() {
		c.leaseCheckScheduled[n.i] = false
		if c.boot[n.i] != n.boots || !n.machine.up {
			return
		}
		if !c.hasLease(n) {
			for _, q := range n.qemus {
				if q.protect && q.writes() {
					c.violate(ruleLease, "%s is running after the lease of %s expired", q, n.name)
				}
			}
			return
		}
		c.watchLease(n)
	})
}

// hasLease reports whether the node's lease is valid, counted from the send time of its last committed renewal.
func (c *checks) hasLease(n *node) bool {
	return c.boot[n.i] == n.boots && n.local() < c.sentAt[n.i]+c.s.params.Lease
}

// onFenced checks that a fenced node can no longer write, and had stopped renewing.
func (c *checks) onFenced(n *node, was, live model.Live) {
	s := c.s
	s.result.Fencings++
	if s.scenario != nil && !was.CleanShutdown {
		s.scenario.fenced[n.name] = true
	}
	s.trace(n, "fenced by %s in epoch %d", live.By, live.Epoch)
	if live.Epoch <= was.Epoch {
		c.violate(ruleEpoch, "%s was fenced but kept epoch %d", n.name, was.Epoch)
	}
	if !was.CleanShutdown && n.machine.up && n.agentProc.runs() && s.now-c.renewed[n.i] < 2*s.params.Renew {
		c.violate(ruleNeedlessFence, "%s was fenced although it renewed its lease %v ago", n.name, s.now-c.renewed[n.i])
	}
	if why := s.fenceExemption(n, was); why != "" {
		c.violate(ruleNeedlessFence, "%s was fenced although it stopped cleanly (%s) and %s",
			n.name, n.lastShutdown.how, why)
	}
	for _, q := range n.qemus {
		if q.protect && q.writes() && !q.g.storage.refuses(n, q.started) && live.CoversGuest(q.g.id) {
			c.violate(ruleTakeoverSafe, "%s was fenced while %s is still writing", n.name, q)
		}
	}
}

// onConfigWritten checks a write of a guest's configuration.
func (c *checks) onConfigWritten(r *request, rec record) {
	s := c.s
	name, id, ok := model.ParseGuestConfigKey(rec.key)
	if !ok {
		return
	}
	g, files := s.guest(id), 0
	from := ""
	for _, n := range s.nodes {
		if _, exists := s.store.data[s.configKey(n.name, id)]; exists {
			files++
		}
	}
	for _, o := range r.ops {
		if o.val == nil && strings.HasPrefix(o.key, model.ConfigPrefix+"nodes/") {
			from, _, _ = model.ParseGuestConfigKey(o.key)
		}
	}
	if from != "" {
		files -= boolInt(hasKey(s.store.data, s.configKey(from, id)) && !deletesBefore(r, from, rec.key))
	}
	if files != 1 {
		c.violate(ruleOneConfig, "%s has %d configuration files", g.sid, files)
	}
	if rec.create != rec.mod {
		return // an edit, not a change of owner
	}
	c.onOwnerChanged(r, g, from, name)
}

// deletesBefore reports whether r deletes the configuration on the node from before it writes key.
func deletesBefore(r *request, from, key string) bool {
	for _, o := range r.ops {
		if o.key == key {
			return false
		}
		if o.val == nil && strings.Contains(o.key, "/"+from+"/") {
			return true
		}
	}
	return false
}

func hasKey(m map[string]record, key string) bool { _, ok := m[key]; return ok }

func boolInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// onOwnerChanged checks that the guest no longer writes on another node, and that the change of owner had a reason.
func (c *checks) onOwnerChanged(r *request, g *guest, from, to string) {
	s := c.s
	s.result.Moves++
	s.trace(s.nodeNamed(to), "took ownership of %s from %s, written by %s", g.sid, from, r.a.node.name)
	for _, q := range g.qemus {
		if q.n.name != to && q.writes() && !g.storage.refuses(q.n, q.started) {
			c.violate(ruleTakeoverSafe, "%s was moved to %s while %s is still writing", g.sid, to, q)
		}
	}
	live, _ := s.store.data[model.LivePrefix+from].val.(model.Live)
	recovery := live.Fenced && r.a.node.name != from
	if from == "" || r.a.outsideHA(g) {
		return // the guest is new, or a user has moved it outside HA
	}
	g.moves = append(g.moves, move{s.now, from, to, recovery})
	userRequested, targetBit := s.nodeNamed(from).movesAllowedUntil > s.now, 1<<s.nodeNamed(to).i
	if userRequested {
		g.drainedFrom |= 1 << s.nodeNamed(from).i
	}
	switch {
	case recovery || s.scenario != nil || s.hasRule() && g.id <= 101 || s.nodeNamed(from).unhealthy():
	case userRequested:
	case g.drainedFrom&targetBit != 0:
		// it returns to a node that it left for maintenance or a shutdown, however long ago
		g.drainedFrom &^= targetBit
	case g.movesAllowed > 0:
		g.movesAllowed--
	default:
		c.violate(ruleNeedlessMove, "%s was moved from %s to %s without a reason", g.sid, from, to)
	}
}

// onProtectionRecord checks that every process of the guest on the record's node is under the guard, which cgroup.mark
// (the guard's extended attribute on the cgroup) shows.
func (c *checks) onProtectionRecord(rec record) {
	id := vmid(rec.key[len(model.ProtectedPrefix):])
	p, _ := rec.val.(model.Protected)
	for _, q := range c.s.guest(id).qemus {
		if q.n.name == p.Node && q.cg.mark == nil && q.proc.up && c.s.mutation != mutNoMark {
			c.violate(ruleGuarded, "%s is acknowledged but not guarded", q)
		}
	}
}

// onRunning is called when a process becomes able to write. It checks the guest's ownership, guard protection and
// lease.
func (c *checks) onRunning(g *guest, q *qemu) {
	s, n := c.s, q.n
	if !hasKey(s.store.data, s.configKey(n.name, g.id)) {
		c.violate(ruleOwnership, "%s is running, but its configuration is not on %s", q, n.name)
	}
	p, _ := s.store.data[model.ProtectedPrefix+g.id.String()].val.(model.Protected)
	if p.Node == n.name && !q.protect && q.cg.mark == nil {
		c.violate(ruleGuarded, "%s is running and acknowledged but not guarded", q)
	}
	if !q.protect {
		return
	}
	live, _ := s.store.data[model.LivePrefix+n.name].val.(model.Live)
	switch {
	case !c.hasLease(n):
		c.violate(ruleLease, "%s is running, but %s has no lease", q, n.name)
	case q.cg.mark != nil && (live.Fenced || live.Epoch != q.cg.mark.Epoch):
		c.violate(ruleLease, "%s is running with epoch %d, but %s has epoch %d", q, q.cg.mark.Epoch, n.name, live.Epoch)
	}
}

// onReset checks that a machine is reset only if a fault justifies it.
func (c *checks) onReset(n *node, why string) {
	s := c.s
	onlySlowDisk := len(s.result.Injected) == 1 && s.result.Injected[faultSlowDisk] == 1
	if (len(s.plan.Faults) == 0 || onlySlowDisk) && s.scenario == nil {
		c.violate(ruleReset, "%s was reset: %s", n.name, why)
	}
}

// onResetOrdered checks that the guard does not reset the node for a group that was frozen at its last check.
func (c *checks) onResetOrdered(n *node, why string) {
	for _, g := range n.groups {
		if g.frozen && g.seenFrozen && why == "guest "+g.name+" cannot be frozen" {
			c.violate(ruleReset, "%s was reset although guest %s is frozen", n.name, g.name)
		}
	}
}

// converged checks the cluster after the faults: every guest that should run has exactly one running process.
func (c *checks) converged() {
	s := c.s
	res, _ := s.store.data[haResourcesKey].val.(*resources)
	for _, g := range s.guests {
		running := 0
		for _, q := range g.qemus {
			if q.writes() {
				running++
			}
			if res.states[g.id] == pveconf.HAStarted && slices.Contains(g.resetOn(), q.fault) {
				c.violate(ruleConverged, "%s is %s and should have been reset", q, q.fault)
			}
		}
		state := res.states[g.id]
		switch {
		case state == pveconf.HAStarted && running != 1 && !s.gaveUp(g) && !s.unrecoverable(g):
			c.violate(ruleConverged, "%s should be running but has %d running processes; %s",
				g.sid, running, s.describe(g))
		case (state == pveconf.HAStopped || state == pveconf.HADisabled) && running != 0:
			c.violate(ruleConverged, "%s should be stopped but has %d running processes", g.sid, running)
		}
		if hasKey(s.store.data, model.IntentPrefix+g.id.String()) {
			c.violate(ruleConverged, "%s: a migration is still unresolved", g.sid)
		}
	}
}

// hasRule reports whether the run has a placement rule at any time.
func (s *sim) hasRule() bool {
	return s.result.Placement != "" ||
		slices.ContainsFunc(s.plan.Faults, func(f Fault) bool { return f.Kind == faultUserRules })
}

// rulesHold checks the cluster's placement rule, if any, at the end of the run.
func (c *checks) rulesHold() {
	s := c.s
	where := func(g *guest) string {
		for _, q := range g.qemus {
			if q.writes() && s.currentResources().states[g.id] == pveconf.HAStarted {
				return q.n.name
			}
		}
		return ""
	}
	set, _ := s.store.data[haRulesKey].val.(*ruleSet)
	if set == nil || set.name == "" {
		return
	}
	a, b := where(s.guests[0]), where(s.guests[1])
	switch {
	case strings.HasSuffix(set.name, "apart") && a != "" && a == b:
		c.violate(rulePlacement, "guests 100 and 101 must be kept apart but are both running on %s", a)
	case strings.HasSuffix(set.name, "together") && a != "" && b != "" && a != b:
		c.violate(rulePlacement, "guests 100 and 101 must be kept together but are running on %s and %s", a, b)
	case strings.HasSuffix(set.name, "home") && a != "" && a != "n1" && a != "n2":
		c.violate(rulePlacement, "guest 100 must run on n1 or n2 but is running on %s", a)
	}
}

// quiet checks that nothing but renewals was written after since.
func (c *checks) quiet(since time.Duration) {
	if c.lastWriteAt > since {
		c.violate(ruleQuiet, "%s is still being written at %.1fs", c.lastWriteKey, c.lastWriteAt.Seconds())
	}
}

// outsideHA reports whether HA does not manage the guest, so that only a user can move it.
func (a *agent) outsideHA(g *guest) bool {
	res, _ := a.s.store.data[haResourcesKey].val.(*resources)
	mode, _ := a.s.store.data[model.HAModeKey].val.(ha.Mode)
	state := res.states[g.id]
	return state == "" || state == pveconf.HAIgnored || mode.At(a.unix()) == ha.DisarmIgnore
}
