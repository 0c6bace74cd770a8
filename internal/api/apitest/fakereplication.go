package apitest

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

type replicationsRole struct{ f *Fake }

// Replications implements api.Replications; at first guest 100 has a job that went well once and then failed.
func (r replicationsRole) Replications(context.Context) ([]api.Replication, string, error) {
	all, err := read(r.f, "Replications.Replications", func() []api.Replication { return slices.Clone(r.f.Jobs) })
	return all, "d1", err
}

func (r replicationsRole) AddReplication(_ context.Context, id string, values map[string]string) error {
	exists := false
	r.f.Change(func() { exists = slices.ContainsFunc(r.f.Jobs, func(j api.Replication) bool { return j.ID == id }) })
	if exists {
		return model.Errorf(model.ErrExists, "replication job '%s' already exists", id)
	}
	return r.f.call("Replications.AddReplication", "%s %s", id, sorted(values))
}

func (r replicationsRole) SetReplication(_ context.Context, id string, e api.Edit) error {
	return r.f.call("Replications.SetReplication", "%s %s delete=%v digest=%s", id, sorted(e.Set), e.Delete, e.Digest)
}

func (r replicationsRole) RemoveReplication(_ context.Context, id string, keep, force bool) error {
	err := r.f.call("Replications.RemoveReplication", "%s keep=%v force=%v", id, keep, force)
	r.f.Change(func() {
		if !r.f.Held && err == nil {
			r.f.Jobs = slices.DeleteFunc(r.f.Jobs, func(j api.Replication) bool { return j.ID == id })
		}
	})
	return err
}

func (r replicationsRole) RunReplication(_ context.Context, id string) (string, error) {
	return "UPID:n1:00000001:00000001:00000001:replicate:" + id + ":root@pam:", r.f.call("Replications.RunReplication", "%s", id)
}

func (r replicationsRole) VerifyReplication(ctx context.Context, id string) (string, error) {
	guest, _, err := pveconf.ParseReplicationID(id)
	if err != nil {
		return "", err
	}
	return r.f.task(ctx, "replicaverify", guest, false), r.f.call("Replications.VerifyReplication", "%s", id)
}

func (r replicationsRole) ReplicationLog(context.Context, string) ([]string, error) {
	return read(r.f, "Replications.ReplicationLog", func() []string { return []string{"begun", "ended"} })
}

// Failovers implements api.Failovers: guest 100 went on on n2 and what n1 had is kept; guest 101 did, and n1 is not back.
func (r replicationsRole) Failovers(context.Context) ([]api.Failover, error) {
	return read(r.f, "Failovers.Failovers", func() []api.Failover {
		gone := model.Failover{To: "n2", At: 1200, Job: "100-0", Volumes: []string{"tank:vm-100-disk-0"}, Sync: 1190, Lost: 8.25}
		back := gone
		back.Snapshot, back.Settled = "rep_100-0_1190000", true
		back.Kept = []model.KeptDisk{{Volume: "tank:vm-100-lost-1200-disk-0", Of: "tank:vm-100-disk-0", Bytes: 4 << 20}}
		all := []api.Failover{{Guest: 100, From: "n1", Failover: back}, {Guest: 101, From: "n1", Failover: gone}}
		return append(all, r.f.failovers...)
	})
}

func (r replicationsRole) Failover(ctx context.Context, id model.VMID, q api.FailoverRequest) (string, error) {
	return r.f.task(ctx, "failover", id, false), r.f.call("Failovers.Failover", "%s %+v", id, q)
}

// AddSynchronous adds synchronous jobs from n1 to n2: 110-0 is in sync, 111-0 is syncing, 112-0 has failed and paused
// its guest, and 113-0 is stale while its guest is stopped. Guest 110 has failed over without loss, and 111 with loss.
func (f *Fake) AddSynchronous() {
	job := func(guest model.VMID, status string) api.Replication {
		return api.Replication{
			ID: guest.String() + "-0", Guest: guest, Source: "n1", Target: "n2",
			Values: map[string]string{"mode": "sync"}, Running: status == model.SyncSyncing,
			State: model.ReplicationState{
				Source: "n1", Target: "n2", Try: 1200, Sync: 900,
				Synchronous: model.SyncState{Status: status, Since: 900},
			},
		}
	}
	paused, stopped := job(112, model.SyncStale), job(113, model.SyncStale)
	paused.Values["strict"], paused.State.Synchronous.Paused = "1", true
	paused.State.Failures, paused.State.Error = 1, "node n2 is not responding"
	stopped.Rests = "guest 113 is stopped"
	failover := func(guest model.VMID, lost float64) api.Failover {
		return api.Failover{Guest: guest, From: "n2", Failover: model.Failover{
			To: "n1", At: 1200, Job: guest.String() + "-0", Volumes: []string{"tank:vm-" + guest.String() + "-disk-0"},
			Sync: 1190, Lost: lost, Synchronous: true,
		}}
	}
	f.Jobs = append(f.Jobs, job(110, model.SyncInSync), job(111, model.SyncSyncing), paused, stopped)
	f.failovers = append(f.failovers, failover(110, 0), failover(111, 7))
}
