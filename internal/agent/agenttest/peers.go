package agenttest

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/joinkey"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestKey() joinkey.Key {
	return joinkey.Key{
		Cluster: "test", Fingerprint: "ab", Addresses: []string{"10.0.0.1:8006"}, ID: "id", Secret: "s", Expires: 7,
	}
}

// JoinRequest creates a join key, and returns the request with which node number i uses it.
func (n *Node) JoinRequest(i int, now time.Time) membership.JoinRequest {
	n.T.Helper()
	text, err := n.Agent.Key(n.T.Context(), time.Hour)
	testutil.Must(n.T, err)
	k, err := joinkey.Parse(text.Key)
	testutil.Must(n.T, err)
	self := model.Node{
		Name: fmt.Sprintf("n%d", i), Mgmt: fmt.Sprintf("10.0.0.%d", i), Cluster: fmt.Sprintf("10.0.1.%d", i),
	}
	self.Level = ha.Level
	_, csr, err := certs.NewRequest(self.Name, []string{self.Mgmt, self.Cluster})
	testutil.Must(n.T, err)
	return membership.JoinRequest{ID: k.ID, Secret: k.Secret, Node: self, CSR: string(csr), Time: now.UnixNano()}
}

// RouteTo routes the requests for node n2 to server.
func RouteTo(t testing.TB, p *peer.Client, server *httptest.Server) http.RoundTripper {
	t.Helper()
	rt, err := p.RoundTripper("n2")
	testutil.Must(t, err)
	tr := rt.(*http.Transport)
	tr.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
	tr.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", server.Listener.Addr().String())
	}
	return rt
}

// Receiver returns a peer client whose requests to n2 are served by f.
func (n *Node) Receiver(f http.HandlerFunc) *peer.Client {
	n.T.Helper()
	n.Put(model.NodePrefix+"n2",
		string(state.MustJSON(model.Node{Name: "n2", ID: 2, Mgmt: "127.0.0.1", Cluster: "127.0.0.1"})))
	server := httptest.NewTLSServer(f)
	n.T.Cleanup(server.Close)
	p := n.Peers(&tls.Config{})
	RouteTo(n.T, p, server)
	return p
}
