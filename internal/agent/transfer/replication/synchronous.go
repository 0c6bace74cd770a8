package replication

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
)

// This file has the administration of synchronous jobs. agent/transfer/syncrep runs them.

// checkSynchronous returns an error if a disk of a guest cannot be replicated synchronously.
func checkSynchronous(job pveconf.Replication, conf *pveconf.Guest, d pveconf.Prop) error {
	var drive pveconf.Disk
	if i := slices.IndexFunc(conf.Drives(), func(x pveconf.Disk) bool { return x.Key == d.Key }); i >= 0 {
		drive = conf.Drives()[i]
	}
	value, _ := conf.Get(d.Key)
	var why string
	switch name, _ := state.VolumeStorage(d.Value); {
	case d.Key == "efidisk0" && conf.BIOS() != "ovmf":
		why = "efidisk0 is used only with `bios: ovmf`; set that option, or delete efidisk0"
	case drive.ReadOnly || strings.Contains(value, ",scsiblock=1"):
		why = d.Key + " is read-only or passed through; exclude it with replicate=0"
	case drive.Cache == "unsafe":
		why = d.Key + " has cache=unsafe, which ignores flushes; choose another cache mode"
	case pveconf.IsSubvolume(d.Value):
		why = fmt.Sprintf("%s is a ZFS subvolume; replicate it on a schedule, or stop the container and convert it "+
			"with `sauh ct move-volume %s %[1]s --storage %[3]s`", d.Key, job.Guest, name)
	case strings.Contains(strings.TrimPrefix(d.Value, name), "base-"):
		why = fmt.Sprintf("%s is a linked clone; make it a full copy by moving it off storage %s and back with "+
			"`%s disk move`", d.Key, name, conf.Kind().Command())
	default:
		return nil
	}
	return model.Errorf(model.ErrInvalid, "cannot replicate guest %s synchronously: %s", job.Guest, why)
}

// describeSynchronous adapts the row of a synchronous job.
func (r *Scheduler) describeSynchronous(row *api.Replication, job pveconf.Replication, now time.Time) {
	s := &row.State
	if s.Source != row.Source || s.Target != job.Target || replica.Current(*s, row.Source) && !r.covers(job, *s) {
		s.Synchronous.Status = model.SyncStale
	}
	s.Synchronous.Status = cmp.Or(s.Synchronous.Status, model.SyncStale)
	if s.Sync = s.Synchronous.Since; s.Synchronous.Status == model.SyncInSync {
		s.Sync = now.Unix()
	}
	row.Next, row.Running = 0, s.Synchronous.Status == model.SyncSyncing
}

// covers reports whether a job's state lists every disk that its job has now. Unlike Volumes, it opens no storage, so
// it also works on a witness, a node that only votes.
func (r *Scheduler) covers(job pveconf.Replication, s model.ReplicationState) bool {
	f, err := r.Files.Owner(job.Guest)
	set, storagesErr := r.Storages.Cached()
	if err != nil || f.Err != nil || storagesErr != nil {
		return false
	}
	excluded := excludedDisks(f.Config)
	return !slices.ContainsFunc(f.Config.OwnDisks(), func(d pveconf.Prop) bool {
		local := set.LocalReason([]pveconf.Disk{{Key: d.Key, Volume: d.Value}}) != ""
		return local && !excluded[d.Key] && !slices.Contains(s.Volumes, d.Value)
	})
}

// VerifyReplication implements api.Replications.
func (r *Scheduler) VerifyReplication(ctx context.Context, id string) (string, error) {
	job, err := r.Job(id)
	if err != nil {
		return "", err
	}
	if !job.Synchronous {
		return "", model.Errorf(model.ErrInvalid, "job %s is scheduled, so its replicas are always behind; only a "+
			"synchronous job can be verified", id)
	}
	return r.Tasks.List.Start(ctx, "replicaverify", id, func(ctx context.Context, t *task.Task) error {
		return r.Synchronous.Verify(ctx, job.Guest, t.Logf)
	})
}

// removeSynchronous is like remove, for a synchronous job. It records a failure, and nothing else, in the job's record.
func (r *Scheduler) removeSynchronous(ctx context.Context, job pveconf.Replication) error {
	err := r.Synchronous.Remove(ctx, job.Guest)
	_, lookupErr := r.Roster.Node(job.Target)
	if err == nil && job.Remove == pveconf.RemoveFull && !errors.Is(lookupErr, model.ErrNotFound) {
		if err = r.Synchronous.Discard(ctx, job); err != nil {
			err = fmt.Errorf("remove the replicas on node %s: %w", job.Target, err)
		} else if err := r.deleteReplicas(ctx, job); err != nil { // the job may have been scheduled until its last sync
			r.Log.Warn("cannot look for replicas of a former mode", "job", job.ID, "err", err)
		}
	}
	if err == nil {
		return r.deleteJob(ctx, job.ID)
	}
	return errors.Join(err, r.editState(ctx, job, func(s *model.ReplicationState) {
		s.Try, s.Failures, s.Error = time.Now().Unix(), s.Failures+1, err.Error()
	}))
}
