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
)

// How a node leaves. Once the first step is taken the node's own agent takes the others, whatever becomes of who asked for
// it; an agent that ends in between leaves them to the next one (watchLeaving).
//
//  1. Nothing may arrive here, no guest is being worked on, and the remaining voters keep their quorum.
//  2. The mark: the node's record says Leaving, by a transaction that compares and writes the cluster's record too, so that
//     two nodes cannot both count on the other to stay. From now on the node's API refuses changes, and whoever would
//     bring a guest here compares the record and fails.
//  3. The guests' files are listed. One that came before the mark takes the mark back: the node stays. So does
//     a voter that has stopped since step 1, if the quorum then depends on this node.
//  4. The node's records are deleted. It is a member no more; the others refuse its certificate.
//  5. The store takes it out of its members.
//  6. What protected guests there are is killed, and the membership is wiped from the disk, its file first.
//
// A crash before 2 has changed nothing. After 2 or 4 the next agent finds the record leaving or gone and goes on from there;
// after 5 its store says that it was removed, and it wipes. The last node of a cluster goes from 3 to 6. If a node cannot
// take step 5, because it is off or its member is stopped, the leader does; see [Service.Sweep].

// LeaveRetry is how long a step that failed rests before it is tried again.
const LeaveRetry = time.Second

// ErrStays means that the node is still a member and is not marked as leaving.
var ErrStays = errors.New("this node remains a cluster member")

// Writable says why nothing may be changed through this node, nil while it is a member that stays. It asks the mirror: what a
// change rests on is compared by its own transaction.
func (m *Service) Writable() error {
	rec, err := storecache.Get[model.Node](m.Mirror.Snapshot(), model.NodePrefix+m.Node)
	switch {
	case err != nil: // it is in the log, and says nothing of leaving
		return nil
	case rec.Revision == 0:
		return model.Errorf(model.ErrUnavailable, "%s is no longer a member of cluster %s and is removing itself; it cannot accept changes", m.Node, m.Cluster.Name)
	case rec.Value.Leaving:
		return model.Errorf(model.ErrUnavailable, "%s is leaving cluster %s and cannot accept changes; run `sauh cluster leave` to wait for completion", m.Node, m.Cluster.Name)
	}
	return nil
}

// MarkLeaving takes the steps 1 and 2. destroy is the name of the cluster if it shall end with this node, else "".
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
		return model.Errorf(model.ErrBusy, "guest operations are in progress on this node (%v); wait for them to finish", busy)
	}
	if ids := m.Files.Of(m.Node); len(ids) > 0 {
		return m.ownsGuests(m.Node, ids)
	}
	for range 5 {
		err = m.markOnce(ctx, destroy != "")
		if !errors.Is(err, store.ErrConflict) {
			break
		}
	}
	if errors.Is(err, store.ErrConflict) || errors.Is(err, store.ErrNoQuorum) {
		return state.WriteError("leave the cluster", err)
	}
	return err
}

func (m *Service) ownsGuests(node string, ids []model.VMID) error {
	if !m.Quorate() {
		return model.Errorf(model.ErrBusy, "%s still owns guests (%s), which cannot be migrated or destroyed without quorum; "+
			"bring more nodes online, or see `sauh cluster recover --help` if they are lost for good", node, state.JoinIDs(ids))
	}
	return model.Errorf(model.ErrBusy, "%s still owns guests (%s); migrate or destroy them first", node, state.JoinIDs(ids))
}

