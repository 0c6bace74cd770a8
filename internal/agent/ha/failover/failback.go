package failover

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// This file handles the disks of a failed node after it has returned. A failover record (model.Failover) in the store
// tracks two steps. Its Snapshot is empty until the new owner (To) has promoted its replicas, that is, made them the
// guest's disks. Settled is set once the failed node has set its old disks aside under new names, which Kept lists.

// The delay after a failed attempt grows from retryDelay to maxRetryDelay, because each attempt may create a task, and
// only a limited number of tasks is kept.
const (
	retryDelay    = 30 * time.Second
	maxRetryDelay = 5 * time.Minute
)

// missingTooLong reports whether the disks of a failover record have been missing for VanishAfter, and so count as
// deleted.
func (f *Service) missingTooLong(key string, missing bool) bool {
	since, known := f.missingSince[key]
	switch {
	case !missing:
		delete(f.missingSince, key)
		return false
	case !known:
		since = time.Now()
		f.missingSince[key] = since
	}
	return time.Since(since) >= f.VanishAfter
}

// records returns the failover records by key.
func (f *Service) records() map[string]storecache.Record[model.Failover] {
	// unreadable records are logged
	out, _ := storecache.List[model.Failover](f.Cache.Snapshot(), model.FailoverPrefix)
	return out
}

// Run reconciles the failover records until ctx ends. It preserves this node's old disks of guests that failed over to
// another node, and reverses the replication jobs of guests that failed over to this one.
func (f *Service) Run(ctx context.Context) {
	next, failures := map[string]time.Time{}, map[string]int{}
	for ctx.Err() == nil {
		if _, valid := f.Lease.Valid(); valid && f.Quorate() {
			for key, rec := range f.records() {
				id, failedNode, ok := model.ParseFailoverKey(model.FailoverPrefix + key)
				if !ok || time.Now().Before(next[key]) {
					continue
				}
				if err := f.reconcile(ctx, id, failedNode, rec); err != nil && ctx.Err() == nil {
					f.Log.Warn("cannot reconcile the guest's old disks or replication job after failover", "vmid", id,
						"lost", failedNode, "err", err)
					next[key] = time.Now().Add(min(retryDelay<<min(failures[key], 10), maxRetryDelay))
					failures[key]++
					continue
				}
				delete(failures, key)
				if rec.Value.Settled || rec.Value.Snapshot == "" && rec.Value.To == f.Node &&
					f.Liveness.Online(failedNode) {
					next[key] = time.Now().Add(retryDelay) // the remaining steps are not urgent
				}
			}
		}
		wait.Sleep(ctx, replication.Interval)
	}
}

// reconcile takes this node's next step for one failover record.
func (f *Service) reconcile(
	ctx context.Context, id model.VMID, failedNode string, rec storecache.Record[model.Failover],
) error {
	g, err := f.Files.Owner(id) // fails if the guest was destroyed, but its old disks are still kept
	_, nodeErr := state.Roster{Cache: f.Cache}.Node(failedNode)
	switch v := rec.Value; {
	case errors.Is(nodeErr, model.ErrNotFound) && v.Snapshot != "" &&
		(g.Node == f.Node || err != nil && v.To == f.Node):
		// the failed node was removed from the cluster, with its disks
		return f.write(ctx, id, failedNode, rec.Revision, nil)
	case err != nil && v.Snapshot == "" && failedNode == f.Node:
		return f.write(ctx, id, f.Node, rec.Revision, nil)
	case v.Snapshot == "" && v.To == f.Node && g.Node == f.Node && f.Liveness.Online(failedNode):
		return f.returnToFailedNode(ctx, id, failedNode, rec)
	case v.Snapshot == "":
		return nil // the replicas are not promoted yet, so the failed node's disks are still the newest
	case failedNode == f.Node && g.Node != f.Node && !v.Settled:
		return f.setAside(ctx, id, rec)
	case failedNode == f.Node && v.Settled && (g.Node != v.To || !f.shouldReverse(id, failedNode, v)):
		return f.pruneKeptDisks(ctx, id, rec)
	case v.Settled && g.Node == f.Node && v.To == f.Node && f.shouldReverse(id, failedNode, v):
		return f.reverse(ctx, failedNode, v)
	}
	return nil
}

