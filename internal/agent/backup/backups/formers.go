package backups

import (
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// No node sees all storages, so the record of a destroyed guest expires unless a node that finds its backups renews it.
// Backups without a record are unassigned, which loses none of them.
const (
	// formerLifetime is how long the only storage with a destroyed guest's backups may be unavailable.
	formerLifetime = 90 * 24 * time.Hour
	// formerRenewal is the age at which a record is written again.
	formerRenewal = 7 * 24 * time.Hour
)

// RenewFormers keeps the records of the destroyed guests that have backups on a storage.
func (c *Catalog) RenewFormers(ctx context.Context, storage string, now time.Time) error {
	all, err := c.List(ctx, storage)
	if err != nil {
		return err
	}
	keys := map[string]bool{}
	for _, b := range all {
		if b.Owners != nil {
			keys[model.FormerKey(b.VMID, b.Identity)] = true
		}
	}
	for key := range keys {
		f, err := storecache.Get[state.Former](c.Cache.Snapshot(), key)
		if err != nil || f.Revision == 0 || now.Sub(time.Unix(f.Value.Seen, 0)).Abs() < formerRenewal {
			continue
		}
		f.Value.Seen = now.Unix()
		if err := c.changeFormer(ctx, f.Revision, store.Put(key, state.MustJSON(f.Value))); err != nil {
			return err
		}
	}
	return nil
}

// ExpireFormers deletes the records that no node has renewed. The next call repeats what fails.
func (c *Catalog) ExpireFormers(ctx context.Context, now time.Time) {
	snap := c.Cache.Snapshot()
	for kv := range snap.All(model.FormerPrefix) {
		f, _ := storecache.Get[state.Former](snap, kv.Key) // a damaged record has expired
		if now.Sub(time.Unix(f.Value.Seen, 0)) > formerLifetime &&
			c.changeFormer(ctx, kv.ModRevision, store.Delete(kv.Key)) != nil {
			return
		}
	}
}

// changeFormer does nothing if another node has changed the record first.
func (c *Catalog) changeFormer(ctx context.Context, revision int64, op store.Op) error {
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	_, err := c.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: op.Key, Revision: revision}}, Then: []store.Op{op}})
	if errors.Is(err, store.ErrConflict) {
		return nil
	}
	return state.WriteError("update the record of a destroyed guest", err)
}
