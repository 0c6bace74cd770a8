package ha

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

// abortFencedMigrations aborts the migrations whose source or target is fenced, or was fenced since the migration
// began, which its higher epoch (fencing counter) shows. DESIGN.md explains why deleting the intent, the store's record
// of the migration, is safe.
func (d *decision) abortFencedMigrations() {
	for _, id := range slices.Sorted(maps.Keys(d.view.Intents)) {
		in := d.view.Intents[id]
		for _, end := range []struct {
			role, node string
			epoch      uint64
		}{{"source", in.Source, in.SourceEpoch}, {"target", in.Target, in.TargetEpoch}} {
			m := d.nodes[end.node]
			if m != nil && m.LiveRevision != 0 && (m.Live.Fenced || m.Live.Epoch > end.epoch) {
				d.out.add(ClearIntent{
					id, in.Revision, fmt.Sprintf("%s node %s was fenced (epoch %d)", end.role, end.node, m.Live.Epoch),
				})
				break
			}
		}
	}
}

// recoveryChoice is a failed node's guest and its recovery target.
type recoveryChoice struct {
	guest  Guest
	to     string // "" if there is none; see reason
	reason string
	// verdicts are the placement's verdicts on each node, if it ran.
	verdicts []place.Verdict
}

// plan holds the recovery targets for the guests of failed nodes.
type plan struct {
	// by node: guests that have a target, but must wait for their node to be fenced
	awaitingFence  map[string][]recoveryChoice
	readyToRecover []recoveryChoice // guests that can be recovered now
	unrecoverable  []recoveryChoice // guests that cannot be recovered, with the reason
	// disabled are the disabled resources of lost nodes, whose workers cannot report them as stopped.
	disabled []Guest
	// toRecover counts each node's guests that need recovery. unguarded marks the nodes with such a guest that was not
	// registered with the guard (the node's self-fencing daemon), and so may keep running after the lease expires.
	toRecover map[string]int
	unguarded map[string]bool
	// blockedGuest maps a failed node to a guest that another node owns, but cannot start until fencing invalidates the
	// failed node's protection record (the store's record of which node may run an HA-managed guest).
	blockedGuest map[string]string
}

// plan places all guests of fenced or unresponsive nodes in one pass, so that each placement takes the earlier ones
// into account.
func (d *decision) plan() plan {
	p := plan{
		awaitingFence: make(map[string][]recoveryChoice), toRecover: make(map[string]int),
		unguarded:    make(map[string]bool),
		blockedGuest: make(map[string]string),
	}
	guests := d.lostGuests(&p)
	if len(guests) == 0 {
		return p
	}
	slices.SortStableFunc(guests, func(a, b Guest) int {
		started := cmp.Compare(d.view.Resources[a.VMID], d.view.Resources[b.VMID]) // "started" sorts before "stopped"
		return cmp.Or(started, d.byOrder(a, b), replicatedFirst(a, b), cmp.Compare(b.MemoryMiB, a.MemoryMiB),
			cmp.Compare(a.VMID, b.VMID))
	})
	for i, first := 0, len(guests); i < len(guests); i++ {
		g := guests[i]
		// place it last, so that it takes no capacity from a guest that would start
		if i < first && d.onlyRefusingTarget(g) {
			guests = append(guests, g)
			continue
		}
		to, verdicts := d.recoveryTarget(g)
		n, pl := d.nodes[g.Node], recoveryChoice{guest: g, to: to, reason: place.Explain(verdicts), verdicts: verdicts}
		switch {
		case to == "" && n.takeover:
			p.unrecoverable = append(p.unrecoverable, pl)
		case to == "":
		case n.Live.Fenced && n.takeover && d.fencingCovers(n, g):
			p.readyToRecover = append(p.readyToRecover, pl)
		default:
			p.awaitingFence[n.Name] = append(p.awaitingFence[n.Name], pl)
		}
	}
	return p
}

// onlyRefusingTarget reports whether the guest's best target is a node that has found that it could not start the
// guest.
func (d *decision) onlyRefusingTarget(g Guest) bool {
	if len(g.Refusals) == 0 {
		return false
	}
	to, _ := d.placement().find(g, place.Request{Prefer: place.Best})
	_, refused := g.Refusals[to]
	return refused
}

