package ha

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

// services makes the manager's decisions for HA resources other than recovery: user commands, failed starts, affinity
// rules, admission (permission to start) and balancing. The manager requests a move by writing the guest's status, and
// the worker on the guest's node executes it: by live migration, or by relocation (stop here, start on the target).
func (d *decision) services() {
	// Forget the guests that were returned to a node in maintenance mode, once that maintenance is over.
	maps.DeleteFunc(d.returnedToMaintenanceNode, func(_ model.VMID, node string) bool {
		return !d.nodes[node].onlyInMaintenance()
	})
	var starts []*Guest
	reevaluatePlacement := d.view.Rules != nil
	for i := range d.view.Guests {
		g := &d.view.Guests[i]
		n := d.nodes[g.Node]
		if n == nil || !d.isHA(g.VMID) || d.statusPending(*g) {
			continue
		}
		st := d.view.Statuses[g.VMID]
		reevaluatePlacement = reevaluatePlacement || n.drainReason != "" || st.Home != ""
		if d.service(n, g, st) {
			starts = append(starts, g)
		}
	}
	d.dropStrayCommands()
	if len(starts) == 0 && !reevaluatePlacement && !d.view.Policy.Rebalance || !d.membersReady() {
		return
	}
	moves := make(map[string]place.Move)
	if reevaluatePlacement {
		for _, m := range d.placement().planner.Evaluate() {
			moves[m.SID] = m
		}
	}
	d.permitStarts(starts, moves)
	for _, sid := range slices.Sorted(maps.Keys(moves)) {
		d.requestMove(moves[sid])
	}
	d.rebalance()
}

// membersReady reports whether all members are online, or the new manager has waited long enough for those that booted
// with it. Guests placed earlier would have to be moved again.
func (d *decision) membersReady() bool {
	if d.now-d.activeSince >= d.p.Suspect {
		return true
	}
	for _, n := range d.nodes {
		if n.Name != d.self && !n.online(d.p) {
			d.out.wake(d.activeSince + d.p.Suspect)
			return false
		}
	}
	return true
}

// service decides about one guest, and reports whether it is waiting for permission to start. View.Intents holds the
// records of the migrations in progress.
func (d *decision) service(n *node, g *Guest, st StatusRecord) (waits bool) {
	_, migrating := d.view.Intents[g.VMID]
	state := d.view.Resources[g.VMID]
	switch {
	case n.disarm != Armed:
		d.markDisarmed(g, st, n.disarm)
	case n.frozen != "":
		d.markFrozen(g, st, n.frozen)
	case st.State == StatusError:
		d.handleError(n, g, st, state)
	case !n.online(d.p) || migrating:
	case st.moving() && st.Node == g.Node:
		d.checkTarget(g, st)
	case d.command(g, st):
	case state != pveconf.HAStarted:
	case len(n.lostStorages(g)) > 0: // checked before failed starts, which the loss may have caused
		d.evacuate(n, g, st)
	case d.startsExhausted(g, st):
		d.relocateFailed(g, st)
	default:
		return d.startsNeedPermit() && needsPermit(st, g.Node)
	}
	return false
}

func (d *decision) startsNeedPermit() bool { return AwaitsManager(d.view.Policy, d.view.Rules) }

// needsPermit reports whether, by its status, the guest is not running and has not been permitted to start. Status.Hold
// is the manager's reason for withholding that permission.
func needsPermit(st StatusRecord, node string) bool {
	switch st.State {
	case "", StatusStopped, StatusStopping, StatusIgnored:
		return true
	default:
		return st.Hold != "" && st.Node == node
	}
}

// markDisarmed refuses the guest's command and marks the guest as disarmed.
func (d *decision) markDisarmed(g *Guest, st StatusRecord, how Disarm) {
	d.rejectCommand(g, "HA is disarmed")
	switch {
	case st.State == StatusError:
	case how == DisarmIgnore:
		d.setInfoStatus(g, st, StatusIgnored, "HA is disarmed; the guest is treated as not HA-managed")
	default:
		d.setInfoStatus(g, st, StatusFreeze, "HA is disarmed; the guest is left in its current state")
	}
}

