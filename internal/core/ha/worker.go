package ha

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Worker is the state machine that keeps one node's HA resources in their requested state. It remembers only attempts
// and delays. It does nothing without quorum and a valid lease. The zero value is not usable; see [NewWorker].
type Worker struct {
	self     string
	p        Params
	view     LocalView
	ready    bool
	tracker  actionTracker
	guests   map[model.VMID]guestState
	isolated bool          // there is no quorum or no valid lease
	since    time.Duration // when isolated was set
	// seen records when each dependency was first seen running.
	seen map[model.VMID]time.Duration
	// movedAt is when this node began to go down, or last had a guest to move; 0 while it is not going down. stalled
	// means that the manager has requested no move since then for too long; see stallsAt.
	movedAt time.Duration
	stalled bool
}

// NewWorker returns the worker for the node self.
func NewWorker(self string, p Params) Worker {
	return Worker{
		self: self, p: p, tracker: newActionTracker(), guests: make(map[model.VMID]guestState),
		seen: make(map[model.VMID]time.Duration),
	}
}

// Step applies an event at now and returns the actions to execute. All calls must use the same clock. Step consumes w:
// only the returned worker may be used afterwards. The maps of a LocalView must not be modified after the call.
func (w Worker) Step(now time.Duration, ev Event) (Worker, []Action) {
	switch ev := ev.(type) {
	case LocalView:
		w.setView(now, ev)
	case ProcessGone:
		w.onProcessGone(ev)
	case ActionDone:
		w.tracker.done(ev)
		w.done(now, ev.Action)
	case ActionFailed:
		w.failed(now, ev)
	}
	if !w.ready {
		return w, nil
	}
	w.observe(now)
	w.trackMoves(now)
	return w, w.decide(now)
}

func (w *Worker) setView(now time.Duration, v LocalView) {
	w.view, w.ready = v, true
	w.tracker.caughtUp(v.Revision)
	for id, t := range w.guests {
		if t.stale {
			t.stale = false
			w.guests[id] = t
		}
	}
	if operational := v.Quorate && v.LeaseValid; operational || !w.isolated {
		w.isolated, w.since = !operational, now
	}
}

// onProcessGone records that a guest process has exited, without modifying the view's maps.
func (w *Worker) onProcessGone(ev ProcessGone) {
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
		w.view.Busy = busy // until the next view, which arrives when the task releases the guest
	}
	w.change(id, func(t *guestState) { t.stale = false })
}

// change edits a guest's state.
func (w *Worker) change(id model.VMID, edit func(*guestState)) {
	t := w.guests[id]
	edit(&t)
	w.guests[id] = t
}

func (w *Worker) done(now time.Duration, a Action) {
	if s, ok := a.(SetStatus); ok {
		w.change(s.VMID, func(t *guestState) { t.unreported, t.reporting = max(t.unreported-t.reporting, 0), 0 })
	}
	id, ok := actionGuest(a)
	if !ok {
		return
	}
	w.change(id, func(t *guestState) {
		t.stale, t.message, t.err, t.uncounted, t.postponed, t.streak = true, "", false, false, false, failureStreak{}
		switch a.(type) {
		case Start:
			t.running, t.since, t.locked, t.unreported, t.reporting, t.storageFailures = true, now, false, 0, 0, 0
		case Stop:
			t.stops, t.running = 0, false
		case Reset:
			t.fail(now, w.p)
		}
	})
}

func (w *Worker) failed(now time.Duration, ev ActionFailed) {
	id, ok := actionGuest(ev.Action)
	if !ok {
		w.tracker.failed(now, ev, w.p)
		return
	}
	delete(w.tracker.inFlight, ev.Action.Key()) // the guest's own delay applies to its next action of any kind
	w.change(id, func(t *guestState) {
		t.streak = t.streak.withFailure(now, ev, w.p)
		if revision, ends := t.abandonsMove(ev, w.p); ends {
			// The guest may run here at once. The manager backs off before the next move.
			t.message, t.err, t.postponed = verb(ev.Action)+" failed: "+ev.Reason, true, false
			t.moveError, t.moveRevision, t.notBefore, t.streak = t.message, revision, now, failureStreak{}
			if t.refused = ev.Kind == FailRefused; t.refused {
				t.moveError, t.message, t.err = ev.Reason, "", false // Status.Refused keeps the reasons of all targets
			}
			t.uncounted, t.locked, t.storageBackoff, t.storageFailures = false, false, false, 0
			return
		}
		w.retry(now, ev, t)
		t.streak.due = t.notBefore
	})
}

