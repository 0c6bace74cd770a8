package agent_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/testutil"
)

// loopbackNode is a complete agent on a loopback address that can be stopped and started again.
type loopbackNode struct {
	*client.Client
	t       *testing.T
	address string
	opts    agent.Options
	agent   *agent.Agent
	stop    func()
	ended   chan error // the result of the agent's Run
}

func newLoopbackNode(t *testing.T, number int) *loopbackNode {
	n := &loopbackNode{t: t, address: fmt.Sprint("127.0.1.", number), opts: agenttest.NewAgentAt(t).Opts}
	n.opts.Log = slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError})).With("agent",
		number)
	n.opts.Lease.Renew = 200 * time.Millisecond
	config := fmt.Sprintf(`{"node":"n%d","mgmt":%q,"cluster":%[2]q,"bridge":"vmbr0"}`, number, n.address)
	testutil.Must(t, os.WriteFile(n.opts.Paths.Config, []byte(config), 0o600))
	n.Client = client.New(client.Options{Socket: n.opts.Paths.APISocket()})
	n.start()
	t.Cleanup(func() { n.stop() })
	return n
}

func (n *loopbackNode) start() {
	n.agent = emulatingAgent(n.t, n.opts)
	_, err := os.Stat(n.opts.Paths.Membership())
	ctx, cancel := context.WithCancel(n.t.Context())
	ended := make(chan error, 1)
	n.ended = ended
	go func() { ended <- n.agent.Run(ctx) }()
	n.stop = func() { cancel(); testutil.Must(n.t, <-ended); n.stop = func() {} }
	testutil.Eventually(n.t, "the agent starts", func() bool {
		if m := n.agent.Current.Load(); m != nil {
			_ = m.ReleaseLocalhost() // a removed node may already have closed it
			return true
		}
		_, refused := n.ClusterStatus(ctx)
		return refused != nil && strings.Contains(refused.Error(), "is not in a cluster") &&
			(err != nil || strings.Contains(refused.Error(), "removed"))
	})
}

func (n *loopbackNode) member() *agent.Member { return testutil.Value(n.agent.Member())(n.t) }

func (n *loopbackNode) create() {
	testutil.Must(n.t, n.CreateCluster(n.t.Context(), api.CreateClusterRequest{Name: "test"}))
	testutil.Must(n.t, n.member().ReleaseLocalhost())
}

func (n *loopbackNode) join(member *loopbackNode) {
	testutil.Eventually(n.t, "the node joins", func() bool { // etcd refuses for a while after a membership change
		key, err := member.agent.Key(n.t.Context(), 0)
		if err == nil {
			err = n.agent.Join(n.t.Context(), key.Key, "")
		}
		return err == nil
	})
	testutil.Must(n.t, n.member().ReleaseLocalhost())
}

func (n *loopbackNode) mustWrite() {
	testutil.Eventually(n.t, n.address+" can write", func() bool {
		_, err := n.agent.Key(n.t.Context(), 0)
		return err == nil
	})
}

func (n *loopbackNode) caKey() []byte {
	kv, _ := n.member().Cache.Snapshot().Get(state.CAKeyKey)
	return kv.Value
}

// countAcceptingPorts returns how many of the node's ports, that of the API and that of etcd, accept the client.
func (n *loopbackNode) countAcceptingPorts(c *http.Client) (ports int) {
	for _, url := range []string{":8006/api2/json/version", ":2380/version"} {
		if resp, err := c.Do(
			testutil.Value(http.NewRequestWithContext(n.t.Context(), http.MethodGet, "https://"+n.address+url,
				nil))(n.t),
		); err == nil {
			_, _ = io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				ports++
			}
		}
	}
	return ports
}

func clientWith(config *tls.Config) *http.Client {
	return &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
}

