package sim

import (
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

// node is a machine and its processes: the agent (its main daemon), the guard (its self-fencing daemon) and the guests.
type node struct {
	s       *sim
	i       int
	name    string
	machine process
	boots   int
	clk     clock
	ppm     int64
	crashed bool // the kernel is dead, but the power is on

	agentProc process
	agent     *agent // nil while no agent runs
	guardProc process
	guard     *guardDaemon

	// cache is the store member's state after the first `applied` log entries. It outlives the agent.
	cache     map[string]record
	wall      time.Duration // offset of its wall clock
	applied   int
	lagging   bool
	atCommit  func()        // fault: called once when the node's next renewal commits
	slowApply time.Duration // fault: added to each delivery
	guardDied time.Duration
	quorate   bool // as it was when the topology last changed
	deliverAt time.Duration
	deliver   func()

	groups     []*cgroup // sorted by name
	qemus      []*qemu   // live processes of this boot, in start order
	migrations map[model.VMID]migrationRecord
	watchdog   watchdog
	bmc        bmc
	spec       nodeSpec
	quirks     quirks

	booted      int  // the boot in which the start-at-boot guests were started
	storeDenied bool // a scenario denies its agent access to the store
	noManager   bool // a scenario stopped its manager
	loseAnswers int
	// fault: added to the time that a killed process needs to exit, as if it waited for a storage
	killSlow          time.Duration
	freezeSlow        time.Duration // fault: added to each freeze
	lost              faultCounts
	userRequest       ha.NodeRequest // what users have requested for it
	lastShutdown      lastShutdown
	movesAllowedUntil time.Duration // until then, a user's maintenance or shutdown justifies moves away from it
}

// nodeSpec is a node's hardware and storages.
type nodeSpec struct {
	memoryMiB int64
	cpus      int
	storages  []string
	watchdog  bool
}

// watchdog is the hardware watchdog. It runs on global time.
type watchdog struct {
	armed bool
	fed   time.Duration
	watch bool          // a check is scheduled
	late  time.Duration // fault: it fires this much later
	dead  bool          // fault: it never fires
}

// cgroup holds at most one QEMU.
type cgroup struct {
	n    *node
	name string
	// the guard's record on the cgroup, from which a restarted guard learns that it is registered
	mark       *lease.Group
	wantFrozen bool
	frozen     bool
	seenFrozen bool // it was frozen at the guard's last check
	freezeSeq  int  // counts changes of wantFrozen, so that a late freeze does not undo a thaw
	q          *qemu
	removed    bool
	block      networkBlock
}

// local is the node's CLOCK_BOOTTIME.
func (n *node) local() time.Duration { return n.clk.read(n.s.now) }

// atLocal schedules do for a process of n at a time on n's own clock.
func (n *node) atLocal(local time.Duration, p *process, do func()) { n.s.at(n.clk.when(local), p, do) }

// boot starts the machine, and then its processes.
func (n *node) boot() {
	s := n.s
	if n.machine.up {
		return
	}
	n.machine.begin()
	n.boots++
	n.crashed = false
	n.clk = clock{boot: s.now, ppm: n.ppm}
	n.watchdog.armed, n.watchdog.fed = false, 0
	n.lagging = true
	s.trace(n, "booting (boot %d)", n.boots)
	if s.scenario != nil { // all at once, in the order of their names
		s.after(500*time.Millisecond, &n.machine, n.startGuard)
		s.after(time.Second, &n.machine, n.startAgent)
	} else {
		s.after(s.rng.between(300*time.Millisecond, 800*time.Millisecond), &n.machine, n.startGuard)
		s.after(s.rng.between(time.Second, 2*time.Second), &n.machine, n.startAgent)
	}
	s.store.topologyChanged()
}

// die ends everything on the machine at once, as in a power loss, reset or kernel crash.
func (n *node) die(why string) {
	s := n.s
	if !n.machine.up {
		return
	}
	s.trace(n, "down: %s", why)
	n.machine.end()
	n.agentProc.end()
	n.guardProc.end()
	n.guardDied = s.now
	n.agent, n.guard = nil, nil
	for _, q := range n.qemus {
		q.applyExit(true)
	}
	n.qemus, n.groups = nil, nil
	clear(n.migrations)
	n.lagging = true
	s.store.topologyChanged()
}

// powerOff removes the power.
func (n *node) powerOff(why string) {
	n.die(why)
	n.crashed = false
	n.watchdog.armed = false
	n.bmc.off(n.s.now)
}

// reset is a hardware reset: the machine boots again.
func (n *node) reset(why string) {
	if !n.machine.up && !n.crashed {
		return
	}
	n.s.result.Resets++
	n.s.check.onReset(n, why)
	n.die(why)
	n.crashed = false
	n.watchdog.armed = false
	n.bootLater()
}

// bootLater boots the machine after a delay, unless it is powered off meanwhile.
func (n *node) bootLater() {
	if n == n.s.poweredOff {
		return
	}
	boots := n.boots
	n.bmc.on(n.s.now)
	least, most := 10*time.Second, 25*time.Second
	if n.s.scenario != nil { // as in Proxmox VE's HA simulator, a reboot takes almost no time
		least, most = 2*time.Second, 3*time.Second
	}
	n.s.after(n.s.rng.between(least, most), nil, func() {
		if n.boots == boots && n.bmc.power {
			n.boot()
		}
	})
}

// crash hangs the kernel. Nothing runs on the machine until it is reset.
func (n *node) crash() {
	n.die("kernel crash")
	n.crashed = true
}

// feed feeds the watchdog, which arms it.
func (n *node) feed() {
	n.watchdog.armed, n.watchdog.fed = n.s.mutation != mutWatchdogUnarmed, n.s.now
	n.scheduleWatchdog()
}

// scheduleWatchdog keeps one check scheduled for the watchdog's expiry.
func (n *node) scheduleWatchdog() {
	if n.watchdog.watch {
		return
	}
	n.watchdog.watch = true
	timeout := n.watchdogDelay()
	if n.s.mutation == mutWatchdogSlow {
		timeout *= 3
	}
	n.s.at(n.watchdog.fed+timeout+n.watchdog.late, nil, func() {
		n.watchdog.watch = false
		switch {
		case !n.watchdog.armed || n.watchdog.dead:
		case n.s.now >= n.watchdog.fed+timeout+n.watchdog.late:
			n.reset("watchdog reset")
		default:
			n.scheduleWatchdog()
		}
	})
}

func (n *node) group(name string) *cgroup {
	for _, g := range n.groups {
		if g.name == name {
			return g
		}
	}
	return nil
}

// makeGroup creates the cgroup, or returns the existing one.
func (n *node) makeGroup(name string) *cgroup {
	if g := n.group(name); g != nil {
		return g
	}
	g := &cgroup{n: n, name: name}
	i := 0
	for i < len(n.groups) && n.groups[i].name < name {
		i++
	}
	n.groups = append(n.groups, nil)
	copy(n.groups[i+1:], n.groups[i:])
	n.groups[i] = g
	return g
}

// removeGroup removes an empty cgroup; one with a process stays, as in the kernel.
func (n *node) removeGroup(g *cgroup) bool {
	if g.q != nil {
		return false
	}
	for i, o := range n.groups {
		if o == g {
			n.groups = append(n.groups[:i], n.groups[i+1:]...)
			break
		}
	}
	g.removed = true
	return true
}

// freeze requests a freeze of the group, and reports whether it is frozen.
func (g *cgroup) freeze() bool {
	if g.wantFrozen {
		return g.frozen
	}
	g.wantFrozen = true
	g.freezeSeq++
	order := g.freezeSeq
	s := g.n.s
	s.after(s.rng.between(100*time.Microsecond, 8*time.Millisecond)+g.n.freezeSlow, &g.n.machine, func() {
		if g.freezeSeq == order && !g.removed {
			g.frozen = true
			if g.q != nil {
				g.q.freeze()
			}
		}
	})
	return false
}

func (g *cgroup) thaw() {
	if !g.wantFrozen {
		return
	}
	g.wantFrozen = false
	g.freezeSeq++
	if !g.frozen {
		return
	}
	g.frozen, g.seenFrozen = false, false
	if g.q != nil {
		g.q.thaw()
	}
}

// kill kills the group's process after a short delay.
func (g *cgroup) kill() {
	q := g.q
	if q == nil || q.dying {
		return
	}
	q.dying = true
	s := g.n.s
	s.after(s.rng.between(500*time.Microsecond, 20*time.Millisecond)+g.n.killSlow, &g.n.machine,
		func() { q.end("killed") })
}

// process finds the QEMU of a guest on this machine.
func (n *node) process(id model.VMID) *qemu {
	for _, q := range n.qemus {
		if q.g.id == id {
			return q
		}
	}
	return nil
}
