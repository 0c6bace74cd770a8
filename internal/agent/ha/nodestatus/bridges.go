package nodestatus

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// Bridges publishes this node's bridges in ha/bridges/<node>, so that no guest is placed where it cannot start.
type Bridges struct {
	Node, BootID string
	Log          *slog.Logger
	Store        store.Store
	Cache        *storecache.Cache
	// List returns the names of the bridges, sorted.
	List func() ([]string, error)
}

// bridgesInterval is how long a new bridge can delay the recovery of a guest that waits for it.
const bridgesInterval = time.Second

// Run keeps the record current until ctx is done.
func (b Bridges) Run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := b.Publish(ctx); err != nil {
			b.Log.Debug("cannot publish the node's bridges yet", "err", err)
		}
		wait.Sleep(ctx, bridgesInterval)
	}
}

// Flush returns when the store has the current bridges, also if [Bridges.Run] writes the record at the same time.
func (b Bridges) Flush(ctx context.Context) (err error) {
	for range state.EditTries {
		if err = state.AwaitCached(ctx, b.Store, b.Cache, model.HABridgesPrefix+b.Node); err == nil {
			err = b.Publish(ctx)
		}
		if !errors.Is(err, store.ErrConflict) {
			break
		}
	}
	return state.WriteError("publish the node's bridges", err)
}

// Publish writes the record if it has changed. It deletes the record if the bridges cannot be listed, so that the node
// counts as having all of them.
func (b Bridges) Publish(ctx context.Context) error {
	snap, key := b.Cache.Snapshot(), model.HABridgesPrefix+b.Node
	// if the record is damaged, readers see the same empty version
	self, _ := storecache.Get[model.Node](snap, model.NodePrefix+b.Node)
	if self.Revision == 0 || self.Value.Witness {
		return nil
	}
	var record []byte
	op := store.Delete(key)
	if names, err := b.List(); err == nil {
		record = state.MustJSON(ha.NodeBridges{BootID: b.BootID, Version: self.Value.Version, Bridges: names})
		op = store.Put(key, record)
	}
	old, _ := snap.Get(key)
	if bytes.Equal(old.Value, record) {
		return nil
	}
	_, err := b.Store.Txn(ctx, store.Txn{
		If: []store.Cond{
			{Key: key, Revision: old.ModRevision},
			{Key: model.NodePrefix + b.Node, Revision: self.Revision}, // do not write for a node that was just removed
		},
		Then: []store.Op{op},
	})
	return err
}