// byOrder compares guests by start order; 0 comes last.
func (d *decision) byOrder(a, b Guest) int {
	return cmp.Compare(startOrder(d.view.Config[a.VMID]), startOrder(d.view.Config[b.VMID]))
}

// replicatedFirst puts replicated guests first: they have few targets, and the others can make way or follow them.
func replicatedFirst(a, b Guest) int {
	return cmp.Compare(min(len(b.usableReplicas()), 1), min(len(a.usableReplicas()), 1))
}

func startOrder(r Resource) uint { return uint(r.Order) - 1 }

// fencingCovers reports whether the fencing of n, done or planned, allows this guest to be recovered. A blocklist entry
// covers only the RBD guests that it was confirmed for.
func (d *decision) fencingCovers(n *node, g Guest) bool {
	named := n.Live.Fenced && n.Live.CoversGuest(g.VMID) || slices.Contains(n.blocklisted, g.VMID)
	return n.covers == "" || g.RBD && named
}

// lostGuests returns the guests of failed nodes that may be recovered now or soon. It adds those that cannot be to
// p.unrecoverable.
func (d *decision) lostGuests(p *plan) []Guest {
	var out []Guest
	for i := range d.view.Guests {
		g := &d.view.Guests[i]
		n := d.nodes[g.Node]
		if n != nil && (n.online(d.p) && n.sinceContact < d.p.QueryAfter || g.Node == d.self) {
			d.wakeWhenSuspect(n, *g)
			d.checkBlockedStart(p, g)
			continue
		}
		state := d.view.Resources[g.VMID]
		if state == pveconf.HADisabled && d.hasStaleStatus(n, g) {
			p.disabled = append(p.disabled, *g)
		}
		if state != pveconf.HAStarted && state != pveconf.HAStopped || d.view.Statuses[g.VMID].State == StatusError ||
			d.recovering(*g) {
			continue
		}
		switch {
		case n == nil:
			p.unrecoverable = append(p.unrecoverable, recoveryChoice{
				guest: *g,
				reason: cannotRecover(*g,
					"%s is not a cluster member, so the guest configuration must be moved manually",
					g.Node),
			})
		case n.LiveRevision == 0 || n.frozen != "" || n.disarm != Armed:
		case state == pveconf.HAStopped && len(g.usableReplicas()) > 0:
			// Failing over a stopped guest would lose writes for no gain, so it waits until it is requested to run.
		case state == pveconf.HAStopped && n.shutdown != "" && d.view.Policy.Shutdown == ShutdownMigrate:
			// The running guests have migrated. A stopped one moves when it is requested to run.
		default:
			p.toRecover[n.Name]++
			if d.recoverable(n, *g, p) && (n.takeover || d.fenceDelayElapsed(n)) {
				out = append(out, *g)
			}
		}
	}
	return out
}

// hasStaleStatus reports whether the guest's node is lost and its status still says that it runs or waits for recovery.
func (d *decision) hasStaleStatus(n *node, g *Guest) bool {
	st := d.view.Statuses[g.VMID]
	if st.Revision == 0 || st.State == StatusStopped || st.State == StatusError || d.recovering(*g) {
		return false
	}
	if n == nil || n.LiveRevision == 0 {
		return st.State == StatusRecovery || st.State == StatusFence
	}
	return n.takeover
}

// markDisabled ends the wait for a recovery. The guest stays on its node, whose worker stops it on its return if
// necessary.
func (d *decision) markDisabled(g Guest) {
	d.setStatus(g, Status{State: StatusStopped, Node: g.Node, Reason: "disabled while " + g.Node + " is unavailable"},
		0)
}

// checkBlockedStart handles a guest whose configuration was moved manually from a failed node. Its new owner waits for
// that node to be fenced.
func (d *decision) checkBlockedStart(p *plan, g *Guest) {
	prot := d.view.Protected[g.VMID]
	if prot.Node == "" || prot.Node == g.Node || !d.isHA(g.VMID) {
		return
	}
	switch n := d.nodes[prot.Node]; {
	case n == nil || n.Live.Fenced || n.frozen != "" || n.disarm != Armed:
	case n.takeover && n.covers == "":
		p.blockedGuest[n.Name] = g.SID()
	case n.sinceRenewal >= d.p.Suspect:
		d.wakeAtLeaseExpiry(n)
	}
}

