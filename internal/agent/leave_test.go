package agent_test

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// newMemberOfTwo returns node n1 of a cluster of n1 and n2, with its membership on disk.
func newMemberOfTwo(t *testing.T) *agenttest.Node {
	t.Helper()
	n := agenttest.NewNode(t)
	n.StartGuard()
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2, Votes: 1})))
	n.Store.MemberList = append(n.Store.MemberList, etcd.Member{ID: "2", Name: "n2"})
	testutil.Must(t, nodeconfig.SaveJSON(n.Paths.Membership(), nodeconfig.Membership{
		Node: model.Node{Name: "n1"}, Cluster: n.Member.Cluster,
	}))
	testutil.Must(t, os.MkdirAll(n.Paths.NewVolumes(), 0o700))
	return n
}

// awaitLeft waits until the node has deleted its membership, and checks that the remaining cluster is intact.
func awaitLeft(n *agenttest.Node) {
	n.T.Helper()
	testutil.Eventually(n.T, "the node has left the cluster", func() bool { return n.Agent.Current.Load() == nil })
	n.Agent.MembershipMutex().Lock() // waits until the leave has deleted the node's files
	defer n.Agent.MembershipMutex().Unlock()
	n.Closed = true
	d := n.Dump()
	for _, key := range []string{model.NodePrefix + "n1", model.LivePrefix + "n1"} {
		if v, exists := d.Keys[key]; exists {
			n.T.Errorf("%s is left: %s", key, v)
		}
	}
	if _, exists := d.Keys[model.NodePrefix+"n2"]; !exists || len(d.Members) != 1 || d.Members[0].Name != "n2" {
		n.T.Errorf("the others have %v, the store's members are %v", d.Keys, d.Members)
	}
	if _, err := os.Stat(n.Paths.Membership()); !errors.Is(err, os.ErrNotExist) {
		n.T.Errorf("the membership is still on the disk: %v", err)
	}
	if _, err := os.Stat(n.Paths.NewVolumes()); !errors.Is(err, os.ErrNotExist) {
		n.T.Errorf("another cluster would act on the records of new volumes: %v", err)
	}
	if err := n.Agent.NoMember(); !strings.Contains(err.Error(),
		"this node is not in a cluster (it left cluster test at 20") {
		n.T.Errorf("the error does not say how the membership ended: %v", err)
	}
}

// markLeaving marks n1 as leaving in its node record.
func markLeaving(n *agenttest.Node) {
	self := model.Node{Name: "n1", ID: 1, Votes: 1, MemberID: "1", Leaving: true}
	n.Put(model.NodePrefix+"n1", string(state.MustJSON(self)))
}

func TestLeaveContinuesAfterClientDisconnects(t *testing.T) {
	n := newMemberOfTwo(t)
	ctx, hangUp := context.WithCancel(t.Context())
	n.Store.OnTxn(func(store.Txn) error { hangUp(); return nil }) // as the first write begins
	if err := n.Agent.Leave(ctx, ""); !errors.Is(err, context.Canceled) {
		t.Errorf("the client was answered with %v", err)
	}
	awaitLeft(n)
}

// A restarted agent completes a leave that crashed after marking the node as leaving, or after deleting its records.
func TestInterruptedLeaveIsCompleted(t *testing.T) {
	for name, crash := range map[string]func(*agenttest.Node){
		"after the mark":              markLeaving,
		"after the records' deletion": func(n *agenttest.Node) { n.Delete(model.NodePrefix + "n1") },
		"and the others have no quorum": func(n *agenttest.Node) {
			markLeaving(n)
			n.Store.SetQuorate(false)
			time.AfterFunc(1500*time.Millisecond, func() { n.Store.SetQuorate(true) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newMemberOfTwo(t)
			crash(n)
			var wg sync.WaitGroup
			wg.Go(func() { n.Agent.WatchLeaving(n.Member) })
			awaitLeft(n)
			wg.Wait()
		})
	}
}

func TestMemberNotMarkedAsLeavingIsNotRemoved(t *testing.T) {
	n := newMemberOfTwo(t)
	if _, err := n.Member.Membership.CompleteLeave(t.Context()); !errors.Is(err, membership.ErrStays) ||
		n.Member.MigrationTarget.Leaving.Load() {
		t.Error(err)
	}
}

// HA or a migration moves a guest here after the first check, but before the node is marked as leaving.
func TestGuestArrivingDuringLeaveCancelsIt(t *testing.T) {
	n := newMemberOfTwo(t)
	first := true
	n.Store.OnTxn(func(store.Txn) error {
		if first {
			first = false
			agenttest.PutKey(t, n.Other, model.GuestConfigKey("n1", 100), "name: arrived\n")
		}
		return nil
	})
	err := n.Agent.Leave(t.Context(), "")
	testutil.WantError(t, err, model.ErrBusy,
		"this node received a guest while leaving and remains a cluster member; migrate or destroy guest 100 first")
	n.Sync()
	if n.Member.Membership.Writable() != nil || n.Member.MigrationTarget.Leaving.Load() ||
		n.Agent.Current.Load() == nil {
		t.Errorf("the node did not return to normal membership: %v", n.Member.Membership.Writable())
	}
}

func TestLastTwoNodesCannotLeaveConcurrently(t *testing.T) {
	n := newMemberOfTwo(t)
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2, Leaving: true})))
	if err := n.Agent.Leave(t.Context(), ""); !errors.Is(err, model.ErrBusy) {
		t.Error(err)
	}
	// The other node is marked as leaving between this node's read and its write.
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
	first := true
	n.Store.OnTxn(func(store.Txn) error {
		if first {
			first = false
			agenttest.PutKey(t, n.Other, model.ClusterKey, n.Get(model.ClusterKey))
			agenttest.PutKey(t, n.Other, model.NodePrefix+"n2",
				string(state.MustJSON(model.Node{Name: "n2", ID: 2, Leaving: true})))
		}
		return nil
	})
	if err := n.Agent.Leave(t.Context(), ""); !errors.Is(err, model.ErrBusy) {
		t.Error(err)
	}
}

