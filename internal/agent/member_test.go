package agent_test

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// loopback returns a loopback address on which etcd's port is free.
func loopback(t testing.TB) string {
	t.Helper()
	for range 20 {
		addr := fmt.Sprintf("127.%d.%d.%d", 64+rand.IntN(64), rand.IntN(256), 1+rand.IntN(250))
		ln, err := net.Listen("tcp", net.JoinHostPort(addr, fmt.Sprint(etcd.DefaultPeerPort)))
		if err == nil {
			testutil.Must(t, ln.Close())
			return addr
		}
	}
	t.Skip("needs a free loopback address for etcd's port")
	return ""
}

// A join against the real store: the learner is added, and removed again by the rollback.
func TestAJoinAgainstARealStore(t *testing.T) {
	a := agenttest.NewAgentAt(t)
	p := a.Opts.Paths
	self := model.Node{Name: "n1", ID: 1, Votes: 1, Mgmt: loopback(t), Cluster: loopback(t)}
	ca, err := certs.NewCA("test", time.Now())
	testutil.Must(t, err)
	testutil.Must(t, a.IssueOwnCert(ca, self, time.Now()))
	st, err := etcd.Start(t.Context(), etcd.Config{
		Name: "n1", DataDir: filepath.Join(p.State, "etcd"), Addresses: []string{self.Cluster, self.Mgmt},
		Token:   "test",
		TLS:     etcd.TLSFiles{CA: p.CACert(), Cert: p.NodeCert(), Key: p.NodeKey()},
		Initial: map[string][]string{"n1": membership.PeerURLs(self)},
		Logger:  slog.New(slog.DiscardHandler),
	})
	testutil.Must(t, err)
	m := agenttest.NewTestMember(a, st, certs.Fingerprint(ca.Cert))
	n := &agenttest.Node{T: t, Agent: a, Member: m, Paths: p}
	t.Cleanup(func() {
		if !n.Closed {
			m.Close()
		}
	})
	testutil.Must(t, m.Membership.Bootstrap(t.Context(), m.Cluster, self, ca))
	n.StartCache()
	if rec, err := storecache.Read[model.Node](t.Context(), st, model.NodePrefix+"n1"); err != nil ||
		rec.Value.MemberID != st.MemberID() {
		t.Errorf("the first record is %+v: %v", rec.Value, err)
	}
	if err := m.Membership.Bootstrap(t.Context(), m.Cluster, self, ca); !errors.Is(err, store.ErrConflict) {
		t.Errorf("a cluster is created twice: %v", err)
	}

	now := time.Now()
	r := n.JoinRequest(2, now)
	r.Node.Mgmt, r.Node.Cluster = loopback(t), loopback(t)
	reply, err := m.Membership.Admit(t.Context(), r, now)
	testutil.Must(t, err)
	want := map[string][]string{"n1": membership.PeerURLs(self), "n2": membership.PeerURLs(reply.Node)}
	slices.Sort(want["n1"]) // as the store lists them
	slices.Sort(reply.Initial["n1"])
	if diff := cmp.Diff(want, reply.Initial); diff != "" {
		t.Error(diff)
	}
	members, err := st.Members(t.Context())
	testutil.Must(t, err)
	if len(members) != 2 || !members[0].Learner {
		t.Errorf("the store's members are %+v", members)
	}

	m.Cancel() // as when the agent stops during a join
	testutil.Eventually(t, "the join is rolled back", func() bool {
		members, err := st.Members(t.Context())
		_, gone := st.Get(t.Context(), model.NodePrefix+"n2", store.Linearizable)
		return err == nil && len(members) == 1 && errors.Is(gone, store.ErrNotFound)
	})
	n.Closed = true
	m.Close()
	if _, err := st.Get(t.Context(), model.ClusterKey, store.Linearizable); !errors.Is(err, store.ErrClosed) {
		t.Errorf("the store still runs after the member was closed: %v", err)
	}
}

func TestBootstrapSurvivesLostResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := agenttest.NewStore(mem.New())
		defer st.Close()
		st.LoseNextAnswers(5) // more than one call retries by itself
		m := membership.New(membership.Deps{Store: st})
		ca, err := certs.NewCA("lab", time.Now())
		testutil.Must(t, err)
		testutil.Must(t,
			m.Bootstrap(t.Context(), model.Cluster{Name: "lab", UUID: "u"}, model.Node{Name: "n1", ID: 1}, ca))
	})
}
