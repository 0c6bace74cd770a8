package provision

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// recoverNewVolumes is deleteAbandoned for a guest on which no task runs.
func (o *Provisioner) recoverNewVolumes(ctx context.Context, id model.VMID) error {
	c := o.Creator
	rec, err := c.readNewVolumes(id)
	if rec == nil {
		return err
	}
	digest := ""
	if g, err := o.Files.Owner(id); err == nil {
		digest = pveconf.Digest(g.Raw)
	}
	if digest == rec.Digest { // the guest's lock must not wait for a storage that hangs
		for _, name := range rec.Storages {
			if _, err := c.Storages.Responding(ctx, name); err != nil && !errors.Is(err, model.ErrNotFound) {
				return err
			}
		}
	}
	unlock, err := o.Tasks.Locks.TryLock(id, guest.LockConfig)
	if err != nil {
		return err
	}
	defer unlock()
	return c.deleteAbandoned(ctx, id)
}

// readNewVolumes returns nil if the guest has no record.
func (c *Creator) readNewVolumes(id model.VMID) (*newVolumesRecord, error) {
	data, err := os.ReadFile(recordPath(c.NewVolumesDir, id))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil //nolint:nilnil // see above
	}
	var rec newVolumesRecord
	if err == nil {
		err = json.Unmarshal(data, &rec)
	}
	if err != nil {
		return nil, err
	}
	return &rec, nil
}

// deleteAbandoned deletes the volumes of a batch that did not end cleanly, and its record. If the guest has been
// created or changed since, it keeps them: they may hold data by now, or their names may be those of other volumes. The
// caller holds the guest's lock.
func (c *Creator) deleteAbandoned(ctx context.Context, id model.VMID) error {
	rec, err := c.readNewVolumes(id)
	if rec == nil {
		return err
	}
	unchanged, err := c.fence(ctx, id, rec.Digest)
	if err == nil {
		err = state.AwaitCached(ctx, c.Store, c.Storages.Mirror, model.VMIDPrefix+id.String())
	}
	if err != nil {
		return err
	}
	unused := slices.DeleteFunc(rec.Volumes, func(v string) bool { return c.Volumes.UserOf(v, 0) != "" })
	if unchanged {
		if err := c.deleteUnused(ctx, id, unused, rec.Storages); err != nil {
			return err
		}
	} else if len(unused) > 0 {
		c.Log.Warn("keeping the volumes of an interrupted task, because their guest has been created or changed since",
			"vmid", id, "volumes", unused)
	}
	return dropRecord(c.NewVolumesDir, id)
}

// deleteUnused deletes volumes, and the guest's incomplete images on storages.
func (c *Creator) deleteUnused(ctx context.Context, id model.VMID, volumes, storages []string) error {
	if node := c.Storages.HeldElsewhere(creationOf(id)); node != "" {
		return model.Errorf(model.ErrBusy, "node %s is creating guest %s", node, id)
	}
	var errs []error
	for _, volume := range volumes {
		c.Log.Info("deleting a volume of an interrupted task", "volume", volume)
		if err := c.Volumes.Delete(ctx, volume); !errors.Is(err, storage.ErrNotFound) {
			errs = append(errs, err)
		}
	}
	for _, name := range storages {
		drv, _ := c.Storages.Driver(name) // nil if it was removed
		if remover, ok := drv.(storage.PartRemover); ok {
			errs = append(errs, storage.UntilStalled(ctx, func(ctx context.Context) error {
				return remover.RemoveParts(ctx, id)
			}))
		}
	}
	return errors.Join(errs...)
}

// fence reports whether this node's guest still has the configuration with that digest or, for "", whether the ID is
// still free. If so, it rewrites a key that the batch's transaction compares, so that this cannot be committed late.
func (c *Creator) fence(ctx context.Context, id model.VMID, digest string) (unchanged bool, err error) {
	var compared store.KV
	var txn store.Txn
	if digest != "" {
		compared, err = state.ReadGuestFile(ctx, c.Store, c.Node, id)
		unchanged = compared.ModRevision != 0 && pveconf.Digest(compared.Value) == digest
	} else {
		var owner store.KV
		if owner, err = state.Read(ctx, c.Store, model.VMIDPrefix+id.String()); err == nil {
			compared, err = c.Store.Get(ctx, model.NodePrefix+c.Node, store.Linearizable)
		}
		unchanged, txn.If = owner.ModRevision == 0, []store.Cond{{Key: model.VMIDPrefix + id.String()}}
	}
	if err == nil && unchanged {
		txn.If = append(txn.If, store.Cond{Key: compared.Key, Revision: compared.ModRevision})
		txn.Then = []store.Op{store.Put(compared.Key, compared.Value)}
		_, err = c.Store.Txn(ctx, txn)
	}
	return unchanged, state.WriteError("look up guest "+id.String(), err)
}
