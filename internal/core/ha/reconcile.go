package ha

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// decide evaluates every guest and returns the actions that are not already pending.
func (w *Worker) decide(now time.Duration) []Action {
	if !w.view.Quorate || !w.view.LeaseValid {
		at := now + w.p.NoQuorumPoll
		if end := w.since + w.p.TakeoverDelay; w.view.NodeMode.Shutdown != "" && now < end {
			at = min(at, end) // see MayLeave
		}
		return []Action{Wake{at}}
	}
	w.tracker.expire(now, w.p)
	o := outbox{actionTracker: w.tracker, now: now}
	w.wakeAtRearm(&o)
	if w.view.NodeMode.Shutdown != "" && !w.stalled && slices.ContainsFunc(w.view.Guests, func(g Guest) bool {
		return g.Local != "" && w.mustLeave(g)
	}) {
		o.wake(w.stallsAt())
	}
	mine := make(map[model.VMID]bool, len(w.view.Guests))
	for _, g := range w.inOrder() {
		mine[g.VMID] = true
		w.reconcile(&o, g)
	}
	for _, id := range slices.Sorted(maps.Keys(w.view.Processes)) {
		if !mine[id] && !w.busy(id) {
			w.act(&o, Discard{
				VMID: id, Reason: "its configuration is not on this node, and there is no incoming migration",
			})
		}
	}
	w.release(&o, mine)
	return o.actions()
}

// wakeAtRearm sets the timer for when a temporary disarming of HA ends.
func (w *Worker) wakeAtRearm(o *outbox) {
	for _, left := range []time.Duration{
		endsIn(w.view.Mode.Disarm, w.view.Mode.Until, w.view.Unix),
		endsIn(w.view.Request.Disarm, w.view.Request.Until, w.view.Unix),
	} {
		if left > 0 {
			o.wake(o.now + left)
		}
	}
}

// inOrder returns the guests in start order. Guests of equal order keep the view's order.
func (w *Worker) inOrder() []Guest {
	ordered := func(g Guest) bool { return w.view.Config[g.VMID].Order > 0 }
	if !slices.ContainsFunc(w.view.Guests, ordered) {
		return w.view.Guests
	}
	out := slices.Clone(w.view.Guests)
	slices.SortStableFunc(out, func(a, b Guest) int {
		return cmp.Compare(startOrder(w.view.Config[a.VMID]), startOrder(w.view.Config[b.VMID]))
	})
	return out
}

// release deletes the protection records of guests whose configuration was moved away manually. The new owner waits for
// that. A protection record states that a guest is registered with this node's guard (its self-fencing daemon), so that
// no other node may run it until this node's lease expires.
func (w *Worker) release(o *outbox, mine map[model.VMID]bool) {
	if w.view.Members == nil {
		return
	}
	var left []model.VMID
	for id, p := range w.view.Protected {
		if _, runs := w.view.Processes[id]; p.Node == w.self && !mine[id] && !runs && !w.busy(id) {
			left = append(left, id)
		}
	}
	slices.Sort(left)
	for _, id := range left {
		why := "its configuration is no longer on this node"
		w.act(o, ReleaseGuest{id, w.view.Protected[id].Revision, why, w.view.Config[id].Kind})
	}
}

// act issues an action on a guest, unless the action must wait or is already pending.
func (w *Worker) act(o *outbox, a Action) {
	id, _ := actionGuest(a)
	t := w.guests[id]
	if t.stale {
		return
	}
	if _, leaves := a.(Handover); o.now < t.notBefore && !(leaves && t.storageBackoff) {
		o.wake(t.notBefore)
		return
	}
	before := len(o.list)
	if o.add(a); len(o.list) == before {
		return
	}
	if _, start := a.(Start); start {
		t.attempts++
	}
	if t.streak.expired(o.now, w.p) {
		t.streak = failureStreak{}
	}
	w.guests[id] = t
}

// managed reports whether the guest is an HA resource and HA is armed for it.
func (w *Worker) managed(g Guest) bool {
	state, ha := w.view.Resources[g.VMID]
	return ha && state != pveconf.HAIgnored && !w.disarmed()
}

func (w *Worker) disarmed() bool {
	return w.view.Mode.At(w.view.Unix) != Armed || w.view.Request.DisarmAt(w.view.Unix) != Armed
}

