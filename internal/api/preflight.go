package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// MigrationChecks reports where a guest can be migrated.
type MigrationChecks interface {
	// CheckMigration runs the checks of a migration for one of this node's guests and changes nothing. A running
	// guest is checked for a live migration. An empty target checks every other node; an empty targetStorage keeps
	// the storage names. What prevents the migration is part of the result. Errors: model.ErrNotFound for the guest,
	// model.ErrInvalid for a target that is not a cluster member.
	CheckMigration(ctx context.Context, id model.VMID, target, targetStorage string) (MigrationCheck, error)
}

// MigrationCheck is the result of checking a migration without starting it.
type MigrationCheck struct {
	Running bool `json:"running"`
	// Blockers prevent the migration to every node.
	Blockers []MigrationIssue `json:"blockers,omitempty"`
	// Task is the UPID of the guest's migration in progress, whether a user, a drain or HA started it.
	Task    string            `json:"task,omitempty"`
	Targets []MigrationTarget `json:"targets"`
	// LocalDisks are the guest's volumes on storages that are not shared.
	LocalDisks []LocalDisk `json:"local_disks,omitempty"`
	// LocalResources are the keys of drives, bind mounts and serial ports that use a path or device of the node.
	LocalResources []string `json:"local_resources,omitempty"`
	// Dependents are the HA resources that a rule keeps on the same node as the guest.
	Dependents []string `json:"dependents,omitempty"`
}

// MigrationTarget is the result of the checks for one node.
type MigrationTarget struct {
	Node     string `json:"node"`
	Eligible bool   `json:"eligible"`
	// Reasons are why this node cannot take the guest, apart from the blockers that apply to all nodes.
	Reasons  []MigrationIssue `json:"reasons,omitempty"`
	Warnings []MigrationIssue `json:"warnings,omitempty"`
	// Replicated means that the node has replicas of the local disks, so only recent changes are copied.
	Replicated          bool         `json:"replicated,omitempty"`
	UnavailableStorages []string     `json:"unavailable_storages,omitempty"`
	Blocking            []HABlocking `json:"blocking,omitempty"`
}

// MigrationIssue is a reason or a warning: a code for programs and a sentence for people.
type MigrationIssue struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

// Codes of a [MigrationIssue].
const (
	IssueGuest       = "guest"       // the guest is locked or busy, or the cluster has no quorum
	IssueDisks       = "disks"       // a disk or CD image cannot be migrated
	IssueOffline     = "offline"     // the node is offline
	IssueMaintenance = "maintenance" // the node is in maintenance mode
	IssueStorage     = "storage"     // the node lacks a shared storage that the guest uses
	// IssueTargetStorage means that the local disks need another target storage on the node.
	IssueTargetStorage = "target-storage"
	IssueHARule        = "ha-rule"
	IssueRefused       = "refused"  // the node's own checks failed: bridges, CPU, memory, QEMU version
	IssueSettings      = "settings" // a cluster default does not apply to this migration
)

// LocalDisk is a volume that only the guest's node has.
type LocalDisk struct {
	Key    string `json:"key"`
	Volume string `json:"volume"`
	// Size is in bytes, 0 if the configuration does not have it.
	Size   int64 `json:"size"`
	CDROM  bool  `json:"cdrom,omitempty"`
	Unused bool  `json:"unused,omitempty"`
}
