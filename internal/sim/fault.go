package sim

import (
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/ha"
)

// Kind is a kind of fault.
type Kind string

// The kinds of faults. The agent is a node's main daemon, the guard its self-fencing daemon, and the store the
// cluster's etcd.
const (
	faultCrash             Kind = "node-crash"
	faultPower             Kind = "power-loss"
	faultReboot            Kind = "reboot"
	faultAgentKill         Kind = "agent-kill"
	faultAgentPause        Kind = "agent-pause"
	faultGuardKill         Kind = "guard-kill"
	faultGuardPause        Kind = "guard-pause"
	faultIsolate           Kind = "partition-node"
	faultSplit             Kind = "partition-split"
	faultPair              Kind = "partition-pair"
	faultOneWay            Kind = "partition-one-way"
	faultFlap              Kind = "partition-flapping"
	faultLoss              Kind = "loss"
	faultDelay             Kind = "delay-and-reorder"
	faultDuplicate         Kind = "duplicate"
	faultWallClock         Kind = "wall-clock-jump"
	faultLeader            Kind = "store-leader-lost"
	faultSlowDisk          Kind = "store-slow-disk"
	faultLostAnswer        Kind = "store-lost-answer"
	faultBMCUnresponsive   Kind = "bmc-silent"
	faultBMCEarlyOff       Kind = "bmc-off-too-early"
	faultBMCWrong          Kind = "bmc-of-another-node"
	faultWatchdogLate      Kind = "watchdog-late"
	faultWatchdogDead      Kind = "watchdog-never"
	faultBlocklistLate     Kind = "blocklist-late"
	faultStorageLoss       Kind = "storage-cut"
	faultSlowKill          Kind = "process-slow-to-die"
	faultQEMUCrash         Kind = "qemu-crash"
	faultStartFails        Kind = "start-fails"
	faultMoveFails         Kind = "migration-fails"
	faultUserStart         Kind = "person-starts"
	faultUserStop          Kind = "person-stops"
	faultUserMigrate       Kind = "person-moves"
	faultUserHA            Kind = "person-edits-resources"
	faultIsolateMove       Kind = "partition-during-migration"
	faultMovePhase         Kind = "migration-struck-at-a-phase"
	faultSlowApply         Kind = "store-member-lags"
	faultIsolateSlowFreeze Kind = "partition-and-slow-freeze"
	faultPartitionAll      Kind = "partition-whole"
	faultUserRules         Kind = "person-edits-rules"
	faultUserCommand       Kind = "person-commands"
	faultPanic             Kind = "guest-panics"
	faultGuestAgentHangs   Kind = "guest-agent-silent"
	faultGuestNetwork      Kind = "guest-network-down"
	faultShutdown          Kind = "orderly-end"
	faultMaintenance       Kind = "maintenance"
	faultDisarm            Kind = "disarm"
	faultActionFails       Kind = "action-keeps-failing"
)

// Fault is one injected fault or user action.
type Fault struct {
	At   time.Duration `json:"at_ns"`
	Kind Kind          `json:"kind"`
	// For is how long it lasts.
	For time.Duration `json:"for_ns,omitempty"`
	// Node, Peer and Guest are indexes.
	Node  int `json:"node"`
	Peer  int `json:"peer,omitempty"`
	Guest int `json:"guest,omitempty"`
	// Seed seeds the fault's own random numbers.
	Seed uint64 `json:"seed,omitempty"`
}

func (f Fault) String() string {
	return fmt.Sprintf("%8.3fs %-27s n%d peer n%d guest %d for %.3fs", f.At.Seconds(), f.Kind, f.Node+1, f.Peer+1,
		f.Guest, f.For.Seconds())
}

// Plan holds all faults of a run.
type Plan struct {
	Faults []Fault `json:"faults"`
	// Over is when all faults are healed, and Bound how long the cluster then has to converge.
	Over  time.Duration `json:"over_ns"`
	Bound time.Duration `json:"bound_ns"`
}

