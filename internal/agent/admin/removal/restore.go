package removal

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

func findOrphan(snap storecache.Snapshot, id model.VMID) (state.Orphan, error) {
	rec, err := storecache.Decode(snap, model.OrphanKey(id), state.ParseOrphan)
	if rec.Revision == 0 {
		err = model.Errorf(model.ErrNotFound, "guest %s is not orphaned; see `sauh vm orphan list`", id)
	}
	rec.Value.Revision = rec.Revision
	return rec.Value, err
}

// RestoreOrphan implements api.Removal. An orphan is a guest whose node was removed from the cluster.
func (s *Service) RestoreOrphan(ctx context.Context, id model.VMID, r api.RestoreOrphanRequest) (string, error) {
	if (state.Roster{Cache: s.Cache}).IsWitness(s.Node) {
		return "", state.WitnessError(s.Node)
	}
	if err := state.AwaitCached(ctx, s.Store, s.Cache, model.OrphanKey(id)); err != nil {
		return "", err
	}
	o, err := findOrphan(s.Cache.Snapshot(), id)
	if err != nil {
		return "", err
	}
	return s.Tasks.Start(ctx, "orphanrestore", id, "restore", func(ctx context.Context, t *task.Task) error {
		return s.restore(ctx, o, r, t.Logf)
	})
}

func (s *Service) restore(ctx context.Context, o state.Orphan, r api.RestoreOrphanRequest, logf guest.Logf) error {
	set, err := s.Storages.Read(ctx)
	if err != nil {
		return err
	}
	inventory := s.inspectDisks(ctx, o, set)
	if err := s.checkRestore(o, inventory, r); err != nil {
		return err
	}
	file := o.Raw
	if o.Err == nil {
		if file, err = inventory.adaptConfig(o.Config.Clone()); err != nil {
			return fmt.Errorf("restore guest %s: %w", o.ID, err)
		}
	}
	err = s.commit(ctx, "restore guest "+o.ID.String(), func(snap storecache.Snapshot) ([]model.KeyChange, error) {
		return s.restoreChanges(snap, o, file, inventory.replicas)
	})
	if err != nil {
		return err
	}
	// A fence marker on shared storage tells the removed node, if it still runs, that it was fenced in a given epoch
	// (its fencing counter). Write none if the node's name has been reused: the new node has higher epochs, and the
	// epoch in its marker must not be lowered.
	if _, reused := s.Cache.Snapshot().Get(model.NodePrefix + o.Node); !reused && o.Record.Epoch != 0 {
		s.Protector.WriteMarkers(ctx, o.Config, set, []ha.FenceMarker{{Node: o.Node, Epoch: o.Record.Epoch}})
	}
	for _, loss := range inventory.losses() {
		logf("WARN: guest %s: %s", o.ID, loss)
	}
	for _, cd := range inventory.ejected {
		logf("NOTE: guest %s: ejected %s, which node %s does not have", o.ID, cd.Volume, s.Node)
	}
	logf("guest %s is now on node %s", o.ID, s.Node)
	return nil
}

// checkRestore returns an error if a shared storage is unreachable, or if the request lacks confirmations that the
// restore needs. One error names all missing confirmations.
func (s *Service) checkRestore(o state.Orphan, inventory diskInventory, r api.RestoreOrphanRequest) error {
	if listErr := inventory.sharedListErr; listErr != nil {
		return model.Errorf(model.ErrUnavailable, "cannot restore guest %s on %s: %v; repair the storage and retry, "+
			"or if it is lost for good, run `sauh storage set %s --disable` first", o.ID, s.Node, listErr,
			listErr.storage)
	}
	var problems []string
	if losses := inventory.losses(); len(losses) > 0 && !r.AcceptLoss {
		remedy := "choose a node that has the disks, or use --accept-loss to continue without that data"
		if inventory.localListFailed {
			remedy = "mount or repair the storage and retry, " + remedy
		}
		problems = append(problems, strings.Join(losses, "; ")+"; "+remedy)
	}
	unsafeToRunTwice := o.Err != nil || !o.Config.Template() && (inventory.writesShared || inventory.replicas != nil)
	if unsafeToRunTwice && !o.Record.Stopped && !r.NodeIsOff {
		problems = append(problems,
			fmt.Sprintf("it may still be running on the removed node %s, and two instances would corrupt its data; "+
				"make sure that the machine is powered off or reinstalled, then use --node-is-off", o.Node))
	}
	if len(problems) == 0 {
		return nil
	}
	return model.Errorf(model.ErrBusy, "cannot restore guest %s on %s: %s",
		o.ID, s.Node, strings.Join(problems, "; also, "))
}