// wakeAtLeaseExpiry requests another evaluation for when the lease of n may have expired.
func (d *decision) wakeAtLeaseExpiry(n *node) {
	if n.Wait > 0 {
		d.out.wake(max(d.viewArrivedAt+n.Wait, d.now+time.Millisecond))
		return
	}
	d.wakeIn(d.p.Poll)
}

// wakeWhenSuspect requests another evaluation for when a guest's node would become suspect, or be due for a power
// query.
func (d *decision) wakeWhenSuspect(n *node, g Guest) {
	if n.Name == d.self {
		return
	}
	if state := d.view.Resources[g.VMID]; state == pveconf.HAStarted || state == pveconf.HAStopped {
		until := d.p.Suspect - n.sinceRenewal
		if len(n.Fencing) > 0 && n.SinceContact > 0 {
			until = min(until, d.p.QueryAfter-n.sinceContact)
		}
		d.wakeIn(until)
	}
}

// recoverable reports whether a guest of an unresponsive node should be placed. One that was not registered with the
// guard needs proof of a power-off.
func (d *decision) recoverable(n *node, g Guest, p *plan) bool {
	if !n.takeover || n.covers != "" && !n.Live.Fenced {
		switch {
		case n.sinceRenewal < d.p.Suspect:
			d.wakeIn(d.p.Suspect - n.sinceRenewal)
		default:
			d.wakeAtLeaseExpiry(n)
		}
	}
	if why := n.needsOwnDisks(&g); why != "" {
		if n.takeover {
			p.unrecoverable = append(p.unrecoverable, recoveryChoice{guest: g, reason: cannotRecover(g, "%s", why)})
		}
		return false
	}
	if n.powerOff || d.view.Protected[g.VMID].Node == g.Node {
		return true
	}
	p.unguarded[n.Name] = true
	if n.takeover {
		p.unrecoverable = append(p.unrecoverable, recoveryChoice{
			guest: g, reason: cannotRecover(g, "it was not guarded on %s", g.Node),
		})
	}
	return false
}

// fenceDelayElapsed reports whether n has a fence device and has been unresponsive for long enough to use it. The
// device is triggered only if a guest of n also has a target.
func (d *decision) fenceDelayElapsed(n *node) bool {
	return len(n.Fencing) > 0 && n.sinceContact >= d.p.FenceDelay
}

// needsOwnDisks returns why a guest must wait for its node's local disks, or "". After a graceful shutdown those disks
// are intact, so a failover to a scheduled replica would lose writes only because the node was switched off.
func (n *node) needsOwnDisks(g *Guest) string {
	only := "the guest is tied to " + g.Node + " because " + g.Local
	switch {
	case !g.needsLocal():
		return ""
	case len(g.usableReplicas()) > 0 && !g.usableReplicas()[0].Failover.Synchronous && n.shutdown != "" &&
		n.shutdown != AgentRestart:
		return fmt.Sprintf(
			"%s; %s was stopped cleanly (%s), so its disks hold writes that the replicas lack; "+
				"to fail over to the replicas anyway, run `%s failover`", only, n.Name, n.shutdown,
			GuestKind(g.Kind).Command())
	case len(g.usableReplicas()) > 0:
		return ""
	case g.Replicas != nil && g.Replicas.Why != "":
		return only + "; " + g.Replicas.Why
	}
	return g.WhyTied()
}

func cannotRecover(g Guest, format string, args ...any) string {
	return g.SID() + " cannot be recovered: " + fmt.Sprintf(format, args...)
}

// recovering reports whether a Recover of this revision of the guest's configuration is pending.
func (d *decision) recovering(g Guest) bool {
	_, ok := d.recoveringTo(g)
	return ok
}

func (d *decision) recoveringTo(g Guest) (string, bool) {
	m, ok := d.tracker.pending(Recover{VMID: g.VMID}.Key()).(Recover)
	return m.To, ok && m.From == g.Node && m.ConfigRevision == g.Revision
}

