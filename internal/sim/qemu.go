package sim

import (
	"fmt"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/migrate"
)

// qemu is one process of a guest.
type qemu struct {
	proc    process
	n       *node
	g       *guest
	number  int
	started time.Duration
	state   string // query-status
	mig     string // query-migrate's status
	cg      *cgroup
	dying   bool
	frozen  bool
	stops   int // counts freezes and thaws; a write in flight at a freeze is ordered before any write after the thaw
	images  bool
	// incoming means that it was started to receive a migration.
	incoming bool
	peer     *qemu // the other side of a migration
	copying  int   // counts migrations, so that events of an earlier one are ignored
	fresh    bool  // it has just booted
	memoryOf *qemu // the process whose memory it received
	wasRun   bool  // it was running when the migration began
	brake    bool
	sent     int64
	rounds   int
	listen   func(migrate.Event) // receives its migration events
	guarded  bool                // the agent's record that the guard has it
	waits    bool                // the agent's record that it is waiting for a migration
	protect  bool                // it was started under the guard
	fault    ha.GuestFault       // as detected by its node's agent
	epoch    uint64

	waitsForDaemon bool // a thread of a frozen container waits in the kernel, so it does not count as frozen
}

func (q *qemu) String() string { return fmt.Sprintf("%s/%s#%d", q.n.name, q.g.sid, q.number) }

// writes reports whether the process can write to its disk now.
func (q *qemu) writes() bool { return q.proc.up && q.state == "running" && !q.frozen }

// QEMU's timings.
const (
	qmpDelay     = 300 * time.Microsecond
	qmpTimeout   = 10 * time.Second
	queryTimeout = 2 * time.Second
	startLeast   = 60 * time.Millisecond
	startMost    = 300 * time.Millisecond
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
	case !incoming && g.storage.locks && g.locked != nil && g.locked.proc.up:
		return nil, startLocked
	}
	if g.isContainer() && incoming {
		s.check.broken(ruleFile, "%s was migrated live to %s", g.sid, n.name)
	}
	s.processes++
	q := &qemu{
		n: n, g: g, number: s.processes, started: s.now, cg: cg, incoming: incoming, waits: incoming, fresh: !incoming,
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
	q.images = true
	q.g.locked = q
}

// run lets the guest run.
func (q *qemu) run() {
	if q.state == "running" {
		return
	}
	q.state = "running"
	q.n.s.trace(q.n, "qemu: %s is running", q)
	if q.writes() {
		q.g.canWrite(q)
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
		q.freezePayload()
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
		q.g.canWrite(q)
	}
	q.n.s.resume(&q.proc)
}