// faultWeights lists the kinds of faults with their relative frequencies.
func faultWeights() []struct {
	kind   Kind
	weight int
} {
	return []struct {
		kind   Kind
		weight int
	}{
		{faultCrash, 6},
		{faultPower, 10},
		{faultReboot, 4},
		{faultAgentKill, 8},
		{faultAgentPause, 10},
		{faultGuardKill, 6},
		{faultGuardPause, 6},
		{faultIsolate, 16},
		{faultSplit, 5},
		{faultPair, 5},
		{faultOneWay, 6},
		{faultFlap, 4},
		{faultLoss, 4},
		{faultDelay, 4},
		{faultDuplicate, 3},
		{faultWallClock, 2},
		{faultLeader, 5},
		{faultSlowDisk, 4},
		{faultLostAnswer, 8},
		{faultBMCUnresponsive, 4},
		{faultBMCEarlyOff, 3},
		{faultBMCWrong, 6},
		{faultWatchdogLate, 3},
		{faultWatchdogDead, 4},
		{faultBlocklistLate, 2},
		{faultStorageLoss, 3},
		{faultSlowKill, 3},
		{faultQEMUCrash, 6},
		{faultStartFails, 4},
		{faultMoveFails, 2},
		{faultUserStart, 4},
		{faultUserStop, 4},
		{faultUserMigrate, 16},
		{faultUserHA, 9},
		{faultIsolateMove, 6},
		{faultMovePhase, 14},
		{faultSlowApply, 8},
		{faultIsolateSlowFreeze, 4},
		{faultPartitionAll, 3},
		{faultAgentKill, 8}, // listed twice, because each upgrade restarts all agents
		{faultUserRules, 5},
		{faultUserCommand, 8},
		{faultPanic, 3},
		{faultGuestAgentHangs, 3},
		{faultGuestNetwork, 4},
		{faultShutdown, 16},
		{faultMaintenance, 6},
		{faultDisarm, 6},
	}
}

// makePlan draws the faults of a run. A few runs have none, and some have many at once.
func makePlan(s *sim, r *rng) Plan {
	p := Plan{Over: s.end - 210*time.Second, Bound: 150 * time.Second}
	if p.Over < 60*time.Second {
		return p
	}
	kinds, total := faultWeights(), 0
	for _, k := range kinds {
		total += k.weight
	}
	count := 0
	switch x := r.n(100); {
	case x < 4:
	case x < 70:
		count = 1 + r.n(6)
	default:
		count = 6 + r.n(12)
	}
	storm := r.chance(35) // all within a minute
	from, to := 25*time.Second, p.Over-20*time.Second
	if storm {
		from = r.between(from, to-60*time.Second)
		to = from + 60*time.Second
	}
	for range count {
		x, i := r.n(total), 0
		for x >= kinds[i].weight {
			x -= kinds[i].weight
			i++
		}
		f := Fault{
			At: r.between(from, to), Kind: kinds[i].kind, For: drawDuration(r), Node: r.n(len(s.nodes)),
			Peer:  r.n(len(s.nodes)),
			Guest: r.n(len(s.guests)), Seed: r.next(),
		}
		p.Faults = append(p.Faults, f)
	}
	slices.SortStableFunc(p.Faults, func(a, b Fault) int { return int(a.At - b.At) })
	p.Faults = append(p.Faults, drawSabotage(s, p)...)
	return p
}

// drawDuration draws a fault's duration. It is often close to the lease duration, where the critical races are.
func drawDuration(r *rng) time.Duration {
	switch x := r.n(100); {
	case x < 30:
		return r.between(500*time.Millisecond, 8*time.Second)
	case x < 75:
		return r.between(8*time.Second, 20*time.Second)
	default:
		return r.between(20*time.Second, 120*time.Second)
	}
}

// inject applies one fault, and schedules its end.
func (s *sim) inject(f *Fault) {
	n := s.nodes[f.Node%len(s.nodes)]
	r := newRNG(f.Seed)
	s.count(f.Kind)
	s.trace(nil, "FAULT %s", f)
	undo := s.applyFault(f, n, &r)
	if undo == nil {
		return
	}
	s.at(min(s.now+f.For, max(s.plan.Over, s.now)), nil, func() {
		s.trace(nil, "END   %s", f)
		undo()
	})
}

