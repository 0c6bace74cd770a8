package replication

import (
	"context"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/move"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// JobFor is the job whose target has copies of a guest's disks.
func (r *Scheduler) JobFor(f state.Guest, target string, disks []move.Disk) (pveconf.Replication, bool) {
	jobs, err := r.Jobs()
	snapshots, err2 := f.Config.Snapshots()
	if err != nil || err2 != nil || len(disks) == 0 || len(snapshots) > 0 { // a copy does not have the guest's own snapshots
		return pveconf.Replication{}, false
	}
	i := slices.IndexFunc(jobs, func(j pveconf.Replication) bool {
		return j.Guest == f.ID && j.Target == target && j.Remove == "" && !j.Disable
	})
	if i < 0 {
		return pveconf.Replication{}, false
	}
	s := r.State(jobs[i].ID)
	return jobs[i], s.Source == r.Node && s.Sync != 0 && !slices.ContainsFunc(disks, func(x move.Disk) bool {
		name, _ := state.VolumeStorage(x.Volume)
		return x.Storage != name || !slices.Contains(s.Volumes, x.Volume)
	})
}

// AwaitClaim claims a job's guest as soon as no cycle works on it.
func (r *Scheduler) AwaitClaim(ctx context.Context, job pveconf.Replication) (free func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, copyPatience)
	defer cancel()
	for {
		if free, err = r.claim(job); err == nil || ctx.Err() != nil {
			return free, err
		}
		state.Sleep(ctx, 100*time.Millisecond)
	}
}

// turned is a job whose guest has moved to the job's target and left copies where it was: these are the ones to keep up from now on.
func (r *Scheduler) turned(ctx context.Context, job pveconf.Replication) {
	s := r.State(job.ID)
	if s.Source == "" || s.Source == r.Node || job.Remove != "" {
		return
	}
	if _, err := r.Roster.Node(s.Source); err != nil {
		return
	}
	if _, there := r.Mirror.Snapshot().Get(model.FailoverKey(job.Guest, s.Source)); there {
		return // that one turns it when the old disks are set aside
	}
	jobs, err := r.Jobs()
	if err != nil || slices.ContainsFunc(jobs, func(j pveconf.Replication) bool { return j.Guest == job.Guest && j.Target == s.Source }) {
		return
	}
	volumes, _, err := r.volumes(job)
	if err != nil {
		return
	}
	if slices.ContainsFunc(volumes, func(v string) bool { return !slices.Contains(s.Volumes, v) }) {
		if s.Sync != 0 { // back where it was the guest may have other disks by the names of these
			err = r.Invalidate(ctx, job)
		}
		if err != nil {
			r.Log.Warn("replication state still lists replicas of volumes that the guest no longer has", "job", job.ID, "err", err)
		}
		return
	}
	if err := ReverseJob(ctx, r.Store, job.ID, r.Node, s.Source); err != nil && !errors.Is(err, model.ErrConflict) {
		r.Log.Warn("cannot reverse replication direction", "job", job.ID, "err", err)
	}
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
