package api

import (
	"context"

	"sauh.dev/sauh/internal/core/vzdump"
)

// BackupDefaults completes the parameters of backup runs.
type BackupDefaults interface {
	// WithBackupDefaults adds the settings of vzdump.conf and the target's retention to params; see
	// vzdump.WithDefaults. The result names a storage or a dumpdir.
	WithBackupDefaults(params map[string]string) (map[string]string, error)
}

// BackupJobs manages the scheduled backups. Reading needs no quorum.
type BackupJobs interface {
	BackupDefaults
	// BackupJobs returns all jobs, including the invalid ones.
	BackupJobs() ([]BackupJob, error)
	// BackupInventory returns what jobs can refer to.
	BackupInventory() (vzdump.Inventory, error)
	// EditBackupJobs changes jobs.cfg. It may call change more than once.
	EditBackupJobs(ctx context.Context, change func(*vzdump.JobFile) error) error
	// RunBackupJob starts a job on all nodes that it applies to, even if it is disabled, and returns when they have
	// started it. It returns model.ErrBusy if the job is running.
	RunBackupJob(ctx context.Context, id string) ([]BackupJobTask, error)
	// ExtractClusterBackup returns the file in a backup of the cluster's configuration, which may contain its secrets.
	ExtractClusterBackup(ctx context.Context, volume string) (ConfigBackup, error)
}

// BackupJob is a job with its state. Times are Unix seconds, and 0 for never.
type BackupJob struct {
	vzdump.Job
	NextRun, LastRun, LastSuccess int64
	// LastStatus is the result of vzdump.Plan.Status.
	LastStatus string
}

// BackupJobTask is a task that runs a part of a job, or the reason why a part does not run. Node is "" for a failure
// that concerns no node.
type BackupJobTask struct {
	Node  string `json:"node"`
	UPID  string `json:"upid,omitempty"`
	Error string `json:"error,omitempty"`
}
