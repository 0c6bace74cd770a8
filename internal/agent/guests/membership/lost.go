package membership

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// vacate returns the part of a join's transaction that claims the node's name, which must be unused or belong to a lost
// node. It also deletes a lost node's liveness record, so that the new node registers above the epoch of its guard.
func (m *Service) vacate(ctx context.Context, name string) (store.Txn, error) {
	record, live := model.NodePrefix+name, model.LivePrefix+name
	old, err := storecache.Read[model.Node](ctx, m.Store, record)
	if err != nil || !old.Value.Lost {
		return store.Txn{If: []store.Cond{{Key: record}}}, err
	}
	fenced, err := state.Read(ctx, m.Store, live)
	return store.Txn{
		If:   []store.Cond{{Key: record, Revision: old.Revision}, {Key: live, Revision: fenced.ModRevision}},
		Then: []store.Op{store.Delete(live)},
	}, err
}

// withdraw returns the operation that undoes the node record of a failed join. A name that owns guests belonged to a
// lost node, and is recorded as lost again.
func (m *Service) withdraw(n model.Node) store.Op {
	if len(state.Guests{Cache: m.Cache}.Of(n.Name)) > 0 {
		return store.Put(model.NodePrefix+n.Name, state.MustJSON(n.AsLost()))
	}
	return store.Delete(model.NodePrefix + n.Name)
}

// errJoined means that a join which was about to be rolled back has completed.
var errJoined = errors.New("the node has joined")

// withdrawRecords is deleteRecords for a join that failed. The store's leader can record the vote of the member id,
// too. The joining node then considers itself a member, and its records stay: the result is errJoined.
func (m *Service) withdrawRecords(ctx context.Context, n model.Node, id string) error {
	op := m.withdraw(n)
	record, err := storecache.Read[model.Node](ctx, m.Store, op.Key)
	if err != nil {
		return err
	}
	if id != "" && record.Value.Votes > 0 && record.Value.MemberID == id {
		return errJoined
	}
	unchanged := []store.Cond{{Key: op.Key, Revision: record.Revision}}
	if op.Delete {
		return m.deleteRecords(ctx, n.Name, store.Txn{If: unchanged})
	}
	_, err = m.Store.Txn(ctx, store.Txn{If: unchanged, Then: []store.Op{op}})
	return err
}