func (d *decision) markFrozen(g *Guest, st StatusRecord, why string) {
	if st.State != StatusError {
		d.setInfoStatus(g, st, StatusFreeze, why)
	}
}

// setInfoStatus writes a status that only informs the user, and keeps the counters.
func (d *decision) setInfoStatus(g *Guest, st StatusRecord, to StatusState, why string) {
	next := st.Status
	next.State, next.Node, next.Target, next.Reason = to, g.Node, "", why
	if d.infoWrites < maxInfoWrites && !st.Equivalent(next) {
		d.infoWrites++
		d.setStatus(*g, next, 0)
	}
}

// maxInfoWrites limits the informative statuses that one evaluation writes. The next evaluation writes the rest.
const maxInfoWrites = 256

// handleError handles a guest in the error state, which only disabling it ends. The owner's worker does that if its
// node is online, and the manager otherwise.
func (d *decision) handleError(n *node, g *Guest, st StatusRecord, state pveconf.HAState) {
	d.rejectCommand(g, "the HA resource is in the error state; disable it first")
	if state == pveconf.HADisabled && !n.online(d.p) {
		d.setStatus(*g, Status{State: StatusStopped, Node: g.Node, Reason: "disabled after an error", Log: st.Log}, 0)
	}
}

// rejectCommand rejects the guest's command, if there is one.
func (d *decision) rejectCommand(g *Guest, why string) {
	if c, ok := d.view.Commands[g.VMID]; ok && c.Kind != CommandStop {
		d.out.add(DropCommand{VMID: g.VMID, Kind: g.Kind, Revision: c.Revision, Reason: why})
	}
}

// dropStrayCommands drops the commands for guests that are not HA resources.
func (d *decision) dropStrayCommands() {
	for _, id := range slices.Sorted(maps.Keys(d.view.Commands)) {
		if !d.isHA(id) {
			c := d.view.Commands[id]
			d.out.add(DropCommand{
				VMID: id, Kind: c.ResourceKind, Revision: c.Revision, Reason: "the guest is not an HA resource",
			})
		}
	}
}

// checkTarget cancels a move whose target is no longer eligible. A target in maintenance mode stays eligible if the
// guest is returning to it (Status.Home) after failed starts elsewhere.
func (d *decision) checkTarget(g *Guest, st StatusRecord) {
	to := d.nodes[st.Target]
	why := ""
	switch {
	case st.Target == g.Node:
		return // it has arrived, and the worker there will report that
	case to == nil:
		why = st.Target + " is no longer a cluster member"
	case !to.online(d.p):
		why = st.Target + " is not online"
	case to.ineligibleReason != "" && !(st.Target == st.Home && len(st.Tried) > 0 && to.onlyInMaintenance()):
		why = to.ineligibleReason
	case len(to.lostStorages(g)) > 0:
		why = to.describeLoss(g)
	default:
		why = to.whyStorageUnverified(g)
	}
	if why == "" {
		d.wakeIn(d.p.Suspect - to.sinceRenewal)
		return
	}
	next := st.Status
	next.State, next.Target, next.Reason = StatusStarting, "", "the guest stays on "+g.Node+": "+why
	next.MoveFailures, next.Refused = next.MoveFailures+1, nil
	// the relocation after a failed start did not happen, so it does not count
	if k := len(next.Tried) - 1; k >= 0 && next.Tried[k] == g.Node {
		next.Tried = slices.Clone(next.Tried[:k])
	}
	if d.view.Resources[g.VMID] != pveconf.HAStarted {
		next.State = StatusStopped
	}
	d.setStatus(*g, next, 0)
}

// command executes a user's command, and reports whether there was one.
func (d *decision) command(g *Guest, st StatusRecord) bool {
	c, ok := d.view.Commands[g.VMID]
	if !ok || c.Kind == CommandStop {
		return false // the worker handles stop commands
	}
	refusal, partners := d.refusal(g, c)
	if refusal != "" {
		d.rejectCommand(g, refusal)
		return true
	}
	next := st.Status
	next.State, next.Node, next.Target, next.Reason = StatusMigrate, g.Node, c.Target, "requested by a user"
	// The status may be outdated, so migrate is used even if it says stopped. If the guest really is stopped, the
	// worker only reassigns its configuration to the target.
	if c.Kind == CommandRelocate || !g.canLiveMigrate() {
		next.State = StatusRelocate
	}
	if next.Home == c.Target {
		next.Home = ""
	}
	next.MoveFailures, next.Failures, next.Tried, next.Refused, next.IfStopped = 0, 0, nil, nil, false
	d.setStatus(*g, next, c.Revision)
	d.placement().planner.Move(g.SID(), c.Target)
	d.movePartners(g, partners, c.Target)
	return true
}

