package agent

import (
	"context"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/move"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// toward is the job whose target has copies of a guest's disks.
func (r *replication) toward(f guestFile, target string, disks []move.Disk) (pveconf.Replication, bool) {
	jobs, err := r.jobs()
	snapshots, err2 := f.conf.Snapshots()
	if err != nil || err2 != nil || len(disks) == 0 || len(snapshots) > 0 { // a copy does not have the guest's own snapshots
		return pveconf.Replication{}, false
	}
	i := slices.IndexFunc(jobs, func(j pveconf.Replication) bool {
		return j.Guest == f.id && j.Target == target && j.Remove == "" && !j.Disable
	})
	if i < 0 {
		return pveconf.Replication{}, false
	}
	s := r.state(jobs[i].ID)
	return jobs[i], s.Source == r.node && s.Sync != 0 && !slices.ContainsFunc(disks, func(x move.Disk) bool {
		name, _ := volumeStorage(x.Volume)
		return x.Storage != name || !slices.Contains(s.Volumes, x.Volume)
	})
}

// await claims a job's guest as soon as no cycle works on it.
func (r *replication) await(ctx context.Context, job pveconf.Replication) (free func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, copyPatience)
	defer cancel()
	for {
		if free, err = r.claim(job); err == nil || ctx.Err() != nil {
			return free, err
		}
		sleep(ctx, 100*time.Millisecond)
	}
}

// turned is a job whose guest has moved to the job's target and left copies where it was: these are the ones to keep up from now on.
func (r *replication) turned(ctx context.Context, job pveconf.Replication) {
	s := r.state(job.ID)
	if s.Source == "" || s.Source == r.node || job.Remove != "" {
		return
	}
	if _, err := r.roster.node(s.Source); err != nil {
		return
	}
	if _, there := r.mirror.Snapshot().Get(model.FailoverKey(job.Guest, s.Source)); there {
		return // that one turns it when the old disks are set aside
	}
	jobs, err := r.jobs()
	if err != nil || slices.ContainsFunc(jobs, func(j pveconf.Replication) bool { return j.Guest == job.Guest && j.Target == s.Source }) {
		return
	}
	volumes, _, err := r.volumes(job)
	if err != nil {
		return
	}
	if slices.ContainsFunc(volumes, func(v string) bool { return !slices.Contains(s.Volumes, v) }) {
		if s.Sync != 0 { // back where it was the guest may have other disks by the names of these
			err = r.unusable(ctx, job)
		}
		if err != nil {
			r.log.Warn("copies of what a guest has no more are still taken for its disks", "job", job.ID, "err", err)
		}
		return
	}
	if err := turnJob(ctx, r.st, job.ID, r.node, s.Source); err != nil && !errors.Is(err, model.ErrConflict) {
		r.log.Warn("a replication does not turn round", "job", job.ID, "err", err)
	}
}

// turnJob makes a job that copied to one node copy to another.
func turnJob(ctx context.Context, st store.Store, id, from, to string) error {
	return editSectionsAnd(ctx, st, sectionEdit{
		what: "turn replication job " + id + " round", key: replicationCfgKey,
		check: func(_, next []byte) error { _, err := pveconf.ParseReplications(next); return err },
		change: func(all *pveconf.SectionFile) error {
			i := findSection(*all, "", id)
			if i < 0 {
				return noJob(id)
			}
			if target, _ := all.Sections[i].Get("target"); target != from {
				return model.Errorf(model.ErrConflict, "job %s was changed meanwhile", id)
			}
			all.Sections[i] = all.Sections[i].With("target", to)
			return nil
		},
	}, model.ReplicationPrefix+id, nil)
}

const (
	// copyPatience is how long a move waits for a cycle that is under way.
	copyPatience = 30 * time.Second
	// shortCycle is one in which a guest writes so little that no further one is worth its time.
	shortCycle = 2 * time.Second
	// cyclesAtMost bounds those before a move.
	cyclesAtMost = 3
)