// reconcile takes one step towards a local guest's requested state.
func (w *Worker) reconcile(o *outbox, g Guest) {
	prot := w.view.Protected[g.VMID]
	if in, ok := w.view.Intents[g.VMID]; ok && w.managed(g) {
		w.reportMigration(o, g, in)
	}
	if w.busy(g.VMID) {
		return
	}
	if !w.managed(g) {
		if prot.Node == w.self || prot.Revision == 0 && w.view.Processes[g.VMID].Guarded {
			// also if the record is already deleted but the guard did not respond
			w.act(o, ReleaseGuest{g.VMID, prot.Revision, w.whyUnmanaged(), g.Kind})
		}
		return
	}
	state, shutdown := w.view.Resources[g.VMID], w.view.NodeMode.Shutdown
	switch {
	case shutdown == AgentRestart:
		return // the guests keep running, and the restarted agent adopts them
	case shutdown != "" && !w.mustLeave(g) && !w.mustMove(g.VMID):
		w.stopForShutdown(o, g, string(shutdown))
		return
	}
	w.trackPermitWait(o, g, state)
	w.report(o, g, state)
	if a := w.nextAction(o, g, state, prot); a != nil {
		w.act(o, a)
	} else if w.guests[g.VMID].postponed && w.runs(g.VMID) == (state == pveconf.HAStarted) {
		w.change(g.VMID, func(t *guestState) { t.message, t.postponed = "", false }) // the action is no longer needed
		o.wake(o.now + w.p.Retry)
	}
}

func (w *Worker) whyUnmanaged() string {
	if w.disarmed() {
		return "HA is disarmed"
	}
	return "the guest is not an HA resource"
}

// stopForShutdown stops a guest of a node that is going down, once the guests outside HA have stopped. The status
// record is kept, because it determines what happens after the boot or on another node.
func (w *Worker) stopForShutdown(o *outbox, g Guest, kind string) {
	if _, runs := w.view.Processes[g.VMID]; runs && !w.view.OthersRun && w.view.Statuses[g.VMID].State != StatusError {
		w.act(o, Stop{VMID: g.VMID, Kind: g.Kind, Reason: "the node is going down (" + kind + ")"})
	}
}

// nextAction returns the next action for a local HA resource, or nil. A guest is tied if a local disk or device keeps
// it from running on any other node; it then needs no self-fencing.
func (w *Worker) nextAction(o *outbox, g Guest, state pveconf.HAState, prot Protected) Action {
	p, runs := w.view.Processes[g.VMID]
	st := w.view.Statuses[g.VMID]
	switch {
	case runs && p.State == ProcessIncoming:
		return Discard{g.VMID, true, "the process is waiting for a migration that is no longer in progress"}
	case g.tied() && (prot.Node == w.self || prot.Revision == 0 && p.Guarded):
		return ReleaseGuest{g.VMID, prot.Revision, "the guest is tied to this node because " + g.Local, g.Kind}
	case !g.tied() && prot.Node != w.self && w.protectedElsewhere(prot):
		return nil // the other node's worker must release it first
	case !g.tied() && prot.Node != w.self && p.Unfenceable == "":
		return RegisterGuest{g.VMID, w.self, prot.Revision, g.Revision, false, "the guest is an HA resource", g.Kind}
	case !g.tied() && prot.Node == w.self && runs && !p.Guarded:
		why := "the guest is recorded as guarded, but the guard does not have it"
		return RegisterGuest{g.VMID, w.self, prot.Revision, g.Revision, true, why, g.Kind}
	case w.blockedByError(st, state):
		return nil // until the user disables it
	case w.mustMove(g.VMID) && (state == pveconf.HAStarted || !runs):
		return w.nextMoveStep(o, g, st, prot, runs)
	case state == pveconf.HAStarted && !runs:
		return w.start(o, g, st)
	case state != pveconf.HAStarted && runs:
		return w.stop(g, state)
	case runs && p.Fault != "" && slices.Contains(w.view.Config[g.VMID].ResetOn, p.Fault):
		return Reset{g.VMID, g.Kind, "the guest's health state is " + string(p.Fault)}
	}
	return nil
}