func TestARemovedNodesCertificateStopsWorking(t *testing.T) {
	testutil.Slow(t, "waits for the store to allow three changes of its members")
	if !inOwnNamespaces(t) {
		return
	}
	n1, n2, n3 := newLoopbackNode(t, 1), newLoopbackNode(t, 2), newLoopbackNode(t, 3)
	n1.create()
	n2.join(n1)
	n3.join(n1)
	established, fresh := clientWith(n3.member().Certs.Client()), n3.member().Certs.Client()
	ca := testutil.Value(certs.ParsePair(certs.EncodeCert(n3.member().Certs.CA()), n3.caKey()))(t)
	if got := n1.countAcceptingPorts(established); got != 2 {
		t.Fatalf("a member is served on %d ports, want 2", got)
	}
	request := testutil.Value(http.NewRequestWithContext(t.Context(), http.MethodGet,
		"https://127.0.1.1:8006/api2/json/sauh/events", nil))(t)
	events, err := clientWith(fresh).Do(request)
	if err != nil || events.StatusCode != http.StatusOK {
		t.Fatalf("event stream: %v, %v", events, err)
	}
	defer events.Body.Close()

	n3.stop()
	testutil.Eventually(t, "n3 is removed", func() bool { return n1.RemoveNode(t.Context(), "n3") == nil })
	if _, err := io.Copy(io.Discard, events.Body); err == nil {
		t.Error("the removed node's event stream was not closed")
	}
	mustRefuse := func(when string) {
		clients := map[string]*http.Client{
			"its established connection": established, "its certificate": clientWith(fresh),
		}
		for _, name := range []string{"n2", "n3", "n9"} {
			signed := testutil.Value(ca.Issue(name, nil, time.Now()))(t)
			clients["a certificate that it signed for "+name] = clientWith(certs.Client(signed, ca.Cert, nil))
		}
		for what, c := range clients {
			testutil.Eventually(t, when+", "+what+" is refused", func() bool {
				return n1.countAcceptingPorts(c)+n2.countAcceptingPorts(c) == 0
			})
		}
	}
	mustRefuse("after the removal")

	n3.start()
	testutil.Eventually(t, "n3 learns of its removal", func() bool {
		_, err := n3.ClusterStatus(t.Context())
		return err != nil && strings.Contains(err.Error(), "it was removed from cluster test")
	})
	n3.join(n2)
	n3.mustWrite()
	mustRefuse("after a new node took the name")
}

func TestAMemberThatWasOffAcceptsNodesThatJoinedOrRenewedMeanwhile(t *testing.T) {
	testutil.Slow(t, "starts five agents")
	if !inOwnNamespaces(t) {
		return
	}
	n1, n2, n3, n4, n5 := newLoopbackNode(t, 1), newLoopbackNode(t, 2), newLoopbackNode(t, 3), newLoopbackNode(t, 4),
		newLoopbackNode(t, 5)
	n1.create()
	for _, n := range []*loopbackNode{n2, n3, n4} {
		n.join(n1)
	}
	testutil.Must(t, n2.member().Membership.CatchUp(t.Context()))
	n2.stop()
	n5.join(n1)
	clients := map[string]*http.Client{}
	for name, n := range map[string]*loopbackNode{"n4": n4, "n5": n5} {
		testutil.Value(n.RenewCertificate(t.Context(), name))(t)
		clients[name] = clientWith(n.member().Certs.Client())
	}
	ca := testutil.Value(certs.ParsePair(certs.EncodeCert(n1.member().Certs.CA()), n1.caKey()))(t)
	for _, n := range []*loopbackNode{n1, n3, n4, n5} {
		n.stop()
	}

	n2.start()
	if _, err := n2.member().Roster.Node("n5"); err == nil {
		t.Fatal("n2 is not out of date")
	}
	for name, c := range clients {
		testutil.Eventually(t, "n2 accepts "+name, func() bool { return n2.countAcceptingPorts(c) == 2 })
	}
	if n2.countAcceptingPorts(
		clientWith(certs.Client(testutil.Value(ca.Issue("n5", nil, time.Now()))(t), ca.Cert, nil)),
	) != 0 {
		t.Error("an out-of-date member accepts a certificate that no member endorsed")
	}
	n4.start()
	n5.start()
	n2.mustWrite()
}

func TestCertificatesAreRenewedWhileRunningAndAfterExpiry(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	n1, n2 := newLoopbackNode(t, 1), newLoopbackNode(t, 2)
	n1.create()
	n2.join(n1)
	keeper, caKey := n2.member().Certs, n2.caKey()
	old := keeper.Cert()
	testutil.Value(n1.RenewCertificate(t.Context(), "n2"))(t)
	if keeper.Cert().Equal(old) || n1.countAcceptingPorts(clientWith(keeper.Client())) != 2 {
		t.Error("the new certificate is not in use, or is refused")
	}
	for _, port := range []string{":8006", ":2380"} {
		conn := testutil.Value((&tls.Dialer{Config: n1.member().Certs.Client()}).DialContext(t.Context(), "tcp",
			n2.address+port))(t)
		if secure, _ := conn.(*tls.Conn); !secure.ConnectionState().PeerCertificates[0].Equal(keeper.Cert()) {
			t.Errorf("port %s presents the old certificate", port)
		}
		conn.Close()
	}

	n2.stop()
	testutil.Must(t, keeper.Renew(caKey, nil, time.Now().AddDate(-certs.NodeYears-1, 0, 0)))
	if n1.countAcceptingPorts(clientWith(keeper.Client())) != 0 {
		t.Error("an expired certificate is accepted")
	}
	n2.start()
	n2.mustWrite() // two nodes have quorum only together
}