func (s *Service) restoreChanges(
	snap storecache.Snapshot, o state.Orphan, file []byte, replicas *ha.Replica,
) ([]model.KeyChange, error) {
	if now, err := findOrphan(snap, o.ID); err != nil || now.Revision != o.Revision {
		return nil, model.Errorf(model.ErrConflict, "guest %s was restored or discarded meanwhile; see `%s list`",
			o.ID, o.Record.Kind.Command())
	}
	if self, err := storecache.Get[model.Node](snap, model.NodePrefix+s.Node); err != nil || self.Revision == 0 ||
		self.Value.Leaving {
		return nil, model.Errorf(model.ErrUnavailable, "node %s is leaving the cluster; choose another node", s.Node)
	}
	changes := []model.KeyChange{
		{Key: model.OrphanKey(o.ID)},
		{Key: o.Record.Kind.ConfigKey(s.Node, o.ID), Value: append([]byte{}, file...)},
		{Key: model.VMIDPrefix + o.ID.String(), Value: o.Record.Kind.IdentifiedRecord(s.Node, o.Record.Identity)},
	}
	if replicas != nil { // the guest's first start promotes them
		record := replicas.Failover
		record.At = time.Now().Unix()
		changes = append(changes, model.KeyChange{Key: model.FailoverKey(o.ID, o.Node), Value: state.MustJSON(record)})
	}
	return changes, nil
}

// diskInventory describes which of an orphaned guest's disks this node can use.
type diskInventory struct {
	missing         []missingDisk
	ejected         []pveconf.Disk // CD images that this node lacks
	replicas        *ha.Replica    // replicas on this node that replace the guest's local disks
	writesShared    bool           // the guest writes to a disk that the removed node may reach, too
	sharedListErr   *listError     // a shared storage that could not be listed; its disks are probably not lost
	localListFailed bool           // a local storage could not be listed
}

// listError means that a storage could not list its volumes.
type listError struct {
	error
	storage string
}

type missingDisk struct {
	pveconf.Disk
	why string
}

func (f diskInventory) losses() (out []string) {
	for _, d := range f.missing {
		out = append(out, fmt.Sprintf("%s (%s) is missing: %s", d.Key, d.Volume, d.why))
	}
	if r := f.replicas; r != nil && (!r.Failover.Synchronous || r.Failover.Lost > 0) {
		out = append(out, fmt.Sprintf("%s are replicas from %s UTC, without later writes",
			strings.Join(f.replicas.Failover.Volumes, ", "),
			time.Unix(f.replicas.Failover.Sync, 0).UTC().Format(time.DateTime)))
	}
	return out
}

func (s *Service) inspectDisks(ctx context.Context, o state.Orphan, set storages.Set) (inventory diskInventory) {
	all := dataDisks(o.Config)
	if memory, ok := o.Config.Get("vmstate"); ok {
		all = append(all, pveconf.Disk{Key: "vmstate", Volume: memory})
	}
	ctx, cancel := context.WithTimeout(ctx, time.Duration(len(all)+1)*s.Storages.Timeout())
	defer cancel()
	inventory.replicas = s.localReplicas(ctx, o, set)
	volumes := volumeFinder{set: set, listed: map[string][]storage.Volume{}}
	for _, d := range all {
		if inventory.replicas != nil && slices.Contains(inventory.replicas.Failover.Volumes, d.Volume) {
			continue
		}
		err := volumes.find(ctx, d.Volume)
		listErr, listFailed := errors.AsType[*listError](err)
		if listFailed && isShared(d, set.All) {
			inventory.sharedListErr = listErr
			return inventory
		} else if err != nil {
			inventory.missing = append(inventory.missing, missingDisk{d, err.Error()})
			inventory.localListFailed = inventory.localListFailed || listFailed
		} else if isShared(d, set.All) && !d.ReadOnly {
			inventory.writesShared = true
		}
	}
	for _, d := range o.Config.Drives() {
		if d.CDROM && !d.CloudInit() && d.Volume != "none" && d.Volume != "cdrom" &&
			volumes.find(ctx, d.Volume) != nil {
			inventory.ejected = append(inventory.ejected, d)
		}
	}
	return inventory
}

// localReplicas returns this node's replicas of the guest's local disks, or nil if it has no usable ones.
func (s *Service) localReplicas(ctx context.Context, o state.Orphan, set storages.Set) *ha.Replica {
	local := replicated(failover.LocalDisks(o.Config, set.All))
	if len(local) == 0 || o.Node == s.Node {
		return nil
	}
	all, _ := failover.ReplicasOf(s.Cache.Snapshot(), o.ID, o.Node, local, time.Now())
	for _, r := range all {
		if r.Job.Target != s.Node {
			continue
		}
		if s.Failovers.CheckReplicas(ctx, r.Replicas().Failover) == nil {
			return r.Replicas()
		}
	}
	return nil
}

