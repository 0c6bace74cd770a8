package agent

import (
	"bytes"
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// keepReadable keeps the records of what can be read, while this node is the manager.
func (m *haManager) keepReadable(ctx context.Context) {
	changed, stop := m.mirror.Subscribe()
	defer stop()
	retry := time.NewTicker(time.Second)
	defer retry.Stop()
	for ctx.Err() == nil {
		m.noteReadable(ctx)
		select {
		case <-ctx.Done():
		case <-changed:
		case <-retry.C:
		}
	}
}

func (m *haManager) noteReadable(ctx context.Context) {
	s := m.mirror.Snapshot()
	manager, err := mirror.Get[model.Manager](s, model.ManagerKey)
	if err != nil || manager.Value.Node != m.node || !m.quorate() {
		return
	}
	for key, unreadable := range judgedFiles() {
		file, _ := s.Get(key)
		last, _ := s.Get(readableKey(key))
		if last.ModRevision != 0 && bytes.Equal(file.Value, last.Value) || unreadable(s) != nil {
			continue
		}
		_, err := m.st.Txn(ctx, store.Txn{
			If:   []store.Cond{{Key: key, Revision: file.ModRevision}, {Key: readableKey(key), Revision: last.ModRevision}},
			Then: []store.Op{store.Put(readableKey(key), file.Value)}, // empty where there is no file
		})
		if err != nil && !errors.Is(err, store.ErrConflict) {
			m.log.Info("what a file says is not kept yet", "file", key, "err", err)
		}
	}
}
