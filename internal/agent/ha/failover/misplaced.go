package failover

import (
	"context"
	"errors"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// A guest is misplaced if its node has none of its local disks. That happens when the cluster is restored or recovered
// from a configuration older than the guest's last migration. The node with the disks asks the owner for the guest. The
// owner moves the configuration itself, under the guest's lock, so the guest cannot start there meanwhile. No volume is
// copied or deleted.

// ReleasePath is the peer request that [Service.Release] serves.
const ReleasePath = "failover/release"

// ReleaseRequest asks the owner of a misplaced guest to give it to the caller.
type ReleaseRequest struct {
	VMID model.VMID `json:"vmid"`
	// Revision is the revision of the guest configuration whose disks the caller has checked.
	Revision int64 `json:"revision"`
	// DryRun runs the checks and changes nothing.
	DryRun bool `json:"dry_run,omitempty"`
}

func notMisplaced(kind model.GuestKind, id model.VMID, owner, to string) error {
	return model.Errorf(model.ErrBusy, "node %s, which owns guest %s, is online; migrate the guest with "+
		"`%[4]s migrate %[2]s --to %[3]s`", owner, id, to, kind.Command())
}

// localVolumes splits a guest's local disks into those that this node has and those that it lacks. A disk given by path
// counts as present.
func (f *Service) localVolumes(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set,
) (present, missing []string, err error) {
	for _, d := range LocalDisks(conf, set.All) {
		has := true
		if _, isVolume := state.VolumeStorage(d.Volume); isVolume {
			if has, err = set.Holds(ctx, d.Volume); err != nil {
				return nil, nil, err
			}
		}
		if has && !f.Synchronous.IsReplica(id, d.Volume) {
			present = append(present, d.Volume)
		} else {
			missing = append(missing, d.Volume)
		}
	}
	return present, missing, nil
}

// checkMisplaced returns an error unless a guest of an online node can fail over to this one.
func (f *Service) checkMisplaced(ctx context.Context, g state.Guest, acceptMissing bool) error {
	set, err := f.Storages.Read(ctx)
	if err != nil {
		return err
	}
	if len(LocalDisks(g.Config, set.All)) == 0 {
		return notMisplaced(g.Kind(), g.ID, g.Node, f.Node)
	}
	if _, err := f.RequestRelease(ctx, g.Node, ReleaseRequest{
		VMID: g.ID, Revision: g.Revision, DryRun: true,
	}); err != nil {
		return err
	}
	if acceptMissing {
		return nil
	}
	_, missing, err := f.localVolumes(ctx, g.ID, g.Config, set)
	if err == nil && len(missing) > 0 {
		err = model.Errorf(model.ErrInvalid, "neither node %s nor node %s has %s; find the disks of guest %s with "+
			"`sauh storage content STORAGE --node NODE`, and if they have other names, repeat with --accept-loss and "+
			"attach them with `%s set`", g.Node, f.Node, strings.Join(missing, ", "), g.ID, g.Kind().Command())
	}
	return err
}

// takeMisplaced reassigns a misplaced guest to this node.
func (f *Service) takeMisplaced(ctx context.Context, t *task.Task, g state.Guest, _ api.FailoverRequest) error {
	revision, err := f.RequestRelease(ctx, g.Node, ReleaseRequest{VMID: g.ID, Revision: g.Revision})
	if err != nil {
		return err
	}
	t.Logf("node %s has none of the local disks of guest %s; moved its configuration to node %s", g.Node, g.ID, f.Node)
	if set, err := f.Storages.Cached(); err == nil && len(LocalDisks(g.Config, set.All)) > 1 {
		t.Logf("WARN: a migration can renumber disks; check in `%s config %s` that each drive has the right volume",
			g.Kind().Command(), g.ID)
	}
	// no job runs if the file is unreadable
	jobs, _ := storecache.Decode(f.Cache.Snapshot(), state.ReplicationCfgKey, pveconf.ParseReplications)
	for _, job := range jobs.Value {
		if job.Guest != g.ID || job.Target != f.Node {
			continue
		}
		if err := replication.ReverseJob(ctx, f.Store, job.ID, f.Node, g.Node); err != nil {
			t.Logf("WARN: cannot reverse replication job %s: %v", job.ID, err)
		}
	}
	return f.Cache.Await(ctx, revision)
}

// Release gives a misplaced guest of this node to the node to, and returns the revision of the move.
func (f *Service) Release(ctx context.Context, to string, r ReleaseRequest) (int64, error) {
	unlock, err := f.Tasks.Locks.TryLock(r.VMID, "failover to node "+to)
	if err != nil {
		return 0, err
	}
	defer unlock()
	if f.Processes.CheckAbsent(r.VMID) != nil {
		return 0, notMisplaced(f.Files.Kind(r.VMID), r.VMID, f.Node, to)
	}
	o, err := guest.ReadOwnership(ctx, f.Store, f.Storages, r.VMID, f.Node)
	if err != nil {
		return 0, err
	}
	if err := f.checkRelease(ctx, r.VMID, o, to); err != nil || r.DryRun {
		return 0, err
	}
	what := "fail over guest " + r.VMID.String()
	node, err := f.Store.Get(ctx, model.NodePrefix+to, store.Linearizable)
	if err != nil {
		return 0, state.WriteError(what, err)
	}
	// protected is the key of the protection record, which says which node may run an HA-managed guest. The transaction
	// also requires that no migration record (IntentPrefix) exists.
	file, protected := o.Kind().ConfigKey(to, r.VMID), model.ProtectedPrefix+r.VMID.String()
	txn := store.Txn{
		If: []store.Cond{
			{Key: o.Config.Key, Revision: r.Revision},
			{Key: file},
			{Key: model.IntentPrefix + r.VMID.String()},
			{Key: protected, Revision: o.Protected.Revision},
			{Key: node.Key, Revision: node.ModRevision},
		},
		Then: []store.Op{store.Delete(o.Config.Key), store.Put(file, o.Config.Value)},
	}
	if o.Protected.Revision != 0 {
		txn.Then = append(txn.Then, store.Put(protected, state.MustJSON(model.Protected{Node: to})))
	}
	revision, err := f.Store.Txn(ctx, txn)
	if errors.Is(err, store.ErrConflict) {
		return 0, model.Errorf(model.ErrConflict, "guest %s is being migrated or was modified concurrently; retry",
			r.VMID)
	}
	return revision, state.WriteError(what, err)
}

func (f *Service) checkRelease(ctx context.Context, id model.VMID, o guest.Ownership, to string) error {
	conf, err := o.Parse()
	if err != nil {
		return err
	}
	present, missing, err := f.localVolumes(ctx, id, conf, o.Storages)
	switch lock := conf.Lock(); {
	case err != nil:
		return model.Errorf(model.ErrUnavailable, "node %s cannot check the disks of guest %s: %v", f.Node, id, err)
	case len(missing) == 0:
		return notMisplaced(o.Kind(), id, f.Node, to)
	case len(present) > 0:
		return model.Errorf(model.ErrBusy, "node %s lacks %s of guest %s, but has %s; detach the missing disks with "+
			"`%s set %[3]s --delete DRIVE`",
			f.Node, strings.Join(missing, ", "), id, strings.Join(present, ", "), o.Kind().Command())
	case lock != "" && lock != disks.LockSuspended:
		return model.Errorf(model.ErrBusy, "guest %s is locked (%s); run `%s unlock %[1]s` first",
			id, lock, o.Kind().Command())
	}
	return nil
}
