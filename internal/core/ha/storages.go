package ha

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/place"
)

// storageLoss is a storage that a node reports as lost.
type storageLoss struct{ node, storage string }

// lossState records when this manager first saw a loss, and when it saw the loss end. returning means that the storage
// responds again but does not count as healthy yet (NodeHealth.Returning). A change of that flag counts as a new loss,
// because other nodes that share the fault need time to report it too.
type lossState struct {
	since, ended    time.Duration
	over, returning bool
}

// trackStorageLosses updates the state of each storage loss that a node reports. An ended loss is remembered for
// EvacuateAfter.
func (s *State) trackStorageLosses(now time.Duration) {
	current := make(map[storageLoss]lossState)
	for l, was := range s.storageLosses {
		if !was.over {
			was.over, was.ended = true, now
		}
		if now < was.ended+s.p.EvacuateAfter {
			current[l] = was
		}
	}
	for _, m := range s.view.Members {
		for _, storage := range m.Health.Lost {
			l := storageLoss{m.Name, storage}
			was, known := s.storageLosses[l]
			if returning := slices.Contains(m.Health.Returning, storage); !known || was.over ||
				was.returning != returning {
				was = lossState{since: now, returning: returning}
			}
			current[l] = was
		}
	}
	s.storageLosses = current
}

// confirmedAt returns when an unchanged loss is known to be local to the node. By then, all nodes that share the fault
// have reported its beginning or its end.
func (d *decision) confirmedAt(n *node, storage string) time.Duration {
	at := d.storageLosses[storageLoss{n.Name, storage}].since
	for l, was := range d.storageLosses {
		if l.storage == storage && was.over {
			at = max(at, was.ended)
		}
	}
	return at + d.p.EvacuateAfter
}

// lostStorages returns the guest's storages that the node has lost.
func (n *node) lostStorages(g *Guest) []string {
	var out []string
	for _, s := range n.Health.Lost {
		if slices.Contains(g.Storages, s) {
			out = append(out, s)
		}
	}
	return out
}

// failingStorages returns the storages that the node has lost and that are not responding again.
func (n *node) failingStorages() []string { return without(n.Health.Lost, n.Health.Returning) }

// whyStorageUnverified returns why the guest must not move here if the node's health probes have not yet confirmed
// access to one of its storages, and otherwise "".
func (n *node) whyStorageUnverified(g *Guest) string {
	for _, all := range [][]string{n.Health.Unconfirmed, n.Health.Returning} {
		for _, s := range all {
			if slices.Contains(g.Storages, s) {
				return n.Name + " has not confirmed access to storage " + s
			}
		}
	}
	return ""
}

// whyPartnerStorageUnverified returns why g must not be moved to the node yet, if an affinity rule would take along a
// guest whose storage the node has not confirmed access to; otherwise "".
func (d *decision) whyPartnerStorageUnverified(to *node, g *Guest) string {
	rules := d.view.Rules.Of(g.SID())
	if rules == nil || len(to.Health.Unconfirmed)+len(to.Health.Returning) == 0 {
		return ""
	}
	for _, sid := range rules.Together {
		o := d.placement().guests[sid]
		if o == nil || o.Node == to.Name || to.whyStorageUnverified(o) == "" {
			continue
		}
		if d.isHA(o.VMID) && o.movesTo(to.Name) && !d.placeGuest(o).Idle {
			return to.whyStorageUnverified(o)
		}
	}
	return ""
}

// describeLoss says which of the guest's storages the node has lost.
func (n *node) describeLoss(g *Guest) string {
	return n.Name + " has lost access to storage " + strings.Join(n.lostStorages(g), ", ")
}

// evacuate relocates a guest whose storage is lost on its node to a node that is known to have it. The target must have
// had time to report the same loss. The loss must not have just ended on another node, because it is then about to end
// here too. Without such a target the guest stays: its open files may still be writable, now or when the storage
// returns, whereas a stopped guest is certainly down.
//
// No guest leaves because of a lost storage that is responding again. The fault may have hit all nodes, but too briefly
// for the others to report it.
func (d *decision) evacuate(n *node, g *Guest, st StatusRecord) {
	if g.needsLocal() {
		d.reportStranded(n, g, st)
		return
	}
	how := place.Request{Prefer: place.Best}
	if len(st.Refused) > 0 { // as in requestMove
		if next, _ := d.placement().except(st.Refused).find(*g, how); next == "" || next == g.Node {
			st.Refused = nil
		}
	}
	if g.locked() || len(st.Refused) == 0 && d.backingOff(g, st) || d.atMoveLimit(n.Name) {
		return
	}
	var confirmedAt time.Duration
	for _, s := range n.lostStorages(g) {
		if slices.Contains(n.Health.Returning, s) {
			return // a new view follows if it is lost again
		}
		confirmedAt = max(confirmedAt, d.confirmedAt(n, s))
	}
	if d.now < confirmedAt {
		d.out.wake(confirmedAt)
		return
	}
	to, verdicts := d.placement().except(st.Refused).find(*g, how)
	if to == "" || to == g.Node {
		d.reportNoTarget(n, g, st, verdicts)
		return
	}
	if d.nodes[to].whyStorageUnverified(g) != "" || d.atMoveLimit(to) {
		return // a new view follows shortly
	}
	d.placement().planner.Place(d.placement().request(*g, how), to)
	next := st.Status
	next.State, next.Node, next.Target, next.Reason = StatusRelocate, g.Node, to, n.describeLoss(g)
	d.setStatus(*g, next, 0)
	d.moves[n.Name]++
	d.moves[to]++
}

