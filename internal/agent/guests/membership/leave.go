package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// A node leaves in six steps. After the first, its own agent continues even if the requester disconnects. If that agent
// exits, it resumes after its restart (see watchLeaving in package agent).
//
//  1. Refuse incoming guests, and check that no guest operation is running and that the remaining voters keep quorum.
//  2. Mark the node's record as Leaving. The transaction also compares and writes the cluster record, so that two nodes
//     cannot each rely on the other to stay. From now on, the node's API refuses changes, and any transaction that
//     would move a guest here compares the record and fails.
//  3. List the node's guests. If one arrived before the mark, remove the mark and stay. Do the same if a voter has
//     stopped since step 1 and quorum now depends on this node.
//  4. Delete the node's records. It is no longer a member, and the others reject its certificate.
//  5. Remove the node from the store's members.
//  6. Kill any HA-managed guests, and wipe the membership from the disk, starting with its file.
//
// A crash before step 2 changes nothing. After step 2 or 4, the restarted agent finds the record marked or deleted, and
// continues from there. After step 5, its store reports the removal, and it performs step 6. The last node of a cluster
// goes from step 3 to 6. If a node cannot perform step 5, because it is off or its store member is stopped, the leader
// does; see [Service.Sweep].

// LeaveRetry is the delay before a failed step is retried.
const LeaveRetry = time.Second

// ErrStays means that the node is still a member and is not marked as leaving.
var ErrStays = errors.New("this node remains a cluster member")

// Writable returns an error if this node is leaving or has left, and so must refuse changes. It reads the cache; each
// change still compares what it depends on in its own transaction.
func (m *Service) Writable() error {
	rec, err := storecache.Get[model.Node](m.Cache.Snapshot(), model.NodePrefix+m.Node)
	switch {
	case err != nil: // already logged; a damaged record does not mean that the node is leaving
		return nil
	case rec.Revision == 0:
		return model.Errorf(model.ErrUnavailable,
			"%s is no longer a member of cluster %s and is removing itself; it cannot accept changes",
			m.Node, m.Cluster.Name)
	case rec.Value.Leaving:
		return model.Errorf(model.ErrUnavailable,
			"%s is leaving cluster %s and cannot accept changes; run `sauh cluster leave` to wait for completion",
			m.Node, m.Cluster.Name)
	}
	return nil
}

// MarkLeaving performs steps 1 and 2. destroy is the cluster's name if the cluster is to be deleted with its last node,
// and "" otherwise.
func (m *Service) MarkLeaving(ctx context.Context, destroy string) (err error) {
	m.Leaving.Store(true)
	defer func() {
		if err != nil {
			m.Leaving.Store(false)
		}
	}()
	if destroy != "" && destroy != m.Cluster.Name {
		return model.Invalidf("clustername", "this node is in cluster %s, not %s", m.Cluster.Name, destroy)
	}
	if busy := m.Locks.Holders(); len(busy) > 0 {
		return model.Errorf(model.ErrBusy,
			"guest operations are in progress on this node (%v); wait for them to finish", busy)
	}
	if ids := m.Files.Of(m.Node); len(ids) > 0 {
		return m.ownsGuestsError(m.Node, ids)
	}
	for range 5 {
		err = m.markLeavingOnce(ctx, destroy != "")
		if !errors.Is(err, store.ErrConflict) {
			break
		}
	}
	if errors.Is(err, store.ErrConflict) || errors.Is(err, store.ErrNoQuorum) {
		return state.WriteError("leave the cluster", err)
	}
	return err
}

func (m *Service) ownsGuestsError(node string, ids []model.VMID) error {
	if !m.Quorate() {
		return model.Errorf(model.ErrBusy, "%s still owns guests (%s), which cannot be migrated or destroyed without "+
			"quorum; bring more nodes online, or see `sauh cluster recover --help` if they are lost for good", node,
			state.JoinIDs(ids))
	}
	return model.Errorf(model.ErrBusy, "%s still owns guests (%s); migrate or destroy them first",
		node, state.JoinIDs(ids))
}

func (m *Service) markLeavingOnce(ctx context.Context, destroyCluster bool) error {
	cluster, err := m.Store.Get(ctx, model.ClusterKey, store.Linearizable)
	if err != nil {
		return err
	}
	self, others, err := m.readNodes(ctx)
	if err != nil || self.Revision == 0 || self.Value.Leaving {
		return err
	}
	staying := slices.DeleteFunc(slices.Clone(others), func(n model.Node) bool { return n.Leaving || n.Lost })
	switch {
	case len(staying) == 0 && slices.ContainsFunc(others, func(n model.Node) bool { return n.Lost }):
		return model.Errorf(model.ErrBusy, "cluster %s still lists other nodes (%s); remove the lost ones with "+
			"`sauh cluster remove NODE --force` first", m.Cluster.Name, nodeNames(others))
	case destroyCluster && len(others) > 0:
		return model.Errorf(model.ErrBusy,
			"cluster %s has other nodes (%s); run `sauh cluster leave` on each of them first",
			m.Cluster.Name, nodeNames(others))
	case !destroyCluster && len(staying) == 0:
		return model.Errorf(model.ErrBusy, "%s is the last node of cluster %s and cannot leave; "+
			"run `sauh cluster destroy %s` to delete the cluster permanently", m.Node, m.Cluster.Name, m.Cluster.Name)
	}
	if err := m.checkQuorumWithout(ctx, self.Value, others); err != nil {
		return err
	}
	self.Value.Leaving = true
	key := model.NodePrefix + m.Node
	_, err = m.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: self.Revision}, {Key: model.ClusterKey, Revision: cluster.ModRevision}},
		Then: []store.Op{store.Put(key, state.MustJSON(self.Value)), store.Put(model.ClusterKey, cluster.Value)},
	})
	return err
}