// end makes the process exit, by itself or by a signal.
func (q *qemu) end(why string) {
	if !q.proc.up {
		return
	}
	n := q.n
	q.vanish(why != "quit")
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

// vanish applies the effects of the process's exit on its disk and its migration peer.
func (q *qemu) vanish(unclean bool) {
	wrote := q.writes()
	q.proc.end()
	q.images = false
	if q.g.locked == q {
		q.g.locked = nil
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
	q.peer, q.mig, q.wasRun = dst, "setup", q.state == "running"
	q.copying++
	q.rounds, q.sent, q.brake = 0, 0, false
	copying := q.copying
	if dst == nil || !dst.proc.up || !s.linked(q.n, dst.n) {
		q.fail(copying)
		return
	}
	dst.peer, dst.mig = q, "active"
	dst.copying++
	s.after(5*time.Millisecond, &q.proc, func() { q.round(copying) })
}

// round is one round of the copy.
func (q *qemu) round(copying int) {
	if q.copying != copying || q.mig != "setup" && q.mig != "active" {
		return
	}
	s, dst := q.n.s, q.peer
	if q.mig == "setup" {
		s.phase(q, phaseSetup)
	}
	q.mig = "active"
	linked := s.linked(q.n, dst.n) && s.linked(dst.n, q.n) && !dst.frozen
	if linked {
		q.rounds++
		q.sent += 64 << 20
	}
	if q.g.failMoves > 0 && linked && s.rng.chance(50) {
		q.g.failMoves--
		s.count(faultMoveFails)
		q.fail(copying)
		return
	}
	if linked && q.rounds >= 3 && !q.brake {
		wrote := q.state == "running"
		s.phase(q, phaseSwitchover)
		q.halt("finish-migrate")
		if wrote {
			q.notify(migrate.Stopped{})
		}
		s.after(s.rng.between(3*time.Millisecond, 25*time.Millisecond), &q.proc, func() { q.finish(copying) })
		return
	}
	s.after(s.rng.between(50*time.Millisecond, 400*time.Millisecond), &q.proc, func() { q.round(copying) })
}

// finish sends the last byte. After that, the migration cannot fail on the source.
func (q *qemu) finish(copying int) {
	if q.copying != copying || q.mig != "active" {
		return
	}
	s, dst := q.n.s, q.peer
	if !s.linked(q.n, dst.n) && s.rng.chance(50) {
		// The kernel does not accept the last byte, so the stream waits.
		s.after(100*time.Millisecond, &q.proc, func() { q.finish(copying) })
		return
	}
	q.mig, q.state = "completed", "postmigrate"
	q.images = false
	if q.g.locked == q {
		q.g.locked = nil
	}
	q.notify(migrate.Migration{Status: "completed"})
	s.phase(q, phaseCompleted)
	dst.receive(q, dst.copying)
}

// receive delivers the last byte to the target, retrying as TCP would.
func (q *qemu) receive(src *qemu, copying int) {
	s := q.n.s
	if !q.proc.up || q.copying != copying || q.mig != "active" {
		return
	}
	if !s.linked(src.n, q.n) {
		if src.proc.up {
			s.after(200*time.Millisecond, nil, func() { q.receive(src, copying) })
		}
		return
	}
	s.after(s.delay(src.n, q.n), &q.proc, func() {
		if q.copying != copying || q.mig != "active" {
			return
		}
		q.mig, q.state, q.memoryOf = "completed", "paused", src
		q.fault = src.fault
		q.peer, src.peer = nil, nil
		s.phase(src, phaseReceived)
		q.notify(migrate.Migration{Status: "completed"})
	})
}

// fail ends the migration on the source, where QEMU resumes by itself.
func (q *qemu) fail(copying int) {
	if q.copying != copying || q.mig == "completed" {
		return
	}
	q.mig = "failed"
	dst := q.peer
	q.peer = nil
	if q.state == "finish-migrate" {
		if q.wasRun {
			q.run()
		} else {
			q.state = "paused"
		}
	}
	q.notify(migrate.Migration{Status: "failed"})
	if dst != nil && dst.peer == q && dst.mig == "active" {
		dst.peer, dst.mig = nil, "failed"
		dst.notify(migrate.Migration{Status: "failed"})
	}
}

// lostPeer handles the exit of the other side's process.
func (q *qemu) lostPeer() {
	s, copying := q.n.s, q.copying
	s.after(s.rng.between(100*time.Microsecond, 300*time.Microsecond), &q.proc, func() {
		if q.copying != copying {
			return
		}
		if q.incoming && q.state == "inmigrate" {
			q.peer = nil
			if q.mig == "active" {
				q.mig = "failed"
				q.notify(migrate.Migration{Status: "failed"})
			}
			return
		}
		q.fail(copying)
	})
}

// cancel is migrate_cancel.
func (q *qemu) cancel() {
	switch q.mig {
	case "setup", "active":
		copying := q.copying
		q.fail(copying)
		q.mig = "cancelled"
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
	if g := q.g; !q.images && g.storage.locks && g.locked != nil && g.locked != q && g.locked.proc.up {
		return false
	}
	q.open()
	q.run()
	return true
}
