package lease

import (
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Identity describes the node and agent for which a Renewer runs.
type Identity struct {
	BootID string
	// Online is when the agent started, in Unix seconds. It is written to the record on registration.
	Online int64
	// OnlineAt is the same time on the boot clock.
	OnlineAt time.Duration
	// MinEpoch is the epoch known to the guard (the node's self-fencing daemon) in this boot, or 0. The epoch is a
	// counter that rises each time the node is fenced. A missing liveness record is created with MinEpoch, so that the
	// guard never sees the epoch decrease.
	MinEpoch uint64
}

// Event is an input to a Renewer.
type Event interface{ isEvent() }

// Action is an output of a Renewer. Read, Renew and Register must each be answered by exactly one event. The Renewer
// issues no other action until then.
type Action interface{ isAction() }

type (
	// Tick says that time has passed.
	Tick struct{}
	// Committed says that the last Renew or Register was committed at Revision.
	Committed struct{ Revision int64 }
	// Conflict says that the comparison of the last write failed, so the write has no effect, now or later.
	Conflict struct{}
	// Unknown says that the response to the last Read, Renew or Register was lost. A write may have been committed, or
	// may still be.
	Unknown struct{}
	// ReadBack is the response to Read.
	ReadBack struct {
		Live     model.Live
		Revision int64
	}
	// ReadMissing is the response to Read when there is no record.
	ReadMissing struct{}
	// FencedHandled says that the guard confirmed that all HA-managed guests of epochs before Epoch are dead.
	FencedHandled struct{ Epoch uint64 }
	// Leave says that the node is shutting down gracefully and has no running guests.
	Leave struct{}
)

type (
	// Read asks for a linearizable read of the node's own record.
	Read struct{}
	// Renew asks for a transaction that compares the record's revision with IfRevision and writes Live.
	Renew struct {
		Live       model.Live
		IfRevision int64
	}
	// Register is a Renew that brings the node online: the first after a boot, a fencing or a graceful shutdown.
	// IfRevision 0 requires that the record does not exist.
	Register struct {
		Live       model.Live
		IfRevision int64
	}
	// Extend tells the guard that HA-managed guests of Epoch may run until Deadline.
	Extend struct {
		Epoch    uint64
		Deadline time.Duration
	}
	// Fenced says that the node was fenced. The caller must have the guard kill all groups (guests' cgroups) of epochs
	// before Epoch, and then report FencedHandled.
	Fenced struct{ Epoch uint64 }
	// Removed says that this node's record was deleted or belongs to another machine. The caller must have the guard
	// kill all groups of epochs before Epoch. The Renewer issues no further actions.
	Removed struct{ Epoch uint64 }
)

func (Tick) isEvent()          {}
func (Committed) isEvent()     {}
func (Conflict) isEvent()      {}
func (Unknown) isEvent()       {}
func (ReadBack) isEvent()      {}
func (ReadMissing) isEvent()   {}
func (FencedHandled) isEvent() {}
func (Leave) isEvent()         {}

func (Read) isAction()     {}
func (Renew) isAction()    {}
func (Register) isAction() {}
func (Extend) isAction()   {}
func (Fenced) isAction()   {}
func (Removed) isAction()  {}

type phase int

const (
	reading phase = iota // the record must be read next
	renewing
	fenced // waits for FencedHandled
	shutDown
	removed
)

// attempt is a write whose outcome is not known yet.
type attempt struct {
	live model.Live
	sent time.Duration
}

// Renewer renews this node's liveness record, the store key that holds its lease, and determines until when the node
// may run HA-managed guests. It is a value; Step returns the next one.
type Renewer struct {
	p  Params
	id Identity

	phase   phase
	busy    bool          // an action is awaiting its event
	due     time.Duration // time of the next action, unless busy
	leaving bool

	known bool // live and rev hold what was last read or written
	live  model.Live
	rev   int64

	attempts   []attempt // ordered by time; the newest one may be in flight
	lastSeq    uint64
	handled    uint64 // the epoch of the last FencedHandled
	hasHandled bool
}

// NewRenewer returns a Renewer that starts by reading the record. A restarted agent does not extend the lease until one
// of its own renewals is committed.
func NewRenewer(p Params, id Identity) Renewer { return Renewer{p: p, id: id} }

// Step applies an event at now and returns the actions to execute.
func (r Renewer) Step(now time.Duration, ev Event) (Renewer, []Action) {
	r.attempts = slices.Clone(r.attempts)
	switch ev := ev.(type) {
	case Tick:
	case Committed:
		return r.committed(now, ev.Revision)
	case Conflict:
		r.busy = false
		r.reread(now)
	case Unknown:
		r.unknown(now)
	case ReadBack:
		return r.readBack(now, ev)
	case ReadMissing:
		return r.readMissing(now)
	case FencedHandled:
		r.fencedHandled(now, ev.Epoch)
	case Leave:
		r.leaving = true
		r.due = now
	}
	return r.next(now)
}

// Wake returns when the next Tick is due; ok is false while the Renewer awaits an event, and after it has finished.
func (r Renewer) Wake() (at time.Duration, ok bool) {
	return r.due, !r.busy && (r.phase == reading || r.phase == renewing)
}

// Live returns the record as last read or written; ok is false before that.
func (r Renewer) Live() (live model.Live, ok bool) { return r.live, r.known }

// next issues the action that is due, if any.
func (r Renewer) next(now time.Duration) (Renewer, []Action) {
	if r.busy || now < r.due {
		return r, nil
	}
	switch r.phase {
	case reading:
		r.busy = true
		return r, []Action{Read{}}
	case renewing:
		return r.send(now)
	case fenced, shutDown, removed:
	}
	return r, nil
}

// send writes the record. The sequence number never falls behind the boot clock in microseconds, so it is unique among
// all attempts of this boot, even across agent restarts. It thus identifies the attempt that wrote a record.
func (r Renewer) send(now time.Duration) (Renewer, []Action) {
	r.lastSeq = max(r.lastSeq+1, uint64(now/time.Microsecond))
	live := r.live
	register := !r.known || live.BootID != r.id.BootID || live.Fenced || live.CleanShutdown
	if register {
		live.Online, live.OnlineSeq = r.id.Online, uint64(r.id.OnlineAt/time.Microsecond)
	}
	live.BootID, live.Seq, live.Fenced, live.By, live.CleanShutdown = r.id.BootID, r.lastSeq, false, "", r.leaving
	live.Covers = "" // a value left from an earlier fencing must not apply to a later one
	r.attempts = append(r.attempts, attempt{live: live, sent: now})
	r.busy = true
	if register {
		return r, []Action{Register{Live: live, IfRevision: r.rev}}
	}
	return r, []Action{Renew{Live: live, IfRevision: r.rev}}
}

func (r Renewer) committed(now time.Duration, revision int64) (Renewer, []Action) {
	if !r.busy || r.phase != renewing || len(r.attempts) == 0 {
		return r, nil
	}
	r.busy = false
	a := r.attempts[len(r.attempts)-1]
	r, actions := r.accept(now, a, revision)
	r, more := r.next(now)
	return r, append(actions, more...)
}

// accept adopts the record that attempt a wrote.
func (r Renewer) accept(now time.Duration, a attempt, revision int64) (Renewer, []Action) {
	r.known, r.live, r.rev = true, a.live, revision
	r.attempts = slices.DeleteFunc(r.attempts, func(o attempt) bool { return o.live.Seq <= a.live.Seq })
	if a.live.CleanShutdown {
		r.phase = shutDown
		return r, nil
	}
	r.phase = renewing
	r.due = a.sent + r.p.Renew
	if r.leaving {
		r.due = now
	}
	return r, []Action{Extend{Epoch: a.live.Epoch, Deadline: a.sent + r.p.Lease}}
}

// reread makes the Renewer read the record before it writes again.
func (r *Renewer) reread(now time.Duration) {
	if r.phase == renewing {
		r.phase, r.due = reading, now
	}
}

func (r *Renewer) unknown(now time.Duration) {
	if !r.busy {
		return
	}
	r.busy = false
	if r.phase == reading {
		r.due = now + r.p.Renew/4 // limits retries while the store has no quorum
		return
	}
	r.reread(now)
}

func (r Renewer) readBack(now time.Duration, ev ReadBack) (Renewer, []Action) {
	if !r.busy || r.phase != reading {
		return r, nil
	}
	r.busy = false
	wasMine := r.known && r.live.BootID == r.id.BootID
	if ev.Live.BootID != r.id.BootID && wasMine {
		r.phase = removed
		return r, []Action{Removed{Epoch: max(ev.Live.Epoch, r.live.Epoch+1)}}
	}
	if i := slices.IndexFunc(r.attempts, func(a attempt) bool { return a.live == ev.Live }); i >= 0 {
		r, actions := r.accept(now, r.attempts[i], ev.Revision)
		r, more := r.next(now)
		return r, append(actions, more...)
	}
	r.known, r.live, r.rev = true, ev.Live, ev.Revision
	sameBoot := ev.Live.BootID == r.id.BootID
	if ev.Live.Fenced && sameBoot && (!r.hasHandled || ev.Live.Epoch > r.handled) {
		r.phase = fenced
		return r, []Action{Fenced{Epoch: ev.Live.Epoch}}
	}
	r.phase, r.due = renewing, now
	return r.next(now)
}

func (r Renewer) readMissing(now time.Duration) (Renewer, []Action) {
	if !r.busy || r.phase != reading {
		return r, nil
	}
	r.busy = false
	if r.known {
		r.phase = removed
		return r, []Action{Removed{Epoch: r.live.Epoch + 1}}
	}
	r.live, r.rev = model.Live{Epoch: r.id.MinEpoch}, 0
	r.phase, r.due = renewing, now
	return r.next(now)
}

func (r *Renewer) fencedHandled(now time.Duration, epoch uint64) {
	r.handled, r.hasHandled = max(r.handled, epoch), true
	if r.phase == fenced && epoch >= r.live.Epoch {
		r.phase, r.due = renewing, now
	}
}
