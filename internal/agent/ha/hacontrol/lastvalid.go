package hacontrol

import (
	"bytes"
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// KeepLastValid saves the last valid version of each HA configuration file while this node is the manager.
func (m *Manager) KeepLastValid(ctx context.Context) {
	changed, stop := m.Cache.SubscribeFunc(concernsHA)
	defer stop()
	retry := time.NewTicker(time.Second)
	defer retry.Stop()
	for ctx.Err() == nil {
		m.saveLastValid(ctx)
		select {
		case <-ctx.Done():
		case <-changed:
		case <-retry.C:
		}
	}
}

func (m *Manager) saveLastValid(ctx context.Context) {
	s := m.Cache.Snapshot()
	manager, err := storecache.Get[model.Manager](s, model.ManagerKey)
	if err != nil || manager.Value.Node != m.Node || !m.Quorate() {
		return
	}
	for key, parseError := range state.HAInputFiles() {
		file, _ := s.Get(key)
		last, _ := s.Get(state.LastValidKey(key))
		if last.ModRevision != 0 && bytes.Equal(file.Value, last.Value) || parseError(s) != nil {
			continue
		}
		_, err := m.Store.Txn(ctx, store.Txn{
			If: []store.Cond{
				{Key: key, Revision: file.ModRevision}, {Key: state.LastValidKey(key), Revision: last.ModRevision},
			},
			Then: []store.Op{store.Put(state.LastValidKey(key), file.Value)}, // empty if the file does not exist
		})
		if err != nil && !errors.Is(err, store.ErrConflict) {
			m.Log.Info("cannot save the last valid version of a configuration file yet", "file", key, "err", err)
		}
	}
}
