package replication

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// A job's mode is changed by the guest's node, while neither mode works on the guest. The transaction that changes the
// job also deletes its record (the job's state in the store), so no failover uses the replicas until the new mode has
// completed a sync. The target converts them when that sync begins.

const (
	modePath = "replication/mode"
	// modeTimeout bounds a change of the mode, and syncTimeout its wait for a running sync.
	modeTimeout, syncTimeout = 25 * time.Second, 15 * time.Second
)

var errModeChange = errors.New("the mode changes")

type modeRequest struct {
	ID   string   `json:"id"`
	Edit api.Edit `json:"edit"`
}

// Register serves the requests of other nodes to change the mode of this node's jobs.
func (r *Scheduler) Register(p *peer.Client) {
	p.Handle("peer/"+modePath, func(ctx context.Context, _ string, q modeRequest) (struct{}, error) {
		return struct{}{}, r.changeMode(ctx, q.ID, q.Edit)
	})
}

// withoutOtherMode makes an edit that sets the mode delete the options of the other mode.
func withoutOtherMode(e api.Edit) api.Edit {
	other := map[string][]string{pveconf.ModeSync: {"schedule", "max-loss"}, pveconf.ModeScheduled: {"strict"}}
	for _, key := range other[e.Set["mode"]] {
		if _, set := e.Set[key]; !set {
			e.Delete = append(slices.Clip(e.Delete), key)
		}
	}
	return e
}

func modeOf(s pveconf.Section) string {
	if mode, set := s.Get("mode"); set {
		return mode
	}
	return pveconf.ModeScheduled
}

// requestMode asks the guest's node to make an edit that changes the mode. While that node is down, the replicas may be
// all that is left of the guest, so the job stays as it is.
func (r *Scheduler) requestMode(ctx context.Context, id string, e api.Edit) error {
	guest, _, err := pveconf.ParseReplicationID(id)
	if err != nil {
		return err
	}
	f, err := r.Files.Owner(guest)
	if err != nil {
		return err
	}
	if f.Node == r.Node {
		return r.changeMode(ctx, id, e)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*modeTimeout)
	defer cancel()
	if _, err := r.Peers.Call[struct{}](ctx, f.Node, modePath, modeRequest{id, e}); err != nil {
		return fmt.Errorf("change the mode of job %s on the guest's node: %w", id, err)
	}
	return nil
}

func (r *Scheduler) changeMode(ctx context.Context, id string, e api.Edit) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), modeTimeout)
	defer cancel()
	r.Tasks.AwaitCache(ctx)
	job, err := r.Job(id)
	switch {
	case err != nil:
		return err
	case job.Remove != "":
		return model.Errorf(model.ErrBusy, "job %s is being removed; add a new one afterwards", id)
	case job.Target == r.Node:
		return model.Errorf(model.ErrBusy, "guest %s is on the target node of job %s; retry when the job has reversed",
			job.Guest, id)
	}
	free, err := r.quiesce(ctx, job)
	if err != nil {
		return err
	}
	defer free()
	defer r.Tasks.AwaitCache(ctx) // so that the scheduler does not restart the old mode from a stale cache
	edit := r.update(id, e, func(_, next pveconf.Section) error {
		if (modeOf(next) == pveconf.ModeSync) == job.Synchronous {
			return state.WriteError("update replication job "+id, store.ErrConflict)
		}
		return nil
	})
	keys := []string{edit.Key, model.ReplicationPrefix + id, r.Files.Kind(job.Guest).ConfigKey(r.Node, job.Guest)}
	err = state.EditKeys(ctx, r.Store, edit.What, keys, func(old [][]byte) ([][]byte, error) {
		if len(old[2]) == 0 { // the guest has failed over
			return nil, state.WriteError(edit.What, store.ErrConflict)
		}
		next, err := edit.Apply(old[0])
		return [][]byte{next, nil, old[2]}, err
	})
	// delete the snapshots only now, because the job still needs them if the edit fails
	if err == nil && !job.Synchronous {
		r.deleteSnapshots(ctx, job, r.logf(job.ID))
	}
	return err
}

// quiesce ends the work of a job's current mode on both nodes, until free is called. That includes removing the
// point-in-time views of the disks that a sync has left in QEMU, unless the guest is known to have none (Clean).
func (r *Scheduler) quiesce(ctx context.Context, job pveconf.Replication) (free func(), err error) {
	waitCtx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	unclaim, err := r.AwaitClaim(waitCtx, job)
	if err != nil {
		return nil, err
	}
	if _, err := r.Peers.Call[struct{}](ctx, job.Target, replicaPrepare, replicaRequest{VMID: job.Guest}); err != nil {
		unclaim()
		return nil, fmt.Errorf("prepare the replicas of job %s for another mode: %w", job.ID, err)
	}
	unlock, err := r.Tasks.Locks.TryLock(job.Guest, "change of the replication mode") // suspends a synchronous job
	if err != nil {
		unclaim()
		return nil, err
	}
	free = func() { unlock(); unclaim() }
	if job.Synchronous {
		return free, nil
	}
	if r.IsTrackedByQEMU(job.Guest) && !r.Arbiters.Of(job.Guest).Clean() && !r.releaseViews(ctx, job) {
		free()
		return nil, model.Errorf(model.ErrBusy, "guest %s has not released its last sync yet; retry", job.Guest)
	}
	return free, nil
}