// protectedElsewhere reports whether another member may still run the guest under its guard, because the configuration
// was moved manually.
func (w *Worker) protectedElsewhere(prot Protected) bool {
	_, member := w.view.Members[prot.Node]
	_, fenced := w.view.Fenced[prot.Node]
	return member && !fenced
}

// blockedByError reports whether the resource is in the error state and not disabled.
func (w *Worker) blockedByError(st StatusRecord, state pveconf.HAState) bool {
	return st.State == StatusError && w.limitsAttempts() && state != pveconf.HADisabled
}

// limitsAttempts reports whether start attempts are limited. Without a Config, the worker retries forever and the error
// state is only informative.
func (w *Worker) limitsAttempts() bool { return w.view.Config != nil }

// mustMove reports whether the status asks this node to migrate or relocate the guest.
func (w *Worker) mustMove(id model.VMID) bool {
	st := w.view.Statuses[id]
	return st.moving() && st.Node == w.self && st.Target != w.self && (!st.IfStopped || !w.runs(id))
}

// nextMoveStep returns the next step of a migration or relocation that the manager has requested. A relocation is a
// Stop followed by a Handover, which reassigns the stopped guest to the target.
func (w *Worker) nextMoveStep(o *outbox, g Guest, st StatusRecord, prot Protected, runs bool) Action {
	t := w.guests[g.VMID]
	to, member := w.view.Members[st.Target]
	switch {
	case t.moveError != "" && t.moveRevision == st.Revision:
		return nil // report writes the failure to the status
	case !member, !runs && w.writesInFlight(o, g, t):
		return nil
	case runs && (st.State == StatusMigrate || g.Kind == KindContainer && g.needsLocal()):
		return Migrate{g.VMID, g.Kind, st.Target, st.Revision, st.Reason, g.Local != ""}
	case runs:
		return Stop{
			VMID: g.VMID, Kind: g.Kind, Hard: w.lostDisks(g), Target: st.Target, StatusRevision: st.Revision,
			Reason: "relocating to " + st.Target + ": " + st.Reason,
		}
	default:
		return Handover{
			VMID: g.VMID, Kind: g.Kind, From: w.self, To: st.Target, ConfigRevision: g.Revision,
			ProtectedRevision: prot.Revision,
			StatusRevision:    st.Revision, ToRevision: to, Protected: prot.Node == w.self, Reason: st.Reason,
			WithDisks: g.needsLocal(),
		}
	}
}

// stop returns the action that stops a guest, with the timeout of the user's stop command if there is one.
func (w *Worker) stop(g Guest, state pveconf.HAState) Action {
	a := Stop{VMID: g.VMID, Kind: g.Kind, Reason: "the requested state is " + string(state)}
	if c, ok := w.view.Commands[g.VMID]; ok && c.Kind == CommandStop {
		a.Timeout = time.Duration(c.TimeoutSeconds) * time.Second
		a.Hard = c.TimeoutSeconds == 0
	}
	return a
}

// start returns the action that starts a guest, or nil if the start must wait.
func (w *Worker) start(o *outbox, g Guest, st StatusRecord) Action {
	if !w.mayStart(o, g, st) {
		return nil
	}
	t := w.guests[g.VMID]
	if w.writesInFlight(o, g, t) {
		return nil
	}
	return Start{
		VMID: g.VMID, Kind: g.Kind, Attempt: t.attempts + 1, FenceMarkers: w.fenceMarkers(), Reason: startReason(t),
	}
}

// writesInFlight reports whether writes of the guest's exited process may still be in flight.
func (w *Worker) writesInFlight(o *outbox, g Guest, t guestState) bool {
	until := t.exitedAt + w.p.InFlight
	if !t.hasExited || g.needsLocal() || o.now >= until {
		return false
	}
	o.wake(until)
	return true
}

func (w *Worker) mayStart(o *outbox, g Guest, st StatusRecord) bool {
	t := w.guests[g.VMID]
	conf, limited := w.view.Config[g.VMID]
	switch {
	case limited && (t.unreported > 0 || w.failuresPending(g, st)):
		return false // the status does not include the last failure yet
	case limited && st.Node == w.self && st.State == StatusStarting && st.Failures > conf.MaxRestart:
		return false // the attempts on this node are used up; the manager relocates the guest or gives up
	case st.Node == w.self && st.Hold != "":
		return false
	case w.awaitsPermit(o, t):
		return false
	}
	return w.dependencies(o, g) == "" || w.dependencyTimedOut(o, g)
}

