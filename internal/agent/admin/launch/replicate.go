package launch

import (
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/agent/admin/replicasetup"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// This file has the steps that a launch (creating and starting a guest from an image) adds for an HA-managed guest on a
// local storage. They do nothing for other guests.

// checkTarget refuses the launch before anything is downloaded if no node could hold the replica.
func (j *job) checkTarget(ctx context.Context) error {
	if !j.replicated {
		return nil
	}
	needs := replicasetup.Needs{VMID: j.id, Kind: j.kind, Local: map[string]int64{j.Storage: j.DiskBytes}}
	_, err := j.Replication.ChooseTarget(ctx, needs)
	return err
}

// addReplication creates the replication job. It runs before the guest starts, because the state of a running TPM
// cannot be added to a job.
func (j *job) addReplication(ctx context.Context) error {
	if !j.replicated {
		return nil
	}
	created, err := j.Replication.Create(ctx, api.ReplicationSetup{VMID: j.id})
	if err == nil {
		j.replication = created
	}
	return err
}

// addHAResource adds the HA resource of a replicated guest.
func (j *job) addHAResource(ctx context.Context) error {
	if !j.replicated {
		return nil
	}
	r := api.HAResource{SID: j.kind.SID(j.id), State: string(pveconf.HAStopped)}
	if j.Guest.Start {
		r.State = string(pveconf.HAStarted)
	}
	if _, err := j.Replication.Create(ctx, api.ReplicationSetup{
		VMID: j.id, Job: j.replication.ID, HA: &r,
	}); err != nil {
		return err
	}
	j.task.Logf("added HA resource %s with the requested state %s", r.SID, r.State)
	return nil
}

// awaitReplica waits for the first sync. The guest stays if that fails, because it may already hold a user's data.
func (j *job) awaitReplica(ctx context.Context) error {
	if !j.replicated {
		return nil
	}
	j.step("replicating to node %s", j.replication.Target)
	if err := j.Replication.AwaitReplica(ctx, j.replication, j.task.Logf); err != nil {
		return j.withLeftover(ctx,
			fmt.Errorf("%w; guest %s cannot fail over until job %s has synced, which it retries by itself",
				err, j.id, j.replication.ID))
	}
	return nil
}

// removeReplication removes the job of a failed launch, with its replicas.
func (j *job) removeReplication(ctx context.Context) error {
	if j.replication.ID == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), state.QuorumTimeout)
	defer cancel()
	if err := j.Replication.Jobs.RemoveReplication(ctx, j.replication.ID, false,
		false); !errors.Is(err, model.ErrNotFound) {
		return err
	}
	return nil
}