// applyFault applies a fault, and returns the function that undoes it, or nil.
func (s *sim) applyFault(f *Fault, n *node, r *rng) (undo func()) {
	switch f.Kind {
	case faultCrash:
		n.crash()
		return func() {
			if n.crashed {
				n.reset("manual reset")
			}
		}
	case faultPower:
		n.powerOff("power loss")
		return func() { n.bootLater() }
	case faultReboot:
		n.reset("manual reset")
	case faultAgentKill:
		n.killAgent()
		s.after(r.between(200*time.Millisecond, 5*time.Second), &n.machine, n.startAgent)
	case faultAgentPause:
		if r.chance(40) {
			return s.pauseAtCommit(n)
		}
		return s.pause(&n.agentProc, true)
	case faultGuardKill:
		if n.watchdog.dead || n.watchdog.late > 0 {
			return nil // the design does not tolerate a failed guard together with a failed watchdog
		}
		n.killGuard()
		s.after(r.between(200*time.Millisecond, 8*time.Second), &n.machine, n.startGuard)
	case faultGuardPause:
		if n.watchdog.dead || n.watchdog.late > 0 {
			return nil // the design does not tolerate a failed guard together with a failed watchdog
		}
		return s.pause(&n.guardProc, false)
	case faultWatchdogLate, faultWatchdogDead:
		return s.faultWatchdog(f, n, r)
	case faultBMCUnresponsive, faultBMCEarlyOff, faultBMCWrong, faultBlocklistLate:
		return s.faultFence(f, n, r)
	case faultQEMUCrash, faultStartFails, faultMoveFails, faultUserStart, faultUserStop, faultUserMigrate, faultUserHA,
		faultIsolateMove, faultMovePhase,
		faultUserCommand, faultPanic, faultGuestAgentHangs:
		return s.faultGuest(f, r)
	case faultUserRules:
		s.userSetsRule(f, r)
	case faultGuestNetwork:
		return n.beginLoss(&n.lost.network)
	case faultShutdown:
		s.userShutsDown(f, n, r)
	case faultMaintenance:
		return s.startMaintenance(f, n)
	case faultActionFails:
		return s.sabotage(f, r)
	case faultDisarm:
		return s.disarm(f, n, r)
	case faultStorageLoss, faultSlowKill, faultIsolateSlowFreeze:
		return s.faultStorage(f, n, r)
	case faultLeader, faultSlowDisk, faultLostAnswer, faultDuplicate, faultWallClock, faultSlowApply:
		return s.faultStore(f, n, r)
	default:
		return s.faultNetwork(f, n, r)
	}
	return nil
}

// pause stops a process. A pause does not outlast the process. isStoreMember means that the process includes a member
// of the store.
func (s *sim) pause(p *process, isStoreMember bool) func() {
	if !p.up {
		return nil
	}
	incarnation := p.incarnation
	s.stop(p)
	if isStoreMember {
		s.topologyChanged()
	}
	return func() {
		if p.up && p.incarnation == incarnation {
			s.resume(p)
			if isStoreMember {
				s.topologyChanged()
			}
		}
	}
}

// pauseAtCommit pauses the agent at the worst moment: after its next renewal commits, and before the response arrives.
func (s *sim) pauseAtCommit(n *node) func() {
	var undo func()
	n.atCommit = func() { undo = s.pause(&n.agentProc, true) }
	return func() {
		n.atCommit = nil
		if undo != nil {
			undo()
		}
	}
}

// topologyChanged must be called when a process or link changes state.
func (s *sim) topologyChanged() { s.store.topologyChanged() }

func (n *node) killGuard() {
	if !n.guardProc.up {
		return
	}
	n.s.trace(n, "guard: killed")
	n.guardDied = n.s.now
	n.guardProc.end()
	n.guard = nil
}

func (s *sim) faultWatchdog(f *Fault, n *node, r *rng) func() {
	if n.guardProc.stopped > 0 || !n.guardProc.up {
		return nil
	}
	if f.Kind == faultWatchdogLate {
		n.watchdog.late = r.between(10*time.Millisecond, 400*time.Millisecond)
		return func() { n.watchdog.late = 0 }
	}
	n.watchdog.dead = true
	heal := func() {}
	if r.chance(80) {
		heal = s.partition(func(a, b *node) bool { return a == n || b == n })
	}
	return func() {
		n.watchdog.dead = false
		n.scheduleWatchdog()
		heal()
	}
}

func (s *sim) faultFence(f *Fault, n *node, r *rng) func() {
	switch f.Kind {
	case faultBMCUnresponsive, faultBMCWrong:
		return s.faultBMC(f, n, r)
	case faultBMCEarlyOff:
		n.bmc.earlyOff = r.between(50*time.Millisecond, 400*time.Millisecond)
		return func() { n.bmc.earlyOff = 0 }
	default:
		s.blocklistLate = r.between(time.Second, 8*time.Second)
		return func() { s.blocklistLate = 0 }
	}
}

