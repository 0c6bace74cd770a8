package replication

import (
	"context"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/move"
	"sauh.dev/sauh/internal/agent/replicate"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// JobFor returns the guest's job to target, if it has one, and the disks whose replicas a migration can use.
func (r *Scheduler) JobFor(f state.Guest, target string, disks []move.Disk) (pveconf.Replication, []move.Disk) {
	jobs, _ := r.Jobs() // jobs that cannot be read do not run
	i := slices.IndexFunc(jobs, func(j pveconf.Replication) bool {
		return j.Guest == f.ID && j.Target == target && j.Remove == "" && !j.Disable
	})
	if i < 0 {
		return pveconf.Replication{}, nil
	}
	volumes, _, err := r.volumes(jobs[i])
	if err != nil || r.rests(jobs[i]) != "" {
		return jobs[i], nil
	}
	return jobs[i], slices.DeleteFunc(slices.Clone(disks), func(x move.Disk) bool {
		name, _ := state.VolumeStorage(x.Volume)
		return x.State || x.Storage != name || !slices.Contains(volumes, x.Volume)
	})
}

// WhyNoSnapshots says why a replica of a volume on target would lack the guest's snapshots, or returns "".
func (r *Scheduler) WhyNoSnapshots(volume, target string) string {
	name, _ := state.VolumeStorage(volume)
	drv, err := r.Storages.Driver(name)
	if err != nil {
		return err.Error()
	}
	_, replicates := drv.(replicate.Storage)
	if _, byQEMU := drv.(scratcher); byQEMU || !replicates {
		return "storage " + name + " cannot replicate them"
	}
	if !r.takesSnapshots(target) {
		return "node " + target + " must be upgraded before it can receive them"
	}
	return ""
}

func (r *Scheduler) takesSnapshots(node string) bool {
	n, err := r.Roster.Node(node)
	return err == nil && n.Level >= ha.LevelReplicaMoves
}

// snapshots returns the names of a guest's snapshots.
func (r *Scheduler) snapshots(id model.VMID) (names []string) {
	f, err := r.Files.Readable(id)
	if err != nil {
		return nil
	}
	all, _ := f.Config.Snapshots() // sections that cannot be read cannot be rolled back to either
	for _, s := range all {
		names = append(names, s.Name)
	}
	return names
}

// AwaitClaim claims a job's guest as soon as no cycle works on it, but waits only as long as a migration should.
func (r *Scheduler) AwaitClaim(ctx context.Context, job pveconf.Replication) (free func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, copyPatience)
	defer cancel()
	return r.awaitClaim(ctx, job)
}

func (r *Scheduler) awaitClaim(ctx context.Context, job pveconf.Replication) (free func(), err error) {
	for {
		if free, err = r.claim(job); err == nil || ctx.Err() != nil {
			return free, err
		}
		state.Sleep(ctx, 100*time.Millisecond)
	}
}

// startReversal reverses a job whose guest has migrated to the job's target.
func (r *Scheduler) startReversal(ctx context.Context, job pveconf.Replication) {
	s := r.State(job.ID)
	if s.Source == "" || s.Source == r.Node {
		return
	}
	f, err := mirror.Get[model.Failover](r.Mirror.Snapshot(), model.FailoverKey(job.Guest, s.Source))
	if err != nil || f.Revision != 0 && (!f.Value.Settled || f.Value.To == r.Node && f.Value.Job == job.ID) {
		return // the failover reverses it when the old disks are set aside
	}
	back := job
	back.Target = s.Source
	volumes, _, unable := r.volumes(back)
	_, gone := r.Roster.Node(back.Target)
	jobs, unread := r.Jobs()
	taken := slices.ContainsFunc(jobs, func(j pveconf.Replication) bool {
		return j.Guest == job.Guest && j.Target == back.Target
	})
	if errors.Join(unable, gone, unread) != nil || taken {
		r.forgetReplicas(ctx, job, s)
		return
	}
	free, err := r.claim(job)
	if err != nil {
		return
	}
	r.wg.Go(func() {
		defer free()
		if err := r.dropUnused(ctx, job, s.Volumes, volumes); err != nil {
			r.Log.Warn("cannot delete replicas that the migrated guest does not use", "job", job.ID, "err", err)
		}
		if err := ReverseJob(ctx, r.Store, job.ID, r.Node, back.Target); err != nil && !errors.Is(err, model.ErrConflict) {
			r.Log.Warn("cannot reverse replication direction", "job", job.ID, "err", err)
		}
	})
}

// forgetReplicas invalidates a job that cannot reverse while its guest is here with other volumes than the replicas.
// Back on its old node, the guest may have other disks with the names of these.
func (r *Scheduler) forgetReplicas(ctx context.Context, job pveconf.Replication, s model.ReplicationState) {
	volumes, _, err := r.volumes(job)
	if err != nil || s.Sync == 0 {
		return
	}
	if !slices.ContainsFunc(volumes, func(v string) bool { return !slices.Contains(s.Volumes, v) }) {
		return
	}
	if err := r.Invalidate(ctx, job); err != nil {
		r.Log.Warn("replication state still lists replicas of volumes that the guest no longer has", "job", job.ID, "err", err)
	}
}

// dropUnused deletes the replicas here of the disks that a migration has copied to new volumes. replicated are the
// volumes of the last sync, and own those that the guest has now.
func (r *Scheduler) dropUnused(ctx context.Context, job pveconf.Replication, replicated, own []string) error {
	if len(replicated) > 0 && !slices.ContainsFunc(replicated, func(v string) bool { return !slices.Contains(own, v) }) {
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
	return r.Replicas.Keeper.Tidy(ctx, job.Guest, replicate.Keep{Job: job.ID})
}

// ReverseJob makes a job that copied to one node copy to another.
func ReverseJob(ctx context.Context, st store.Store, id, from, to string) error {
	return state.EditSectionsAnd(ctx, st, state.SectionEdit{
		What: "reverse replication job " + id + " direction", Key: state.ReplicationCfgKey,
		Check: func(_, next []byte) error { _, err := pveconf.ParseReplications(next); return err },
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
	}, model.ReplicationPrefix+id, nil)
}

const (
	// copyPatience is how long a move waits for a cycle that is under way.
	copyPatience = 30 * time.Second
	// ShortSync is one in which a guest writes so little that no further one is worth its time.
	ShortSync = 2 * time.Second
	// MaxSyncs bounds those before a move.
	MaxSyncs = 3
)
