package agent_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"
	"uuid"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/joinkey"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestJoinKeyLifetimeIsOneSecondToSevenDays(t *testing.T) {
	n := agenttest.NewNode(t)
	for _, valid := range []time.Duration{-time.Second, time.Millisecond, 7*24*time.Hour + 1} {
		if _, err := n.Agent.Key(t.Context(), valid); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("a key valid for %s: %v", valid, err)
		}
	}
	k, err := n.Agent.Key(t.Context(), 0)
	testutil.Must(t, err)
	if d := time.Until(time.Unix(k.Expires, 0)); d < 50*time.Minute || d > time.Hour {
		t.Errorf("a key is valid for %s by default, want an hour", d)
	}
	got, err := joinkey.Parse(k.Key)
	testutil.Must(t, err)
	want := joinkey.Key{
		Cluster: "test", Fingerprint: n.Member.CAFingerprint, Addresses: []string{"10.0.0.1:8006", "10.0.1.1:8006"},
		ID: got.ID, Secret: got.Secret, Expires: k.Expires,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if strings.Contains(n.Get(model.JoinPrefix+got.ID), got.Secret) {
		t.Error("the store holds the secret itself")
	}
}

func TestJoinRequestCreatesNodeRecordAndCertificate(t *testing.T) {
	n := agenttest.NewNode(t)
	now := time.Now()
	r := n.JoinRequest(2, now)
	reply, err := n.Member.Membership.Admit(t.Context(), r, now)
	testutil.Must(t, err)
	want := model.Node{Name: "n2", ID: 2, Mgmt: "10.0.0.2", Cluster: "10.0.1.2", Joined: now.Unix(), Level: ha.Level}
	issued := testutil.Value(certs.ParseCert([]byte(reply.Cert)))(t)
	want.Certificate, want.PublicKey = certs.Fingerprint(issued), certs.KeyID(issued)
	if diff := cmp.Diff(want, reply.Node); diff != "" {
		t.Error(diff)
	}
	urls := map[string][]string{
		"n1": {"https://10.0.0.1:2380"}, "n2": {"https://10.0.1.2:2380", "https://10.0.0.2:2380"},
	}
	if diff := cmp.Diff(urls, reply.Initial); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(n.Member.Cluster, reply.Cluster); diff != "" {
		t.Error(diff)
	}
	cert, err := certs.ParseCert([]byte(reply.Cert))
	testutil.Must(t, err)
	ca, err := certs.ParseCert([]byte(reply.CA))
	testutil.Must(t, err)
	if err := cert.CheckSignatureFrom(ca); err != nil || cert.VerifyHostname("n2") != nil ||
		cert.VerifyHostname("10.0.1.2") != nil {
		t.Errorf("the certificate is not the cluster's for n2: %v", err)
	}
	close(n.Store.Promoted)
	testutil.Eventually(t, "n2 votes", func() bool {
		rec, err := storecache.Read[model.Node](t.Context(), n.Store, model.NodePrefix+"n2")
		return err == nil && rec.Value.Votes == 1 && rec.Value.MemberID == "2"
	})
	second := r
	second.Node.Name, second.Node.Mgmt, second.Node.Cluster = "n3", "10.0.0.3", "10.0.1.3"
	_, err = n.Member.Membership.Admit(t.Context(), second, now)
	testutil.WantError(t, err, model.ErrInvalid, "the join key is unknown or has already been used; "+
		"create a new one on a cluster member (`sauh cluster key`, or Nodes > Add node in the web UI)")
}

