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

// A state.Former is the record of a destroyed guest, which assigns that guest's backups to their owners. No node sees
// all storages, so the record expires unless a node that finds such backups renews it. Backups whose record has expired
// lose their owners, but are not deleted.
const (
	// formerLifetime is how long a record lasts without a renewal, and so how long the only storage with a destroyed
	// guest's backups may be unavailable.
	formerLifetime = 90 * 24 * time.Hour
	// formerRenewal is the age at which a record is written again.
	formerRenewal = 7 * 24 * time.Hour
)

// RenewFormers renews the records of the destroyed guests that have backups on a storage.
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

// ExpireFormers deletes the records of destroyed guests that no node has renewed. A failed deletion is retried by the
// next call.
func (c *Catalog) ExpireFormers(ctx context.Context, now time.Time) {
	snap := c.Cache.Snapshot()
	for kv := range snap.All(model.FormerPrefix) {
		f, _ := storecache.Get[state.Former](snap, kv.Key) // a record that cannot be decoded counts as expired
		if now.Sub(time.Unix(f.Value.Seen, 0)) > formerLifetime &&
			c.changeFormer(ctx, kv.ModRevision, store.Delete(kv.Key)) != nil {
			return
		}
	}
}

// changeFormer applies op to a record, unless another node has changed the record first.
func (c *Catalog) changeFormer(ctx context.Context, revision int64, op store.Op) error {
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	_, err := c.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: op.Key, Revision: revision}}, Then: []store.Op{op}})
	if errors.Is(err, store.ErrConflict) {
		return nil
	}
	return state.WriteError("update the record of a destroyed guest", err)
}
