package agent_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// rootClient returns a client of the node's API with root's privileges, as on the unix socket.
func rootClient(n *agenttest.Node) *client.Client {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n.Member.Handler.ServeHTTP(w, r.WithContext(rest.WithLocal(r.Context())))
	}))
	n.T.Cleanup(srv.Close)
	return client.New(client.Options{URL: srv.URL})
}

func TestAGuestWithAnInvalidConfigurationCanBeStopped(t *testing.T) {
	for name, c := range map[string]struct{ verb, resources string }{
		"stop": {"stop", ""}, "shutdown": {"shutdown", ""}, "stop under HA": {"stop", "vm: 100\n\tstate started\n"},
	} {
		t.Run(name, func(t *testing.T) {
			n := agenttest.NewNode(t)
			n.Put(model.GuestConfigKey("n1", 100), "cores: 1\n")
			n.FakeVM(true)
			n.Put(state.HAResourcesKey, c.resources)
			n.Put(model.GuestConfigKey("n1", 100), "cores: many\n")
			root := rootClient(n)
			g := testutil.Value(root.Guest(t.Context(), 100))(t)
			if s := testutil.Value(root.GuestStatus(t.Context(), g.Node, 100))(t); s.Status != "running" {
				t.Errorf("the guest is shown as %s", s.Status)
			}
			testutil.Must(t, n.Run(root.PowerAction(t.Context(), g.Node, 100, c.verb, api.PowerRequest{})))
			if n.Member.Processes.Get(100) != nil {
				t.Error("the guest still runs")
			}
		})
	}
}
