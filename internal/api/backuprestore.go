package api

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Restores restores and verifies backups on this node. An archive is a volume ID, or the absolute path of a file. For a
// restore, it can also be a stream; see vzdump.StreamPrefix.
type Restores interface {
	// RestoreBackup starts a task that creates a guest from a backup, or replaces one.
	RestoreBackup(ctx context.Context, r GuestRestoreRequest) (upid string, err error)
	// VerifyBackup starts a task that reads a backup, and fails if it is corrupt or does not boot.
	VerifyBackup(ctx context.Context, r VerifyRequest) (upid string, err error)
	// BackupConfig returns the configuration file in a guest's backup.
	BackupConfig(ctx context.Context, archive string) (string, error)
}

// GuestRestoreRequest asks for a guest with the configuration and the data of a backup.
type GuestRestoreRequest struct {
	Kind    model.GuestKind
	VMID    model.VMID
	Archive string
	// Storage gets all volumes. If it is "", each goes to the storage that it was on.
	Storage string
	// Force allows replacing a guest. Unique gives the guest new MAC addresses and a new SMBIOS UUID.
	Force, Unique bool
	Start         bool
	HAManaged     bool
	Pool          string
	Bandwidth     pveconf.BandwidthRequest
	// GuestOnly skips the cluster settings that the backup recorded for the guest, such as its pool; see
	// [GuestReference].
	GuestOnly bool
	// Caller's privileges decide which of those references are restored. nil is root.
	Caller *access.Privileges
	// Params override settings of the backup.
	Params map[string]string
	// Container has the parameters that only a container has. Its Template and Storage are not used.
	Container *ContainerSource
	// Notes name the parameters that have no effect, for the task's log.
	Notes []string
	// Authorize is called before anything is changed, and refuses the request with its error. It may be nil.
	Authorize func(ctx context.Context, p RestorePlan) error
}

// RestorePlan is what a restore is about to create.
type RestorePlan struct {
	Kind model.GuestKind
	// Values is the whole configuration, including a container's lxc.* keys. As in a request to create a guest, a new
	// volume is "STORAGE:SIZE" or "STORAGE:cloudinit".
	Values map[string]string
	// Replaced is the configuration of the guest that is replaced, and nil if there is none.
	Replaced map[string]string
	// Pool is the pool that the guest joins, if any.
	Pool string
	// Firewall reports that the guest's firewall rules change.
	Firewall bool
}

// VerifyRequest asks for a check of a backup.
type VerifyRequest struct {
	Volume string
	// Boot also restores the backup into a temporary guest without a network, and starts it.
	Boot bool
	// Timeout is how long that guest has to boot; 0 is DefaultBootTimeout.
	Timeout time.Duration
	// Storage gets that guest's volumes, as in GuestRestoreRequest.
	Storage string
	// Authorize is called with that guest, as in GuestRestoreRequest.
	Authorize func(ctx context.Context, p RestorePlan) error
}

// DefaultBootTimeout leaves time for a system that waits two minutes for its network, as systemd does.
const DefaultBootTimeout = 5 * time.Minute

// BootEvidence is the prefix of the log line in which a successful boot test says why the guest counts as booted.
const BootEvidence = "the backup boots: "
