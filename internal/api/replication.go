package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// Replication is a job that replicates a guest's disks to another node, with its state.
type Replication struct {
	ID     string            `json:"id"` // "100-0"
	Guest  model.VMID        `json:"guest"`
	Number int               `json:"jobnum"`
	Source string            `json:"source"` // the guest's node, or "" if it has none
	Target string            `json:"target"`
	Values map[string]string `json:"values"` // the other keys of its section
	// IdleReason is why the job does not run, or "".
	IdleReason string `json:"rests,omitempty"`
	// Obsolete is set if the job is idle because it has nothing left to replicate.
	Obsolete bool `json:"needless,omitempty"`
	// Next is the time of the next run, in Unix seconds; 0 for never.
	Next int64 `json:"next_sync,omitempty"`
	// Running is set during a run.
	Running bool                   `json:"running,omitempty"`
	State   model.ReplicationState `json:"state"`
}

// Synchronous reports whether the job replicates each write. Its State.Sync is then the current time while it is in
// sync, Next is 0, and Running means that it is syncing. State.Failures stays 0 while the replica is out of date for a
// planned reason.
func (r Replication) Synchronous() bool { return r.State.Synchronous.Status != "" }

// Replications configures and runs replication jobs.
type Replications interface {
	// Replications lists all jobs; digest is that of replication.cfg.
	Replications(ctx context.Context) (all []Replication, digest string, err error)
	// AddReplication takes the keys of replication.cfg. Without a mode, a schedule and max-loss, the job is
	// synchronous. ErrExists.
	AddReplication(ctx context.Context, id string, values map[string]string) error
	SetReplication(ctx context.Context, id string, e Edit) error
	// RemoveReplication makes the guest's node remove a job, its snapshots and, unless keep is set, its replicas. force
	// removes only the entry, immediately.
	RemoveReplication(ctx context.Context, id string, keep, force bool) error
	// RunReplication starts one of this node's jobs now.
	RunReplication(ctx context.Context, id string) (upid string, err error)
	// VerifyReplication compares the disks of one of this node's synchronous jobs with their replicas. The task fails
	// if blocks differ, and the job then resyncs.
	VerifyReplication(ctx context.Context, id string) (upid string, err error)
	// ReplicationLog returns the log of the last run of one of this node's jobs.
	ReplicationLog(ctx context.Context, id string) ([]string, error)
}

// NoReplicaError is the refusal of [HA.HAAdd] for a guest whose local disks have no replica yet. A [ReplicationSetup]
// adds such a guest.
type NoReplicaError struct {
	Err  error
	VMID model.VMID
	// Job is the guest's job that will create the replica, or "" if it has none.
	Job string
}

func (e *NoReplicaError) Error() string { return e.Err.Error() }
func (e *NoReplicaError) Unwrap() error { return e.Err }

// ReplicationSetup asks for a guest to be replicated. The caller has checked the permissions.
type ReplicationSetup struct {
	VMID model.VMID `json:"vmid"`
	// Job is an existing job to use. If it is "", one is created from Values.
	Job string `json:"job,omitempty"`
	// Values are keys of replication.cfg. Without a target, a suitable node is chosen.
	Values map[string]string `json:"values,omitempty"`
	// MoveTo is a local storage for the guest's disks that are on shared storages, or "".
	MoveTo string `json:"move_to,omitempty"`
	// HA is the guest's new HA resource, or nil.
	HA *HAResource `json:"ha,omitempty"`
}

// NewReplication is the response to POST /sauh/replication.
type NewReplication struct {
	ID     string `json:"id"`
	Target string `json:"target"`
	// UPID is the task that moves the disks and waits for the first sync. Only a setup with MoveTo or HA has one.
	UPID string `json:"upid,omitempty"`
}

// ReplicationSetups sets up replication on the guest's node.
type ReplicationSetups interface {
	// SetUpReplication returns when the job and the HA resource exist. After an error, it has created neither.
	SetUpReplication(ctx context.Context, s ReplicationSetup) (NewReplication, error)
}

// FailoverRequest holds the operator's options for taking over a guest from a failed node.
type FailoverRequest struct {
	// AcceptLoss allows more data loss than the replication job permits, and drops disks that have no replica.
	AcceptLoss bool
	// NodeIsOff confirms that the failed node is powered off.
	NodeIsOff bool
	// Start starts the guest after the failover. HA starts its resources in any case.
	Start bool
}

// Failover describes a guest that was recovered from replicas.
type Failover struct {
	Guest model.VMID `json:"guest"`
	From  string     `json:"from"` // the failed node
	model.Failover
}

// Failovers recovers the guests of failed nodes.
type Failovers interface {
	// Failover reassigns another node's guest to this node. The task fails without changing anything while the other
	// node may still be running the guest.
	Failover(ctx context.Context, id model.VMID, r FailoverRequest) (upid string, err error)
	// Failovers lists the guests that were recovered from replicas, while their last data on the failed node still
	// exists or has not been checked.
	Failovers(ctx context.Context) ([]Failover, error)
}
