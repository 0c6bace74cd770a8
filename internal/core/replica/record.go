package replica

import (
	"maps"

	"sauh.dev/sauh/internal/core/model"
)

// Record is a job's record. Each commit of the primary reads it, and then compares its revision and the guest's owner.
// A commit always writes the record, even unchanged, so that no earlier commit can succeed after it. Times are Unix
// seconds.
type Record = model.ReplicationState

// Stale is the record that allows the node source to write without the replica on target, which may then lack
// acknowledged writes. Its commit also cancels a migration to target. Record.Try is the time of the latest attempt.
func Stale(r Record, source, target string, now int64) Record {
	if r.Synchronous.Status == "" || r.Target != target {
		r = Record{Synchronous: model.SyncState{Paused: r.Synchronous.Paused}}
	}
	if r.Synchronous.Status == model.SyncInSync {
		r.Synchronous.Since = now
	}
	r.Source, r.Target, r.Try = source, target, now
	r.Synchronous.Status, r.Synchronous.Clean = model.SyncStale, false
	return r
}

// Started returns the record for a guest that is about to start, and will then reconnect to its replica.
func Started(r Record) Record {
	r.Synchronous.Clean = false
	return r
}

// Syncing returns the record for a replica that is about to be resynced, and so is inconsistent (Partial) until that
// ends. replicas has the ID of each volume's replica. The last error is cleared, but the failure count stays until the
// replica is in sync.
func Syncing(r Record, replicas map[string]string) Record {
	r.Error = ""
	s := &r.Synchronous
	for volume, id := range s.Replicas {
		if now, kept := replicas[volume]; kept && now != id {
			s.Since = 0 // the replica was recreated, so it has never been in sync
		}
	}
	s.Status, s.Partial, s.Replicas, s.Former, s.Snapshots = model.SyncSyncing, true, maps.Clone(replicas), false, nil
	return r
}

// InSync returns the record for a replica that has every write to volumes. keys are the volumes' keys in the guest's
// configuration, such as scsi0.
func InSync(r Record, volumes, keys []string, now int64) Record {
	r.Volumes, r.Keys, r.Failures, r.Error = volumes, keys, 0, ""
	r.Synchronous.Status, r.Synchronous.Partial, r.Synchronous.Since = model.SyncInSync, false, now
	r.Synchronous.Former, r.Synchronous.Snapshots = false, nil
	return r
}

// Clean returns the record for a stopped guest whose disks and replica are identical. After a crash they can differ in
// writes that were never acknowledged, so the next start must compare them.
func Clean(r Record) Record {
	r.Synchronous.Clean = r.Synchronous.Status == model.SyncInSync
	return r
}

// Current reports whether the replica has every acknowledged write of a guest that belongs to owner. A failover or a
// migration that relies on it must fail if the record changes first.
func Current(r Record, owner string) bool {
	return r.Synchronous.Status == model.SyncInSync && r.Source == owner
}

// Consistent reports whether a replica that is not in sync is unchanged since it last was. Before a resync, the
// replica's node preserves that state in a snapshot, called the fallback.
func Consistent(r Record) bool { return r.Synchronous.Since != 0 && !r.Synchronous.Partial }

// NeedsFallback reports whether node must keep the fallback snapshot; see [Consistent].
func NeedsFallback(r Record, node string) bool {
	return r.Target == node && r.Synchronous.Since != 0 && r.Synchronous.Status != model.SyncInSync
}

// Migrated returns the record that is committed together with the migration of a guest to its [Current] replica. The
// old primary has every write and has stopped writing, so its disks are an in-sync replica.
func Migrated(r Record, now int64) Record {
	next := Swap(r, now)
	next.Synchronous.Status = model.SyncInSync
	return next
}

// Swap returns the record after the guest has moved to its replica's node without [Migrated], as in a failover. That
// node closes the old primary's connection, and commits the record before it starts the guest. After a live migration
// it may commit later, because the record is not [Current] for the new owner.
//
// The old primary's disks become the replica (marked as Former) only if they have no acknowledged write that the guest
// now lacks.
func Swap(r Record, now int64) Record {
	next := Record{Source: r.Target, Target: r.Source, Try: now, Synchronous: model.SyncState{Status: model.SyncStale}}
	if old := r.Synchronous; old.Status == model.SyncInSync {
		next.Volumes, next.Keys = r.Volumes, r.Keys
		s := &next.Synchronous
		s.Since, s.Replicas, s.Former, s.Paused = now, old.Replicas, true, old.Paused
		if old.Clean {
			s.Status, s.Clean = model.SyncInSync, true
		}
	}
	return next
}