func TestLeavingOrRemovedNodeRefusesChanges(t *testing.T) {
	n := newMemberOfTwo(t)
	now := time.Now()
	request := n.JoinRequest(3, now)
	if n.Member.Backend.ReadOnly() != nil {
		t.Error(n.Member.Backend.ReadOnly())
	}
	rev := n.Put(model.LivePrefix+"n1", `{"boot_id":"b","epoch":1}`)
	if !slices.ContainsFunc(n.Member.Manager.View().Members, isTarget("n1", rev)) {
		t.Error("HA does not know the node as a target")
	}
	markLeaving(n)
	leaving := "n1 is leaving cluster test and cannot accept changes; run `sauh cluster leave` to wait for completion"
	testutil.WantError(t, n.Member.Backend.ReadOnly(), model.ErrUnavailable, leaving)
	_, err := n.Member.Membership.Admit(t.Context(), request, now)
	testutil.WantError(t, err, model.ErrUnavailable, leaving)
	if targets := n.Member.Manager.View().Members; !slices.ContainsFunc(targets, isTarget("n1", 0)) {
		t.Errorf("HA may still move guests here: %+v", targets)
	}
	n.Delete(model.NodePrefix + "n1")
	testutil.WantError(t, n.Member.Backend.ReadOnly(), model.ErrUnavailable,
		"n1 is no longer a member of cluster test and is removing itself; it cannot accept changes")
}

func TestLastNodeDestroysClusterByName(t *testing.T) {
	n := newMemberOfTwo(t)
	end := func(name string) error { return n.Agent.Leave(t.Context(), name) }
	testutil.WantError(t, end("test"), model.ErrBusy,
		"cluster test has other nodes (n2); run `sauh cluster leave` on each of them first")
	n.Delete(model.NodePrefix + "n2")
	testutil.WantError(t, end("other"), model.ErrInvalid, "clustername: this node is in cluster test, not other")
	n.Put(model.GuestConfigKey("n1", 100), "name: mine\n")
	testutil.WantError(t, end("test"), model.ErrBusy, "n1 still owns guests (100); migrate or destroy them first")
	n.Delete(model.GuestConfigKey("n1", 100))
	testutil.Must(t, end("test"))
	n.Closed = true
	if _, err := os.Stat(n.Paths.Membership()); !errors.Is(err, os.ErrNotExist) || n.Agent.Current.Load() != nil {
		t.Errorf("the membership is still there: %v", err)
	}
}

// An etcd member that is catching up replays old records first.
func TestVoteOfEarlierMembershipDoesNotCount(t *testing.T) {
	n := agenttest.NewNode(t)
	old := model.Node{Name: "n1", ID: 1, Votes: 1, MemberID: "of old"}
	n.Put(model.NodePrefix+"n1", string(state.MustJSON(old)))
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := n.Member.Membership.AwaitVote(ctx); err == nil {
		t.Error("the node accepted the vote in the record of its earlier membership")
	}
	old.MemberID = n.Store.MemberID()
	n.Put(model.NodePrefix+"n1", string(state.MustJSON(old)))
	testutil.Must(t, n.Member.Membership.AwaitVote(t.Context()))
}

