package membership

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// claimName returns the part of a join's transaction that claims the node's name. The name must be unused, or belong to
// a node that a cluster recovery has marked as lost. It also deletes a lost node's liveness record, so that the new
// node registers with a higher epoch (fencing counter) than its guard, the self-fencing daemon, has seen.
func (m *Service) claimName(ctx context.Context, name string) (store.Txn, error) {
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

// undoNodeRecord returns the operation that undoes the node record of a failed join. If guests are stored under the
// node's name, it has replaced a lost node, and is recorded as lost again.
func (m *Service) undoNodeRecord(n model.Node) store.Op {
	if len(state.Guests{Cache: m.Cache}.Of(n.Name)) > 0 {
		return store.Put(model.NodePrefix+n.Name, state.MustJSON(n.AsLost()))
	}
	return store.Delete(model.NodePrefix + n.Name)
}

// errJoined means that a join which was about to be rolled back has completed.
var errJoined = errors.New("the node has joined")

// rollBackRecords undoes the records of a failed join. The store's leader may meanwhile have recorded the member id as
// a voter. The joining node then considers itself a member, so its records stay, and the result is errJoined.
func (m *Service) rollBackRecords(ctx context.Context, n model.Node, id string) error {
	op := m.undoNodeRecord(n)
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
