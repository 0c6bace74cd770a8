package snapsync

import (
	"slices"

	"sauh.dev/sauh/internal/storage"
)

// Transfer describes one stream to a replica.
type Transfer struct {
	// Whole is set for a full stream.
	Whole bool
	// Base is the snapshot to which the replica is rolled back first. If it is empty, the stream follows the newest
	// replication snapshot.
	Base string
	// Obsolete are guest snapshots on the replica that the source no longer has.
	Obsolete []string
}

// route is how a cycle updates one replica. The guest's snapshots are sent as separate incremental streams, because a
// stream from one snapshot to another omits those in between.
type route struct {
	since string   // the snapshot or bookmark on the source that the first stream follows, "" for a full sync
	via   []string // the guest snapshots to send before the cycle's own, oldest first
	first Transfer
	// discards is set if the first stream removes the replica's last sync without bringing a new one.
	discards bool
}

// findRoute starts from the newest snapshot that both sides have. snapshots are the names of the guest's snapshots.
// With complete, it starts early enough to send all of them that the replica lacks, with a full sync if necessary.
func findRoute(here, there storage.Lineage, snapshots []string, complete bool) route {
	guests := func(marks []storage.Mark) []storage.Mark {
		return slices.DeleteFunc(slices.Clone(marks), func(m storage.Mark) bool {
			return m.ID == "" || !slices.Contains(snapshots, m.Snapshot)
		})
	}
	last := lastJobSnapshot(there.Marks)
	for i, base := range slices.Backward(there.Marks) {
		if i != last && indexOf(guests(here.Marks), base) < 0 {
			continue
		}
		var r route
		skipped := here.Marks // the order of a bookmark among the snapshots is unknown
		if at := indexOf(here.Marks, base); at >= 0 {
			r.since, r.via, skipped = here.Marks[at].Snapshot, names(guests(here.Marks[at+1:])), here.Marks[:at]
		} else if at := indexOf(here.Bookmarks, base); at >= 0 {
			r.since = here.Bookmarks[at].Snapshot
		} else {
			continue
		}
		lacks := func(m storage.Mark) bool { return indexOf(there.Marks[:i], m) < 0 }
		if complete && slices.ContainsFunc(guests(skipped), lacks) {
			continue
		}
		r.first, r.discards = Transfer{Base: base.Snapshot, Obsolete: obsolete(here.Marks, there.Marks[:i])}, i < last
		return r
	}
	via := names(guests(here.Marks))
	return route{via: via, first: Transfer{Whole: true}, discards: last >= 0 && len(via) > 0}
}

// resumption describes the stream that completes an interrupted transfer. ok is false if the replica must first be
// rolled back to a guest snapshot, which discards the partial transfer.
func resumption(here, there storage.Lineage) (t Transfer, ok bool) {
	later := there.Marks[lastJobSnapshot(there.Marks)+1:]
	shared := func(m storage.Mark) bool { return indexOf(here.Marks, m) >= 0 }
	if n := len(later); n > 0 && shared(later[n-1]) {
		return Transfer{Base: later[n-1].Snapshot}, true
	}
	return Transfer{}, !slices.ContainsFunc(later, shared)
}

// obsolete lists the snapshots of a replica that may have been the guest's, and that the source does not have.
func obsolete(here, there []storage.Mark) (all []string) {
	for _, m := range there {
		if !IsJobSnapshot(m.Snapshot) && storage.CheckSnapshot(m.Snapshot) == nil && indexOf(here, m) < 0 {
			all = append(all, m.Snapshot)
		}
	}
	return all
}

// indexOf finds a snapshot by its ID.
func indexOf(marks []storage.Mark, m storage.Mark) int {
	return slices.IndexFunc(marks, func(o storage.Mark) bool { return m.ID != "" && o.ID == m.ID })
}

func names(marks []storage.Mark) (all []string) {
	for _, m := range marks {
		all = append(all, m.Snapshot)
	}
	return all
}