// faultBMC makes a node's BMC unresponsive, or replaces it with that of a powered-off machine outside the cluster. In
// half of the cases, the node is also isolated.
func (s *sim) faultBMC(f *Fault, n *node, r *rng) func() {
	heal := func() {}
	if r.chance(50) {
		heal = s.partition(func(a, b *node) bool { return a == n || b == n })
	}
	if f.Kind == faultBMCUnresponsive {
		n.bmc.unresponsive = true
	} else {
		n.bmc.wrongMachine = &bmc{offSince: max(1, s.now)}
	}
	return func() {
		n.bmc.unresponsive, n.bmc.wrongMachine = false, nil
		heal()
	}
}

func (s *sim) faultStorage(f *Fault, n *node, r *rng) func() {
	if f.Kind == faultIsolateSlowFreeze {
		n.freezeSlow = r.between(500*time.Millisecond, 3*time.Second)
		heal := s.partition(func(a, b *node) bool { return a == n || b == n })
		return func() {
			n.freezeSlow = 0
			heal()
		}
	}
	if f.Kind == faultSlowKill {
		n.killSlow = r.between(100*time.Millisecond, 3*time.Second)
		if r.chance(30) {
			n.freezeSlow = r.between(50*time.Millisecond, 2*time.Second)
		}
		return func() { n.killSlow, n.freezeSlow = 0, 0 }
	}
	st := s.storages[f.Peer%len(s.storages)]
	st.disconnected[n.i]++
	endLoss := n.beginLoss(&n.lost.storage)
	return func() {
		st.disconnected[n.i]--
		endLoss()
	}
}

func (s *sim) faultStore(f *Fault, n *node, r *rng) func() {
	st := s.store
	switch f.Kind {
	case faultLeader:
		st.leader = nil
		st.term++
		s.notifyQuorumChanges()
		st.elect()
	case faultSlowDisk:
		slow := r.between(20*time.Millisecond, 1200*time.Millisecond)
		st.slow += slow
		return func() { st.slow -= slow }
	case faultLostAnswer:
		n.loseAnswers += 1 + r.n(6)
	case faultSlowApply:
		n.slowApply = r.between(500*time.Millisecond, 6*time.Second)
		return func() { n.slowApply = 0 }
	case faultDuplicate:
		st.duplicates += 1 + r.n(10)
	default:
		n.wall += r.between(-2*time.Hour, 2*time.Hour)
	}
	return nil
}

func (s *sim) faultNetwork(f *Fault, n *node, r *rng) func() {
	peer := s.nodes[f.Peer%len(s.nodes)]
	switch f.Kind {
	case faultIsolate:
		return s.partition(func(a, b *node) bool { return a == n || b == n })
	case faultPartitionAll:
		return s.partition(func(a, b *node) bool { return true })
	case faultSplit:
		side := make([]bool, len(s.nodes))
		for i := range side {
			side[i] = r.chance(50)
		}
		return s.partition(func(a, b *node) bool { return side[a.i] != side[b.i] })
	case faultPair:
		return s.partition(func(a, b *node) bool { return a == n && b == peer || a == peer && b == n })
	case faultOneWay:
		if r.chance(50) {
			return s.partition(func(a, _ *node) bool { return a == n })
		}
		return s.partition(func(_, b *node) bool { return b == n })
	case faultFlap:
		s.flap(n, s.now+f.For, r)
	case faultLoss, faultDelay:
		for i := range s.links {
			if f.Kind == faultLoss {
				s.links[i].loss += 20
			} else {
				s.links[i].extra += 300 * time.Millisecond
			}
		}
		return func() {
			for i := range s.links {
				if f.Kind == faultLoss {
					s.links[i].loss -= 20
				} else {
					s.links[i].extra -= 300 * time.Millisecond
				}
			}
		}
	default:
	}
	return nil
}

// partition disconnects the selected directions, and returns the function that heals them.
func (s *sim) partition(which func(from, to *node) bool) func() {
	var downLinks []*link
	for _, a := range s.nodes {
		for _, b := range s.nodes {
			if a != b && which(a, b) {
				l := s.link(a, b)
				l.down++
				downLinks = append(downLinks, l)
			}
		}
	}
	s.topologyChanged()
	return func() {
		for _, l := range downLinks {
			l.down--
		}
		s.topologyChanged()
	}
}

