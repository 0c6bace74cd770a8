package ha

import (
	"slices"
	"time"
)

// This file has the planned moves of replicated guests. Unlike a failover they lose no data: the owner sends the latest
// changes first. DESIGN.md describes them.

// maxReplicaMoveFailures is how many moves of a replicated guest may fail in a row before HA stops restarting the guest
// for another attempt, and before a node shutdown stops waiting for it.
const maxReplicaMoveFailures = 3

// movable reports whether the guest's disks allow a planned move to some node.
func (g *Guest) movable() bool { return g.Local == "" || len(g.ReplicaNodes) > 0 }

// movesTo reports whether the guest's disks allow a planned move to a node.
func (g *Guest) movesTo(node string) bool {
	return g.Local == "" || slices.Contains(g.ReplicaNodes, node)
}

// WhyTied returns a clause that says why a guest cannot leave its node: it is tied to it by a local disk or device
// (Guest.Local).
func (g *Guest) WhyTied() string {
	why := "the guest is tied to " + g.Node + " because " + g.Local
	switch {
	case g.Pinned != "":
		return g.Pinned
	case g.Replicas != nil && len(g.Replicas.Usable) == 0 && g.Replicas.Why != "" && g.movable():
		return why + "; " + g.Replicas.Why
	case g.NoReplica != "":
		return why + ", and " + g.NoReplica
	case g.Replicas == nil && g.NoFailover != "":
		return why + ", and " + g.NoFailover
	}
	return why
}

// migrationStorage names the pseudo-storage that the targets of a guest's planned moves have, like failoverStorage.
func migrationStorage(g *Guest) string { return "with a replica of " + g.SID() }

// moveNeeds returns the storages that the target of a planned move must have, or nil if they are the same as for a
// recovery.
func (d *decision) moveNeeds(g *Guest) []string {
	switch all := slices.Concat(g.Storages, g.Media); {
	case len(g.ReplicaNodes) > 0:
		return append(d.shared(all), migrationStorage(g))
	case len(g.Media) > 0:
		return all
	}
	return nil
}

// shared returns those of storages that are shared storages of some member.
func (d *decision) shared(storages []string) []string {
	return slices.DeleteFunc(slices.Clone(storages), func(s string) bool {
		return !slices.ContainsFunc(d.view.Members, func(m Member) bool { return slices.Contains(m.Storages, s) })
	})
}

// relocationsExhausted reports whether HA has given up relocating a replicated guest, since each attempt is an outage.
func relocationsExhausted(g *Guest, st StatusRecord) bool {
	return g.Local != "" && !g.canLiveMigrate() && st.MoveFailures >= maxReplicaMoveFailures
}

// trackMoves tracks whether a node that is going down still makes progress in moving its guests.
func (w *Worker) trackMoves(now time.Duration) {
	moves := func(g Guest) bool { return w.mustMove(g.VMID) }
	switch {
	case w.view.NodeMode.Shutdown == "":
		w.movedAt = 0
	case w.movedAt == 0 || slices.ContainsFunc(w.view.Guests, moves):
		w.movedAt = now
	}
	w.stalled = w.movedAt != 0 && now >= w.stallsAt()
}

// stallsAt returns the time by which the manager would have requested a move, even with its longest backoff.
func (w *Worker) stallsAt() time.Duration { return w.movedAt + w.p.MoveBackoffMax + w.p.PermitTimeout }

// awaitsMove reports whether a node that is going down waits for a replicated guest to leave. It does not wait
// indefinitely, because the guest's few targets may all be unavailable; the guest is then stopped and keeps its disks.
func (w *Worker) awaitsMove(g Guest) bool {
	return g.movable() && !w.stalled && w.view.Statuses[g.VMID].MoveFailures < maxReplicaMoveFailures
}