// refusal returns why a command cannot be executed, or else the guests that an affinity rule moves along with g.
func (d *decision) refusal(g *Guest, c CommandRecord) (string, []string) {
	to := d.nodes[c.Target]
	switch {
	case c.Kind != CommandMigrate && c.Kind != CommandRelocate:
		return fmt.Sprintf("command %q is not supported by this version", c.Kind), nil
	case c.Target == g.Node:
		return "the guest is on " + c.Target + " already", nil
	case to == nil:
		return c.Target + " is not a cluster member", nil
	case !to.online(d.p):
		return c.Target + " is not online", nil
	case to.ineligibleReason != "":
		return to.ineligibleReason, nil
	case !g.movable():
		return g.WhyTied(), nil // names the local disk or device that ties the guest to its node
	case !g.movesTo(c.Target):
		return c.Target + " has no current replica of the guest's local disks; choose " +
			strings.Join(g.ReplicaNodes, " or "), nil
	case g.Lock != "":
		return "the guest configuration is locked (" + g.Lock + ")", nil
	}
	refusal, partners := d.placement().planner.Check(g.SID(), c.Target)
	if refusal != "" {
		return refusal, partners
	}
	if why := cmp.Or(to.whyStorageUnverified(g), d.whyPartnerStorageUnverified(to, g)); why != "" {
		return why + "; retry shortly, or check the storage on " + c.Target, nil
	}
	if why := d.whyRuleUndoesMove(g, c.Target, partners); why != "" {
		return why, nil
	}
	return "", partners
}

// movePartners moves the guests that a rule keeps together with g.
func (d *decision) movePartners(g *Guest, partners []string, target string) {
	for _, sid := range partners {
		o := d.placement().guests[sid]
		if o == nil || o.Node == target || !o.movesTo(target) || !d.isHA(o.VMID) || d.statusPending(*o) {
			continue
		}
		st := d.view.Statuses[o.VMID]
		if _, migrating := d.view.Intents[o.VMID]; migrating || st.moving() && st.Node == o.Node ||
			st.State == StatusError {
			continue
		}
		d.orderMove(o, st, target, "following "+g.SID()+" because of an affinity rule")
	}
}

// moveState returns StatusMigrate for a running guest that can migrate live, and StatusRelocate otherwise.
func (d *decision) moveState(g *Guest, st StatusRecord) StatusState {
	if !g.canLiveMigrate() || st.State != StatusStarted {
		return StatusRelocate
	}
	return StatusMigrate
}

// orderMove asks the worker on the guest's node to move it to target. If that node is being drained for maintenance or
// shutdown, it is recorded as Status.Home, so that the guest returns later.
func (d *decision) orderMove(g *Guest, st StatusRecord, target, why string) {
	next := st.Status
	next.State, next.Node, next.Target, next.Reason = d.moveState(g, st), g.Node, target, why
	if n := d.nodes[g.Node]; n != nil && n.drainReason != "" && n.Health.NetworkDown == "" && next.Home == "" {
		next.Home = g.Node
	}
	if next.Home == target {
		next.Home = ""
	}
	d.setStatus(*g, next, 0)
	d.moves[g.Node]++
	d.moves[target]++
	attempts := d.moveAttempts[g.VMID]
	if attempts.node != g.Node || d.now-attempts.at > 10*d.p.MoveBackoffMax {
		attempts = moveAttempts{node: g.Node}
	}
	d.moveAttempts[g.VMID] = moveAttempts{g.Node, attempts.times + 1, d.now}
	d.placement().planner.Move(g.SID(), target)
}

