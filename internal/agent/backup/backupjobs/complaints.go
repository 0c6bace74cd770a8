package backupjobs

import (
	"fmt"

	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/vzdump"
)

// Complaints reports, for `sauh doctor`, the enabled jobs that cannot run or whose last run failed, and the errors in
// the node's vzdump.conf.
func (s *Service) Complaints() (out []doctor.Issue) {
	add := func(code doctor.Code, format string, args ...any) {
		out = append(out, doctor.Issue{Code: code, Text: fmt.Sprintf(format, args...)})
	}
	for _, skipped := range s.NodeDefaults().Skipped {
		add(doctor.SettingIgnored, "%s", skipped)
	}
	f, err := jobsIn(s.Cache.Snapshot())
	if err != nil {
		add(doctor.BackupsIgnored, "no backup job runs: %v", err)
	}
	for _, err := range f.Unreadable() {
		add(doctor.BackupsIgnored, "%s: %v", vzdump.JobsFile, err)
	}
	jobs, _ := s.BackupJobs() // the error was already reported above
	if len(jobs) == 0 {
		return out
	}
	inv, invErr := s.BackupInventory()
	for _, j := range jobs {
		if invErr != nil {
			j.Err = invErr
		}
		switch _, err := inv.Options(j.Job); {
		case !j.Enabled && j.Err == nil:
		case err != nil:
			add(doctor.BackupsIgnored, "backup job %s cannot run: %v", j.ID, err)
		case j.LastStatus != "" && j.LastStatus != vzdump.StatusOK && j.LastStatus != vzdump.StatusRunning:
			add(doctor.BackupFails, "backup job %s: %s", j.ID, j.LastStatus)
		}
	}
	return out
}
