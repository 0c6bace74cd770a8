package provision

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/accounts"
	"sauh.dev/sauh/internal/agent/cluster/guestnet"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// checkDestroyable returns an error if the guest is running (without Force), is an HA resource (without Purge), has the
// protection option, is locked, or shares a volume with another guest.
func (c *Creator) checkDestroyable(
	ctx context.Context, id model.VMID, r api.DestroyRequest,
) (guest.Ownership, *pveconf.Guest, error) {
	if err := c.Processes.Unknown(id); err != nil {
		return guest.Ownership{}, nil, err
	}
	o, err := guest.ReadOwnership(ctx, c.Store, c.Storages, id, c.Node)
	kind := o.Kind()
	running := c.Processes.Get(id) != nil
	if running && !r.Force {
		return o, nil, model.Errorf(model.ErrBusy, "%s %s is running - destroy failed: stop it first", kind.Noun(), id)
	}
	if err != nil {
		return o, nil, err
	}
	if o.State != "" && !r.Purge {
		return o, nil, model.Errorf(model.ErrBusy,
			"unable to remove %s %s - used in HA resources and purge parameter not set; run `%s destroy %[2]s "+
				"--purge` to also remove the HA resource", kind.Noun(), id, kind.Command())
	}
	conf, err := o.Parse()
	if err != nil {
		return o, nil, err
	}
	if conf.Protection() {
		return o, nil, model.Errorf(model.ErrBusy, "can't remove %s %s - protection mode enabled", kind.Noun(), id)
	}
	if lock := conf.Lock(); lock != "" && lock != disks.LockSuspended && lock != pveconf.LockDestroyed && !r.SkipLock {
		return o, nil, model.Errorf(model.ErrBusy, "%s is locked (%s)", kind.Noun(), lock)
	}
	for _, volume := range ownVolumes(id, conf) {
		if user := c.Volumes.UserOf(volume, id); user != "" {
			return o, nil, model.Errorf(model.ErrBusy,
				"volume %s of guest %s is also in use as %s; detach it there first", volume, id, user)
		}
		if running { // a running guest holds its own volumes open; Creator.forget checks them again after the stop
			continue
		}
		if err := c.checkUnused(ctx, volume); errors.Is(err, storage.ErrInUse) {
			return o, nil, err // other errors concern only the volume, and must not make the guest undeletable
		}
	}
	return o, conf, nil
}

func (c *Creator) checkUnused(ctx context.Context, volume string) error {
	name, _ := state.VolumeStorage(volume)
	drv, err := c.Storages.Driver(name)
	if err != nil {
		return err
	}
	checker, ok := drv.(storage.UseChecker)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	return checker.CheckUnused(ctx, volume)
}

// Forget deletes a guest's configuration, its other store records and the keys in also, and returns the configuration.
// It keeps the volumes. The caller holds the guest's lock.
func (c *Creator) Forget(ctx context.Context, id model.VMID, also ...string) (*pveconf.Guest, error) {
	return c.forget(ctx, id, false, also...)
}

func (c *Creator) forget(
	ctx context.Context, id model.VMID, skipLock bool, also ...string,
) (conf *pveconf.Guest, err error) {
	err = retryConflicts(func() (err error) {
		conf, err = c.forgetOnce(ctx, id, skipLock, also)
		return err
	})
	return conf, err
}

// retryConflicts repeats a transaction that compares the HA resources, which may change for another guest.
func retryConflicts(transact func() error) (err error) {
	for range state.EditTries {
		if err = transact(); !errors.Is(err, store.ErrConflict) {
			break
		}
	}
	return err
}

// checkRemoval calls checkDestroyable, and returns the transaction conditions under which the result stays valid.
func (c *Creator) checkRemoval(
	ctx context.Context, id model.VMID, skipLock bool,
) (guest.Ownership, *pveconf.Guest, []store.Cond, error) {
	// Read the HA resources first, so that the transaction fails if the guest is added to them later.
	resources, err := state.Read(ctx, c.Store, state.HAResourcesKey)
	if err != nil {
		return guest.Ownership{}, nil, nil, state.WriteError("destroy guest "+id.String(), err)
	}
	o, conf, err := c.checkDestroyable(ctx, id, api.DestroyRequest{SkipLock: skipLock})
	return o, conf, []store.Cond{
		{Key: resources.Key, Revision: resources.ModRevision},
		{Key: o.Config.Key, Revision: o.Config.ModRevision},
		{Key: model.IntentPrefix + id.String()},
		{Key: model.ProtectedPrefix + id.String(), Revision: o.Protected.Revision},
	}, err
}

func (c *Creator) forgetOnce(ctx context.Context, id model.VMID, skipLock bool, also []string) (*pveconf.Guest, error) {
	o, conf, conditions, err := c.checkRemoval(ctx, id, skipLock)
	if err != nil {
		return nil, err
	}
	txn := store.Txn{If: conditions, Then: []store.Op{store.Delete(o.Config.Key)}}
	if o.Protected.Revision != 0 {
		txn.Then = append(txn.Then, store.Delete(model.ProtectedPrefix+id.String()))
	}
	for _, key := range append(also, model.VMIDPrefix+id.String(), model.HAStatusPrefix+o.Kind().SID(id)) {
		if kv, err := c.Store.Get(ctx, key, store.Linearizable); err == nil {
			txn.If = append(txn.If, store.Cond{Key: key, Revision: kv.ModRevision})
			txn.Then = append(txn.Then, store.Delete(key))
		}
	}
	if err := state.Retire(ctx, c.Store, id, conf, &txn); err != nil {
		return nil, state.WriteError("destroy guest "+id.String(), err)
	}
	if err := forgetFailovers(ctx, c.Store, id, &txn); err != nil {
		return nil, err
	}
	if err := state.DropLeft(ctx, c.Store, &txn, id, func(state.LeftLine) bool { return true }); err != nil {
		return nil, state.WriteError("destroy guest "+id.String(), err)
	}
	if err := guestnet.ReleaseLeases(ctx, c.Store, id, &txn); err != nil {
		return nil, err
	}
	if err := guestnet.RemoveForwards(ctx, c.Store, id, &txn); err != nil {
		return nil, err
	}
	if err := accounts.RemovePermissions(ctx, c.Store, id, &txn); err != nil {
		return nil, err
	}
	_, err = c.Store.Txn(ctx, txn)
	return conf, state.WriteError("destroy guest "+id.String(), err)
}