// dependencyTimedOut reports whether the guest has waited too long for its dependencies, which may be cyclic.
func (w *Worker) dependencyTimedOut(o *outbox, g Guest) bool {
	t := w.guests[g.VMID]
	if !t.dependencyWait {
		t.dependencyWait, t.dependencyWaitAt = true, o.now
		w.guests[g.VMID] = t
	}
	until := t.dependencyWaitAt + w.p.DependencyTimeout
	if o.now < until {
		o.wake(until)
		return false
	}
	return true
}

// failuresPending reports whether a status with more failures is being written.
func (w *Worker) failuresPending(g Guest, st StatusRecord) bool {
	a, ok := w.tracker.pending(SetStatus{VMID: g.VMID, Kind: g.Kind}.Key()).(SetStatus)
	return ok && a.Status.Failures > st.Failures
}

// trackPermitWait records since when a stopped guest has waited for the manager to permit its start, or to act on a
// user's command.
func (w *Worker) trackPermitWait(o *outbox, g Guest, state pveconf.HAState) {
	t := w.guests[g.VMID]
	st := w.view.Statuses[g.VMID]
	_, runs := w.view.Processes[g.VMID]
	waits := state == pveconf.HAStarted && !runs &&
		(w.view.AwaitManager && needsPermit(st, w.self) || w.moveRequested(g.VMID))
	if waits && !t.permitWait {
		t.permitWaitAt = o.now
	}
	t.permitWait = waits
	w.guests[g.VMID] = t
}

// moveRequested reports whether a user's command to move the guest is waiting for the manager. If the guest started
// here first, it would only be stopped again.
func (w *Worker) moveRequested(id model.VMID) bool {
	c, ok := w.view.Commands[id]
	return ok && (c.Kind == CommandMigrate || c.Kind == CommandRelocate) && c.Target != w.self
}

// awaitsPermit reports whether the guest is still waiting for the manager. After Params.PermitTimeout, it starts
// anyway.
func (w *Worker) awaitsPermit(o *outbox, t guestState) bool {
	if !t.permitWait || o.now-t.permitWaitAt >= w.p.PermitTimeout {
		return false
	}
	o.wake(t.permitWaitAt + w.p.PermitTimeout)
	return true
}

// dependencies returns what the guest is waiting for before it starts, or "".
func (w *Worker) dependencies(o *outbox, g Guest) string {
	for _, dep := range w.view.Config[g.VMID].After {
		if w.view.Resources[dep.VMID] != pveconf.HAStarted || dep.VMID == g.VMID {
			continue // it will never start, so do not wait for it
		}
		st := w.view.Statuses[dep.VMID]
		name := sid(w.view.Config[dep.VMID].Kind, dep.VMID)
		if st.State != StatusStarted && st.State != StatusMigrate {
			delete(w.seen, dep.VMID)
			return "waiting for " + name + " to start"
		}
		since, ok := w.seen[dep.VMID]
		if !ok {
			since = o.now
			w.seen[dep.VMID] = since
		}
		switch {
		case dep.WaitForAgent && !st.Ready:
			return "waiting for the guest agent of " + name
		case o.now < since+dep.Delay:
			o.wake(since + dep.Delay)
			return "waiting for " + name + " to have been running for " + dep.Delay.String()
		}
	}
	return ""
}

func startReason(t guestState) string {
	if t.message != "" {
		return t.message
	}
	return "the requested state is started"
}

// fenceMarkers returns a fence marker (a file on shared storage that tells a node to fence itself, like SBD's poison
// pill) for every fenced node, because a frozen QEMU on any of them may hold the image lock. A node that has registered
// again has no such process, and ignores a marker with its current epoch (a counter that rises each time the node is
// fenced).
func (w *Worker) fenceMarkers() []FenceMarker {
	var out []FenceMarker
	for _, node := range slices.Sorted(maps.Keys(w.view.Fenced)) {
		if node != w.self {
			out = append(out, FenceMarker{node, w.view.Fenced[node]})
		}
	}
	return out
}