func TestARefusedJoinChangesNothing(t *testing.T) {
	now := time.Unix(time.Now().Unix(), 0)
	newKey := "; create a new one on a cluster member (`sauh cluster key`, or Nodes > Add node in the web UI)"
	setClock := " from that of n1 (maximum 2s); synchronize it (for example with chrony) and join again"
	for name, c := range map[string]struct {
		change func(*membership.JoinRequest)
		later  time.Duration // when the member handles the request
		kind   error
		want   string
	}{
		"the secret is wrong": {
			func(r *membership.JoinRequest) { r.Secret += "x" }, 0, model.ErrInvalid,
			"the join key is invalid" + newKey,
		},
		"the key is unknown": {func(r *membership.JoinRequest) {
			r.ID = uuid.New().String()
		}, 0, model.ErrInvalid, "the join key is unknown or has already been used" + newKey},
		"the clock is ahead": {
			func(r *membership.JoinRequest) { r.Time += 3e9 }, 0, model.ErrInvalid,
			"the clock of n2 differs by 3.0 s" + setClock,
		},
		"the clock is behind": {
			func(r *membership.JoinRequest) { r.Time -= 3e9 }, 0, model.ErrInvalid,
			"the clock of n2 differs by -3.0 s" + setClock,
		},
		"the request has none": {
			func(r *membership.JoinRequest) { r.Time = 0 }, 0, model.ErrInvalid,
			fmt.Sprintf("the clock of n2 differs by -%d.0 s", now.Unix()) + setClock,
		},
		"the name is taken": {
			func(r *membership.JoinRequest) { r.Node.Name = "n1" }, 0, model.ErrExists,
			"node name n1 is already in use in cluster test; choose another with --node-name, or remove the old node " +
				"with `sauh cluster remove n1 --force` on a cluster member",
		},
		"the management address is taken": {
			func(r *membership.JoinRequest) { r.Node.Mgmt = "10.0.0.1" }, 0, model.ErrExists,
			"addresses 10.0.0.1 and 10.0.1.2 are already in use by node n1; correct /etc/sauh/agent.json on n2, " +
				"or, if it replaces that node, run `sauh cluster remove n1 --force` on a cluster member",
		},
		"the cluster address is taken": {
			func(r *membership.JoinRequest) { r.Node.Cluster = "10.0.1.1" }, 0, model.ErrExists,
			"addresses 10.0.0.2 and 10.0.1.1 are already in use by node n1; correct /etc/sauh/agent.json on n2, " +
				"or, if it replaces that node, run `sauh cluster remove n1 --force` on a cluster member",
		},
		"an address is another's in the other network": {
			func(r *membership.JoinRequest) { r.Node.Mgmt = "10.0.1.1" }, 0, model.ErrExists,
			"addresses 10.0.1.1 and 10.0.1.2 are already in use by node n1; correct /etc/sauh/agent.json on n2, " +
				"or, if it replaces that node, run `sauh cluster remove n1 --force` on a cluster member",
		},
		"the release is too old": {
			func(r *membership.JoinRequest) { r.Node.Level = 5 }, 0, model.ErrConflict,
			"n2 last ran a release before Sauh 0.2.0, which cannot run beside this one; upgrade Sauh there and " +
				"join again",
		},
		"the name is none": {
			func(r *membership.JoinRequest) { r.Node.Name = "N_2" }, 0, model.ErrInvalid,
			`node: invalid node name "N_2"; use at most 63 lowercase letters, digits and '-'`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := agenttest.NewNode(t)
			good := n.JoinRequest(2, now)
			before := n.Dump()
			r := good
			c.change(&r)
			_, err := n.Member.Membership.Admit(t.Context(), r, now.Add(c.later))
			testutil.WantError(t, err, c.kind, c.want)
			if diff := cmp.Diff(before, n.Dump()); diff != "" {
				t.Errorf("the refusal changed the store:\n%s", diff)
			}
			if _, err := n.Member.Membership.Admit(t.Context(), good, now); err != nil {
				t.Errorf("the key cannot be used any more: %v", err)
			}
		})
	}
}

func TestAClockThatIsTwoSecondsOffIsAllowed(t *testing.T) {
	n := agenttest.NewNode(t)
	now := time.Now()
	r := n.JoinRequest(2, now.Add(2*time.Second))
	if _, err := n.Member.Membership.Admit(t.Context(), r, now); err != nil {
		t.Error(err)
	}
}

