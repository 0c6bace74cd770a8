package ha

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Worker is the state machine of one node that keeps its HA resources in the state asked for. It remembers only how often
// and when guests were started. Without a quorum or a valid lease it does nothing. The zero value is not usable, see [NewWorker].
type Worker struct {
	self   string
	p      Params
	view   LocalView
	ready  bool
	ledger ledger
	guests map[model.VMID]tries
	lonely bool          // there has been no quorum or lease
	since  time.Duration // since then
	// seen are when the guests on which others wait were first seen to run.
	seen map[model.VMID]time.Duration
	// movedAt is when this node began to go down, or later had a guest to move; 0 while it is not going down. stalled
	// is set when that is long ago.
	movedAt time.Duration
	stalled bool
}

// NewWorker makes the worker of the node self.
func NewWorker(self string, p Params) Worker {
	return Worker{self: self, p: p, ledger: newLedger(), guests: make(map[model.VMID]tries), seen: make(map[model.VMID]time.Duration)}
}

// Step feeds an event at now, on the clock of all other calls, and returns what is to be done. It consumes w: only the worker returned
// may be used again. The maps of a LocalView must not change after it was fed.
func (w Worker) Step(now time.Duration, ev Event) (Worker, []Action) {
	switch ev := ev.(type) {
	case LocalView:
		w.look(now, ev)
	case ProcessGone:
		w.gone(ev)
	case ActionDone:
		w.ledger.done(ev)
		w.done(now, ev.Action)
	case ActionFailed:
		w.failed(now, ev)
	}
	if !w.ready {
		return w, nil
	}
	w.observe(now)
	w.noteMoves(now)
	return w, w.decide(now)
}

func (w *Worker) look(now time.Duration, v LocalView) {
	w.view, w.ready = v, true
	w.ledger.caughtUp(v.Revision)
	for id, t := range w.guests {
		if t.stale {
			t.stale = false
			w.guests[id] = t
		}
	}
	if able := v.Quorate && v.LeaseValid; able || !w.lonely {
		w.lonely, w.since = !able, now
	}
}

// gone notes that a QEMU has ended. The view's own maps stay as they are.
func (w *Worker) gone(ev ProcessGone) {
	id := ev.VMID
	left := make(map[model.VMID]Process, len(w.view.Processes))
	for other, p := range w.view.Processes {
		if other != id {
			left[other] = p
		}
	}
	w.view.Processes = left
	if _, known := w.view.Busy[id]; ev.Busy && !known {
		busy := maps.Clone(w.view.Busy)
		if busy == nil {
			busy = make(map[model.VMID]string, 1)
		}
		busy[id] = "a task"
		w.view.Busy = busy // until the next view, which comes when the task lets go
	}
	w.change(id, func(t *tries) { t.stale = false })
}

// change edits what is remembered of a guest.
func (w *Worker) change(id model.VMID, edit func(*tries)) {
	t := w.guests[id]
	edit(&t)
	w.guests[id] = t
}

func (w *Worker) done(now time.Duration, a Action) {
	if s, ok := a.(SetStatus); ok {
		w.change(s.VMID, func(t *tries) { t.owed, t.paid = max(t.owed-t.paid, 0), 0 })
	}
	id, ok := subject(a)
	if !ok {
		return
	}
	w.change(id, func(t *tries) {
		t.stale, t.note, t.err, t.vain, t.postponed, t.streak = true, "", false, false, false, streak{}
		switch a.(type) {
		case Start:
			t.running, t.since, t.locked, t.owed, t.paid, t.aways = true, now, false, 0, 0, 0
		case Stop:
			t.stops, t.running = 0, false
		case Reset:
			t.fail(now, w.p)
		}
	})
}

func (w *Worker) failed(now time.Duration, ev ActionFailed) {
	id, ok := subject(ev.Action)
	if !ok {
		w.ledger.failed(now, ev, w.p)
		return
	}
	delete(w.ledger.flying, ev.Action.Key()) // the guest's own wait applies to whatever is done to it next
	w.change(id, func(t *tries) {
		t.streak = t.streak.after(now, ev, w.p)
		if revision, ends := t.givesUp(ev, w.p); ends {
			// The guest may run here at once. The manager backs off before the next move.
			t.note, t.err, t.postponed = verb(ev.Action)+" failed: "+ev.Reason, true, false
			t.moveFailed, t.moveOf, t.notBefore, t.streak = t.note, revision, now, streak{}
			if t.refused = ev.Kind == FailRefused; t.refused {
				t.moveFailed, t.note, t.err = ev.Reason, "", false // the record keeps the reasons of all targets
			}
			t.vain, t.locked, t.away, t.aways = false, false, false, 0
			return
		}
		w.retry(now, ev, t)
		t.streak.due = t.notBefore
	})
}

// retry decides whether a failure counts against the guest, and when the next attempt is made.
func (w *Worker) retry(now time.Duration, ev ActionFailed, t *tries) {
	_, start := ev.Action.(Start)
	postponed, aways := verb(ev.Action)+" postponed: "+ev.Reason, t.aways
	if t.away = false; ev.Kind != FailAway {
		t.aways = 0
	}
	switch {
	case ev.Kind == FailConflict && (!start || t.streak.lasted() < w.p.LockPatience):
		if t.notBefore = t.streak.due; start {
			t.notBefore = now + t.linger(now, w.p.Retry)
		}
		if t.streak.serious(w.p) {
			t.postpone(postponed, t.notBefore)
		}
	case ev.Kind == FailUnready && !start:
		t.postpone(postponed, t.streak.due)
	case ev.Kind == FailLocked && t.patient(now, w.p):
		t.postpone("the disk image is still locked by another process; retrying", now+w.lockWait(now, ev.Action, t))
	case ev.Kind == FailUnready, ev.Kind == FailConfigLocked && t.patient(now, w.p):
		t.postpone(postponed, now+t.linger(now, w.p.LockRetry))
	case w.withoutDisks(now, ev, aways, t): // who waits for a storage waits longer
		t.postpone(postponed, now+w.awayWait(aways))
		t.aways, t.away = aways+1, true
	default:
		t.note, t.err, t.vain, t.postponed = verb(ev.Action)+" failed: "+ev.Reason, true, false, false
		t.count(ev.Action)
		t.fail(now, w.p)
	}
	t.locked = t.locked && (ev.Kind == FailLocked || ev.Kind == FailConfigLocked)
}

