package membership

import (
	"context"
	"errors"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/mirror"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/voters"
)

// checkReleases refuses a node that would put an earlier release into one cluster with a witness or a node without a
// vote. Such a release cannot serve the one, and would start guests on the other.
func (m *Service) checkReleases(members []model.Node, joining model.Node) error {
	var old []string
	needed := len(members) >= voters.Max || joining.Witness
	for _, n := range members {
		if needed = needed || n.Witness; !n.SupportsClients() && !n.Lost {
			old = append(old, n.Name)
		}
	}
	switch {
	case needed && len(old) > 0:
		return model.Errorf(model.ErrBusy, "cluster %s can have a witness or more than %d nodes only when no node "+
			"runs Sauh 0.1.0a; upgrade %s first", m.Cluster.Name, voters.Max, strings.Join(old, ", "))
	case needed && !joining.SupportsClients():
		return model.Errorf(model.ErrBusy, "%s runs Sauh 0.1.0a, which cannot join a cluster with a witness or %d nodes; "+
			"upgrade Sauh on %s and join again", joining.Name, voters.Max, joining.Name)
	}
	return nil
}

// awaitConfirmation rolls back the join of a node without a vote that does not call [Service.Confirm] in time.
func (m *Service) awaitConfirmation(node model.Node) {
	deadline := time.Now().Add(joinLimit)
	for m.Ctx.Err() == nil {
		rec, err := mirror.Read[model.Node](m.Ctx, m.Store, model.NodePrefix+node.Name)
		switch {
		case err != nil:
		case rec.Revision == 0 || rec.Value.Joined != node.Joined || rec.Value.Lost:
			return
		case !rec.Value.Joining:
			m.Log.Info("node joined", "node", node.Name)
			return
		case time.Now().After(deadline):
			key := model.NodePrefix + node.Name
			t := store.Txn{If: []store.Cond{{Key: key, Revision: rec.Revision}}, Then: []store.Op{m.withdraw(node)}}
			if _, err := m.Store.Txn(m.Ctx, t); err == nil {
				m.Log.Warn("joining node did not respond in time, rolled back the join", "node", node.Name)
			}
		}
		state.Sleep(m.Ctx, time.Second)
	}
}

// Confirm completes the join of this node, which has no vote.
func (m *Service) Confirm(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, joinLimit)
	defer cancel()
	key := model.NodePrefix + m.Node
	for {
		rec, err := mirror.Read[model.Node](ctx, m.Store, key)
		switch {
		case err != nil:
		case rec.Revision == 0:
			return errors.New("the cluster revoked the membership")
		case !rec.Value.Joining:
			return nil
		default:
			rec.Value.Joining = false
			t := store.Txn{If: []store.Cond{{Key: key, Revision: rec.Revision}}, Then: []store.Op{store.Put(key, state.MustJSON(rec.Value))}}
			if _, err = m.Store.Txn(ctx, t); err == nil {
				return nil
			}
		}
		if ctx.Err() != nil || errors.Is(err, store.ErrClosed) {
			return errors.New("no voter of the cluster responded")
		}
		state.Sleep(ctx, 100*time.Millisecond)
	}
}