// retry decides whether a failure counts against the guest, and when the next attempt is made.
func (w *Worker) retry(now time.Duration, ev ActionFailed, t *guestState) {
	_, start := ev.Action.(Start)
	postponed, storageFailures := verb(ev.Action)+" postponed: "+ev.Reason, t.storageFailures
	if t.storageBackoff = false; ev.Kind != FailStorage {
		t.storageFailures = 0
	}
	switch {
	case ev.Kind == FailConflict && (!start || t.streak.lasted() < w.p.LockTimeout):
		if t.notBefore = t.streak.due; start {
			t.notBefore = now + t.uncountedDelay(now, w.p.Retry)
		}
		if t.streak.reportable(w.p) {
			t.postpone(postponed, t.notBefore)
		}
	case ev.Kind == FailUnready && !start:
		t.postpone(postponed, t.streak.due)
	case ev.Kind == FailLocked && t.withinLockTimeout(now, w.p):
		t.postpone("the disk image is still locked by another process; retrying", now+w.lockWait(now, ev.Action, t))
	case ev.Kind == FailUnready, ev.Kind == FailConfigLocked && t.withinLockTimeout(now, w.p):
		t.postpone(postponed, now+t.uncountedDelay(now, w.p.LockRetry))
	case w.isStorageFailure(now, ev, storageFailures, t): // storage failures back off faster
		t.postpone(postponed, now+w.storageWait(storageFailures))
		t.storageFailures, t.storageBackoff = storageFailures+1, true
	default:
		t.message, t.err, t.uncounted, t.postponed = verb(ev.Action)+" failed: "+ev.Reason, true, false, false
		t.count(ev.Action)
		t.fail(now, w.p)
	}
	t.locked = t.locked && (ev.Kind == FailLocked || ev.Kind == FailConfigLocked)
}

// lockWait returns the delay after a start that found the image locked. A fenced node's guard (its self-fencing daemon)
// may release the lock at any moment, so there is no backoff then, to keep the failover short.
func (w *Worker) lockWait(now time.Duration, a Action, t *guestState) time.Duration {
	// A start has fence markers (files that tell a node to fence itself) only while some node is fenced.
	if start, ok := a.(Start); ok && len(start.FenceMarkers) > 0 {
		return w.p.LockRetry
	}
	return t.uncountedDelay(now, w.p.LockRetry)
}

// AwaitsStart reports whether a guest is still waiting to be started on this node, so that another attempt may follow.
// Without quorum or a valid lease, it returns true.
func (w Worker) AwaitsStart(id model.VMID) bool {
	if !w.view.Quorate || !w.view.LeaseValid {
		return true
	}
	i := slices.IndexFunc(w.view.Guests, func(g Guest) bool { return g.VMID == id })
	if i < 0 || !w.managed(w.view.Guests[i]) {
		return false
	}
	_, runs := w.view.Processes[id]
	st, state := w.view.Statuses[id], w.view.Resources[id]
	return !runs && state == pveconf.HAStarted && !w.blockedByError(st, state) && !w.mustMove(id) &&
		w.view.NodeMode.Shutdown == ""
}

// observe records which guests are running and which have exited.
func (w *Worker) observe(now time.Duration) {
	known := make(map[model.VMID]bool, len(w.view.Guests))
	for _, g := range w.view.Guests {
		known[g.VMID] = true
		t := w.guests[g.VMID]
		if state := w.view.Resources[g.VMID]; t.state != state {
			t = guestState{
				state: state, stale: t.stale, hasProcess: t.hasProcess, hasExited: t.hasExited, exitedAt: t.exitedAt,
			}
		}
		p, runs := w.view.Processes[g.VMID]
		runs = runs && p.State == ProcessRunning
		if t.hasProcess && !runs {
			t.hasExited, t.exitedAt = true, now
		}
		t.hasProcess, t.uncounted = runs, t.uncounted && !runs
		switch {
		case t.stale:
		case w.busy(g.VMID), !runs && w.terminating(g.VMID):
			t.running = false
		case runs && !t.running:
			t.running, t.since, t.locked = true, now, false
			t.message, t.err = "", false
		case !runs && t.running && t.state == pveconf.HAStarted && w.view.NodeMode.Shutdown == "":
			t.exited(now, w.p, g.Kind)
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

// terminating reports whether this worker is currently stopping, migrating or discarding the guest's process.
func (w *Worker) terminating(id model.VMID) bool {
	switch w.tracker.inFlight[Stop{VMID: id}.Key()].(type) {
	case Stop, Migrate, Discard:
		return true
	}
	return false
}

// busy reports whether the guest is migrating or locked by a task.
func (w *Worker) busy(id model.VMID) bool {
	_, intent := w.view.Intents[id]
	_, busy := w.view.Busy[id]
	return intent || busy
}

// runs reports whether the guest has a local process other than an incoming one.
func (w *Worker) runs(id model.VMID) bool {
	p, ok := w.view.Processes[id]
	return ok && p.State == ProcessRunning
}

// MayLeave reports whether a node that is shutting down gracefully (LocalView.NodeMode) has nothing left to wait for,
// and otherwise the reason. The agent calls it after each step. Once it is true, the agent stops what HA does not
// manage and gives up its lease.
func (w Worker) MayLeave(now time.Duration) (bool, string) {
	if !w.ready {
		return false, "the cluster state has not been loaded yet"
	}
	if w.isolated {
		if left := w.p.TakeoverDelay - (now - w.since); left > 0 {
			return false, "the cluster has no quorum"
		}
		return true, ""
	}
	for _, g := range w.view.Guests {
		_, ha := w.view.Resources[g.VMID]
		if !ha || !w.managed(g) {
			continue
		}
		if _, acting := w.tracker.inFlight["guest "+g.VMID.SID()]; acting || w.busy(g.VMID) {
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

// mustLeave reports whether the node's shutdown waits for this guest to move away.
func (w *Worker) mustLeave(g Guest) bool {
	return w.view.Policy.Shutdown == ShutdownMigrate && (g.Local == "" || w.awaitsMove(g)) &&
		w.view.Resources[g.VMID] == pveconf.HAStarted && w.view.Statuses[g.VMID].State != StatusError
}
