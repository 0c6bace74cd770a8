package provision

import (
	"context"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// maxRecordAge is the age after which the new ("abandoned") volumes of an interrupted task are no longer deleted,
// because an administrator may have found them and written to them.
const maxRecordAge = 24 * time.Hour

// recoverNewVolumes calls deleteAbandoned for a guest on which no task is running.
func (o *Provisioner) recoverNewVolumes(ctx context.Context, e journal.Entry[*newVolumesRecord]) error {
	c, id := o.Creator, e.Guest
	if !o.canRecover(id) {
		return journal.ErrPostponed
	}
	rec, _, err := e.Get()
	if rec == nil {
		return err
	}
	digest := ""
	if g, err := o.Files.Owner(id); err == nil {
		digest = pveconf.Digest(g.Raw)
	}
	// probe first, so that the guest's lock is not held while a storage hangs
	if digest == rec.Digest && c.isCurrent(rec) {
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
	return c.deleteAbandoned(ctx, id, func(string) bool { return false })
}

func (c *Creator) isCurrent(rec *newVolumesRecord) bool {
	return rec.Generation == c.generation() && time.Since(rec.Time) < maxRecordAge
}

// deleteAbandoned deletes the volumes of a volumeBatch that did not end cleanly, and its record. It skips the volumes
// for which planned returns true. If the guest has been created or changed since, or the record is too old or from
// before a recovery of the cluster from a lost quorum, it keeps all volumes, because they may hold data by now. The
// caller holds the guest's lock.
func (c *Creator) deleteAbandoned(ctx context.Context, id model.VMID, planned func(volume string) bool) error {
	rec, _, err := c.newVolumes().Of(id).Get()
	if rec == nil {
		return err
	}
	unchanged, err := c.blockLateCommit(ctx, id, rec)
	if err == nil {
		err = state.AwaitCached(ctx, c.Store, c.Storages.Cache, model.VMIDPrefix+id.String())
	}
	if err != nil {
		return err
	}
	rec.Volumes = slices.DeleteFunc(rec.Volumes, func(v string) bool { return planned(v) || c.isReferenced(v) })
	if unchanged && c.isCurrent(rec) {
		if err := c.deleteRecorded(ctx, id, rec); err != nil {
			return err
		}
	} else if len(rec.Volumes) > 0 {
		c.Log.Warn("keeping the volumes of an interrupted task, because they may have been used since",
			"vmid", id, "volumes", rec.Volumes)
	}
	return c.newVolumes().Of(id).Delete()
}

// isReferenced reports whether any guest refers to the volume, even as an unused disk.
func (c *Creator) isReferenced(volume string) bool {
	return c.Volumes.UserOf(volume, 0) != "" || slices.ContainsFunc(c.Storages.Files.List(), func(g state.Guest) bool {
		return g.Err == nil && g.Config.References(volume)
	})
}

// deleteRecorded deletes the record's volumes, each only once, and then the guest's incomplete images.
func (c *Creator) deleteRecorded(ctx context.Context, id model.VMID, rec *newVolumesRecord) error {
	c.writeNewVolumes(id, rec)
	if err := c.checkNotCreatedElsewhere(id); err != nil { // that creation may attach one of the volumes
		return err
	}
	for len(rec.Volumes) > 0 {
		err := c.deleteIdentical(ctx, rec.Volumes[0], rec.Identities[rec.Volumes[0]])
		if err != nil && !errors.Is(err, storage.ErrNotFound) {
			return err
		}
		rec.Volumes = rec.Volumes[1:]
		c.writeNewVolumes(id, rec)
	}
	for _, name := range rec.Storages {
		if err := c.removeParts(ctx, id, rec, name); err != nil {
			return err
		}
	}
	return nil
}

// removeParts deletes a guest's partially written images on a storage, unless one of them may be another task's.
func (c *Creator) removeParts(ctx context.Context, id model.VMID, rec *newVolumesRecord, name string) error {
	drv, _ := c.Storages.Driver(name) // nil if the storage was removed
	remover, ok := drv.(storage.PartRemover)
	if _, err := c.Storages.Files.Owner(id); !ok || rec.Digest == "" && err == nil {
		return nil
	}
	if err := errors.Join(c.checkNotCreatedElsewhere(id), c.Storages.CheckNoLooseVolume(name)); err != nil {
		return err
	}
	return storage.RunWithStallTimeout(ctx, func(ctx context.Context) error { return remover.RemoveParts(ctx, id) })
}

func (c *Creator) checkNotCreatedElsewhere(id model.VMID) error {
	if node := c.Storages.HeldElsewhere(creationOf(id)); node != "" {
		return model.Errorf(model.ErrBusy, "node %s is creating guest %s", node, id)
	}
	return nil
}

// deleteIdentical deletes a volume if it still has the recorded identity, and so is not a later volume with the same
// name.
func (c *Creator) deleteIdentical(ctx context.Context, volume, recorded string) error {
	replaced, err := c.Storages.IsReplaced(ctx, volume, recorded)
	if err != nil {
		return err
	}
	if replaced {
		c.Log.Warn("keeping a volume that may only have the name of one from an interrupted task", "volume", volume)
		return nil
	}
	c.Log.Info("deleting a volume of an interrupted task", "volume", volume)
	return c.Volumes.Delete(ctx, volume)
}

// blockLateCommit reports whether this node's guest still has the configuration in the record or, for a new guest,
// whether the ID is still free. If so, it rewrites a key that the batch's transaction compares, so that the transaction
// fails if it is still in flight.
func (c *Creator) blockLateCommit(
	ctx context.Context, id model.VMID, rec *newVolumesRecord,
) (unchanged bool, err error) {
	var compared store.KV
	var txn store.Txn
	if rec.Digest != "" {
		compared, err = state.ReadGuestFile(ctx, c.Store, c.Node, id)
		unchanged = compared.ModRevision != 0 && pveconf.Digest(compared.Value) == rec.Digest
	} else {
		var owner store.KV
		if owner, err = state.Read(ctx, c.Store, model.VMIDPrefix+id.String()); err == nil {
			compared, err = c.Store.Get(ctx, model.NodePrefix+c.Node, store.Linearizable)
		}
		unchanged, txn.If = owner.ModRevision == 0, []store.Cond{{Key: model.VMIDPrefix + id.String()}}
	}
	if err == nil && unchanged && !rec.CommitBlocked {
		txn.If = append(txn.If, store.Cond{Key: compared.Key, Revision: compared.ModRevision})
		txn.Then = []store.Op{store.Put(compared.Key, compared.Value)}
		_, err = c.Store.Txn(ctx, txn)
		rec.CommitBlocked = err == nil
	}
	return unchanged, state.WriteError("look up guest "+id.String(), err)
}
