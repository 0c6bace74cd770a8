package provision

import (
	"context"
	"errors"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// destroyRecord is the journal entry that shows that this node has begun to destroy a guest. The "destroyed" lock in
// the configuration is not enough: a user can set it, and an import or a restored cluster configuration can bring it
// back.
type destroyRecord struct {
	// Digest is the digest of the configuration after the lock was set.
	Digest       string `json:"digest"`
	Purge        bool   `json:"purge,omitempty"`
	Unreferenced bool   `json:"unreferenced,omitempty"`
}

// beganDestroy returns the record if it describes this content of the guest's configuration.
func (c *Creator) beganDestroy(id model.VMID, file []byte) (rec destroyRecord, ok bool) {
	rec, found, _ := c.destroys().Of(id).Get() // an unreadable record counts as none, so nothing is destroyed
	return rec, found && rec.Digest == pveconf.Digest(file)
}

// lockDestroyed sets the "destroyed" lock, which is the point of no return. The guest can no longer start, but keeps
// its ID and the names of its volumes.
func (c *Creator) lockDestroyed(
	ctx context.Context, id model.VMID, r api.DestroyRequest,
) (conf *pveconf.Guest, err error) {
	err = retryConflicts(func() error {
		o, found, conditions, err := c.checkRemoval(ctx, id, r.SkipLock)
		if conf = found; err != nil {
			return err
		}
		if err := conf.Set("lock", pveconf.LockDestroyed); err != nil {
			return err
		}
		rec := destroyRecord{Digest: pveconf.Digest(conf.Bytes()), Purge: r.Purge, Unreferenced: r.Unreferenced}
		if err := c.destroys().Of(id).Put(rec); err != nil {
			// Destroying a guest must work on a full disk.
			c.Log.Warn("cannot record a destroy task, so it will not resume if interrupted", "vmid", id, "err", err)
		}
		_, err = c.Store.Txn(ctx, store.Txn{If: conditions, Then: []store.Op{store.Put(o.Config.Key, conf.Bytes())}})
		return state.WriteError("destroy guest "+id.String(), err)
	})
	return conf, err
}

// resumeDestroy starts the task again. It waits for the guest's storages, because the task would abandon the volumes of
// one that does not respond.
func (o *Provisioner) resumeDestroy(ctx context.Context, e journal.Entry[destroyRecord]) error {
	c, id := o.Creator, e.Guest
	if !o.canRecover(id) {
		return journal.ErrPostponed
	}
	file, err := state.ReadGuestFile(ctx, c.Store, c.Node, id)
	if err != nil {
		return err
	}
	rec, began := c.beganDestroy(id, file.Value)
	if !began {
		return o.dropStaleRecord(ctx, id)
	}
	conf, err := pveconf.ParseAt(file.Key, file.Value)
	if err != nil {
		return err
	}
	if err := c.probeStorages(ctx, ownVolumes(id, conf), rec.Unreferenced); err != nil {
		return err
	}
	_, err = o.startDestroy(ctx, id, api.DestroyRequest{Purge: rec.Purge, Unreferenced: rec.Unreferenced}, true)
	return err
}

func (o *Provisioner) dropStaleRecord(ctx context.Context, id model.VMID) error {
	unlock, err := o.Tasks.Locks.TryLock(id, guest.LockConfig)
	if err != nil {
		return err
	}
	defer unlock()
	if err = o.Creator.checkInterrupted(ctx, id); errors.Is(err, model.ErrConflict) {
		return o.Creator.destroys().Of(id).Delete()
	}
	return err
}

// checkInterrupted refuses to resume if the guest was unlocked, edited or replaced. The caller holds the guest's lock.
func (c *Creator) checkInterrupted(ctx context.Context, id model.VMID) error {
	file, err := state.ReadGuestFile(ctx, c.Store, c.Node, id)
	if _, began := c.beganDestroy(id, file.Value); err == nil && !began {
		return model.Errorf(model.ErrConflict, "guest %s has changed since it was to be destroyed, so it is kept", id)
	}
	return err
}

// probeStorages checks that the storages of the volumes respond. If all is set, it checks every other storage that this
// node can use too.
func (c *Creator) probeStorages(ctx context.Context, volumes []string, all bool) error {
	set, err := c.Storages.Cached()
	if err != nil {
		return err
	}
	for _, s := range set.All {
		needed := slices.ContainsFunc(volumes, func(v string) bool { return strings.HasPrefix(v, s.ID+":") })
		if _, err := set.Driver(s.ID); !needed && (!all || err != nil) {
			continue
		}
		if _, err := c.Storages.Responding(ctx, s.ID); err != nil {
			return err
		}
	}
	return nil
}