// startsExhausted reports whether the worker has used up the guest's start attempts on this node.
func (d *decision) startsExhausted(g *Guest, st StatusRecord) bool {
	conf, limited := d.view.Config[g.VMID]
	return limited && st.Node == g.Node && st.State == StatusStarting && st.Failures > conf.MaxRestart
}

// relocateFailed finds the next node for a guest that failed to start, or puts it in the error state.
func (d *decision) relocateFailed(g *Guest, st StatusRecord) {
	conf := d.view.Config[g.VMID]
	next := st.Status
	next.Tried = append(slices.Clone(st.Tried), g.Node)
	next.Failures = 0
	if len(next.Tried) > conf.MaxRelocate {
		if d.returnToMaintenanceNode(g, next) {
			return
		}
		next.State, next.Target = StatusError, ""
		next.Reason = "failed to start on " + strings.Join(slices.Compact(slices.Clone(next.Tried)), ", ") +
			"; last error: " + st.Reason
		d.setStatus(*g, next, 0)
		return
	}
	to := ""
	if !g.needsLocal() && g.Lock == "" {
		skip := slices.Clone(next.Tried)
		for _, name := range d.names {
			if d.whyPartnerStorageUnverified(d.nodes[name], g) != "" {
				skip = append(skip, name)
			}
		}
		to, _ = d.placement().choose(*g, place.Request{Prefer: place.Next, Tried: skip})
		if to == "" || to == g.Node {
			unverifiedTarget, _ := d.placement().find(*g, place.Request{Prefer: place.Next, Tried: next.Tried})
			if unverifiedTarget != "" && unverifiedTarget != g.Node {
				// a target exists but has yet to verify its storage access; waiting uses up no relocation
				next.Tried = st.Tried
			}
		}
	}
	if to == "" || to == g.Node {
		if d.returnToMaintenanceNode(g, next) {
			return
		}
		next.State, next.Target, next.Reason = StatusStarting, "",
			"no other node left to try, retrying on this node; last error: "+st.Reason
		d.setStatus(*g, next, 0)
		return
	}
	_, partners := d.placement().planner.Check(g.SID(), to)
	next.State, next.Target, next.Reason = StatusRelocate, to, "failed to start on "+g.Node+": "+st.Reason
	d.setStatus(*g, next, 0)
	d.movePartners(g, partners, to)
}

// backingOff reports whether the guest's next move must wait, because the last one failed or its worker ignored it.
func (d *decision) backingOff(g *Guest, st StatusRecord) bool {
	var until time.Duration
	if attempts := d.moveAttempts[g.VMID]; attempts.node == g.Node {
		until = attempts.at + backoff(d.p.MoveBackoff, d.p.MoveBackoffMax, attempts.times)
	}
	if n := st.MoveFailures; n > 0 {
		w, ok := d.waits[g.VMID]
		if !ok || w.revision != int64(n) {
			w = wait{int64(n), d.now}
			d.waits[g.VMID] = w
		}
		until = max(until, w.since+backoff(d.p.MoveBackoff, d.p.MoveBackoffMax, n))
	}
	if d.now >= until {
		return false
	}
	d.out.wake(until)
	return true
}

// isOptionalMove reports whether a move is only an improvement, and no rule forces the guest off its node.
func (d *decision) isOptionalMove(m place.Move) bool {
	refusal, partners := d.placement().planner.Check(m.SID, m.From)
	return refusal == "" && len(partners) == 0
}

// partnerMoving reports whether a guest related to this one by a resource affinity rule was moving when the evaluation
// began. The right node is known only after that guest has arrived; deciding earlier would make guests chase each
// other.
func (d *decision) partnerMoving(sid string) bool {
	if len(d.moving) == 0 {
		return false
	}
	guestRules := d.view.Rules.Of(sid)
	if guestRules == nil {
		return false
	}
	if d.anyMoving(guestRules.Together) {
		return true
	}
	for _, a := range guestRules.Apart {
		if d.moving[a.SID] {
			return true
		}
		if r := d.view.Rules.Of(a.SID); r != nil && d.anyMoving(r.Together) {
			return true
		}
	}
	return false
}

func (d *decision) anyMoving(sids []string) bool {
	return slices.ContainsFunc(sids, func(sid string) bool { return d.moving[sid] })
}