// flap repeatedly isolates and reconnects a node.
func (s *sim) flap(n *node, until time.Duration, r *rng) {
	if s.now >= min(until, s.plan.Over) {
		return
	}
	heal := s.partition(func(a, b *node) bool { return a == n || b == n })
	s.after(r.between(200*time.Millisecond, 4*time.Second), nil, func() {
		heal()
		s.after(r.between(100*time.Millisecond, 3*time.Second), nil, func() { s.flap(n, until, r) })
	})
}

// faultGuest applies a guest's fault or a user's action.
func (s *sim) faultGuest(f *Fault, r *rng) func() {
	g := s.guests[f.Guest%len(s.guests)]
	switch f.Kind {
	case faultQEMUCrash:
		for _, q := range g.qemus {
			q.end("crashed")
			break
		}
	case faultUserCommand:
		s.userCommands(f, g, r)
	case faultPanic:
		g.injectFault(ha.FaultPanicked, 50*time.Millisecond)
	case faultGuestAgentHangs:
		g.injectFault(ha.FaultUnresponsive, r.between(time.Second, 10*time.Second))
	case faultStartFails:
		g.failStarts += 1 + r.n(3)
	case faultMoveFails:
		g.failMoves++
		s.userMigrates(g, r)
	case faultUserMigrate:
		s.userMigrates(g, r)
	case faultMovePhase:
		g.migrationFault = &migrationFault{phase: migrationPhase(r.n(int(phases))), seed: r.next(), length: f.For}
		s.userMigrates(g, r)
	case faultIsolateMove:
		s.userMigrates(g, r)
		n := s.nodes[f.Node]
		if owner := s.owner(g); owner != nil && r.chance(50) {
			n = owner
		}
		s.after(r.between(10*time.Millisecond, 3*time.Second), nil, func() {
			heal := s.partition(func(a, b *node) bool { return a == n || b == n })
			s.at(min(s.now+f.For, max(s.plan.Over, s.now)), nil, heal)
		})
	default:
		s.userSetsState(f, g, r)
	}
	return nil
}

// owner returns the node that owns the guest, or nil.
func (s *sim) owner(g *guest) *node {
	for _, n := range s.nodes {
		if hasKey(s.store.data, s.configKey(n.name, g.id)) {
			return n
		}
	}
	return nil
}

// heal ends all remaining faults.
func (s *sim) heal() {
	s.trace(nil, "all faults cleared")
	for i := range s.links {
		s.links[i].loss, s.links[i].extra = 0, 0
	}
	for _, g := range s.guests {
		g.failStarts, g.failMoves, g.migrationFault = 0, 0, nil
	}
	for _, n := range s.nodes {
		n.loseAnswers = 0
		switch {
		case n == s.poweredOff:
		case !n.machine.up && !n.bmc.power:
			n.bmc.on(s.now)
			n.boot()
		case !n.machine.up && n.crashed:
			n.reset("manual reset")
		}
	}
	s.store.duplicates = 0
	s.topologyChanged()
}

// migrationPhase is a phase of a migration.
type migrationPhase int

const (
	phaseSetup migrationPhase = iota
	phaseSwitchover
	phaseCompleted
	phaseReceived
	phases
)

// migrationFault is a fault that is injected when a migration reaches its phase.
type migrationFault struct {
	phase  migrationPhase
	seed   uint64
	length time.Duration
}

// reachPhase is called at each phase of a migration, and injects the fault that waits for it; q is the source.
func (s *sim) reachPhase(q *qemu, p migrationPhase) {
	st := q.g.migrationFault
	if st == nil || st.phase != p || q.peer == nil && p < phaseReceived {
		return
	}
	q.g.migrationFault = nil
	r := newRNG(st.seed)
	n := q.n
	if r.chance(60) {
		for _, t := range s.nodes {
			if t != q.n && t.process(q.g.id) != nil {
				n = t
			}
		}
	}
	s.trace(n, "FAULT injected into the migration of %s in phase %d", q.g.sid, p)
	length := min(st.length, max(0, s.plan.Over-s.now))
	undo := func() {}
	switch r.n(6) {
	case 0, 1:
		undo = s.partition(func(a, b *node) bool { return a == n || b == n })
	case 2:
		n.killAgent()
		s.after(r.between(200*time.Millisecond, 8*time.Second), &n.machine, n.startAgent)
	case 3:
		if u := s.pause(&n.agentProc, true); u != nil {
			undo = u
		}
	case 4:
		n.loseAnswers += 1 + r.n(4)
	default:
		n.powerOff("power loss")
		undo = n.bootLater
	}
	s.after(length, nil, undo)
}
