package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// mayDestroy refuses to destroy a guest that runs, is an HA resource and not to be purged, is protected from it, or has a volume that another guest has, too.
func (c *creation) mayDestroy(ctx context.Context, id model.VMID, purge bool) (ownership, *pveconf.Guest, error) {
	if err := c.procs.unadopted(id); err != nil {
		return ownership{}, nil, err
	}
	if c.procs.get(id) != nil {
		return ownership{}, nil, model.Errorf(model.ErrBusy, "VM %s is running - destroy failed: stop it first", id)
	}
	o, err := readOwnership(ctx, c.st, c.storages, model.VM, id, c.node)
	if err != nil {
		return o, nil, err
	}
	if o.state != "" && !purge {
		return o, nil, model.Errorf(model.ErrBusy,
			"unable to remove VM %s - used in HA resources and purge parameter not set: `sauh vm destroy %s --purge` takes it out of them, too", id, id)
	}
	conf, err := pveconf.ParseGuest(o.conf.Value)
	if err != nil {
		return o, nil, err
	}
	if conf.Protection() {
		return o, nil, model.Errorf(model.ErrBusy, "can't remove VM %s - protection mode enabled", id)
	}
	if lock := conf.Lock(); lock != "" && lock != disks.LockSuspended {
		return o, nil, model.Errorf(model.ErrBusy, "VM is locked (%s)", lock)
	}
	for _, volume := range ownVolumes(id, conf) {
		if user := c.volumes.userOf(volume, id); user != "" {
			return o, nil, model.Errorf(model.ErrBusy, "volume %s of guest %s is also %s: detach it there first", volume, id, user)
		}
		if err := c.checkUnused(ctx, volume); errors.Is(err, storage.ErrInUse) {
			return o, nil, err // any other error is the volume's own, and must not keep a guest for ever
		}
	}
	return o, conf, nil
}

func (c *creation) checkUnused(ctx context.Context, volume string) error {
	name, _ := volumeStorage(volume)
	drv, err := c.storages.driver(name)
	if err != nil {
		return err
	}
	checker, ok := drv.(storage.UseChecker)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, storageDeadline)
	defer cancel()
	return checker.CheckUnused(ctx, volume)
}

// forget deletes a guest's file and what else says that there is the guest, and returns what the file said. Its volumes stay. also are
// more keys that go with it. The caller holds the guest's lock.
func (c *creation) forget(ctx context.Context, id model.VMID, also ...string) (conf *pveconf.Guest, err error) {
	for range editTries { // somebody may change HA's resources for another guest
		if conf, err = c.forgetOnce(ctx, id, also); !errors.Is(err, store.ErrConflict) {
			break
		}
	}
	return conf, err
}

func (c *creation) forgetOnce(ctx context.Context, id model.VMID, also []string) (*pveconf.Guest, error) {
	resources, err := read(ctx, c.st, haResourcesKey) // first: the guest is none in this file, or the transaction fails
	if err != nil {
		return nil, writeError("destroy guest "+id.String(), err)
	}
	o, conf, err := c.mayDestroy(ctx, id, false)
	if err != nil {
		return nil, err
	}
	txn := store.Txn{
		If: []store.Cond{
			{Key: resources.Key, Revision: resources.ModRevision},
			{Key: o.conf.Key, Revision: o.conf.ModRevision},
			{Key: model.IntentPrefix + id.String()},
			{Key: model.ProtectedPrefix + id.String(), Revision: o.protected.Revision},
		},
		Then: []store.Op{store.Delete(o.conf.Key)},
	}
	if o.protected.Revision != 0 {
		txn.Then = append(txn.Then, store.Delete(model.ProtectedPrefix+id.String()))
	}
	for _, key := range append(also, model.VMIDPrefix+id.String(), model.HAStatusPrefix+id.SID()) {
		if kv, err := c.st.Get(ctx, key, store.Linearizable); err == nil {
			txn.If = append(txn.If, store.Cond{Key: key, Revision: kv.ModRevision})
			txn.Then = append(txn.Then, store.Delete(key))
		}
	}
	if err := forgetFailovers(ctx, c.st, id, &txn); err != nil {
		return nil, err
	}
	if err := forgetRights(ctx, c.st, id, &txn); err != nil {
		return nil, err
	}
	_, err = c.st.Txn(ctx, txn)
	return conf, writeError("destroy guest "+id.String(), err)
}