// countMoves counts the moves in progress.
func (d *decision) countMoves() {
	d.moves, d.moving = make(map[string]int), make(map[string]bool)
	for i := range d.view.Guests {
		g := &d.view.Guests[i]
		if to := d.target(*g, d.view.Statuses[g.VMID]); to != "" && to != g.Node {
			d.moves[g.Node]++
			d.moves[to]++
			d.moving[g.SID()] = true
		}
	}
}

func (d *decision) atMoveLimit(node string) bool {
	return d.p.MovesPerNode > 0 && d.moves[node] >= d.p.MovesPerNode
}

// maxAdmissions limits the failure tolerance checks of one evaluation, in units of [place.Planner.Work]. It is about
// 0.2 s in a large cluster, so that a failover is not delayed. The last admission may exceed it.
const maxAdmissions = place.DefaultBudget / 5

// permitStarts decides whether and where each waiting guest starts. A guest that a rule places elsewhere is relocated
// first. Previously refused guests are evaluated last, so that they do not hold up the others.
func (d *decision) permitStarts(starts []*Guest, moves map[string]place.Move) {
	slices.SortStableFunc(starts, func(a, b *Guest) int {
		return cmp.Or(cmp.Compare(d.refusedAt(a), d.refusedAt(b)), d.byOrder(*a, *b), cmp.Compare(a.VMID, b.VMID))
	})
	for _, g := range starts {
		st := d.view.Statuses[g.VMID]
		if st.Hold != "" && d.refusedRecently(g) {
			continue
		}
		if d.place != nil && d.place.planner.Work() >= maxAdmissions {
			d.deferStart(g, st)
			continue
		}
		m := moves[g.SID()]
		delete(moves, g.SID())
		if d.admitsSequentially() {
			m = d.startPlacement(g, st)
		}
		if m.To != "" && d.partnerMoving(m.SID) {
			continue // their arrival triggers another evaluation
		}
		d.permitStart(g, st, m)
	}
}

// refusedAt returns when the guest's start was refused, or 0.
func (d *decision) refusedAt(g *Guest) time.Duration {
	if d.view.Statuses[g.VMID].Hold == "" {
		return 0
	}
	return d.waits[g.VMID].since
}

// refusedRecently reports whether the guest's start was refused too recently to evaluate it again.
func (d *decision) refusedRecently(g *Guest) bool {
	w, ok := d.waits[g.VMID]
	if !ok || d.now-w.since >= d.p.PermitTimeout {
		return false
	}
	d.out.wake(w.since + d.p.PermitTimeout)
	return true
}

// deferStart defers a guest to the next evaluation. It sets Status.Hold, because the worker would otherwise time out
// and start the guest.
func (d *decision) deferStart(g *Guest, st StatusRecord) {
	d.wakeIn(d.p.Poll)
	if st.Hold != "" || d.view.Policy.WarnOnly {
		return
	}
	next := st.Status
	next.Node, next.Target, next.State, next.Hold = g.Node, "", StatusStopped,
		"waiting for other guests to be admitted first"
	next.Reason = next.Hold
	d.setStatus(*g, next, 0)
}

// startPlacement returns where a guest that is not admitted yet should start. To is "" for its own node.
func (d *decision) startPlacement(g *Guest, st StatusRecord) place.Move {
	if g.Local != "" || g.Lock != "" { // it has a node-local disk or device, or is locked
		return place.Move{}
	}
	how := place.Request{Prefer: place.Stay}
	if d.view.Policy.RebalanceOnStart {
		how.Prefer = place.Best
	}
	to, verdicts := d.placement().find(*g, how)
	if to == "" || to == g.Node {
		return place.Move{}
	}
	return place.Move{SID: g.SID(), From: g.Node, To: to, Reason: place.Explain(verdicts)}
}

