package agent_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestLeaderDeletesStoreKeysOfFormerNodes(t *testing.T) {
	n := agenttest.NewNode(t)
	// putState writes every kind of key that the store (the cluster's etcd) has for a node. LeftBehindKey lists the
	// volumes that stayed on the node when HA recovered guest 100 elsewhere.
	putState := func(node string) {
		for _, key := range append(model.NodeStateKeys(node), model.LeftBehindKey(100, node)) {
			n.Put(key, "null")
		}
	}
	joining := model.Node{Name: "n2", ID: 2, Mgmt: "10.0.0.2", Cluster: "10.0.1.2"}
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(joining)))
	n.Store.MemberList = append(n.Store.MemberList, etcd.Member{
		ID: "2", PeerURLs: membership.PeerURLs(joining), Learner: true,
	})
	putState("n2")
	want := n.Dump()

	n.Store.MemberList = append(n.Store.MemberList,
		// left by a join that never finished
		etcd.Member{ID: "3", PeerURLs: []string{"https://10.0.1.3:2380"}, Learner: true},
		etcd.Member{ID: "4", Name: "n4"}, // left by a node whose disk was full when it left the cluster
	)
	putState("n4")
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { n.Member.Membership.Sweep(ctx, time.Millisecond) })
	testutil.Eventually(t, "the stale etcd members and keys are gone", func() bool {
		got := n.Dump()
		return len(got.Members) <= len(want.Members) && len(got.Keys) <= len(want.Keys)
	})
	cancel()
	wg.Wait()
	if diff := cmp.Diff(want, n.Dump()); diff != "" {
		t.Error(diff)
	}
}

func TestTheStatusDoesNotCountTheVoteOfANodeWithAFullDisk(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2, Votes: 1})))
	// The liveness record, with which n2 renews its lease, makes it count as online.
	n.Put(model.LivePrefix+"n2", string(state.MustJSON(model.Live{BootID: "b", Epoch: 1})))
	before := testutil.Value(n.Agent.Status(t.Context()))(t)
	// Suspended means that the node has stopped its etcd member until its disk has free space again.
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2, Votes: 1, Suspended: true})))
	after := testutil.Value(n.Agent.Status(t.Context()))(t)
	if after.ExpectedVotes != 2 || after.TotalVotes != before.TotalVotes-1 {
		t.Errorf("%d of %d votes are present, and %d were before", after.TotalVotes, after.ExpectedVotes,
			before.TotalVotes)
	}
}
