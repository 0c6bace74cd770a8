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

// maxRecordAge bounds the time in which an administrator can find an abandoned volume and write to it unnoticed.
const maxRecordAge = 24 * time.Hour

// recoverNewVolumes is deleteAbandoned for a guest on which no task runs.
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
	if digest == rec.Digest && c.isCurrent(rec) { // the guest's lock must not wait for a storage that hangs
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

// deleteAbandoned deletes the volumes of a batch that did not end cleanly, except planned ones, and its record. If the
// guest has been created or changed since, or the record is not current, it keeps them: they may hold data by now.
// The caller holds the guest's lock.
func (c *Creator) deleteAbandoned(ctx context.Context, id model.VMID, planned func(volume string) bool) error {
	rec, _, err := c.newVolumes().Of(id).Get()
	if rec == nil {
		return err
	}
	unchanged, err := c.fence(ctx, id, rec)
	if err == nil {
		err = state.AwaitCached(ctx, c.Store, c.Storages.Cache, model.VMIDPrefix+id.String())
	}
	if err != nil {
		return err
	}
	rec.Volumes = slices.DeleteFunc(rec.Volumes, func(v string) bool { return planned(v) || c.isNamed(v) })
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

// isNamed reports whether any guest has the volume, even as an unused disk.
func (c *Creator) isNamed(volume string) bool {
	return c.Volumes.UserOf(volume, 0) != "" || slices.ContainsFunc(c.Storages.Files.List(), func(g state.Guest) bool {
		return g.Err == nil && g.Config.References(volume)
	})
}

// deleteRecorded deletes the record's volumes, each only once, and then the guest's incomplete images.
func (c *Creator) deleteRecorded(ctx context.Context, id model.VMID, rec *newVolumesRecord) error {
	c.writeNewVolumes(id, rec)
	if err := c.notCreatedElsewhere(id); err != nil { // it may attach one of the volumes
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

// removeParts deletes a guest's incomplete images on a storage, unless one of them may be another task's.
func (c *Creator) removeParts(ctx context.Context, id model.VMID, rec *newVolumesRecord, name string) error {
	drv, _ := c.Storages.Driver(name) // nil if it was removed
	remover, ok := drv.(storage.PartRemover)
	if _, err := c.Storages.Files.Owner(id); !ok || rec.Digest == "" && err == nil {
		return nil
	}
	if err := errors.Join(c.notCreatedElsewhere(id), c.Storages.CheckNoLooseVolume(name)); err != nil {
		return err
	}
	return storage.UntilStalled(ctx, func(ctx context.Context) error { return remover.RemoveParts(ctx, id) })
}

func (c *Creator) notCreatedElsewhere(id model.VMID) error {
	if node := c.Storages.HeldElsewhere(creationOf(id)); node != "" {
		return model.Errorf(model.ErrBusy, "node %s is creating guest %s", node, id)
	}
	return nil
}

// deleteIdentical deletes a volume if it is the one that was recorded.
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

// fence reports whether this node's guest still has the record's configuration or, without one, whether the ID is still
// free. If so, it rewrites a key that the batch's transaction compares, so that this cannot be committed late.
func (c *Creator) fence(ctx context.Context, id model.VMID, rec *newVolumesRecord) (unchanged bool, err error) {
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
	if err == nil && unchanged && !rec.Fenced {
		txn.If = append(txn.If, store.Cond{Key: compared.Key, Revision: compared.ModRevision})
		txn.Then = []store.Op{store.Put(compared.Key, compared.Value)}
		_, err = c.Store.Txn(ctx, txn)
		rec.Fenced = err == nil
	}
	return unchanged, state.WriteError("look up guest "+id.String(), err)
}