func TestANodeThatJoinedHasCaughtUp(t *testing.T) {
	n := agenttest.NewNode(t)
	for i := range 50 {
		agenttest.PutKey(t, n.Other, model.GuestConfigKey("n2", model.VMID(100+i)), "name: x\n")
	}
	testutil.Must(t, n.Member.Membership.CatchUp(t.Context()))
	if got := len(n.Member.Membership.Files.Of("n2")); got != 50 {
		t.Errorf("the cache shows %d of 50 guests", got)
	}
}

func isTarget(name string, liveRevision int64) func(ha.Member) bool {
	return func(m ha.Member) bool { return m.Name == name && m.LiveRevision == liveRevision }
}

// A node that was removed while it was off can replay an earlier leave of its own, which must not count as the cause.
func TestRemovedNodeReportsRemovalRatherThanLeave(t *testing.T) {
	n := newMemberOfTwo(t)
	markLeaving(n)
	n.Store.SetQuorate(false)
	n.Store.Removed = make(chan struct{})
	close(n.Store.Removed)
	outcome, err := n.Member.Membership.CompleteLeave(t.Context())
	if outcome != membership.Removed || err != nil {
		t.Errorf("the outcome is %s, %v", outcome, err)
	}
}

// newMemberOfThree is newMemberOfTwo with a third voter, n3, which responds while up is set.
func newMemberOfThree(t *testing.T) (n *agenttest.Node, up *atomic.Bool) {
	t.Helper()
	n, up = newMemberOfTwo(t), new(atomic.Bool)
	n.Put(model.NodePrefix+"n3", string(state.MustJSON(model.Node{Name: "n3", ID: 3, Votes: 1})))
	n.Store.MemberList = append(n.Store.MemberList, etcd.Member{ID: "3", Name: "n3"})
	n.Member.Membership.Responds = func(_ context.Context, node string) bool { return node != "n3" || up.Load() }
	return n, up
}

func TestLeaveIsRefusedIfItWouldBreakQuorum(t *testing.T) {
	const refusal = "n1 remains a member, because the cluster would lose quorum without it: the votes of other nodes " +
		"are missing (n3); bring them back online, or remove them with `sauh cluster remove NODE`, then try again"
	n, up := newMemberOfThree(t)
	wantStillMember := func() {
		t.Helper()
		testutil.WantError(t, n.Agent.Leave(t.Context(), ""), model.ErrBusy, refusal)
		n.Sync()
		if err := n.Member.Membership.Writable(); err != nil || n.Member.MigrationTarget.Leaving.Load() {
			t.Errorf("the node is still leaving: %v", err)
		}
	}
	wantStillMember()

	up.Store(true) // n3 stops while n1 is being marked as leaving
	n.Store.OnTxn(func(store.Txn) error { up.Store(false); return nil })
	wantStillMember()

	testutil.Must(t, n.Agent.Remove(t.Context(), "n3"))
	n.Sync()
	testutil.Must(t, n.Agent.Leave(t.Context(), ""))
	awaitLeft(n)
}

func TestAVoterThatTheQuorumDependsOnIsNotRemoved(t *testing.T) {
	n, up := newMemberOfThree(t)
	if err := n.Agent.Remove(t.Context(), "n2"); !errors.Is(err, model.ErrBusy) ||
		!strings.Contains(err.Error(), "missing (n3)") {
		t.Errorf("while n3 is off: %v", err)
	}
	up.Store(true)
	testutil.Must(t, n.Agent.Remove(t.Context(), "n2"))
}

func TestStatusCountsVoterWithoutNodeRecord(t *testing.T) {
	n, _ := newMemberOfThree(t)
	n.Put(model.LivePrefix+"n1", `{"boot_id":"b","epoch":1}`)
	n.Delete(model.NodePrefix + "n2")
	st := testutil.Value(n.Agent.Status(t.Context()))(t)
	if !slices.Equal(st.Departing, []string{"n2"}) || st.ExpectedVotes != 3 || st.Quorum != 2 || st.TotalVotes != 2 {
		t.Errorf("%+v", st)
	}
}

func TestStalledLeaveReportsThatNodeMustKeepRunning(t *testing.T) {
	n, up := newMemberOfThree(t)
	up.Store(true)
	n.Store.FailRemove(store.ErrNoQuorum)
	if err := n.Agent.Leave(t.Context(), ""); !errors.Is(err, model.ErrBusy) ||
		!strings.Contains(err.Error(), "n1 has not left yet and must keep running") {
		t.Error(err)
	}
	n.Store.FailRemove(nil)
	testutil.Must(t, n.Store.RemoveMember(t.Context(), "3"))
	awaitLeft(n)
}
