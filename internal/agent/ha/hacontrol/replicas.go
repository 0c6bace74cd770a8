package hacontrol

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// jobsByGuest indexes the replication jobs. An unreadable file has none, and no job runs then.
func jobsByGuest(s storecache.Snapshot) map[model.VMID][]pveconf.Replication {
	all, _ := storecache.Decode(s, state.ReplicationCfgKey, pveconf.ParseReplications)
	jobs := map[model.VMID][]pveconf.Replication{}
	for _, job := range all.Value {
		jobs[job.Guest] = append(jobs[job.Guest], job)
	}
	return jobs
}

// replicaNodes returns the nodes to which a guest with local disks can migrate because they have a current replica, or
// the reason why there are none.
func replicaNodes(
	s storecache.Snapshot, c ClusterRecords, f state.Guest, jobs []pveconf.Replication,
) (nodes []string, why string) {
	localDisks := failover.LocalDisks(f.Config, c.storages)
	if len(localDisks) == 0 {
		return nil, ""
	}
	if len(jobs) == 0 {
		return nil, "no other node has a replica; use `sauh replication add`, or move the disks to shared storage"
	}
	var problems []string
	for _, job := range jobs {
		// a record that cannot be decoded counts as never synced
		last, _ := storecache.Get[model.ReplicationState](s, model.ReplicationPrefix+job.ID)
		problem := snapsync.Unusable(job, last.Value, f.Node, localDisks)
		switch {
		case job.Disable:
			problem = "the job is disabled"
		case problem == "" && job.Synchronous && last.Value.Synchronous.Status != model.SyncInSync:
			problem = "the replica is not in sync"
		case problem == "" && last.Value.Failures > 0:
			problem = "the last sync failed; retry it with `sauh replication run " + job.ID + "`"
		case problem == "":
			nodes = append(nodes, job.Target)
			continue
		}
		problems = append(problems, "job "+job.ID+": "+problem)
	}
	if len(nodes) == 0 {
		return nil, "no other node has a current replica (" + strings.Join(problems, "; ") + ")"
	}
	if why := localCDReason(f, c); why != "" {
		return nil, why
	}
	return nodes, ""
}

// noFailoverReason explains why HA does not use the replicas of a scheduled job: it is disabled, or allows no data
// loss.
func noFailoverReason(job pveconf.Replication) string {
	if job.Disable {
		return "its replication job " + job.ID + " is disabled"
	}
	return fmt.Sprintf("a failover would lose the writes since the last sync, which job %s does not allow; run "+
		"`sauh replication set %[1]s --mode sync`, or accept the loss with "+
		"`sauh replication set %[1]s --max-loss SECONDS`", job.ID)
}

// isSynchronous reports whether a job keeps a synchronous replica.
func isSynchronous(job pveconf.Replication) bool {
	return job.Synchronous && !job.Disable && job.Remove == ""
}

// replicasMigrating reports whether a migration is using the replicas of a job that allows automatic failover. The
// guest stays registered with the guard (the node's self-fencing daemon) meanwhile, as it does when its replicas lag.
func replicasMigrating(s storecache.Snapshot, jobs []pveconf.Replication, now time.Time) bool {
	return slices.ContainsFunc(jobs, func(job pveconf.Replication) bool {
		// a record that cannot be decoded counts as never synced
		last, _ := storecache.Get[model.ReplicationState](s, model.ReplicationPrefix+job.ID)
		return last.Value.Migrating && last.Value.Failures == 0 && !job.Disable && job.AllowedLoss(now) != 0
	})
}

// pinnedReason explains which local CD image or pending disk is the only obstacle to a guest's migration. dispensable
// means that a recovery could leave all of the guest's local volumes behind.
func pinnedReason(f state.Guest, c ClusterRecords, dispensable bool) string {
	if why := localCDReason(f, c); why != "" || !dispensable {
		return why
	}
	for _, d := range state.RequiredDisks(state.DisksWithPending(f.Config), c.storages) {
		if _, local := state.VolumesOf([]pveconf.Disk{d}, c.storages); local != "" {
			return fmt.Sprintf("its pending %s cannot migrate; revert that change with `%s set %s --revert %s`",
				d.Key, f.Kind().Command(), f.ID, d.Key)
		}
	}
	return ""
}

// localCDReason explains which local CD image keeps the guest from migrating, or returns "".
func localCDReason(f state.Guest, c ClusterRecords) string {
	for _, d := range state.RequiredDisks(f.Config.Disks(), c.storages) {
		if _, local := state.VolumesOf([]pveconf.Disk{d}, c.storages); local != "" && d.CDROM {
			return fmt.Sprintf("a local CD image cannot migrate; "+
				"eject it with `sauh vm set %s --set %s=none,media=cdrom`",
				f.ID, d.Key)
		}
	}
	return ""
}

// moveWithDisks migrates a replicated guest, and returns the store revision at which the target owns it. Unless the
// manager has withdrawn the request, any error counts as a failed attempt. Otherwise the worker would retry
// indefinitely, while a guest that was stopped for relocation stays down.
func (w *Worker) moveWithDisks(ctx context.Context, a ha.Migrate, online bool) (int64, error) {
	err := w.migrate(ctx, a, online)
	if err == nil {
		kv, err := w.Store.Get(ctx, ha.GuestKind(a.Kind).ConfigKey(a.Target, a.VMID), store.Linearizable)
		if err != nil {
			return 0, nil //nolint:nilerr // the move succeeded; a later view shows it
		}
		return kv.ModRevision, nil
	}
	if errors.Is(err, store.ErrConflict) || errors.Is(err, model.ErrNoQuorum) || FailKind(err) == ha.FailRefused {
		return 0, err
	}
	return 0, errors.New(err.Error())
}
