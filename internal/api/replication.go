package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// Replication is a job that keeps copies of a guest's disks on another node, and how it goes.
type Replication struct {
	ID     string            `json:"id"` // "100-0"
	Guest  model.VMID        `json:"guest"`
	Number int               `json:"jobnum"`
	Source string            `json:"source"` // the node that has the guest, "" if there is none
	Target string            `json:"target"`
	Values map[string]string `json:"values"` // the other keys of its section
	// Rests says why it does not run, "" if it does.
	Rests string `json:"rests,omitempty"`
	// Needless: it has nothing to copy any more, and rests.
	Needless bool `json:"needless,omitempty"`
	// Next is when it runs next, in Unix seconds; 0 for never.
	Next int64 `json:"next_sync,omitempty"`
	// Running: it does now.
	Running bool                   `json:"running,omitempty"`
	State   model.ReplicationState `json:"state"`
}

// Synchronous reports whether the job replicates each write. Its State.Sync is then the current time while it is in
// sync, Next is 0, and Running means that it is syncing. State.Failures stays 0 during a planned stale period.
func (r Replication) Synchronous() bool { return r.State.Synchronous.Status != "" }

// Replications configures and runs replication jobs.
type Replications interface {
	// Replications lists all jobs; digest is that of replication.cfg.
	Replications(ctx context.Context) (all []Replication, digest string, err error)
	// AddReplication takes the keys of replication.cfg. Without a mode, a schedule and max-loss, the job is
	// synchronous. ErrExists.
	AddReplication(ctx context.Context, id string, values map[string]string) error
	SetReplication(ctx context.Context, id string, e Edit) error
	// RemoveReplication has the guest's node end a job, with its snapshots and, unless keep is set, the copies. With force only the entry goes, at once.
	RemoveReplication(ctx context.Context, id string, keep, force bool) error
	// RunReplication runs a job of this node's now.
	RunReplication(ctx context.Context, id string) (upid string, err error)
	// VerifyReplication compares the disks of a synchronous job of this node's with their replicas. The task fails if
	// blocks differ, and the job then resyncs.
	VerifyReplication(ctx context.Context, id string) (upid string, err error)
	// ReplicationLog is what the last cycle of a job of this node's said.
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

// FailoverRequest is what a person says when a guest is to be taken from a node that is lost.
type FailoverRequest struct {
	// AcceptLoss: also if more is lost than its replication job allows, and without the disks that have no copy.
	AcceptLoss bool
	// NodeIsOff: the person has seen that the lost node has no power.
	NodeIsOff bool
	// Start the guest when it is here. HA starts its resources in any case.
	Start bool
}

// Failover is a guest that went on from copies of its disks.
type Failover struct {
	Guest model.VMID `json:"guest"`
	From  string     `json:"from"` // the node that was lost
	model.Failover
}

// Failovers bring guests back whose node is lost.
type Failovers interface {
	// Failover takes a guest of another node to this one. The task fails, and nothing is changed, while the other node may still run it.
	Failover(ctx context.Context, id model.VMID, r FailoverRequest) (upid string, err error)
	// Failovers lists the guests that went on from copies, as long as what they had at the end on the lost node is there, or not looked for yet.
	Failovers(ctx context.Context) ([]Failover, error)
}
