package replication

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// JobFor returns the guest's scheduled job to target, if it has one, and the disks whose replicas a migration can use.
func (r *Scheduler) JobFor(
	f state.Guest, target string, disks []qemumigrate.Disk,
) (pveconf.Replication, []qemumigrate.Disk) {
	jobs, _ := r.Jobs() // if replication.cfg is invalid, no job runs
	i := slices.IndexFunc(jobs, func(j pveconf.Replication) bool {
		return j.Guest == f.ID && j.Target == target && !j.Synchronous
	})
	if i < 0 {
		return pveconf.Replication{}, nil
	}
	return jobs[i], slices.DeleteFunc(slices.Clone(disks), func(x qemumigrate.Disk) bool {
		return r.WhyNoReplica(jobs[i], x) != ""
	})
}

// WhyNoReplica says why a migration cannot use a job's replica for a disk, or returns "".
func (r *Scheduler) WhyNoReplica(job pveconf.Replication, x qemumigrate.Disk) string {
	if why := r.idleReason(job); why != "" {
		return why
	}
	volumes, _, err := r.Volumes(job)
	switch name, _ := state.VolumeStorage(x.Volume); {
	case err != nil:
		return err.Error()
	case x.TPMState:
		return "it is the state of a running TPM"
	case !slices.Contains(volumes, x.Volume):
		return "the job does not include it"
	case x.Storage != name:
		return "it moves to another storage"
	}
	return ""
}

// WhyNoSnapshots says why a replica of a volume would lack the guest's snapshots, or returns "".
func (r *Scheduler) WhyNoSnapshots(volume string) string {
	name, _ := state.VolumeStorage(volume)
	drv, err := r.Storages.Driver(name)
	if err != nil {
		return err.Error()
	}
	_, replicates := drv.(snapsync.Storage)
	if _, byQEMU := drv.(scratchStorage); byQEMU || !replicates {
		return "storage " + name + " cannot replicate them"
	}
	return ""
}

// snapshots returns the names of a guest's snapshots.
func (r *Scheduler) snapshots(id model.VMID) (names []string) {
	f, err := r.Files.Readable(id)
	if err != nil {
		return nil
	}
	all, _ := f.Config.Snapshots() // snapshots that cannot be parsed are unusable, so they are not replicated
	for _, s := range all {
		names = append(names, s.Name)
	}
	return names
}

// AwaitClaim waits until no sync works on a job's guest, and then reserves the guest until free is called. Waiting
// costs less than the alternative, a full copy. It does not wait for the syncs of other guests, which can take hours.
func (r *Scheduler) AwaitClaim(ctx context.Context, job pveconf.Replication) (free func(), err error) {
	return r.claimWithProgress(ctx, job, math.MaxInt)
}

// BeginMigration records that a migration is about to take over a job's replicas, which it has just synced. Images on
// directory storages cannot be rolled back to that sync once they are written, so for them it no longer counts for a
// failover.
func (r *Scheduler) BeginMigration(ctx context.Context, job pveconf.Replication) error {
	trackedByQEMU := r.IsTrackedByQEMU(job.Guest)
	return r.editState(ctx, job, func(s *model.ReplicationState) {
		if trackedByQEMU {
			*s = model.ReplicationState{Source: s.Source, Target: s.Target, Volumes: s.Volumes}
		}
		s.Migrating = true
	})
}

// EndMigration is called after each migration of a guest with local disks. If the guest has left, it waits briefly for
// its job to target to reverse direction, because a migration back would otherwise find no job and copy everything.
func (r *Scheduler) EndMigration(ctx context.Context, id model.VMID, target string) {
	job, _ := r.JobFor(state.Guest{ID: id}, target, nil)
	if job.ID == "" || !r.State(job.ID).Migrating {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reversalTimeout)
	defer cancel()
	if _, err := (state.GuestEditor{Node: r.Node, Store: r.Store}).Read(ctx, id); err == nil {
		r.endMigrating(ctx, job)
		return
	}
	for ctx.Err() == nil && r.State(job.ID).Migrating {
		wait.Sleep(ctx, reversalPoll)
	}
}

func (r *Scheduler) endMigrating(ctx context.Context, job pveconf.Replication) {
	if !r.State(job.ID).Migrating {
		return
	}
	if err := r.editState(ctx, job, func(s *model.ReplicationState) { s.Migrating = false }); err != nil {
		r.Log.Warn("cannot record the end of a migration", "job", job.ID, "err", err)
	}
}