// returnToFailedNode undoes a failover if the guest cannot start from its replicas here. It moves the guest back to the
// failed node, which is online again and has all its data. Otherwise the guest could neither run nor migrate.
func (f *Service) returnToFailedNode(
	ctx context.Context, id model.VMID, failedNode string, rec storecache.Record[model.Failover],
) error {
	unusable := f.CheckReplicas(ctx, rec.Value)
	if unusable == nil {
		return nil // its next start uses the replicas
	}
	upid, err := f.Tasks.Start(ctx, "failback", id, "failback to node "+failedNode, func(
		ctx context.Context, t *task.Task,
	) error {
		t.Logf("guest %s cannot start from its replicas on this node: %v", id, unusable)
		if err := f.Processes.CheckAbsent(id); err != nil {
			return err
		}
		o, err := guest.ReadOwnership(ctx, f.Store, f.Storages, id, f.Node)
		if err != nil {
			return err
		}
		live, err := storecache.Read[model.Live](ctx, f.Store, model.LivePrefix+failedNode)
		if err != nil {
			return err
		}
		if live.Value.Fenced || live.Value.CleanShutdown {
			return model.Errorf(model.ErrUnavailable, "node %s has not returned yet", failedNode)
		}
		conf, err := withDroppedOptions(o, rec.Value.Left)
		if err != nil {
			return err
		}
		// protected is the key of the protection record, which says which node may run an HA-managed guest. The
		// transaction also requires that no migration record (IntentPrefix) exists, and removes the guest's reattached
		// volumes from the record of those left behind on the failed node (DropLeft).
		to, record, protected := o.Kind().ConfigKey(failedNode, id), model.FailoverKey(id, failedNode),
			model.ProtectedPrefix+
				id.String()
		txn := store.Txn{
			If: []store.Cond{
				{Key: o.Config.Key, Revision: o.Config.ModRevision},
				{Key: to},
				{Key: model.IntentPrefix + id.String()},
				{Key: protected, Revision: o.Protected.Revision},
				{Key: record, Revision: rec.Revision},
				{Key: model.LivePrefix + failedNode, Revision: live.Revision},
			},
			Then: []store.Op{store.Delete(o.Config.Key), store.Put(to, conf.Bytes()), store.Delete(record)},
		}
		if o.Protected.Revision != 0 {
			txn.Then = append(txn.Then, store.Put(protected, state.MustJSON(model.Protected{Node: failedNode})))
		}
		var revision int64
		reattached := func(l state.LeftLine) bool { return l.AttachedIn(conf, failedNode, o.Storages.All) }
		if err = state.DropLeft(ctx, f.Store, &txn, id, reattached); err == nil {
			revision, err = f.Store.Txn(ctx, txn)
		}
		if err != nil {
			return state.WriteError("return guest "+id.String()+" to its previous node", err)
		}
		t.Logf("returned guest %s to node %s without data loss", id, failedNode)
		return f.Cache.Await(ctx, revision)
	})
	if err != nil {
		return err
	}
	return f.Tasks.List.Wait(ctx, upid)
}

// withDroppedOptions returns a guest's configuration with the options that the failover dropped, except for those that
// were set again since.
func withDroppedOptions(o guest.Ownership, dropped map[string]string) (*pveconf.Guest, error) {
	conf, err := o.Parse()
	if err != nil {
		return nil, err
	}
	for _, key := range slices.Sorted(maps.Keys(dropped)) {
		if now, ok := conf.Get(key); !ok || now == qemuvm.EmptyDrive {
			err = errors.Join(err, conf.Set(key, dropped[key]))
		}
	}
	return conf, err
}

// setAside preserves this node's old disks of a guest under new names. They have the writes that the failover lost. If
// this node will be a replication target, it also seeds the new replicas from them, to avoid a full sync.
func (f *Service) setAside(ctx context.Context, id model.VMID, rec storecache.Record[model.Failover]) error {
	if f.Processes.CheckAbsent(id) != nil {
		return nil // the process is being killed
	}
	existing, err := f.Receiver.Lineages(ctx, rec.Value.Volumes)
	if err != nil {
		return err // for example, the pool is missing; start no task yet
	}
	// disks that were already renamed count as missing too, which is harmless
	gone := f.missingTooLong(id.String(), len(existing) < len(rec.Value.Volumes))
	upid, err := f.Tasks.Start(ctx, "setaside", id, "preserving old disks after failover", func(
		ctx context.Context, t *task.Task,
	) error {
		free, err := f.Replicas.Claim(ctx, id)
		if err != nil {
			return err
		}
		defer free()
		t.Logf("guest %s failed over to node %s using the replica from %s",
			id, rec.Value.To, snapsync.SnapshotTime(rec.Value.Snapshot).UTC().Format("2006-01-02 15:04:05.000"))
		next := rec.Value
		stallCtx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
		defer cancel()
		kept, err := f.Receiver.SetAside(stallCtx, next, gone, t.Logf)
		if err != nil {
			return err
		}
		if f.willReceiveReplicas(id, next) {
			f.Receiver.Seed(stallCtx, kept, t.Logf)
		}
		// Record the result even if the task was cancelled. Otherwise the copying that the user cancelled would start
		// again.
		ctx, done := context.WithTimeout(context.WithoutCancel(ctx), f.Storages.Timeout())
		defer done()
		next.Settled, next.Kept = true, append(slices.Clone(next.Kept), kept...)
		return f.write(ctx, id, f.Node, rec.Revision, state.MustJSON(next))
	})
	if err != nil {
		return err
	}
	return f.Tasks.List.Wait(ctx, upid)
}

