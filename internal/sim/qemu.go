package sim

import (
	"fmt"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/migrate"
)

// qemu is a guest's process on one node.
type qemu struct {
	proc            process
	n               *node
	g               *guest
	number          int
	started         time.Duration
	state           string // query-status
	migrationStatus string // query-migrate's status
	cg              *cgroup
	dying           bool
	frozen          bool
	// counts freezes and thaws; a write in flight at a freeze is ordered before any write after the thaw
	stops      int
	imagesOpen bool
	// incoming means that it was started to receive a migration.
	incoming     bool
	peer         *qemu // the other side of a migration
	migrationSeq int   // counts migrations, so that events of an earlier one are ignored
	justBooted   bool  // it has just booted
	memoryOf     *qemu // the process whose memory it received
	wasRunning   bool  // it was running when the migration began
	slowCopy     bool
	sent         int64
	rounds       int
	listen       func(migrate.Event) // receives its migration events
	// the agent believes that it is registered with the guard (the node's self-fencing daemon)
	guarded         bool
	awaitsMigration bool          // the agent believes that it is waiting for an incoming migration
	protect         bool          // it was started under the guard
	fault           ha.GuestFault // as detected by its node's agent
	epoch           uint64        // the node's fencing counter when it was registered with the guard

	// a thread of a frozen container waits in the kernel for the storage daemon, so it does not count as frozen
	waitsForDaemon bool
}

func (q *qemu) String() string { return fmt.Sprintf("%s/%s#%d", q.n.name, q.g.sid, q.number) }

// writes reports whether the process can write to its disk now.
func (q *qemu) writes() bool { return q.proc.up && q.state == "running" && !q.frozen }

// QEMU's timings.
const (
	qmpDelay     = 300 * time.Microsecond
	qmpTimeout   = 10 * time.Second
	queryTimeout = 2 * time.Second
	minStartTime = 60 * time.Millisecond
	maxStartTime = 300 * time.Millisecond
)

// launch creates the process in its cgroup. It fails if the image is locked, the storage is unreachable, or a start
// failure is injected.
func (n *node) launch(g *guest, incoming bool) (*qemu, startError) {
	s := n.s
	cg := n.group(g.id.String())
	switch {
	case cg == nil:
		return nil, startFailed // its group was killed meanwhile
	case cg.q != nil:
		return nil, startFailed
	case !g.storage.reachable(n):
		return nil, startFailed
	case !incoming && g.failStarts > 0 && (g.failsOn == "" || g.failsOn == n.name):
		g.failStarts--
		s.count(faultStartFails)
		return nil, startFailed
	case !incoming && g.storage.locks && g.lockHolder != nil && g.lockHolder.proc.up:
		return nil, startLocked
	}
	if g.isContainer() && incoming {
		s.check.violate(ruleOwnership, "%s was migrated live to %s", g.sid, n.name)
	}
	s.processes++
	q := &qemu{
		n: n, g: g, number: s.processes, started: s.now, cg: cg, incoming: incoming, awaitsMigration: incoming,
		justBooted: !incoming,
	}
	q.proc.begin()
	q.state = "inmigrate"
	if cg.mark != nil {
		q.protect, q.epoch = true, cg.mark.Epoch
	}
	cg.q = q
	n.qemus = append(n.qemus, q)
	g.qemus = append(g.qemus, q)
	if cg.frozen {
		q.frozen = true
		s.stop(&q.proc)
	}
	if !incoming {
		q.open()
		q.run()
	}
	return q, startOK
}

type startError int

const (
	startOK startError = iota
	startFailed
	startLocked
)

// open opens and locks the images.
func (q *qemu) open() {
	q.imagesOpen = true
	q.g.lockHolder = q
}

// run lets the guest run.
func (q *qemu) run() {
	if q.state == "running" {
		return
	}
	q.state = "running"
	q.n.s.trace(q.n, "qemu: %s is running", q)
	if q.writes() {
		q.g.startsWriting(q)
	}
}

// halt pauses the guest with all its writes complete.
func (q *qemu) halt(state string) {
	wrote := q.writes()
	q.state = state
	if wrote {
		q.g.stopsWriting(q, false)
	}
}

