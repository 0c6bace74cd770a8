package recovery

import (
	"strings"

	"sauh.dev/sauh/internal/agent/backup/backupjobs"
	"sauh.dev/sauh/internal/core/vzdump"
)

// pausedJobs returns jobs.cfg with the backup jobs disabled, and a warning if that changes it. Only a restore from a
// backup disables them: the original cluster may still use their storages, and the guests may have no disks yet. In
// both cases, a run would prune backups that are needed.
func (a *Attempt) pausedJobs() (file []byte, warning string) {
	kv, _ := a.snap.Get(backupjobs.JobsKey)
	jobs, err := vzdump.ParseJobs(kv.Value)
	if !a.Restore || err != nil { // a file that is not text runs no job
		return kv.Value, ""
	}
	var paused []string
	for _, j := range jobs.Jobs() {
		// a job that Set rejects cannot run anyway
		if j.Enabled && jobs.Set(j.Changed(map[string]string{"enabled": "0"}, nil)) == nil {
			paused = append(paused, j.ID)
		}
	}
	if len(paused) == 0 {
		return kv.Value, ""
	}
	return jobs.Bytes(), "the restore disables the backup jobs (" + strings.Join(paused, ", ") + "), so no guest is " +
		"backed up until you resume them; when the guests have their disks and no other cluster uses the jobs' " +
		"storages, run `sauh backup job set ID --disable=false` for each"
}
