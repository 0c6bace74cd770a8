package haadmin

import (
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// checkLocalDisks refuses a guest that needs disks which no other node has. It returns an *api.NoReplicaError if a
// replica is all that is missing. Volumes that a recovery can leave behind, such as a CD image or a pending disk, do
// not count.
func (h *ResourceService) checkLocalDisks(f state.Guest) error {
	set, err := h.Storages.Cached()
	if err != nil {
		return err
	}
	needed := slices.DeleteFunc(f.Config.Disks(), func(d pveconf.Disk) bool { return d.CDROM || d.CloudInit() })
	why := set.LocalReason(needed)
	if why == "" {
		return nil
	}
	refuse := func(format string, args ...any) error {
		return model.Invalidf("sid", "%s cannot be HA-managed: %s, so no other node could start it; %s", f.SID(), why,
			fmt.Sprintf(format, args...))
	}
	moveAdvice := fmt.Sprintf("move it to a shared storage with `%s disk move`", f.Kind().Command())
	localDisks := failover.LocalDisks(f.Config, set.All)
	if len(localDisks) == 0 || f.Config.Template() {
		return refuse("%s", moveAdvice)
	}
	if i := slices.IndexFunc(localDisks, func(d pveconf.Disk) bool { return d.NoReplicate }); i >= 0 {
		why = set.LocalReason(localDisks[i : i+1])
		return refuse("remove its option replicate=0, or %s", moveAdvice)
	}
	snap := h.Cache.Snapshot()
	replicas, _ := failover.ReplicasOf(snap, f.ID, f.Node, localDisks, time.Now())
	if slices.ContainsFunc(replicas, func(r failover.VerifiedReplicas) bool { return hasLossPolicy(r.Job) }) {
		return nil
	}
	jobs, err := storecache.Decode(snap, state.ReplicationCfgKey, pveconf.ParseReplications)
	if err != nil {
		return state.InFile(state.ReplicationCfgKey, err)
	}
	var refusal error = &api.NoReplicaError{
		VMID: f.ID, Err: refuse("replicate it with `sauh replication add %s`, or %s", f.ID, moveAdvice),
	}
	for _, job := range jobs.Value {
		switch {
		case job.Guest != f.ID:
		case job.Remove != "":
			refusal = refuse("retry when replication job %s has been removed", job.ID)
		case job.Disable:
			refusal = refuse("enable its replication with `sauh replication set %s --disable=false`", job.ID)
		case job.Target == f.Node:
			refusal = refuse("the guest is on the target node of job %s; retry when the job has reversed, or remove it",
				job.ID)
		case !hasLossPolicy(job):
			refusal = refuse("HA does not use the replicas of job %s, which lack the latest writes; "+
				"run `sauh replication set %[1]s --mode sync`, or accept that loss with `--max-loss SECONDS`", job.ID)
		default:
			return &api.NoReplicaError{
				VMID: f.ID, Job: job.ID, Err: refuse("wait for the first sync of job %s", job.ID),
			}
		}
	}
	return refusal
}

// hasLossPolicy reports whether a job is synchronous, or its user has specified how much data a failover may lose.
func hasLossPolicy(job pveconf.Replication) bool {
	return job.Synchronous || job.AcceptsLoss() || job.MaxLoss == 0
}