func (q *qemu) freeze() {
	if q.frozen || !q.proc.up {
		return
	}
	wrote := q.writes()
	q.frozen = true
	q.n.s.stop(&q.proc)
	q.n.s.trace(q.n, "qemu: %s is frozen", q)
	if wrote {
		q.g.stopsWriting(q, true)
	}
	if q.g.isContainer() {
		q.freezeContainer()
	}
}

func (q *qemu) thaw() {
	if !q.frozen || !q.proc.up {
		return
	}
	q.frozen = false
	q.stops++
	q.n.s.trace(q.n, "qemu: %s is thawed", q)
	if q.writes() {
		q.g.startsWriting(q)
	}
	q.n.s.resume(&q.proc)
}

// end makes the process exit, by itself or by a signal.
func (q *qemu) end(why string) {
	if !q.proc.up {
		return
	}
	n := q.n
	q.applyExit(why != "quit")
	n.s.trace(n, "qemu: %s exited: %s", q, why)
	for i, o := range n.qemus {
		if o == q {
			n.qemus = append(n.qemus[:i:i], n.qemus[i+1:]...)
			break
		}
	}
	if q.cg.q == q {
		q.cg.q = nil
	}
	if n.agent != nil {
		n.agent.onExit(q)
	}
}

// applyExit applies the effects of the process's exit on its disk and its migration peer.
func (q *qemu) applyExit(unclean bool) {
	wrote := q.writes()
	q.proc.end()
	q.imagesOpen = false
	if q.g.lockHolder == q {
		q.g.lockHolder = nil
	}
	for i, o := range q.g.qemus {
		if o == q {
			q.g.qemus = append(q.g.qemus[:i:i], q.g.qemus[i+1:]...)
			break
		}
	}
	if wrote {
		q.g.stopsWriting(q, unclean)
	}
	if unclean && q.g.isContainer() && q.n.machine.up {
		q.unmount()
	}
	if p := q.peer; p != nil && p.peer == q {
		p.lostPeer()
	}
}

// command sends a QMP command. done receives true after it has run, or false if the process is gone or the deadline
// passes. A frozen process executes the command when it is thawed.
func (a *agent) command(q *qemu, deadline time.Duration, do func(), done func(ok bool)) {
	s, n := a.s, a.node
	s.after(qmpDelay, nil, func() {
		switch {
		case !q.proc.up:
			s.after(qmpDelay, &n.agentProc, func() { done(false) })
		case q.proc.stopped > 0:
			q.proc.waiting = append(q.proc.waiting, do)
			s.after(deadline, &n.agentProc, func() { done(false) })
		default:
			do()
			s.after(qmpDelay, &n.agentProc, func() { done(true) })
		}
	})
}

// notify sends an event to the agent's migration.
func (q *qemu) notify(ev migrate.Event) {
	if q.listen == nil {
		return
	}
	q.n.s.after(qmpDelay, &q.n.agentProc, func() {
		if q.listen != nil {
			q.listen(ev)
		}
	})
}

// migrateTo begins to copy the memory to dst.
func (q *qemu) migrateTo(dst *qemu) {
	s := q.n.s
	q.peer, q.migrationStatus, q.wasRunning = dst, "setup", q.state == "running"
	q.migrationSeq++
	q.rounds, q.sent, q.slowCopy = 0, 0, false
	seq := q.migrationSeq
	if dst == nil || !dst.proc.up || !s.linked(q.n, dst.n) {
		q.fail(seq)
		return
	}
	dst.peer, dst.migrationStatus = q, "active"
	dst.migrationSeq++
	s.after(5*time.Millisecond, &q.proc, func() { q.round(seq) })
}

