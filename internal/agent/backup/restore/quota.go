package restore

import (
	"context"

	"sauh.dev/sauh/internal/core/quota"
)

// quotaChange returns the quota change for the restored guest. The volumes that it replaces do not count, so that a
// guest in a full pool can be restored.
func (j *job) quotaChange() quota.Change {
	conf := j.conf.Clone()
	for _, v := range j.volumes {
		_ = v.attach(conf, v.storage+":vm-"+j.VMID.String()+"-new-"+v.key) // job.planned has already reported any error
	}
	_, kept := j.oldVolumes()
	for _, id := range kept {
		_ = conf.AddUnused(id) // commit reports the error
	}
	return quota.Change{ID: j.VMID, Pool: j.Pool, Config: conf}
}

// checkQuota refuses a guest that does not fit into its pool. Under a cores limit, a new container gets one core unless
// the backup or the request says otherwise.
func (s *Service) checkQuota(ctx context.Context, j *job) error {
	if j.replaced == nil && quota.Uncapped(j.conf) && s.Quotas.CapsCores(j.VMID, j.Pool) {
		j.note("the container gets one core, because its pool has a cores limit")
		if err := j.conf.Set("cores", "1"); err != nil {
			return err
		}
	}
	return s.Quotas.Check(ctx, j.quotaChange())
}
