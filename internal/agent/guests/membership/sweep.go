package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// sweepBatch is the number of keys that one sweep deletes.
const sweepBatch = 100

// Sweep removes the store (etcd) members and the keys of nodes that have no record, until ctx is done. Only the store's
// leader acts. A join, leave or removal that is interrupted leaves them, and a node that leaves can write until it
// stops.
func (m *Service) Sweep(ctx context.Context, every time.Duration) {
	var stale []etcd.Member
	for wait.Sleep(ctx, every) {
		if m.Store.LeaderName() != m.Node {
			stale = nil
			continue
		}
		var err error
		stale, err = m.sweepMembers(ctx, stale)
		if err = errors.Join(err, m.sweepKeys(ctx)); err != nil && ctx.Err() == nil &&
			!errors.Is(err, store.ErrConflict) {
			m.Log.Warn("cannot clean up after a former node yet", "err", err)
		}
	}
}

// sweepMembers returns the members without a node record, and removes those that the previous sweep found, too. Until
// then, a leave or removal can finish by itself.
func (m *Service) sweepMembers(ctx context.Context, previous []etcd.Member) ([]etcd.Member, error) {
	// A record is written before its member is added, so the members are read first.
	members, err := m.Store.Members(ctx)
	if err != nil {
		return nil, err
	}
	kvs, _, err := m.Store.List(ctx, model.NodePrefix, store.Linearizable)
	if err != nil {
		return nil, err
	}
	for _, kv := range kvs {
		var n model.Node
		if err := json.Unmarshal(kv.Value, &n); err != nil {
			return nil, fmt.Errorf("read %s: %w", kv.Key, err)
		}
		members = slices.DeleteFunc(members, func(x etcd.Member) bool {
			return ownsMember(n, x) || x.ID == m.Store.MemberID()
		})
	}
	for _, x := range members {
		if slices.ContainsFunc(previous, func(p etcd.Member) bool { return p.ID == x.ID }) {
			m.Log.Info("removing a store member that belongs to no node", "name", x.Name, "urls", x.PeerURLs)
			err = errors.Join(err, m.Store.RemoveMember(ctx, x.ID))
		}
	}
	return members, err
}

// ownsMember reports whether a store member is that of a node. A member that has not started yet has no name.
func ownsMember(n model.Node, x etcd.Member) bool {
	return x.Name == n.Name || x.Name == "" && slices.Contains(x.PeerURLs, PeerURLs(n)[0])
}

// sweepKeys deletes the store keys of nodes without a record, unless a node of that name joins meanwhile. That includes
// the lists of volumes that recovered guests left behind on such a node.
func (m *Service) sweepKeys(ctx context.Context) error {
	snap := m.Cache.Snapshot()
	var t store.Txn
	for _, prefix := range append(model.NodeStateKeys(""), model.LeftBehindPrefix) {
		for kv := range snap.All(prefix) {
			record := store.Cond{Key: model.NodePrefix + kv.Key[strings.LastIndex(kv.Key, "/")+1:]}
			if _, exists := snap.Get(record.Key); exists || len(t.Then) == sweepBatch {
				continue
			}
			if !slices.Contains(t.If, record) {
				t.If = append(t.If, record)
			}
			t.If = append(t.If, store.Cond{Key: kv.Key, Revision: kv.ModRevision})
			t.Then = append(t.Then, store.Delete(kv.Key))
		}
	}
	if len(t.Then) == 0 {
		return nil
	}
	_, err := m.Store.Txn(ctx, t)
	return err
}