// round is one round of the copy.
func (q *qemu) round(seq int) {
	if q.migrationSeq != seq || q.migrationStatus != "setup" && q.migrationStatus != "active" {
		return
	}
	s, dst := q.n.s, q.peer
	if q.migrationStatus == "setup" {
		s.reachPhase(q, phaseSetup)
	}
	q.migrationStatus = "active"
	linked := s.linked(q.n, dst.n) && s.linked(dst.n, q.n) && !dst.frozen
	if linked {
		q.rounds++
		q.sent += 64 << 20
	}
	if q.g.failMoves > 0 && linked && s.rng.chance(50) {
		q.g.failMoves--
		s.count(faultMoveFails)
		q.fail(seq)
		return
	}
	if linked && q.rounds >= 3 && !q.slowCopy {
		wrote := q.state == "running"
		s.reachPhase(q, phaseSwitchover)
		q.halt("finish-migrate")
		if wrote {
			q.notify(migrate.Stopped{})
		}
		s.after(s.rng.between(3*time.Millisecond, 25*time.Millisecond), &q.proc, func() { q.finish(seq) })
		return
	}
	s.after(s.rng.between(50*time.Millisecond, 400*time.Millisecond), &q.proc, func() { q.round(seq) })
}

// finish sends the last byte. After that, the migration cannot fail on the source.
func (q *qemu) finish(seq int) {
	if q.migrationSeq != seq || q.migrationStatus != "active" {
		return
	}
	s, dst := q.n.s, q.peer
	if !s.linked(q.n, dst.n) && s.rng.chance(50) {
		// The kernel does not accept the last byte, so the stream waits.
		s.after(100*time.Millisecond, &q.proc, func() { q.finish(seq) })
		return
	}
	q.migrationStatus, q.state = "completed", "postmigrate"
	q.imagesOpen = false
	if q.g.lockHolder == q {
		q.g.lockHolder = nil
	}
	q.notify(migrate.Migration{Status: "completed"})
	s.reachPhase(q, phaseCompleted)
	dst.receive(q, dst.migrationSeq)
}

// receive delivers the last byte to the target, retrying as TCP would.
func (q *qemu) receive(src *qemu, seq int) {
	s := q.n.s
	if !q.proc.up || q.migrationSeq != seq || q.migrationStatus != "active" {
		return
	}
	if !s.linked(src.n, q.n) {
		if src.proc.up {
			s.after(200*time.Millisecond, nil, func() { q.receive(src, seq) })
		}
		return
	}
	s.after(s.delay(src.n, q.n), &q.proc, func() {
		if q.migrationSeq != seq || q.migrationStatus != "active" {
			return
		}
		q.migrationStatus, q.state, q.memoryOf = "completed", "paused", src
		q.fault = src.fault
		q.peer, src.peer = nil, nil
		s.reachPhase(src, phaseReceived)
		q.notify(migrate.Migration{Status: "completed"})
	})
}

// fail ends the migration on the source, where QEMU resumes by itself.
func (q *qemu) fail(seq int) {
	if q.migrationSeq != seq || q.migrationStatus == "completed" {
		return
	}
	q.migrationStatus = "failed"
	dst := q.peer
	q.peer = nil
	if q.state == "finish-migrate" {
		if q.wasRunning {
			q.run()
		} else {
			q.state = "paused"
		}
	}
	q.notify(migrate.Migration{Status: "failed"})
	if dst != nil && dst.peer == q && dst.migrationStatus == "active" {
		dst.peer, dst.migrationStatus = nil, "failed"
		dst.notify(migrate.Migration{Status: "failed"})
	}
}

// lostPeer handles the exit of the other side's process.
func (q *qemu) lostPeer() {
	s, seq := q.n.s, q.migrationSeq
	s.after(s.rng.between(100*time.Microsecond, 300*time.Microsecond), &q.proc, func() {
		if q.migrationSeq != seq {
			return
		}
		if q.incoming && q.state == "inmigrate" {
			q.peer = nil
			if q.migrationStatus == "active" {
				q.migrationStatus = "failed"
				q.notify(migrate.Migration{Status: "failed"})
			}
			return
		}
		q.fail(seq)
	})
}

// cancel is migrate_cancel.
func (q *qemu) cancel() {
	switch q.migrationStatus {
	case "setup", "active":
		seq := q.migrationSeq
		q.fail(seq)
		q.migrationStatus = "cancelled"
	}
}

// cont resumes the guest. It fails if another process has locked the image.
func (q *qemu) cont() bool {
	if q.state == "running" {
		return true
	}
	if q.state == "inmigrate" {
		return false
	}
	if g := q.g; !q.imagesOpen && g.storage.locks && g.lockHolder != nil && g.lockHolder != q && g.lockHolder.proc.up {
		return false
	}
	q.open()
	q.run()
	return true
}