// volumeFinder lists each storage at most once.
type volumeFinder struct {
	set    storages.Set
	listed map[string][]storage.Volume
}

// find returns an error if a guest on this node cannot use a volume.
func (f volumeFinder) find(ctx context.Context, volume string) error {
	name, ok := state.VolumeStorage(volume)
	if !ok {
		_, err := storage.CallOrAbandon(ctx, func() (os.FileInfo, error) { return os.Stat(volume) },
			func(cause error) error { return cause })
		return err
	}
	driver, err := f.set.Driver(name)
	if err != nil {
		return err
	}
	if _, done := f.listed[name]; !done {
		all, err := driver.List(ctx)
		if err != nil {
			return &listError{err, name}
		}
		f.listed[name] = all
	}
	if !slices.ContainsFunc(f.listed[name], func(v storage.Volume) bool {
		return storage.BaseName(v.ID) == storage.BaseName(volume)
	}) {
		return fmt.Errorf("storage %s does not have it on this node", name)
	}
	if r, ok := driver.(storage.Replicator); ok {
		if lineage, err := r.Lineage(ctx, volume); err == nil && lineage.Replica {
			return errors.New("this node has only a replica that no replication job vouches for")
		}
	}
	return nil
}

// adaptConfig removes from conf the disks and CD images that this node lacks, and the saved memory and locks that no
// longer apply. It returns the resulting file.
func (f diskInventory) adaptConfig(conf *pveconf.Guest) ([]byte, error) {
	lock := conf.Lock()
	disksChanged := f.replicas != nil // saved memory is valid only with the disk contents that it was saved with
	for _, d := range f.missing {
		disksChanged = disksChanged || !strings.HasPrefix(d.Key, "unused")
		conf.Delete(d.Key)
		pending.RemoveFromBootOrder(conf, d.Key)
	}
	for _, d := range f.ejected {
		if err := conf.Set(d.Key, qemuvm.EmptyDrive); err != nil {
			return nil, err
		}
	}
	if disksChanged && lock == disks.LockSuspended {
		disks.DropMemory(conf)
	}
	if disksChanged && (lock == disks.LockSuspended || lock == disks.LockRollback) || ha.IsStaleLock(lock) {
		conf.Delete("lock")
	}
	return conf.Bytes(), nil
}

// DiscardOrphan implements api.Removal. The orphan record is deleted last, so that the call can be repeated after a
// failure.
func (s *Service) DiscardOrphan(ctx context.Context, id model.VMID) error {
	unlock, err := s.Tasks.Locks.TryLock(id, "discard")
	if err != nil {
		return err
	}
	defer unlock()
	if err := state.AwaitCached(ctx, s.Store, s.Cache, model.OrphanKey(id)); err != nil {
		return err
	}
	snap := s.Cache.Snapshot()
	if _, err := findOrphan(snap, id); errors.Is(err, model.ErrNotFound) {
		return err
	}
	if s.Resources.States()[id] != "" {
		if err := s.RemoveHA(ctx, id.String(), true); err != nil {
			return err
		}
	}
	jobs, err := storecache.Decode(snap, state.ReplicationCfgKey, pveconf.ParseReplications)
	if err != nil {
		return state.InFile(state.ReplicationCfgKey, err)
	}
	for _, job := range jobs.Value {
		if job.Guest != id {
			continue
		}
		if err := s.RemoveJob(ctx, job.ID, true, true); err != nil {
			return err
		}
	}
	return s.commit(ctx, "discard guest "+id.String(), func(snap storecache.Snapshot) ([]model.KeyChange, error) {
		o, err := findOrphan(snap, id)
		if errors.Is(err, model.ErrNotFound) {
			return nil, err
		}
		conf, err := pveconf.ParseKind(o.Record.Kind, o.Record.Config)
		if err != nil {
			conf = pveconf.NewGuest(o.Record.Kind)
		}
		changes := []model.KeyChange{
			{Key: model.OrphanKey(id)}, {Key: model.VMIDPrefix + id.String()}, {Key: state.GuestFirewallKey(id)},
		}
		changes = append(changes, state.Retirement(snap, id, conf)...)
		for kv := range snap.All(model.FailoverPrefix + id.String() + "/") {
			// Delete the records of failovers whose replicas have not been promoted yet.
			if rec, _ := storecache.Get[model.Failover](snap, kv.Key); rec.Value.Snapshot == "" {
				changes = append(changes, model.KeyChange{Key: kv.Key})
			}
		}
		users, _ := snap.Get(state.UserCfgKey)
		if c, _ := access.Parse(users.Value); c.ForgetGuest(id) {
			changes = append(changes, model.KeyChange{Key: users.Key, Value: append([]byte{}, c.Print()...)})
		}
		return changes, nil
	})
}
