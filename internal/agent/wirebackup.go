package agent

import (
	"path/filepath"

	"sauh.dev/sauh/internal/backup/worker"
)

// wireBackups creates the components that back up and restore guests.
func (m *Member) wireBackups(a *Agent) {
	m.BackupEngine = worker.Local{}
	if a.Opts.BackupWorker != nil {
		m.BackupEngine = worker.Process{
			Command: a.Opts.BackupWorker, Cgroup: filepath.Join(a.Opts.Paths.CgroupRoot, "sauh", "backup"),
		}
	}
}