// permitStart lets a waiting guest start, on m.To if that node is eligible, unless admission refuses it.
func (d *decision) permitStart(g *Guest, st StatusRecord, m place.Move) {
	next := st.Status
	next.Node, next.Target, next.Hold, next.State, next.Reason = g.Node, "", "", StatusStarting, "start allowed"
	to := d.nodes[m.To]
	if g.Local == "" && g.Lock == "" && m.To != "" && to.online(d.p) && to.ineligibleReason == "" {
		next.State, next.Target, next.Reason, next.IfStopped = StatusRelocate, m.To, m.Reason, true
	}
	d.admit(g, &next)
	delete(d.waits, g.VMID)
	if next.Hold != "" {
		next.State, next.Target, next.Reason = StatusStopped, "", next.Hold
		d.waits[g.VMID] = wait{st.Revision, d.now}
		d.wakeIn(d.p.PermitTimeout)
	}
	d.setStatus(*g, next, 0)
}

// admit sets Status.Hold for a start that would violate the failure tolerance (the number of node failures that the
// cluster must have spare capacity for), and reserves capacity for any other.
func (d *decision) admit(g *Guest, next *Status) {
	if !d.admitsSequentially() {
		return
	}
	on := cmp.Or(next.Target, g.Node)
	r := d.placement().request(*g, place.Request{})
	pol := d.view.Policy
	if pol.Tolerate <= 0 {
		d.placement().planner.Place(r, on)
		return
	}
	why := d.placement().planner.Admit(r, on, pol.Tolerate)
	switch {
	case why == "":
	case pol.WarnOnly:
		next.Reason += "; warning: " + why
		d.placement().planner.Place(r, on)
	default:
		next.Hold = why
	}
}

// requestMove requests a move that the placement has proposed, unless something prevents it for now.
func (d *decision) requestMove(m place.Move) {
	p := d.placement()
	g := p.guests[m.SID]
	if g == nil || d.statusPending(*g) || !d.isHA(g.VMID) || !g.movesTo(m.To) || g.locked() {
		return
	}
	st, from := d.view.Statuses[g.VMID], d.nodes[g.Node]
	if len(st.Refused) > 0 { // the other targets are tried at once, and all of them again after the backoff
		if next := d.nextTarget(*g, st.Refused); next == "" {
			st.Refused = nil
		} else if next != m.To {
			m.To, m.Reason = next, st.Refused.String()
		}
	}
	to := d.nodes[m.To]
	_, migrating := d.view.Intents[g.VMID]
	switch {
	case migrating || from == nil || to == nil || g.Node != m.From || !from.online(d.p) || !to.online(d.p):
	case st.moving() && st.Node == g.Node || st.State != StatusStarted && st.State != StatusStarting:
	// evacuate handles lost storages
	case len(from.lostStorages(g)) > 0 || len(to.lostStorages(g)) > 0 || to.whyStorageUnverified(g) != "":
	case d.whyPartnerStorageUnverified(to, g) != "": // the guest would arrive without its affinity partners
	// The guest failed to start everywhere else, so it stays on its node despite maintenance mode.
	case d.returnedToMaintenanceNode[g.VMID] == g.Node && from.onlyInMaintenance():
	// A quarantined node was often unresponsive recently, so it receives only guests that have to move.
	case to.ineligibleReason != "" || to.quarantined && from.drainReason == "" && d.isOptionalMove(m):
	case d.startsExhausted(g, st) || relocationsExhausted(g, st) || len(st.Refused) == 0 && d.backingOff(g, st):
	case from.drainReason == "" && (g.Lock != "" || d.partnerMoving(m.SID)):
	// affinity partners move together, regardless of the limit
	case len(m.With) == 0 && (d.atMoveLimit(m.From) || d.atMoveLimit(m.To)):
	default:
		why := m.Reason
		if from.drainReason != "" {
			why = from.drainReason
		} else if st.Home == m.To {
			why = m.To + " is available again"
		}
		d.orderMove(g, st, m.To, why)
	}
}

// rebalance moves guests to even out the load.
func (d *decision) rebalance() {
	pol := d.view.Policy
	if !pol.Rebalance || d.view.Mode.At(d.view.Unix) != Armed {
		return
	}
	next, moves, wake := d.balancer.Step(d.now, d.placement().cluster, pol.Balance)
	d.balancer = next
	if wake > 0 {
		d.out.wake(max(wake, d.now+time.Millisecond))
	}
	if pol.PlacementMode == place.Dynamic {
		d.wakeIn(d.p.RemeasureInterval)
	}
	for _, m := range moves {
		d.requestMove(m)
	}
}