// fenceNode fences a node whose lease has expired, or that a fence device has proved unable to write, if at least one
// guest can start as a result. Otherwise the node is left alone, so that its guests can resume if it returns.
func (d *decision) fenceNode(n *node, guests []recoveryChoice, blockedGuest string) {
	guests = slices.DeleteFunc(slices.Clone(guests), func(g recoveryChoice) bool {
		return !d.fencingCovers(n, g.guest)
	})
	why := n.why
	switch {
	case len(guests) > 0:
	case blockedGuest != "" && n.covers == "":
		why += ", and " + blockedGuest + " is waiting for it to be fenced"
	default:
		return
	}
	live := lease.Fence(n.Live, d.self)
	live.Covers = n.covers
	d.out.add(FenceNode{
		Node: n.Name, LiveRevision: n.LiveRevision, NewLive: live, Reason: why,
		Method: n.method, Unresponsive: min(cmp.Or(n.sinceContact, n.sinceRenewal), n.sinceRenewal),
		CleanShutdown: n.Live.CleanShutdown,
	})
	reason := n.Name + " is being fenced; the guest is recovered afterwards"
	if s, failing := d.failure(FenceNode{Node: n.Name}); failing {
		reason = "fencing " + n.Name + " failed: " + s.reason + "; retrying"
	}
	for _, g := range guests {
		st := d.view.Statuses[g.guest.VMID].Status
		st.State, st.Node, st.Target, st.Reason = StatusFence, n.Name, "", reason
		d.setStatus(g.guest, st, 0)
	}
}

// reportRecovery writes the status of a failed node's guest that cannot be recovered yet.
func (d *decision) reportRecovery(g recoveryChoice) {
	st := d.view.Statuses[g.guest.VMID].Status
	st.State, st.Node, st.Target, st.Reason = StatusRecovery, g.guest.Node, "", g.reason
	d.setStatus(g.guest, st, 0)
}

// IsStaleLock reports whether a configuration lock is void once its task's node has failed. A recovery removes such a
// lock. Snapshot and rollback locks stay, because they tell the next start which interrupted operation to resolve
// first. A suspended guest keeps its lock and its saved memory.
func IsStaleLock(lock string) bool {
	switch lock {
	case "backup", "mounted", "migrate":
		return true
	}
	return false
}

// locked reports whether a guest's lock prevents even a move that is necessary. A backup lock does not, because the
// worker interrupts the backup.
func (g Guest) locked() bool { return g.Lock != "" && g.Lock != pveconf.LockBackup }

// recoverGuest reassigns a fenced node's guest, unless a migration must be decided first.
func (d *decision) recoverGuest(g recoveryChoice) {
	id := g.guest.VMID
	if _, ok := d.view.Intents[id]; ok {
		if s, failing := d.failure(ClearIntent{VMID: id}); failing {
			d.reportRecovery(recoveryChoice{
				guest: g.guest, reason: "aborting the guest's migration failed: " + s.reason + "; retrying",
			})
		}
		return
	}
	if s, _ := d.failure(Recover{VMID: id}); len(s.targets) > 0 {
		d.reportRecovery(recoveryChoice{guest: g.guest, reason: s.targets.String() + "; retrying"})
	}
	from, to := d.nodes[g.guest.Node], d.nodes[g.to]
	a := Recover{
		VMID: id, Kind: g.guest.Kind, From: from.Name, To: to.Name,
		LiveRevision: from.LiveRevision, ConfigRevision: g.guest.Revision,
		ProtectedRevision: d.view.Protected[id].Revision, ToRevision: to.Revision,
		Reason:   fmt.Sprintf("%s is fenced (epoch %d); %s", from.Name, from.Live.Epoch, g.reason),
		DropLock: IsStaleLock(g.guest.Lock),
	}
	replicas := g.guest.usableReplicas()
	if i := slices.IndexFunc(replicas, func(c Replica) bool { return c.Node == to.Name }); i >= 0 {
		a.Replica = &replicas[i]
		if a.Replica.Failover.Synchronous {
			a.Reason += "; failing over to a replica that is in sync"
		} else {
			a.Reason += fmt.Sprintf("; failing over to a replica, so up to %.1f s of writes are lost",
				a.Replica.Failover.Lost)
		}
	}
	d.out.add(a)
}

// backoff returns the n-th delay of an exponential backoff.
func backoff(first, most time.Duration, n int) time.Duration {
	return min(first<<min(max(n-1, 0), 20), most)
}