// lockWait is the wait after a start that found the image locked. Where a node was fenced, its guard may let go of the image at any moment, and no
// fail-over is to wait longer than it must.
func (w *Worker) lockWait(now time.Duration, a Action, t *tries) time.Duration {
	if start, ok := a.(Start); ok && len(start.Pills) > 0 {
		return w.p.LockRetry
	}
	return t.linger(now, w.p.LockRetry)
}

// ToStart says whether a guest is to be started on this node and does not run yet, so that one more attempt may follow the last. While nothing is
// known, what was so stays so.
func (w Worker) ToStart(id model.VMID) bool {
	if !w.view.Quorate || !w.view.LeaseValid {
		return true
	}
	i := slices.IndexFunc(w.view.Guests, func(g Guest) bool { return g.VMID == id })
	if i < 0 || !w.managed(w.view.Guests[i]) {
		return false
	}
	_, runs := w.view.Processes[id]
	st, state := w.view.Statuses[id], w.view.Resources[id]
	return !runs && state == pveconf.HAStarted && !w.stuck(st, state) && !w.wantsAway(id) && w.view.NodeMode.Ends == ""
}

// observe notes which guests run and which have ended.
func (w *Worker) observe(now time.Duration) {
	known := make(map[model.VMID]bool, len(w.view.Guests))
	for _, g := range w.view.Guests {
		known[g.VMID] = true
		t := w.guests[g.VMID]
		if state := w.view.Resources[g.VMID]; t.state != state {
			t = tries{state: state, stale: t.stale, here: t.here, ran: t.ran, endedAt: t.endedAt}
		}
		p, runs := w.view.Processes[g.VMID]
		runs = runs && p.State == ProcessRunning
		if t.here && !runs {
			t.ran, t.endedAt = true, now
		}
		t.here, t.vain = runs, t.vain && !runs
		switch {
		case t.stale:
		case w.leaveAlone(g.VMID), !runs && w.ending(g.VMID):
			t.running = false
		case runs && !t.running:
			t.running, t.since, t.locked = true, now, false
			t.note, t.err = "", false
		case !runs && t.running && t.state == pveconf.HAStarted && w.view.NodeMode.Ends == "":
			t.ended(now, w.p, g.Kind)
		case !runs:
			t.running = false
		}
		w.guests[g.VMID] = t
	}
	for id := range w.guests {
		if _, stray := w.view.Processes[id]; !known[id] && !stray {
			delete(w.guests, id)
		}
	}
}

// ending: this worker has the guest's QEMU ended, or moved, at the moment.
func (w *Worker) ending(id model.VMID) bool {
	switch w.ledger.flying[Stop{VMID: id}.Key()].(type) {
	case Stop, Migrate, Discard:
		return true
	}
	return false
}

// leaveAlone: a task or a migration has the guest in hand.
func (w *Worker) leaveAlone(id model.VMID) bool {
	_, intent := w.view.Intents[id]
	_, busy := w.view.Busy[id]
	return intent || busy
}

// runs: the guest's QEMU is here and has run.
func (w *Worker) runs(id model.VMID) bool {
	p, ok := w.view.Processes[id]
	return ok && p.State == ProcessRunning
}

// MayLeave says whether a node that ends in order (LocalView.NodeMode) has nothing left to wait for, or else for what it waits. The agent
// asks after each step; it then ends what HA does not care for, and its lease with it.
func (w Worker) MayLeave(now time.Duration) (bool, string) {
	if !w.ready {
		return false, "the cluster state has not been loaded yet"
	}
	if w.lonely {
		if left := w.p.TakeAfter - (now - w.since); left > 0 {
			return false, "the cluster has no quorum"
		}
		return true, ""
	}
	for _, g := range w.view.Guests {
		_, ha := w.view.Resources[g.VMID]
		if !ha || !w.managed(g) {
			continue
		}
		if _, acting := w.ledger.flying["guest "+g.VMID.SID()]; acting || w.leaveAlone(g.VMID) {
			return false, "an operation is in progress on " + g.SID()
		}
		if w.mustLeave(g) {
			why := g.SID() + " has not left the node yet"
			if st := w.view.Statuses[g.VMID]; st.MoveFailures > 0 && !st.moving() {
				why += ": " + st.Reason
			}
			return false, why
		}
		if _, runs := w.view.Processes[g.VMID]; runs && w.view.Statuses[g.VMID].State != StatusError {
			if w.view.OthersRun {
				return false, "guests without HA have not shut down yet; HA-managed guests keep running until they have"
			}
			return false, fmt.Sprintf("%s is still running", g.SID())
		}
	}
	return true, ""
}

// mustLeave: the node ends only when this guest is elsewhere.
func (w *Worker) mustLeave(g Guest) bool {
	return w.view.Policy.Shutdown == ShutdownMigrate && (g.Local == "" || w.awaitsMove(g)) &&
		w.view.Resources[g.VMID] == pveconf.HAStarted && w.view.Statuses[g.VMID].State != StatusError
}