// reportNoTarget writes why a running guest cannot be evacuated. For a stopped guest, the worker gives the reason. The
// reason of a failed move is not overwritten.
func (d *decision) reportNoTarget(n *node, g *Guest, st StatusRecord, verdicts []place.Verdict) {
	if st.State != StatusStarted || st.Node != g.Node || st.MoveFailures > 0 {
		return
	}
	why := n.describeLoss(g) + ", and " + place.Explain(verdicts)
	if !d.storageAvailable(g) {
		why = "all eligible nodes have lost access to storage " + strings.Join(n.lostStorages(g), ", ")
	}
	d.setInfoStatus(g, st, StatusStarted, why)
}

// reportStranded writes that the node of a guest with local disks has lost one of its storages. The guest stays even if
// it has replicas: a failover would lose the writes since the last sync, whereas the storage may return intact. An
// operator who knows that it will not can power the node off.
func (d *decision) reportStranded(n *node, g *Guest, st StatusRecord) {
	if st.State != StatusStarted || st.Node != g.Node {
		return
	}
	why := n.describeLoss(g)
	switch replicas := g.usableReplicas(); {
	case len(replicas) > 0:
		why += fmt.Sprintf(
			"; if the loss is permanent, power off %s so that the guest fails over to its replicas on %s",
			n.Name, replicas[0].Node)
	case g.Replicas != nil && g.Replicas.Why != "":
		why += "; " + g.Replicas.Why
	default:
		why += ", and " + g.WhyTied()
	}
	d.setInfoStatus(g, st, StatusStarted, why)
}

// storageAvailable reports whether an eligible node has confirmed access to all of the guest's storages.
func (d *decision) storageAvailable(g *Guest) bool {
	for _, n := range d.nodes {
		has := func(s string) bool { return slices.Contains(n.Storages, s) }
		if n.online(d.p) && n.ineligibleReason == "" && len(n.lostStorages(g)) == 0 &&
			n.whyStorageUnverified(g) == "" &&
			!slices.ContainsFunc(g.Storages, func(s string) bool { return !has(s) }) {
			return true
		}
	}
	return false
}

// keepsReason reports whether to keep the manager's reason for a guest that is still running although its node has lost
// one of its storages.
func (w *Worker) keepsReason(g Guest, st Status, old StatusRecord) bool {
	return st.State == StatusStarted && old.State == StatusStarted && old.Node == w.self && w.lostDisks(g)
}

// isStorageFailure reports whether a failed start is the node's fault rather than the guest's. That holds for any
// failure on a node that has lost a storage of the guest, and for FailStorage until StorageTimeout has passed. If the
// node still reports no loss by then, either its health check or the error is wrong, and the failure counts so that
// another node is tried.
func (w *Worker) isStorageFailure(now time.Duration, ev ActionFailed, storageFailures int, t *guestState) bool {
	start, ok := ev.Action.(Start)
	if !ok {
		return false
	}
	if slices.ContainsFunc(w.view.Guests, func(g Guest) bool { return g.VMID == start.VMID && w.lostDisks(g) }) {
		t.storageFailedAt = now
		return true
	}
	if ev.Kind != FailStorage {
		return false
	}
	if storageFailures == 0 {
		t.storageFailedAt = now
	}
	return now-t.storageFailedAt < w.p.StorageTimeout
}

// storageWait returns the delay after a start that failed because of a storage: none after the first, then doubling.
func (w *Worker) storageWait(before int) time.Duration {
	if before == 0 {
		return 0
	}
	return backoff(w.p.BackoffFirst, w.p.BackoffMax, before)
}

// lostDisks reports whether this node has lost a storage of the guest.
func (w *Worker) lostDisks(g Guest) bool {
	return slices.ContainsFunc(g.Storages, func(s string) bool { return slices.Contains(w.view.Health.Lost, s) })
}
