package agent_test

import (
	"errors"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/hybrid"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// moveTo changes the node's address through another node, and restarts the agent as agent.Run does.
func (n *loopbackNode) moveTo(address string, through *loopbackNode) model.Node {
	name := n.member().Name
	testutil.Value(through.ChangeAddresses(n.t.Context(), name, api.AddressChange{Mgmt: address}))(n.t)
	n.stop = func() {}
	if err := <-n.ended; !errors.Is(err, agent.ErrRestart) {
		n.t.Fatalf("the agent ended with %v", err)
	}
	n.address = address
	n.start()
	var record model.Node
	testutil.Eventually(n.t, "the new address is recorded", func() bool {
		record = testutil.Value(through.member().Roster.Node(name))(n.t)
		return record.Mgmt == address && record.Cluster == address
	})
	n.mustWrite()
	testutil.Eventually(n.t, "the node is reached at its new address", func() bool {
		_, err := through.NodeInfo(n.t.Context(), name)
		return err == nil
	})
	return record
}

func (n *loopbackNode) hasMemberFor(record model.Node) bool {
	members := testutil.Value(n.member().Store.Members(n.t.Context()))(n.t)
	return slices.ContainsFunc(members, func(m etcd.Member) bool {
		return m.Name == record.Name && !m.Learner && slices.Equal(m.PeerURLs, membership.PeerURLs(record))
	})
}

func TestAWitnessChangesItsAddress(t *testing.T) {
	testutil.Slow(t, "restarts a voter")
	if !inOwnNamespaces(t) {
		return
	}
	n1, witness := newLoopbackNode(t, 1), newLoopbackNode(t, 2)
	n1.create()
	testutil.Must(t, witness.agent.JoinAsWitness(t.Context(), testutil.Value(n1.agent.Key(t.Context(), 0))(t).Key, ""))
	testutil.Must(t, witness.member().ReleaseLocalhost())
	if record := witness.moveTo("127.0.1.22", n1); !record.Witness || record.Votes != 1 || !n1.hasMemberFor(record) {
		t.Errorf("the witness is %+v, or its store member has the old address", record)
	}
}

func TestANodeWithoutAVoteChangesItsAddressAndThenTakesAVote(t *testing.T) {
	testutil.Slow(t, "restarts an agent and adds a voter")
	if !inOwnNamespaces(t) {
		return
	}
	n1, n2 := newLoopbackNode(t, 1), newLoopbackNode(t, 2)
	n1.create()
	// n2 is the sixth node, and so has no vote. n1 counts as offline, because a node without a guard (the self-fencing
	// daemon) does not renew its lease. No node takes a vote while a voter is offline.
	put := func(key string, v any) { agenttest.PutKey(t, n1.member().Store, key, string(state.MustJSON(v))) }
	for i, name := range []string{"f1", "f2", "f3", "f4"} {
		put(model.NodePrefix+name, model.Node{
			Name: name, ID: 10 + i, Mgmt: "127.0.9.1", Cluster: "127.0.9.1", Level: ha.Level,
		})
	}
	n2.join(n1)
	if record := n2.moveTo("127.0.1.22", n1); record.Votes != 0 || !hybrid.IsClient(n2.opts.Paths.StoreData()) {
		t.Fatalf("n2 is not a client: %+v", record)
	}
	put(model.LivePrefix+"n1", model.Live{BootID: "b", Epoch: 1})
	testutil.Eventually(t, "n2 votes from its new address", func() bool {
		record := testutil.Value(n1.member().Roster.Node("n2"))(t)
		return record.Votes == 1 && record.Mgmt == "127.0.1.22" && n1.hasMemberFor(record)
	})
}