// forgetFailovers deletes what says that a guest is yet to go on from copies: the next one of its number is not.
func forgetFailovers(ctx context.Context, st store.Store, id model.VMID, txn *store.Txn) error {
	kvs, _, err := st.List(ctx, model.FailoverPrefix+id.String()+"/", store.Linearizable)
	if err != nil {
		return writeError("destroy guest "+id.String(), err)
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

// destroy deletes the file first, so that nobody starts the guest any more, then its volumes. The caller holds the guest's lock.
func (c *creation) destroy(ctx context.Context, id model.VMID, lost bool, t *task.Task) error {
	conf, err := c.forget(ctx, id, guestFirewallKey(id))
	if err != nil {
		return err
	}
	var errs []error
	for _, volume := range ownVolumes(id, conf) {
		t.Logf("delete volume %s", volume)
		if err := c.volumes.deleteVolume(ctx, volume); err != nil && !errors.Is(err, storage.ErrNotFound) {
			errs = append(errs, fmt.Errorf("guest %s is deleted, and its volume %s is left (%w): delete it with `sauh storage free %s`", id, volume, err, volume))
		}
	}
	return errors.Join(append(errs, c.searchLeft(ctx, id, lost, t))...)
}

// searchLeft names the volumes made for a guest that its file did not name, or deletes them.
func (c *creation) searchLeft(ctx context.Context, id model.VMID, remove bool, t *task.Task) error {
	set, err := c.storages.known()
	if err != nil {
		return nil //nolint:nilerr // nothing is lost by not knowing
	}
	var errs []error
	ctx, cancel := context.WithTimeout(ctx, storageDeadline)
	defer cancel()
	for _, s := range set.all {
		drv, err := set.driver(s.ID)
		if err != nil {
			continue
		}
		volumes, err := drv.List(ctx)
		if err != nil {
			t.Logf("storage %s was not searched for more volumes of the guest: %v", s.ID, err)
		}
		for _, v := range volumes {
			switch {
			case v.VMID != id || v.Content == storage.ISO || c.volumes.userOf(v.ID, id) != "":
			case remove:
				t.Logf("delete volume %s, which the configuration did not name", v.ID)
				if err := drv.Delete(ctx, v.ID); err != nil && !errors.Is(err, storage.ErrNotFound) {
					errs = append(errs, fmt.Errorf("volume %s is left: %w", v.ID, err))
				}
			default:
				t.Logf("WARN: volume %s was made for guest %s and its configuration did not name it, so it stays: delete it with `sauh storage free %s`", v.ID, id, v.ID)
			}
		}
	}
	return errors.Join(errs...)
}

// ownVolumes lists the volumes in a configuration, those of snapshots, waiting and detached ones included, that were made for the guest itself.
func ownVolumes(id model.VMID, conf *pveconf.Guest) []string {
	all := append(pending.Volumes(conf), conf.KeptVolumes()...)
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(volume string) bool { return !madeFor(id, volume) })
}

// unusedDisks are the detached volumes of a configuration.
func unusedDisks(conf *pveconf.Guest) []pveconf.Disk {
	var out []pveconf.Disk
	for _, key := range conf.Keys() {
		if family, _, ok := pveconf.SplitIndex(key); ok && family == "unused" {
			volume, _ := conf.Get(key)
			out = append(out, pveconf.Disk{Key: key, Volume: volume})
		}
	}
	return out
}
