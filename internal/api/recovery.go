package api

import (
	"context"
	"io"

	"sauh.dev/sauh/internal/core/model"
)

// ConfigSnapshot is a copy of the cluster's configuration that a node keeps.
type ConfigSnapshot struct {
	Name    string `json:"name"`
	Path    string `json:"path"` // of the file on the node
	Cluster string `json:"cluster"`
	Time    int64  `json:"time"` // Unix seconds
	Size    int64  `json:"size"` // bytes
	// Error says why the file cannot be read.
	Error string `json:"error,omitempty"`
}

// ConfigBackup is a file for `sauh cluster restore`.
type ConfigBackup struct {
	Filename string `json:"filename"` // a suggestion
	Data     []byte `json:"data"`
}

// What becomes of another node's guest after a recovery or restore.
const (
	GuestRecoveredByHA = "ha"       // HA moves it to a working node
	GuestCanFailOver   = "failover" // `sauh vm failover` can move it
	GuestWaitsForNode  = "waits"    // it stays with its node until that joins again or is removed
)

// RecoveryGuest is a guest of another node.
type RecoveryGuest struct {
	VMID    model.VMID `json:"vmid"`
	Name    string     `json:"name,omitempty"`
	Node    string     `json:"node"`
	Outcome string     `json:"outcome"` // GuestRecoveredByHA, GuestCanFailOver or GuestWaitsForNode
}

// RecoveryPlan is what a recovery or restore on this node does.
type RecoveryPlan struct {
	Cluster string `json:"cluster"`
	Node    string `json:"node"`
	// BackupTime is when the backup to restore was taken, in Unix seconds.
	BackupTime int64 `json:"backup_time,omitempty"`
	// Lost are the nodes that must be powered off, and Survivors the other nodes that the request names as running.
	Lost      []string `json:"lost"`
	Survivors []string `json:"survivors"`
	// Reachable are the other nodes that respond now.
	Reachable []string        `json:"reachable"`
	Guests    []RecoveryGuest `json:"guests"`
	Warnings  []string        `json:"warnings"`
	// Refusal says why the request would be refused now, and what to do instead.
	Refusal string `json:"refusal,omitempty"`
}

// RestoreRequest rebuilds a cluster on this node.
type RestoreRequest struct {
	NodeName  string // "" takes that of agent.json
	Survivors []string
	DryRun    bool // only return the plan
}

// Recovery backs up the cluster's configuration, and rebuilds the cluster when its majority is permanently lost. All
// methods work without quorum.
type Recovery interface {
	// ConfigSnapshots lists this node's snapshots, the newest first. It also works on a node that is not a member.
	ConfigSnapshots(ctx context.Context) ([]ConfigSnapshot, error)
	// Backup returns the named snapshot, or the current configuration for "".
	Backup(ctx context.Context, snapshot string) (ConfigBackup, error)
	// PlanRecovery changes nothing. survivors are the other nodes that still run and will join again.
	PlanRecovery(ctx context.Context, survivors []string) (RecoveryPlan, error)
	// Recover starts a task that makes this node the cluster's only voter. cluster is the cluster's name, as a
	// confirmation. The node's API restarts during the task.
	Recover(ctx context.Context, cluster string, survivors []string) (upid string, err error)
	// Restore is Recover from a backup, for a node that is not a member or whose etcd database is damaged. It returns
	// when the cluster is running.
	Restore(ctx context.Context, r RestoreRequest, backup io.Reader) (RecoveryPlan, error)
}