func TestASixthNodeJoinsWithoutAVote(t *testing.T) {
	n := agenttest.NewNode(t)
	close(n.Store.Promoted)
	now := time.Now()
	admit := func(i int) (membership.JoinReply, error) {
		r := n.JoinRequest(i, now)
		r.Node.Level = ha.MinLevel
		reply, err := n.Member.Membership.Admit(t.Context(), r, now)
		if err != nil && n.Get(model.JoinPrefix+r.ID) == "" {
			t.Errorf("the refusal of n%d used the key", i)
		}
		return reply, err
	}
	for i := 2; i <= 5; i++ {
		reply, err := admit(i)
		testutil.Must(t, err)
		if reply.Node.ID != i || reply.Node.Joining {
			t.Errorf("n%d was admitted as %+v", i, reply.Node)
		}
	}
	_, err := admit(5)
	if !errors.Is(err, model.ErrExists) {
		t.Errorf("a reinstalled n5 is not told that its name is in use: %v", err)
	}
	reply, err := admit(6)
	testutil.Must(t, err)
	members, err := n.Store.Members(t.Context())
	testutil.Must(t, err)
	if !reply.Node.Joining || reply.Initial["n6"] != nil || reply.Initial["n1"] == nil || len(members) != 5 {
		t.Errorf("n6 was admitted as %+v with the voters %v; the store has %d members",
			reply.Node, reply.Initial, len(members))
	}
}

// Two members each admit a node, and both have read the same list of nodes before either writes.
func TestOneOfTwoConcurrentJoinsMustRetry(t *testing.T) {
	n := agenttest.NewNode(t)
	now := time.Now()
	requests := []membership.JoinRequest{n.JoinRequest(2, now), n.JoinRequest(3, now)}
	var both sync.WaitGroup
	both.Add(2)
	n.Store.OnTxn(func(tx store.Txn) error {
		if strings.HasPrefix(tx.If[0].Key, model.JoinPrefix) {
			both.Done()
			both.Wait()
		}
		return nil
	})
	errs := make([]error, 2)
	var wg sync.WaitGroup
	one := n.Member.Membership
	other := membership.New(membership.Deps{
		Node: one.Node, Cluster: one.Cluster, Log: one.Log, Store: one.Store, Roster: one.Roster, Quorate: one.Quorate,
		Cache: n.Member.Cache, Leaving: one.Leaving, Ctx: t.Context(),
	})
	t.Cleanup(other.Wait)
	for i, m := range []*membership.Service{one, other} {
		wg.Go(func() { _, errs[i] = m.Admit(t.Context(), requests[i], now) })
	}
	wg.Wait()
	n.Store.OnTxn(nil)
	winner, loser := 0, 1
	if errs[0] != nil {
		winner, loser = 1, 0
	}
	if errs[winner] != nil {
		t.Fatal("both were refused:", errs)
	}
	name := requests[loser].Node.Name
	testutil.WantError(t, errs[loser], model.ErrConflict,
		"admit "+name+": modified concurrently; check the current state and retry")
	if n.Get(model.NodePrefix+name) != "" {
		t.Error("the refused node has a record")
	}
	reply, err := n.Member.Membership.Admit(t.Context(), requests[loser], now)
	testutil.Must(t, err)
	if reply.Node.ID != 3 {
		t.Errorf("after its retry, the second node has the ID %d, want 3", reply.Node.ID)
	}
}

func TestJoinRefusedByStoreIsRolledBack(t *testing.T) {
	n := agenttest.NewNode(t)
	now := time.Now()
	r := n.JoinRequest(2, now)
	before := n.Dump()
	n.Store.SetAddErr(model.Errorf(model.ErrBusy, "the store is busy"))
	_, err := n.Member.Membership.Admit(t.Context(), r, now)
	testutil.WantError(t, err, model.ErrBusy,
		"add n2 to the configuration store (retry later if another node is joining): the store is busy")
	if diff := cmp.Diff(before, n.Dump()); diff != "" {
		t.Errorf("not everything was rolled back:\n%s", diff)
	}
	n.Store.SetAddErr(nil)
	if _, err := n.Member.Membership.Admit(t.Context(), r, now); err != nil {
		t.Errorf("the join key is refused after the rollback: %v", err)
	}
}

