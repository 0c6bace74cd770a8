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
// stream from one snapshot to another omits those in between. A lineage is the list of a volume's snapshots, and a mark
// is one of them.
type route struct {
	since string   // the snapshot or bookmark on the source that the first stream follows, "" for a full sync
	via   []string // the guest snapshots to send before the cycle's own, oldest first
	first Transfer
	// discardsLastSync is set if the first stream removes the replica's last sync without bringing a new one.
	discardsLastSync bool
}

// findRoute starts from the newest snapshot that both sides have. snapshots are the names of the guest's snapshots.
// With complete, it starts early enough to send all of them that the replica lacks, with a full sync if necessary.
func findRoute(local, remote storage.Lineage, snapshots []string, complete bool) route {
	guestSnapshots := func(marks []storage.Mark) []storage.Mark {
		return slices.DeleteFunc(slices.Clone(marks), func(m storage.Mark) bool {
			return m.ID == "" || !slices.Contains(snapshots, m.Snapshot)
		})
	}
	last := lastJobSnapshot(remote.Marks)
	for i, base := range slices.Backward(remote.Marks) {
		if i != last && indexOf(guestSnapshots(local.Marks), base) < 0 {
			continue
		}
		var r route
		skipped := local.Marks // the order of a bookmark among the snapshots is unknown
		if at := indexOf(local.Marks, base); at >= 0 {
			r.since, r.via, skipped = local.Marks[at].Snapshot, names(guestSnapshots(local.Marks[at+1:])),
				local.Marks[:at]
		} else if at := indexOf(local.Bookmarks, base); at >= 0 {
			r.since = local.Bookmarks[at].Snapshot
		} else {
			continue
		}
		lacks := func(m storage.Mark) bool { return indexOf(remote.Marks[:i], m) < 0 }
		if complete && slices.ContainsFunc(guestSnapshots(skipped), lacks) {
			continue
		}
		r.first, r.discardsLastSync = Transfer{
			Base: base.Snapshot, Obsolete: obsoleteSnapshots(local.Marks, remote.Marks[:i]),
		}, i < last
		return r
	}
	via := names(guestSnapshots(local.Marks))
	return route{via: via, first: Transfer{Whole: true}, discardsLastSync: last >= 0 && len(via) > 0}
}

// resumeTransfer describes the stream that completes an interrupted transfer. ok is false if the replica must first be
// rolled back to a guest snapshot, which discards the partial transfer.
func resumeTransfer(local, remote storage.Lineage) (t Transfer, ok bool) {
	later := remote.Marks[lastJobSnapshot(remote.Marks)+1:]
	shared := func(m storage.Mark) bool { return indexOf(local.Marks, m) >= 0 }
	if n := len(later); n > 0 && shared(later[n-1]) {
		return Transfer{Base: later[n-1].Snapshot}, true
	}
	return Transfer{}, !slices.ContainsFunc(later, shared)
}

// obsoleteSnapshots lists the snapshots of a replica that may have been the guest's, and that the source does not have.
func obsoleteSnapshots(local, remote []storage.Mark) (all []string) {
	for _, m := range remote {
		if !IsJobSnapshot(m.Snapshot) && storage.CheckSnapshot(m.Snapshot) == nil && indexOf(local, m) < 0 {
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
