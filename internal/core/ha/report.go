package ha

import "sauh.dev/sauh/internal/core/pveconf"

// report writes the guest's current state and counters to its status. A move that the manager has requested stays in
// the status until it has completed or failed.
func (w *Worker) report(o *outbox, g Guest, state pveconf.HAState) {
	t, old := w.guests[g.VMID], w.view.Statuses[g.VMID]
	if t.stale || w.blockedByError(old, state) || old.Revision == 0 && w.awaitsPermit(o, t) {
		return // the manager writes the first status
	}
	runs := w.runs(g.VMID)
	if runs && w.registering(g, t) {
		return
	}
	if w.mustMove(g.VMID) && (state == pveconf.HAStarted || !runs) {
		if why := w.moveFailure(t, old); why != "" {
			w.write(o, g, w.failedMoveStatus(t, old, why, runs, state))
		}
		return
	}
	st := w.desiredStatus(o, g, old, state, runs)
	w.write(o, g, st)
}

// registering reports whether the guest's registration with the guard (the node's self-fencing daemon) is under way.
// Until it is committed, no other node may recover the guest after the lease expires, so the status must not say
// `started` yet. If the registration fails or must wait, the status says why.
func (w *Worker) registering(g Guest, t guestState) bool {
	// The protection record names the node with whose guard the guest is registered.
	prot := w.view.Protected[g.VMID]
	return !g.tied() && prot.Node != w.self && !w.protectedElsewhere(prot) && t.message == "" &&
		w.view.Processes[g.VMID].Unfenceable == ""
}

// moveFailure returns why the move that the status requests has failed, or "".
func (w *Worker) moveFailure(t guestState, old StatusRecord) string {
	_, member := w.view.Members[old.Target]
	switch {
	case t.moveError != "" && t.moveRevision == old.Revision:
		return t.moveError
	case !member && w.view.Members != nil:
		return old.Target + " is not a cluster member"
	case t.stops >= w.p.StopTries && old.State == StatusRelocate:
		return "the guest could not be stopped: " + t.message
	}
	return ""
}

// failedMoveStatus returns the status of a guest that stays here because its move failed.
func (w *Worker) failedMoveStatus(t guestState, old StatusRecord, why string, runs bool, state pveconf.HAState) Status {
	st := old.Status
	st.Target, st.Reason, st.Refused = "", why, nil
	if t.refused && t.moveRevision == old.Revision {
		st.Refused = old.Refused.with(old.Target, why)
		st.Reason = "the guest stays on " + w.self + ": " + st.Refused.String()
	}
	st.MoveFailures++
	st.State = guestState{}.status(state == pveconf.HAStarted, runs)
	return st
}

// desiredStatus returns the status that the guest should have.
func (w *Worker) desiredStatus(o *outbox, g Guest, old StatusRecord, state pveconf.HAState, runs bool) Status {
	t := w.guests[g.VMID]
	wanted := state == pveconf.HAStarted
	st := old.Status
	if st.Node != w.self {
		st.Failures, st.MoveFailures, st.Hold, st.Refused = 0, 0, "", nil // the guest has just arrived
	}
	if old.moving() || st.Home == w.self {
		st.Home = unlessSelf(st.Home, w.self)
	}
	st.Node, st.Target = w.self, ""
	st.Failures += t.unreported
	st.State = w.statusState(o, t, st, wanted, runs)
	switch {
	case !wanted:
		st.Failures, st.Tried, st.MoveFailures, st.Hold, st.Refused = 0, nil, 0, "", nil
	case runs:
		st.Failures, st.Tried, st.Hold = 0, nil, ""
	}
	st.Ready = runs && (st.Ready || w.view.Processes[g.VMID].AgentReady) && wanted
	st.Reason = w.reason(o, g, t, st, old)
	if st.State == StatusStopping && state == pveconf.HAStopped && w.limitsAttempts() && t.stops >= w.p.StopTries {
		st.State, st.Reason = StatusError, t.message
	}
	return st
}

func unlessSelf(node, self string) string {
	if node == self {
		return ""
	}
	return node
}

// statusState returns the State field of the guest's status.
func (w *Worker) statusState(o *outbox, t guestState, st Status, wanted, runs bool) StatusState {
	if w.view.Config != nil {
		t.err = false // failures are counted, and the manager decides when to give up
	}
	if wanted && !runs && (st.Hold != "" || w.awaitsPermit(o, t)) {
		return StatusStopped
	}
	return t.status(wanted, runs)
}

// reason returns the Reason field of the guest's status.
func (w *Worker) reason(o *outbox, g Guest, t guestState, st Status, old StatusRecord) string {
	switch {
	case w.keepsReason(g, st, old):
		return old.Reason
	case t.message != "":
		return t.message
	case st.Hold != "":
		return st.Hold
	case g.tied():
		return "not protected by HA: " + g.WhyTied()
	case w.view.Protected[g.VMID].Node != w.self && w.protectedElsewhere(w.view.Protected[g.VMID]):
		return "waiting for " + w.view.Protected[g.VMID].Node + " to release the guest"
	case st.State == StatusStarting:
		if why := w.dependencies(o, g); why != "" {
			return why
		}
		if old.Failures > 0 && old.Node == w.self || old.State == StatusStarting && old.Node == w.self {
			return old.Reason
		}
	case st.State == StatusStarted && old.Node == w.self && old.MoveFailures > 0 &&
		(old.State == StatusStarted || old.State == StatusStarting):
		return old.Reason // why the move failed
	}
	if why := w.view.Processes[g.VMID].Unfenceable; why != "" {
		return "fencing cannot stop all writes, because " + why + ": " + UnfenceableRemedy
	}
	return ""
}

// status returns the guest's state, given whether it should run and whether it does.
func (t guestState) status(wanted, runs bool) StatusState {
	switch {
	case wanted && runs:
		return StatusStarted
	case t.err:
		return StatusError
	case wanted:
		return StatusStarting
	case runs:
		return StatusStopping
	default:
		return StatusStopped
	}
}

// reportMigration shows a migration that the manager did not request.
func (w *Worker) reportMigration(o *outbox, g Guest, in Intent) {
	old := w.view.Statuses[g.VMID]
	if old.moving() || old.State == StatusError && w.limitsAttempts() {
		return
	}
	st := old.Status
	st.State, st.Node, st.Reason = StatusMigrate, w.self, "from "+in.Source+" to "+in.Target
	w.write(o, g, st)
}

// write issues a status update if needed. It consumes a user's stop command once the guest is stopped or in the error
// state.
func (w *Worker) write(o *outbox, g Guest, st Status) {
	old := w.view.Statuses[g.VMID]
	var command int64
	if c, ok := w.view.Commands[g.VMID]; ok && c.Kind == CommandStop &&
		(st.State == StatusStopped || st.State == StatusError) {
		command = c.Revision
	}
	if old.Equivalent(st) && command == 0 {
		return
	}
	before := len(o.list)
	o.add(SetStatus{
		VMID: g.VMID, Kind: g.Kind, IfRevision: old.Revision, Command: command,
		Status: st.after(old.Status, w.self, w.view.Unix),
	})
	if len(o.list) > before {
		w.change(g.VMID, func(t *guestState) { t.reporting = t.unreported })
	}
}