// editState changes a job's record (its state in the store), and returns when the store cache has the result.
func (r *Scheduler) editState(ctx context.Context, job pveconf.Replication, edit func(*model.ReplicationState)) error {
	key := model.ReplicationPrefix + job.ID
	err := state.EditRecord(ctx, r.Store, "record the state of replication job "+job.ID, key,
		func(old []byte) ([]byte, error) {
			var s model.ReplicationState
			_ = json.Unmarshal(old, &s) // a missing or invalid record counts as never synced
			edit(&s)
			return state.MustJSON(s), nil
		})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, r.Store, r.Cache, key)
}

// withPendingReversal returns a job with its future direction, if its guest has just migrated to its target.
func (r *Scheduler) withPendingReversal(job pveconf.Replication) pveconf.Replication {
	f, err := r.Files.Owner(job.Guest)
	if s := r.State(job.ID); err == nil && f.Node == job.Target && s.Migrating && s.Source != f.Node {
		job.Target = s.Source
	}
	return job
}

// startReversal reverses a job whose guest has migrated to the job's target.
func (r *Scheduler) startReversal(ctx context.Context, job pveconf.Replication) {
	s := r.State(job.ID)
	if s.Source == "" || s.Source == r.Node {
		return
	}
	f, err := storecache.Get[model.Failover](r.Cache.Snapshot(), model.FailoverKey(job.Guest, s.Source))
	// the failover record may be older than a migration to this node
	arrivedByFailover := f.Value.To == r.Node && f.Value.Job == job.ID && !s.Migrating
	if err != nil || f.Revision != 0 && (!f.Value.Settled || arrivedByFailover) {
		r.endMigrating(ctx, job)
		return // the failover reverses the job once the old node has set its old disks aside under new names (Settled)
	}
	reversed := job
	reversed.Target = s.Source
	volumes, keys, volumesErr := r.Volumes(reversed)
	_, lookupErr := r.Roster.Node(reversed.Target)
	jobs, jobsErr := r.Jobs()
	duplicate := slices.ContainsFunc(jobs, func(j pveconf.Replication) bool {
		return j.Guest == job.Guest && j.Target == reversed.Target
	})
	if errors.Join(volumesErr, lookupErr, jobsErr) != nil || duplicate {
		r.endMigrating(ctx, job)
		r.invalidateIfVolumesChanged(ctx, job, s)
		return
	}
	free, err := r.claim(job)
	if err != nil {
		return
	}
	r.wg.Go(func() {
		defer free()
		if err := r.deleteUnusedReplicas(ctx, job, s.Volumes, volumes); err != nil {
			r.Log.Warn("cannot delete replicas that the migrated guest does not use", "job", job.ID, "err", err)
		}
		var next []byte
		if at, ok := r.commonSync(ctx, job, volumes, r.awaitReplicas(ctx, reversed, volumes)); ok && s.Migrating {
			next = state.MustJSON(r.reversedState(reversed, at, volumes, keys))
		}
		err := reverseJob(ctx, r.Store, job.ID, r.Node, reversed.Target, next)
		if err != nil && !errors.Is(err, model.ErrConflict) && ctx.Err() == nil {
			r.Log.Warn("cannot reverse replication direction", "job", job.ID, "err", err)
		}
	})
}

// awaitReplicas waits until the node that a guest has left has deleted its volumes or made replicas of them, and
// returns those. A sync would fail before that. It returns nil if the node is unavailable or takes too long.
func (r *Scheduler) awaitReplicas(
	ctx context.Context, reversed pveconf.Replication, volumes []string,
) map[string]storage.Lineage {
	ctx, cancel := context.WithTimeout(ctx, storage.StallTimeout)
	defer cancel()
	old := &replicaTarget{Peers: r.Peers, Node: reversed.Target}
	for ; ctx.Err() == nil; wait.Sleep(ctx, reversalPoll) {
		remote, err := old.Lineages(ctx, reversed.Guest, volumes)
		switch {
		case errors.Is(err, model.ErrConflict) && r.runsHere(reversed): // that node's store cache is behind; retry
		case err != nil:
			return nil
		case !slices.ContainsFunc(slices.Collect(maps.Values(remote)),
			func(l storage.Lineage) bool { return !l.Replica }):
			return remote
		}
	}
	return nil
}