// A learner that has not started yet has no name in etcd, but the joining node's initial member list must name it.
func TestInitialMemberListNamesUnstartedLearners(t *testing.T) {
	n := agenttest.NewNode(t)
	now := time.Now()
	_, err := n.Member.Membership.Admit(t.Context(), n.JoinRequest(2, now), now)
	testutil.Must(t, err)
	reply, err := n.Member.Membership.Admit(t.Context(), n.JoinRequest(3, now), now)
	testutil.Must(t, err)
	want := map[string][]string{
		"n1": {"https://10.0.0.1:2380"}, "member-2": {"https://10.0.1.2:2380", "https://10.0.0.2:2380"},
		"n3": {"https://10.0.1.3:2380", "https://10.0.0.3:2380"},
	}
	if diff := cmp.Diff(want, reply.Initial); diff != "" {
		t.Error(diff)
	}
}

func TestJoinIsRolledBackIfMemberStopsBeforePromotion(t *testing.T) {
	n := agenttest.NewNode(t)
	now := time.Now()
	r := n.JoinRequest(2, now)
	_, err := n.Member.Membership.Admit(t.Context(), r, now)
	testutil.Must(t, err)
	n.Member.Cancel()
	testutil.Eventually(t, "the join is rolled back", func() bool {
		d := n.Dump()
		_, exists := d.Keys[model.NodePrefix+"n2"]
		return !exists && len(d.Members) == 1
	})
}

func TestJoinCompletedByLeaderIsNotRolledBack(t *testing.T) {
	n := agenttest.NewNode(t)
	now := time.Now()
	reply := testutil.Value(n.Member.Membership.Admit(t.Context(), n.JoinRequest(2, now), now))(t)
	reply.Node.Votes, reply.Node.MemberID = 1, n.Dump().Members[1].ID
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(reply.Node)))
	n.Member.Cancel()
	n.Member.Membership.Wait()
	if d := n.Dump(); d.Keys[model.NodePrefix+"n2"] == "" || len(d.Members) != 2 {
		t.Errorf("the node was removed: the store's members are %v", d.Members)
	}
}

func TestNodeWithoutRecordCanBeRemovedFromStore(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
	n.Store.MemberList = append(n.Store.MemberList, etcd.Member{ID: "2", Name: "n2"})
	n.Delete(model.NodePrefix + "n2") // an earlier attempt deleted the record, and then failed
	testutil.Must(t, n.Agent.Remove(t.Context(), "n2"))
	if members, _ := n.Store.Members(t.Context()); len(members) != 1 {
		t.Errorf("the store still has %v", members)
	}
	if err := n.Agent.Remove(t.Context(), "n9"); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("removing an unknown node: %v", err)
	}
}

func TestTheLastNodeDoesNotLeave(t *testing.T) {
	n := agenttest.NewNode(t)
	err := n.Agent.Leave(t.Context(), "")
	testutil.WantError(t, err, model.ErrBusy, "n1 is the last node of cluster test and cannot leave; "+
		"run `sauh cluster destroy test` to delete the cluster permanently")
}

func TestLeaveRequiresNoGuestsOrOperations(t *testing.T) {
	n := agenttest.NewNode(t)
	g := n.StartGuard()
	n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
	leave := func() error { return n.Agent.Leave(t.Context(), "") }
	n.Put(model.GuestConfigKey("n1", 100), "name: mine\n")
	before := n.Dump()
	testutil.WantError(t, leave(), model.ErrBusy, "n1 still owns guests (100); migrate or destroy them first")
	if diff := cmp.Diff(before, n.Dump()); diff != "" {
		t.Error(diff)
	}
	n.Delete(model.GuestConfigKey("n1", 100))
	unlock, err := n.Member.Worker.Locks.TryLock(101, "create")
	testutil.Must(t, err)
	before = n.Dump()
	if err := leave(); !errors.Is(err, model.ErrBusy) {
		t.Errorf("leaving while a guest is locked: %v", err)
	}
	if diff := cmp.Diff(before, n.Dump()); diff != "" {
		t.Error(diff)
	}
	unlock()
	n.Member.MigrationTarget.Leaving.Store(true)
	_, err = n.Member.MigrationTarget.Prepare(t.Context(), "n2", qemumigrate.PrepareRequest{VMID: 200})
	testutil.WantError(t, err, model.ErrUnavailable, "node n1 is leaving the cluster")
	testutil.Must(t, leave())
	n.Closed = true
	if members, _ := n.Store.Members(t.Context()); len(members) != 0 || n.Get(model.NodePrefix+"n1") != "" ||
		n.Get(model.NodePrefix+"n2") == "" {
		t.Errorf("after the leave: members %v, keys %v", members, n.Dump().Keys)
	}
	if len(g.Calls("fence")) == 0 {
		t.Error("the guard (self-fencing daemon) was not told to kill the HA-managed guests")
	}
	if _, err := n.Agent.Member(); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("the node still is a member: %v", err)
	}
}

