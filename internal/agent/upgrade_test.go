package agent_test

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func (m *machine) member() *agent.Member { return testutil.Value(m.agent.Member())(m.t) }

// stopAsFirstRelease stops all agents, and leaves their node records as Sauh 0.1.0a stored them: with feature level
// (protocol version) 2 and no public key.
func stopAsFirstRelease(t *testing.T, nodes []*machine) {
	ctx, st := t.Context(), nodes[0].member().Store
	for _, n := range nodes {
		n.wantNotes("before") // so the node knows all members
	}
	for _, n := range nodes {
		n.member().Cancel() // the store keeps running, but nothing rewrites the record
	}
	var last store.KV
	for _, n := range nodes {
		key := model.NodePrefix + n.member().Name
		testutil.Eventually(t, "the old record is written", func() bool {
			rec, err := storecache.Read[model.Node](ctx, st, key)
			if err != nil {
				return false
			}
			rec.Value.Level, rec.Value.PublicKey = 2, ""
			last.Key = key
			last.ModRevision, err = st.Txn(ctx, store.Txn{
				If:   []store.Cond{{Key: key, Revision: rec.Revision}},
				Then: []store.Op{store.Put(key, state.MustJSON(rec.Value))},
			})
			return err == nil
		})
	}
	for _, n := range nodes {
		testutil.Eventually(t, "the node has the old records", func() bool {
			kv, err := n.member().Store.Get(ctx, last.Key, store.Local)
			return err == nil && kv.ModRevision == last.ModRevision
		})
	}
	for _, n := range nodes {
		n.stop()
	}
}

// wantUpgradeWait waits until the node refuses changes because exactly these nodes have not been upgraded, and checks
// that it has started no background work.
func (m *machine) wantUpgradeWait(names string) {
	m.t.Helper()
	testutil.Eventually(m.t, "changes are refused because of "+names, func() bool {
		_, err := m.Call(m.t.Context(), http.MethodPut, "/cluster/options", url.Values{"description": {"too early"}})
		return strings.Contains(fmt.Sprint(err), "waits for an upgrade: "+names+" last ran a release before Sauh 0.2.0")
	})
	if m.member().Heartbeats.Sender() != nil {
		m.t.Error("the node has started its work")
	}
}

func TestUpgradedClusterWaitsUntilAllNodesHaveStarted(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	nodes := newCluster(t, 3)
	stopAsFirstRelease(t, nodes)
	n1, n2, n3 := nodes[0], nodes[1], nodes[2]
	n1.start()
	n1.awaitMembership(false)
	n1.wantUpgradeWait("n2, n3")
	n2.start()
	n2.awaitMembership(true)
	n1.wantUpgradeWait("n3")
	n2.wantUpgradeWait("n3")
	if !slices.ContainsFunc(n1.member().Backend.Doctor.Examine(t.Context()).Issues, func(c doctor.Issue) bool {
		return c.Code == doctor.VersionsDiffer && strings.Contains(c.Text, "n3 last ran")
	}) {
		t.Error("doctor does not name n3")
	}

	n3.start()
	n3.awaitMembership(true)
	for _, n := range nodes {
		n.setNotes("after")
		if n.member().Heartbeats.Sender() == nil {
			t.Error("a node accepts changes, but has not started its work")
		}
	}
	testutil.Eventually(t, "all records have the level and a key", func() bool {
		return !slices.ContainsFunc(n1.member().Roster.Nodes(), func(n model.Node) bool {
			return n.Level != ha.Level || n.PublicKey == ""
		})
	})
}

func TestANodeThatWaitsForAnUpgradeCanRecoverTheCluster(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	nodes := newCluster(t, 2)
	stopAsFirstRelease(t, nodes)
	n1 := nodes[0]
	n1.start()
	n1.awaitMembership(false)
	n1.wantUpgradeWait("n2")
	testutil.Must(t, n1.agent.Tasks.Wait(t.Context(), testutil.Value(n1.Recover(t.Context(), "test", nil))(t)))
	n1.setNotes("after")
}

func TestJoiningNodeRequiresAtLeastThePreviousRelease(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	n1, n2 := newCluster(t, 1)[0], newMachine(t, 2)
	setLevel := func(level int) {
		n := model.Node{Name: "n9", ID: 9, Mgmt: "127.0.9.1", Cluster: "127.0.9.1", Level: level}
		n1.put(model.NodePrefix+"n9", string(state.MustJSON(n)))
	}
	setLevel(ha.MinLevel - 1)
	key := testutil.Value(n1.ClusterKey(t.Context(), time.Hour))(t)
	if err := n2.Join(t.Context(), key.Key, ""); !strings.Contains(fmt.Sprint(err), "joined cluster test, but") {
		t.Errorf("the join reports %v", err)
	}
	n2.wantUpgradeWait("n9")
	setLevel(ha.MinLevel)
	n2.setNotes("after")
}