// commonSync returns the time of the newest snapshot of the remote replicas, if it is the same for all volumes and the
// guest's volumes descend from it.
func (r *Scheduler) commonSync(
	ctx context.Context, job pveconf.Replication, volumes []string, remote map[string]storage.Lineage,
) (at time.Time, ok bool) {
	source := &replicaSource{Scheduler: r, guest: job.Guest}
	for i, v := range volumes {
		marks := remote[v].Marks
		if len(marks) == 0 {
			return at, false
		}
		newest := marks[len(marks)-1]
		taken := snapsync.SnapshotTime(newest.Snapshot)
		on, err := source.Storage(v)
		if err != nil || taken.IsZero() || newest.ID == "" || i > 0 && !taken.Equal(at) {
			return at, false
		}
		if lineage, err := on.Lineage(ctx, v); err != nil || !slices.Contains(lineage.Marks, newest) {
			return at, false
		}
		at = taken
	}
	return at, len(volumes) > 0
}

// reversedState is the state of a reversed job whose replicas date from at. Its first sync is due at once.
func (r *Scheduler) reversedState(
	job pveconf.Replication, at time.Time, volumes, keys []string,
) model.ReplicationState {
	s := model.ReplicationState{Source: r.Node, Target: job.Target, Sync: at.Unix(), Volumes: volumes, Keys: keys}
	if clock := sys.BootTime() - max(time.Since(at), 0); clock > 0 {
		s.BootID, s.Clock = r.BootID, uint64(clock.Microseconds()) //nolint:gosec // it is positive
	}
	return s
}

// invalidateIfVolumesChanged invalidates the replicas of a job that cannot reverse, if its guest now has other volumes
// than those replicated. Back on its old node, the guest could have different disks under the replicas' names.
func (r *Scheduler) invalidateIfVolumesChanged(ctx context.Context, job pveconf.Replication, s model.ReplicationState) {
	volumes, _, err := r.Volumes(job)
	if err != nil || s.Sync == 0 {
		return
	}
	if !slices.ContainsFunc(volumes, func(v string) bool { return !slices.Contains(s.Volumes, v) }) {
		return
	}
	if err := r.Invalidate(ctx, job); err != nil {
		r.Log.Warn("replication state still lists replicas of volumes that the guest no longer has", "job", job.ID,
			"err", err)
	}
}

// deleteUnusedReplicas deletes the replicas here of the disks that a migration has copied to new volumes. replicated
// are the volumes of the last sync, and own those that the guest has now.
func (r *Scheduler) deleteUnusedReplicas(ctx context.Context, job pveconf.Replication, replicated, own []string) error {
	if len(replicated) > 0 && !slices.ContainsFunc(replicated, func(v string) bool {
		return !slices.Contains(own, v)
	}) {
		return nil
	}
	free, err := r.Replicas.Claim(ctx, job.Guest)
	if err != nil {
		return err
	}
	defer free()
	here, err := r.Replicas.Keeper.Lineages(ctx, own)
	if err != nil {
		return err
	}
	for _, v := range own {
		if l, ok := here[v]; !ok || l.Replica {
			return nil // the guest did not bring its disks, so the replicas may be all that it has
		}
	}
	return r.Replicas.Keeper.Prune(ctx, job.Guest, snapsync.Retention{Job: job.ID})
}

// ReverseJob changes a job's target from one node to another.
func ReverseJob(ctx context.Context, st store.Store, id, from, to string) error {
	return reverseJob(ctx, st, id, from, to, nil)
}

// reverseJob is like ReverseJob, and replaces the job's state with next. If next is nil, the new state records no sync.
// It still names the source, so that the job reverses again if the guest is already migrating back.
func reverseJob(ctx context.Context, st store.Store, id, from, to string, next []byte) error {
	if next == nil {
		next = state.MustJSON(model.ReplicationState{Source: from})
	}
	return state.EditSectionsAnd(ctx, st, state.SectionEdit{
		What: "reverse replication job " + id + " direction", Key: state.ReplicationCfgKey,
		Check: func(_, file []byte) error { _, err := pveconf.ParseReplications(file); return err },
		Change: func(all *pveconf.SectionFile) error {
			i := state.FindSection(*all, "", id)
			if i < 0 {
				return noJob(id)
			}
			if target, _ := all.Sections[i].Get("target"); target != from {
				return model.Errorf(model.ErrConflict, "job %s was modified concurrently", id)
			}
			all.Sections[i] = all.Sections[i].With("target", to)
			return nil
		},
	}, model.ReplicationPrefix+id, next)
}

const (
	// reversalTimeout is how long a migration waits for its job to reverse, which usually takes one Interval.
	reversalTimeout = 10 * time.Second
	reversalPoll    = 100 * time.Millisecond
	// ShortSync is the duration below which a sync before a migration is not repeated, because the guest has written
	// little meanwhile.
	ShortSync = 2 * time.Second
	// MaxSyncs limits the syncs before a migration.
	MaxSyncs = 3
)