func nodeNames(nodes []model.Node) string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = n.Name
	}
	return strings.Join(names, ", ")
}

// readNodes reads this node's record and the others', linearizably.
func (m *Service) readNodes(ctx context.Context) (self storecache.Record[model.Node], others []model.Node, err error) {
	kvs, _, err := m.Store.List(ctx, model.NodePrefix, store.Linearizable)
	if err != nil {
		return self, nil, err
	}
	for _, kv := range kvs {
		var n model.Node
		if err := json.Unmarshal(kv.Value, &n); err != nil {
			return self, nil, fmt.Errorf("read %s: %w", kv.Key, err)
		}
		if n.Name == m.Node {
			self = storecache.Record[model.Node]{Value: n, Revision: kv.ModRevision}
		} else {
			others = append(others, n)
		}
	}
	return self, others, nil
}

// CompleteLeave performs steps 3 to 5 and retries until they succeed, step 3 decides to stay, or ctx is done. It
// returns ErrStays if the node is not marked as leaving. A store that is starting can replay a mark from before the
// node rejoined. If the node then cannot leave because the others have removed it, the outcome is Removed.
func (m *Service) CompleteLeave(ctx context.Context) (Outcome, error) {
	m.Leaving.Store(true)
	defer m.stall.Store(nil)
	outcome, logged, began := Removed, false, time.Now()
	for {
		committed, err := m.leaveOnce(ctx)
		if committed {
			outcome = hasLeft
		}
		switch {
		case err == nil, errors.Is(err, etcd.ErrRemoved):
			return outcome, nil
		case errors.Is(err, ErrStays), errors.Is(err, errOwnsGuests), errors.As(err, new(quorumNeededError)):
			m.Leaving.Store(false)
			return "", err
		case m.wasRemoved():
			return outcome, nil
		case ctx.Err() != nil:
			return "", fmt.Errorf("leave the cluster: %w", err)
		}
		if !logged {
			m.Log.Warn("cannot continue leaving the cluster yet", "err", err)
		}
		logged = true
		m.recordStall(ctx, began, err)
		wait.Sleep(ctx, LeaveRetry)
	}
}

// wasRemoved reports whether the store has stopped because the other members removed this node.
func (m *Service) wasRemoved() bool {
	select {
	case <-m.Store.Done():
		return errors.Is(m.Store.Err(), etcd.ErrRemoved)
	default:
		return false
	}
}

// errOwnsGuests means that the node stays because it owns a guest.
var errOwnsGuests = model.Errorf(model.ErrBusy, "this node received a guest while leaving and remains a cluster member")

// quorumNeededError means that the node stays because quorum depends on it.
type quorumNeededError struct{ error }

func (e quorumNeededError) Unwrap() error { return e.error }

// leaveOnce makes one attempt at steps 3 to 5. committed reports whether it got past step 3, after which the node no
// longer decides to stay.
func (m *Service) leaveOnce(ctx context.Context) (committed bool, err error) {
	self, others, err := m.readNodes(ctx)
	if err != nil {
		return false, err
	}
	if self.Revision != 0 && !self.Value.Leaving {
		return false, ErrStays
	}
	if busy := m.Locks.Holders(); len(busy) > 0 {
		return false, model.Errorf(model.ErrBusy, "guest operations are in progress on this node (%v)", busy)
	}
	ids, err := m.listGuests(ctx, len(others) == 0)
	if err != nil {
		return false, err
	}
	if len(ids) > 0 && self.Revision != 0 {
		if err := m.clearLeaving(ctx, self); err != nil {
			return false, err
		}
		return false, fmt.Errorf("%w; migrate or destroy guest %s first", errOwnsGuests, state.JoinIDs(ids))
	}
	if len(others) == 0 {
		return true, nil
	}
	if quorumErr := m.checkQuorumWithout(ctx, self.Value, others); quorumErr != nil {
		if err := m.clearLeaving(ctx, self); err != nil {
			return false, err
		}
		return false, quorumNeededError{quorumErr}
	}
	return true, m.dropSelf(ctx)
}

// listGuests lists the guests under this node's path, or under any node's. It skips stray configuration files, which do
// not count as guests.
func (m *Service) listGuests(ctx context.Context, anywhere bool) ([]model.VMID, error) {
	prefix := model.ConfigPrefix + "nodes/"
	if !anywhere {
		prefix += m.Node + "/"
	}
	kvs, _, err := m.Store.List(ctx, prefix, store.Linearizable)
	var ids []model.VMID
	for _, kv := range kvs {
		if _, id, ok := model.ParseGuestConfigKey(kv.Key); ok && !state.IsStray(m.Cache.Snapshot(), kv.Key) {
			ids = append(ids, id)
		}
	}
	return ids, err
}

func (m *Service) clearLeaving(ctx context.Context, self storecache.Record[model.Node]) error {
	self.Value.Leaving = false
	key := model.NodePrefix + m.Node
	_, err := m.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: self.Revision}},
		Then: []store.Op{store.Put(key, state.MustJSON(self.Value))},
	})
	return err
}

// dropSelf performs steps 4 and 5.
func (m *Service) dropSelf(ctx context.Context) error {
	m.Liveness.Pause() // no renewal may race with the transaction below
	defer m.Liveness.Resume()
	if m.Store.LeaderName() == m.Node {
		if err := m.Store.TransferLeadership(ctx); err != nil {
			m.Log.Warn("cannot transfer leadership before leaving", "err", err)
		}
	}
	if err := m.deleteRecords(ctx, m.Node, store.Txn{}); err != nil {
		return err
	}
	return m.Store.RemoveMember(ctx, m.Store.MemberID())
}
