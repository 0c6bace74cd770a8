package membership

import (
	"context"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// vacate returns the part of a join's transaction that makes room for the node's record: the name must be free, or that
// of a lost node. A lost node's liveness record goes too, so that the node registers above the epoch of its guard.
func (m *Service) vacate(ctx context.Context, name string) (store.Txn, error) {
	record, live := model.NodePrefix+name, model.LivePrefix+name
	old, err := mirror.Read[model.Node](ctx, m.Store, record)
	if err != nil || !old.Value.Lost {
		return store.Txn{If: []store.Cond{{Key: record}}}, err
	}
	fenced, err := state.Read(ctx, m.Store, live)
	return store.Txn{
		If:   []store.Cond{{Key: record, Revision: old.Revision}, {Key: live, Revision: fenced.ModRevision}},
		Then: []store.Op{store.Delete(live)},
	}, err
}

// withdraw undoes the record of a join that failed. A name that owns guests was a lost node's, and becomes that again.
func (m *Service) withdraw(n model.Node) store.Op {
	if len(state.Guests{Mirror: m.Mirror}.Of(n.Name)) > 0 {
		return store.Put(model.NodePrefix+n.Name, state.MustJSON(n.AsLost()))
	}
	return store.Delete(model.NodePrefix + n.Name)
}

// withdrawRecords is deleteRecords for a join that failed.
func (m *Service) withdrawRecords(ctx context.Context, n model.Node) error {
	op := m.withdraw(n)
	if op.Delete {
		return m.deleteRecords(ctx, n.Name, store.Txn{})
	}
	kv, err := state.Read(ctx, m.Store, op.Key)
	if err == nil {
		_, err = m.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: op.Key, Revision: kv.ModRevision}}, Then: []store.Op{op}})
	}
	return err
}