// forgetFailovers deletes the guest's pending failover records, so that they do not apply to a later guest with the
// same ID.
func forgetFailovers(ctx context.Context, st store.Store, id model.VMID, txn *store.Txn) error {
	kvs, _, err := st.List(ctx, model.FailoverPrefix+id.String()+"/", store.Linearizable)
	if err != nil {
		return state.WriteError("destroy guest "+id.String(), err)
	}
	for _, kv := range kvs {
		var f model.Failover
		if json.Unmarshal(kv.Value, &f) == nil && f.Snapshot == "" {
			txn.If = append(txn.If, store.Cond{Key: kv.Key, Revision: kv.ModRevision})
			txn.Then = append(txn.Then, store.Delete(kv.Key))
		}
	}
	return nil
}

// destroy deletes the configuration last, so that an interruption leaves no volume without a guest, and no new guest
// can have a volume of the same name meanwhile. The caller holds the guest's lock.
func (c *Creator) destroy(ctx context.Context, id model.VMID, r api.DestroyRequest, t *task.Task) error {
	conf, err := c.lockDestroyed(ctx, id, r)
	if err != nil {
		return err
	}
	var errs []error
	for _, volume := range ownVolumes(id, conf) {
		t.Logf("deleting volume %s", volume)
		if err := c.Volumes.Delete(ctx, volume); err != nil && !errors.Is(err, storage.ErrNotFound) {
			errs = append(errs,
				fmt.Errorf("guest %s was destroyed, but its volume %s could not be deleted (%w); "+
					"delete it with `sauh storage free %s`", id, volume, err, volume))
		}
	}
	for _, l := range state.LeftLines(c.Storages.Cache.Snapshot(), id) { // scanUnreferenced finds those of this node
		name, _ := state.VolumeStorage(l.Volume())
		if l.Node != c.Node && state.OwnsVolume(id, l.Volume()) && !c.Storages.Shared(name) {
			t.Logf("WARN: keeping volume %s, which a recovery left on node %s; "+
				"delete it with `sauh storage free %[1]s --node %[2]s`", l.Volume(), l.Node)
		}
	}
	errs = append(errs, c.scanUnreferenced(ctx, id, r.Unreferenced, t))
	if err = ctx.Err(); err == nil {
		_, err = c.forget(ctx, id, true, state.GuestFirewallKey(id))
	}
	if err != nil {
		return fmt.Errorf("guest %s is only partly destroyed (%w); if it does not disappear, repeat the command",
			id, err)
	}
	return errors.Join(append(errs, c.destroys().Of(id).Delete())...)
}

// scanUnreferenced reports or deletes a guest's volumes that its configuration did not reference.
func (c *Creator) scanUnreferenced(ctx context.Context, id model.VMID, remove bool, t *task.Task) error {
	set, err := c.Storages.Cached()
	if err != nil {
		return nil //nolint:nilerr // the scan is best effort
	}
	var errs []error
	for _, s := range set.All {
		drv, err := set.Driver(s.ID)
		if err != nil {
			continue
		}
		listing, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
		volumes, err := drv.List(listing)
		cancel()
		if err != nil {
			t.Logf("cannot scan storage %s for unreferenced volumes of the guest: %v", s.ID, err)
		}
		for _, v := range volumes {
			switch {
			case v.VMID != id || v.Content == storage.ISO || c.Volumes.UserOf(v.ID, id) != "":
			case remove:
				t.Logf("deleting unreferenced volume %s", v.ID)
				if err := c.Volumes.Delete(ctx, v.ID); err != nil && !errors.Is(err, storage.ErrNotFound) {
					errs = append(errs, fmt.Errorf("cannot delete volume %s: %w", v.ID, err))
				}
			default:
				t.Logf("WARN: keeping volume %s, which was created for guest %s but is not in its configuration; "+
					"delete it with `sauh storage free %s`", v.ID, id, v.ID)
			}
		}
	}
	return errors.Join(errs...)
}

// ownVolumes lists the volumes that the guest owns in a configuration, including those of snapshots, pending changes
// and unused disks.
func ownVolumes(id model.VMID, conf *pveconf.Guest) []string {
	all := append(pending.Volumes(conf), conf.KeptVolumes()...)
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(volume string) bool { return !state.OwnsVolume(id, volume) })
}

// UnusedDisks are the detached volumes of a configuration.
func UnusedDisks(conf *pveconf.Guest) []pveconf.Disk {
	var out []pveconf.Disk
	for _, key := range conf.Keys() {
		if family, _, ok := pveconf.SplitIndex(key); ok && family == "unused" {
			volume, _ := conf.Get(key)
			out = append(out, pveconf.Disk{Key: key, Volume: volume})
		}
	}
	return out
}
