package membership

import (
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// awaitConfirmation rolls back the join of a node without a vote that does not call [Service.Confirm] in time.
func (m *Service) awaitConfirmation(node model.Node) {
	deadline := time.Now().Add(joinTimeout)
	for m.Ctx.Err() == nil {
		rec, err := storecache.Read[model.Node](m.Ctx, m.Store, model.NodePrefix+node.Name)
		switch {
		case err != nil:
		case rec.Revision == 0 || rec.Value.Joined != node.Joined || rec.Value.Lost:
			return
		case !rec.Value.Joining:
			m.Log.Info("node joined", "node", node.Name)
			return
		case time.Now().After(deadline):
			key := model.NodePrefix + node.Name
			t := store.Txn{
				If: []store.Cond{{Key: key, Revision: rec.Revision}}, Then: []store.Op{m.undoNodeRecord(node)},
			}
			if _, err := m.Store.Txn(m.Ctx, t); err == nil {
				m.Log.Warn("joining node did not respond in time, rolled back the join", "node", node.Name)
			}
		}
		wait.Sleep(m.Ctx, time.Second)
	}
}

// Confirm completes the join of this node, which has no vote in etcd.
func (m *Service) Confirm(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	key := model.NodePrefix + m.Node
	for {
		rec, err := storecache.Read[model.Node](ctx, m.Store, key)
		switch {
		case err != nil:
		case rec.Revision == 0:
			return errors.New("the cluster revoked the membership")
		case !rec.Value.Joining:
			return nil
		default:
			rec.Value.Joining = false
			t := store.Txn{
				If:   []store.Cond{{Key: key, Revision: rec.Revision}},
				Then: []store.Op{store.Put(key, state.MustJSON(rec.Value))},
			}
			if _, err = m.Store.Txn(ctx, t); err == nil {
				return nil
			}
		}
		if ctx.Err() != nil || errors.Is(err, store.ErrClosed) {
			return errors.New("no voter of the cluster responded")
		}
		wait.Sleep(ctx, 100*time.Millisecond)
	}
}