func (m *Service) markOnce(ctx context.Context, last bool) error {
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
		return model.Errorf(model.ErrBusy, "cluster %s still lists other nodes (%s); remove the lost ones with `sauh cluster remove NODE --force` first", m.Cluster.Name, nodeNames(others))
	case last && len(others) > 0:
		return model.Errorf(model.ErrBusy, "cluster %s has other nodes (%s); run `sauh cluster leave` on each of them first", m.Cluster.Name, nodeNames(others))
	case !last && len(staying) == 0:
		return model.Errorf(model.ErrBusy, "%s is the last node of cluster %s and cannot leave; run `sauh cluster destroy %s` to delete the cluster permanently", m.Node, m.Cluster.Name, m.Cluster.Name)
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

// CompleteLeave takes the steps 3 to 5, again and again until they are done: nothing but a reason to stay in step 3, or the end
// of ctx, stops it. ErrStays if there is nothing to do. A node whose store starts can see itself leaving in what was written before it
// joined again: if it finds no way to leave because the others have removed it, then that is how it ended.
func (m *Service) CompleteLeave(ctx context.Context) (Outcome, error) {
	m.Leaving.Store(true)
	defer m.stall.Store(nil)
	how, told, began := Removed, false, time.Now()
	for {
		dropped, err := m.takeOutOnce(ctx)
		if dropped {
			how = hasLeft
		}
		switch {
		case err == nil, errors.Is(err, etcd.ErrRemoved):
			return how, nil
		case errors.Is(err, ErrStays), errors.Is(err, errOwner), errors.As(err, new(neededError)):
			m.Leaving.Store(false)
			return "", err
		case m.removed():
			return how, nil
		case ctx.Err() != nil:
			return "", fmt.Errorf("leave the cluster: %w", err)
		}
		if !told {
			m.Log.Warn("cannot continue leaving the cluster yet", "err", err)
		}
		told = true
		m.noteStall(ctx, began, err)
		state.Sleep(ctx, LeaveRetry)
	}
}

// removed reports whether the store ended because the others took this node out.
func (m *Service) removed() bool {
	select {
	case <-m.Store.Done():
		return errors.Is(m.Store.Err(), etcd.ErrRemoved)
	default:
		return false
	}
}

// errOwner: a guest is here, so the node stays.
var errOwner = model.Errorf(model.ErrBusy, "this node received a guest while leaving and remains a cluster member")

// neededError: the quorum depends on this node, so it stays.
type neededError struct{ error }

func (e neededError) Unwrap() error { return e.error }

// takeOutOnce tries the steps 3 to 5; dropped: it came to the deletion of the records.
func (m *Service) takeOutOnce(ctx context.Context) (dropped bool, err error) {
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
	ids, err := m.guestsHere(ctx, len(others) == 0)
	if err != nil {
		return false, err
	}
	if len(ids) > 0 && self.Revision != 0 {
		if err := m.unmark(ctx, self); err != nil {
			return false, err
		}
		return false, fmt.Errorf("%w; migrate or destroy guest %s first", errOwner, state.JoinIDs(ids))
	}
	if len(others) == 0 {
		return true, nil
	}
	if needed := m.checkQuorumWithout(ctx, self.Value, others); needed != nil {
		if err := m.unmark(ctx, self); err != nil {
			return false, err
		}
		return false, neededError{needed}
	}
	return true, m.dropSelf(ctx)
}

// guestsHere lists the guests under this node's path, or under any.
func (m *Service) guestsHere(ctx context.Context, anywhere bool) ([]model.VMID, error) {
	prefix := model.ConfigPrefix + "nodes/"
	if !anywhere {
		prefix += m.Node + "/"
	}
	kvs, _, err := m.Store.List(ctx, prefix, store.Linearizable)
	var ids []model.VMID
	for _, kv := range kvs {
		if _, id, ok := model.ParseGuestConfigKey(kv.Key); ok && !state.IsStray(m.Mirror.Snapshot(), kv.Key) {
			ids = append(ids, id)
		}
	}
	return ids, err
}

func (m *Service) unmark(ctx context.Context, self storecache.Record[model.Node]) error {
	self.Value.Leaving = false
	key := model.NodePrefix + m.Node
	_, err := m.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: key, Revision: self.Revision}}, Then: []store.Op{store.Put(key, state.MustJSON(self.Value))}})
	return err
}

// dropSelf takes the steps 4 and 5.
func (m *Service) dropSelf(ctx context.Context) error {
	m.Liveness.Pause() // no renewal may cross the transaction below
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
