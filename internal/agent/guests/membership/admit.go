package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/guestnet"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/trust"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/voters"
	"sauh.dev/sauh/internal/host/wait"
)

// AwaitVote waits until this node is recorded as a voting member of the store (the cluster's etcd). It compares the
// member ID, because a store that is catching up also replays the records of an earlier member with the same name.
func (m *Service) AwaitVote(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	for {
		kv, err := m.Store.Get(ctx, model.NodePrefix+m.Node, store.Local)
		var n model.Node
		if err == nil && json.Unmarshal(kv.Value, &n) == nil && n.Votes > 0 && n.MemberID == m.Store.MemberID() {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("node did not become a voting member within %s", joinTimeout)
		case <-m.Store.Done():
			return errors.New("the cluster revoked the membership")
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// CatchUp waits until the cache reflects all writes that were committed before the call.
func (m *Service) CatchUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	var rev int64
	err := state.RetryNoQuorum(ctx, joinTimeout, func() (err error) {
		_, rev, err = m.Store.List(ctx, model.NodePrefix, store.Linearizable)
		return err
	})
	if err != nil {
		return state.WriteError("synchronize with the cluster", err)
	}
	return m.Cache.Await(ctx, rev)
}

// Admit handles a join request on an existing member. All checks precede the first change.
func (m *Service) Admit(ctx context.Context, r JoinRequest, now time.Time) (JoinReply, error) {
	if err := m.Writable(); err != nil {
		return JoinReply{}, err
	}
	if err := model.ValidateNodeName(r.Node.Name); err != nil {
		return JoinReply{}, err
	}
	secret, err := m.checkSecret(ctx, r, now)
	if err != nil {
		return JoinReply{}, err
	}
	if d := now.Sub(time.Unix(0, r.Time)); d > maxClockDifference || d < -maxClockDifference {
		return JoinReply{}, model.Errorf(model.ErrInvalid, "the clock of %s differs by %.1f s from that of %s "+
			"(maximum %s); synchronize it (for example with chrony) and join again", r.Node.Name, -d.Seconds(), m.Node,
			maxClockDifference)
	}
	if err := ha.CheckLevels(r.Node); err != nil {
		return JoinReply{}, fmt.Errorf("%w; upgrade Sauh there and join again", err)
	}
	if err := state.ClusterAddressIn(m.Cache.Snapshot()).CheckFree(r.Node.Addresses()...); err != nil {
		return JoinReply{}, err
	}
	if err := guestnet.CheckJoin(m.Cache.Snapshot(), r.Node); err != nil {
		return JoinReply{}, err
	}
	m.admitting.Lock()
	defer m.admitting.Unlock()
	cluster, err := m.Store.Get(ctx, model.ClusterKey, store.Linearizable)
	if err != nil {
		return JoinReply{}, state.WriteError("admit "+r.Node.Name, err)
	}
	node, err := m.newNode(ctx, r.Node, now)
	if err != nil {
		return JoinReply{}, err
	}
	ca, err := m.loadCA(ctx)
	if err != nil {
		return JoinReply{}, err
	}
	before := trust.MembershipOf(m.Cluster, cluster.ModRevision)
	cert, err := m.Certs.Admit(ca, []byte(r.CSR), node.Name, []string{node.Mgmt, node.Cluster}, before, now)
	if err != nil {
		return JoinReply{}, model.Invalidf("csr", "%v", err)
	}
	node.PublicKey, node.Certificate = certs.KeyID(cert), certs.Fingerprint(cert)
	if err := m.reserve(ctx, r, secret, cluster, node); err != nil {
		return JoinReply{}, err
	}
	reply := JoinReply{
		Cluster: m.Cluster, Node: node, CA: string(certs.EncodeCert(ca.Cert)), Cert: string(certs.EncodeCert(cert)),
	}
	if node.Joining {
		reply.Initial = map[string][]string{}
		for _, n := range m.Roster.Nodes() {
			if n.Votes > 0 {
				reply.Initial[n.Name] = PeerURLs(n)
			}
		}
		m.wg.Go(func() { m.awaitConfirmation(node) })
		return reply, nil
	}
	id, err := m.Store.AddLearner(ctx, node.Name, PeerURLs(node))
	if err != nil {
		m.rollback(node, "", &secret, r.ID)
		return JoinReply{}, fmt.Errorf("add %s to the configuration store (retry later if another node is joining): %w",
			node.Name, err)
	}
	members, err := m.Store.Members(ctx)
	if err != nil {
		m.rollback(node, id, &secret, r.ID)
		return JoinReply{}, state.WriteError("admit "+node.Name, err)
	}
	reply.Initial = etcd.InitialMembers(members, node.Name, PeerURLs(node))
	m.wg.Go(func() { m.promote(node, id) })
	return reply, nil
}

func (m *Service) checkSecret(
	ctx context.Context, r JoinRequest, now time.Time,
) (storecache.Record[joinSecret], error) {
	refuse := func(why string) error {
		return model.Errorf(model.ErrInvalid, "the join key %s; create a new one on a cluster member "+
			"(`sauh cluster key`, or Nodes > Add node in the web UI)", why)
	}
	s, err := storecache.Read[joinSecret](ctx, m.Store, model.JoinPrefix+r.ID)
	switch {
	case err != nil:
		return s, state.WriteError("check the join key", err)
	case s.Revision == 0:
		return s, refuse("is unknown or has already been used")
	case !s.Value.matches(r.Secret):
		return s, refuse("is invalid")
	case now.Unix() >= s.Value.Expires:
		return s, refuse("expired at " + time.Unix(s.Value.Expires, 0).UTC().Format("2006-01-02 15:04:05 UTC"))
	}
	return s, nil
}

// newNode assigns the joining node its ID, and refuses a name or address that is in use. It may take over the name of a
// lost node: one without which the cluster was recovered or restored.
func (m *Service) newNode(ctx context.Context, n model.Node, now time.Time) (model.Node, error) {
	kvs, _, err := m.Store.List(ctx, model.NodePrefix, store.Linearizable)
	if err != nil {
		return n, state.WriteError("admit "+n.Name, err)
	}
	var members []model.Node
	for _, kv := range kvs {
		var x model.Node
		if err := json.Unmarshal(kv.Value, &x); err != nil {
			return n, fmt.Errorf("read %s: %w", kv.Key, err)
		}
		members = append(members, x)
	}
	var lost model.Node // the node that it replaces
	if i := slices.IndexFunc(members, func(x model.Node) bool { return x.Lost && x.Name == n.Name }); i >= 0 {
		lost = members[i]
		members = slices.Delete(members, i, i+1)
	}
	n.ID, n.Votes, n.MemberID, n.Joined, n.Leaving, n.Lost = 1, 0, "", now.Unix(), false, false
	n.Joining = len(members) >= voters.Max // it promotes itself later if a vote is free
	for _, x := range members {
		switch {
		case x.Name == n.Name:
			return n, model.Errorf(model.ErrExists, "node name %s is already in use in cluster %s; "+
				"choose another with --node-name, or remove the old node with `sauh cluster remove %s --force` on a "+
				"cluster member", n.Name, m.Cluster.Name, n.Name)
		case x.Mgmt == n.Mgmt || x.Cluster == n.Cluster || x.Mgmt == n.Cluster || x.Cluster == n.Mgmt:
			return n, model.Errorf(model.ErrExists, "addresses %s and %s are already in use by node %s; "+
				"correct /etc/sauh/agent.json on %s, or, if it replaces that node, "+
				"run `sauh cluster remove %[3]s --force` on a cluster member", n.Mgmt, n.Cluster, x.Name, n.Name)
		}
		n.ID = max(n.ID, x.ID+1)
	}
	if lost.Lost {
		if n.Witness && len(m.Files.Of(n.Name)) > 0 {
			return n, model.Errorf(model.ErrExists, "the lost node %s still owns guests, so it cannot join as a "+
				"witness; run `sauh cluster remove %[1]s --force` on a cluster member first", n.Name)
		}
		n.ID, n.Rack, n.Site = lost.ID, lost.Rack, lost.Site
	}
	return n, nil
}

// reserve consumes the secret and records the node, without a vote. It compares and rewrites the cluster record, which
// was read before the nodes, so that one of two concurrent joins fails and no ID is assigned twice.
func (m *Service) reserve(
	ctx context.Context, r JoinRequest, s storecache.Record[joinSecret], cluster store.KV, n model.Node,
) error {
	claim, err := m.claimName(ctx, n.Name)
	if err != nil {
		return state.WriteError("admit "+n.Name, err)
	}
	_, err = m.Store.Txn(ctx, store.Txn{
		If: append([]store.Cond{
			{Key: model.JoinPrefix + r.ID, Revision: s.Revision},
			{Key: model.ClusterKey, Revision: cluster.ModRevision},
		}, claim.If...),
		Then: append([]store.Op{
			store.Delete(model.JoinPrefix + r.ID),
			store.Put(model.NodePrefix+n.Name, state.MustJSON(n)),
			store.Put(model.ClusterKey, cluster.Value),
		}, claim.Then...),
	})
	return state.WriteError("admit "+n.Name, err)
}

// promote makes the learner a voter once it has caught up, and rolls the join back if that takes too long.
func (m *Service) promote(node model.Node, id string) {
	name := node.Name
	ctx, cancel := context.WithTimeout(m.Ctx, joinTimeout)
	defer cancel()
	for {
		err := m.Store.Promote(ctx, id)
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			m.Log.Warn("joining node did not synchronize in time, rolling back the join", "node", name, "err", err)
			m.rollback(node, id, nil, "")
			return
		}
		wait.Sleep(ctx, 200*time.Millisecond)
	}
	if err := m.recordVote(ctx, name, id); err != nil {
		m.Log.Warn("cannot record the new node as a voting member, rolling back the join", "node", name, "err", err)
		m.rollback(node, id, nil, "")
		return
	}
	m.Log.Info("node joined", "node", name)
}

// recordVote records a node as a voter. It retries on conflicts, because the node writes its own record too.
func (m *Service) recordVote(ctx context.Context, name, id string) error {
	for {
		n, err := storecache.Read[model.Node](ctx, m.Store, model.NodePrefix+name)
		if err == nil && n.Revision == 0 {
			return nil // the node has been removed meanwhile
		}
		if err == nil {
			n.Value.Votes, n.Value.MemberID = 1, id
			_, err = m.Store.Txn(ctx, store.Txn{
				If:   []store.Cond{{Key: model.NodePrefix + name, Revision: n.Revision}},
				Then: []store.Op{store.Put(model.NodePrefix+name, state.MustJSON(n.Value))},
			})
		}
		retry := errors.Is(err, store.ErrConflict) || errors.Is(err, store.ErrNoQuorum)
		if !retry || ctx.Err() != nil {
			return err
		}
		wait.Sleep(ctx, 100*time.Millisecond)
	}
}

// rollbackTimeout bounds the rollback of a join. A store that is electing a leader responds again within seconds.
const rollbackTimeout = 10 * time.Second

// rollback undoes reserve and AddLearner, and retries each step until rollbackTimeout. id is "" if the response to
// AddLearner was lost. The learner may still exist then, and is identified by its addresses.
func (m *Service) rollback(node model.Node, id string, secret *storecache.Record[joinSecret], secretID string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.Ctx), rollbackTimeout)
	defer cancel()
	steps := []func() error{
		func() error { return m.rollBackRecords(ctx, node, id) },
		func() error { return m.removeLearner(ctx, node, id) },
	}
	if secret != nil {
		key := model.JoinPrefix + secretID
		steps = append(steps, func() error {
			if kv, err := m.Store.Get(ctx, key, store.Linearizable); err == nil && kv.ModRevision != 0 {
				return nil // an earlier attempt succeeded, but its response was lost
			}
			_, err := m.Store.Txn(ctx, store.Txn{
				If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, state.MustJSON(secret.Value))},
			})
			return err
		})
	}
	for _, step := range steps {
		err := step()
		for err != nil && !errors.Is(err, errJoined) && ctx.Err() == nil {
			wait.Sleep(ctx, 200*time.Millisecond)
			err = step()
		}
		if errors.Is(err, errJoined) {
			m.Log.Info("node joined; nothing was rolled back", "node", node.Name)
			return
		}
		if err != nil {
			m.Log.Error("join rollback incomplete; run `sauh cluster remove`", "node", node.Name, "err", err)
		}
	}
}

// removeLearner removes a joining node from the store's members, if it is one.
func (m *Service) removeLearner(ctx context.Context, node model.Node, id string) error {
	members, err := m.Store.Members(ctx)
	if err != nil {
		return err
	}
	for _, x := range members {
		if x.ID == id || id == "" && x.Name == "" && x.Learner && ownsMember(node, x) {
			return m.Store.RemoveMember(ctx, x.ID)
		}
	}
	return nil
}

func (m *Service) loadCA(ctx context.Context) (certs.Pair, error) {
	cert, err := m.Store.Get(ctx, state.CACertKey, store.Linearizable)
	if err != nil {
		return certs.Pair{}, state.WriteError("read the cluster CA", err)
	}
	key, err := m.Store.Get(ctx, state.CAKeyKey, store.Linearizable)
	if err != nil {
		return certs.Pair{}, state.WriteError("read the cluster CA", err)
	}
	return certs.ParsePair(cert.Value, key.Value)
}