func TestMemberCannotCreateOrJoinAnotherCluster(t *testing.T) {
	n := agenttest.NewNode(t)
	want := "this node is already a member of cluster test as n1; it is the only node, so delete that cluster first " +
		"with `sauh cluster destroy test`"
	testutil.WantError(t, n.Agent.Create(t.Context(), api.CreateClusterRequest{Name: "two"}), model.ErrExists, want)
	testutil.WantError(t, n.Agent.Join(t.Context(), agenttest.TestKey().Encode(), ""), model.ErrExists, want)
}

// etcd added the learner, but the response was lost. The learner has no name by which it could be removed.
func TestLearnerWithLostResponseIsRolledBack(t *testing.T) {
	n := agenttest.NewNode(t)
	now := time.Now()
	r := n.JoinRequest(2, now)
	before := n.Dump()
	n.Store.AddLost = true
	n.Store.SetAddErr(store.ErrNoQuorum)
	if _, err := n.Member.Membership.Admit(t.Context(), r, now); !errors.Is(err, model.ErrNoQuorum) {
		t.Error(err)
	}
	if diff := cmp.Diff(before, n.Dump()); diff != "" {
		t.Errorf("not everything was rolled back:\n%s", diff)
	}
}

// The joining node writes its own record as soon as it has started, which must not erase its vote.
func TestVoteIsRecordedDespiteConcurrentNodeRecordUpdate(t *testing.T) {
	n := agenttest.NewNode(t)
	now := time.Now()
	_, err := n.Member.Membership.Admit(t.Context(), n.JoinRequest(2, now), now)
	testutil.Must(t, err)
	key := model.NodePrefix + "n2"
	timings := 3
	n.Store.OnTxn(func(tx store.Txn) error {
		if len(tx.Then) == 1 && tx.Then[0].Key == key && timings > 0 {
			timings--
			var x model.Node
			testutil.Must(t, json.Unmarshal([]byte(n.Get(key)), &x))
			x.CPUs++
			agenttest.PutKey(t, n.Other, key, string(state.MustJSON(x)))
		}
		return nil
	})
	close(n.Store.Promoted)
	testutil.Eventually(t, "n2 votes", func() bool {
		rec, err := storecache.Read[model.Node](t.Context(), n.Other, key)
		return err == nil && rec.Value.Votes == 1 && rec.Value.CPUs == 3
	})
	if members, _ := n.Store.Members(t.Context()); len(members) != 2 {
		t.Errorf("the store's members are %v", members)
	}
}

func TestStartingMemberIsNotTreatedAsFreshNode(t *testing.T) {
	a := agenttest.NewAgentAt(t)
	p := a.Opts.Paths
	testutil.Must(t, os.MkdirAll(p.StoreData(), 0o700))
	testutil.Must(t, nodeconfig.SaveJSON(p.Membership(), nodeconfig.Membership{
		Node: model.Node{Name: "n1"}, Cluster: model.Cluster{Name: "test"},
	}))
	const want = "this node is a member of cluster test, but its agent is starting or stopping; retry later"
	c := a
	_, err := c.Status(t.Context())
	testutil.WantError(t, err, model.ErrUnavailable, want)
	testutil.WantError(t, c.Create(t.Context(), api.CreateClusterRequest{Name: "other"}), model.ErrUnavailable, want)
	testutil.WantError(t, c.Join(t.Context(), agenttest.TestKey().Encode(), ""), model.ErrUnavailable, want)
	testutil.WantError(t, c.Leave(t.Context(), ""), model.ErrUnavailable, want)
	if _, err := os.Stat(p.StoreData()); err != nil {
		t.Errorf("the store's data: %v", err)
	}
	if n := a.Examine(t.Context()); !n.Starting || !n.Member {
		t.Errorf("doctor reports %+v", n)
	}
}