// pruneKeptDisks removes from the failover record the preserved disks that the user has deleted, or whose storage was
// removed. It deletes the record when none is left.
func (f *Service) pruneKeptDisks(ctx context.Context, id model.VMID, rec storecache.Record[model.Failover]) error {
	set, err := f.Storages.Read(ctx)
	if err != nil {
		return err
	}
	next := rec.Value
	var volumes []string
	for _, k := range next.Kept {
		name, _ := state.VolumeStorage(k.Volume)
		if slices.ContainsFunc(set.All, func(s pveconf.Storage) bool { return s.ID == name }) {
			volumes = append(volumes, k.Volume)
		}
	}
	existing, err := f.Receiver.Lineages(ctx, volumes)
	if err != nil {
		return err
	}
	next.Kept = slices.DeleteFunc(slices.Clone(next.Kept), func(k model.KeptDisk) bool {
		_, ok := existing[k.Volume]
		return !ok
	})
	switch missing := len(next.Kept) < len(rec.Value.Kept); {
	case !f.missingTooLong(id.String(), missing) && len(rec.Value.Kept) > 0:
		return nil
	case len(next.Kept) == 0:
		return f.write(ctx, id, f.Node, rec.Revision, nil)
	}
	return f.write(ctx, id, f.Node, rec.Revision, state.MustJSON(next))
}

// write replaces a record; nil deletes it.
func (f *Service) write(ctx context.Context, id model.VMID, failedNode string, revision int64, value []byte) error {
	key := model.FailoverKey(id, failedNode)
	op := store.Put(key, value)
	if value == nil {
		op = store.Delete(key)
	}
	rev, err := f.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: key, Revision: revision}}, Then: []store.Op{op}})
	if err != nil {
		return state.WriteError("record the failover of guest "+id.String(), err)
	}
	return f.Cache.Await(ctx, rev)
}

// shouldReverse reports whether the job that the guest failed over with must be reversed: its target now owns the
// guest, and no other job replicates it to the failed node.
func (f *Service) shouldReverse(id model.VMID, failedNode string, v model.Failover) bool {
	// an unreadable file counts as having no jobs
	jobs, _ := storecache.Decode(f.Cache.Snapshot(), state.ReplicationCfgKey, pveconf.ParseReplications)
	isFailoverJob := func(j pveconf.Replication) bool { return j.ID == v.Job && j.Target == v.To && j.Remove == "" }
	targetsFailedNode := func(j pveconf.Replication) bool { return j.Guest == id && j.Target == failedNode }
	return slices.ContainsFunc(jobs.Value, isFailoverJob) && !slices.ContainsFunc(jobs.Value, targetsFailedNode)
}

// willReceiveReplicas reports whether a job will replicate a guest to this node, which it failed over from.
func (f *Service) willReceiveReplicas(id model.VMID, v model.Failover) bool {
	// an unreadable file counts as having no jobs
	jobs, _ := storecache.Decode(f.Cache.Snapshot(), state.ReplicationCfgKey, pveconf.ParseReplications)
	return f.shouldReverse(id, f.Node, v) || slices.ContainsFunc(jobs.Value, func(j pveconf.Replication) bool {
		return j.Guest == id && j.Target == f.Node && j.Remove == ""
	})
}

// reverse makes the failed node the target of the job that the guest failed over with. It does nothing if the guest has
// left and come back since this failover, by a migration or another failover. That later operation reverses the job,
// and needs the job's state to do so.
func (f *Service) reverse(ctx context.Context, failedNode string, v model.Failover) error {
	// a record that cannot be decoded counts as never synced
	job, _ := storecache.Get[model.ReplicationState](f.Cache.Snapshot(), model.ReplicationPrefix+v.Job)
	fromElsewhere := !slices.Contains([]string{"", failedNode, f.Node}, job.Value.Source)
	if fromElsewhere || job.Value.Migrating || job.Value.Synchronous.Status != "" {
		return nil
	}
	f.Log.Info("reversing replication direction", "job", v.Job, "target", failedNode)
	return replication.ReverseJob(ctx, f.Store, v.Job, f.Node, failedNode)
}

// Failovers implements api.Failovers.
func (f *Service) Failovers(context.Context) ([]api.Failover, error) {
	var out []api.Failover
	for key, rec := range f.records() {
		if id, failedNode, ok := model.ParseFailoverKey(model.FailoverPrefix + key); ok {
			out = append(out, api.Failover{Guest: id, From: failedNode, Failover: rec.Value})
		}
	}
	slices.SortFunc(out, func(a, b api.Failover) int {
		return cmp.Or(cmp.Compare(a.Guest, b.Guest), cmp.Compare(a.From, b.From))
	})
	return out, nil
}
