package server

import (
	"context"
	"net/http"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/access"
	"sauh.dev/sauh/internal/api/server/cluster"
	"sauh.dev/sauh/internal/api/server/node"
	"sauh.dev/sauh/internal/api/webui"
)

// standaloneRoutes are the only routes that a node without a cluster serves on the network.
func standaloneRoutes() []string {
	return []string{
		"GET /access/domains", "POST /access/ticket", "GET /sauh/session", "POST /sauh/session", "DELETE /sauh/session",
		"GET /version", "GET /sauh/nodes/{node}/info", "POST /cluster/config", "POST /sauh/cluster/join",
	}
}

// Standalone is the backend of [NewStandalone].
type Standalone struct {
	Node    string
	Cluster api.Cluster
	// Access must have no user except root@pam.
	Access api.Access
	// NotMember returns the error for every request that is not served.
	NotMember func() error
}

// NewStandalone returns the handler for the network port of a node without a cluster: the web UI, the login, and the
// routes that create or join a cluster.
func NewStandalone(b Standalone, opts Options) http.Handler {
	opts = opts.withDefaults()
	// The login page recognizes a node without a cluster by the absence of the realm pve.
	realms := rest.Handle("GET /access/domains", func(context.Context, *rest.Call) (any, error) {
		return []api.Realm{{Name: "pam", Type: "pam", Default: 1}}, nil
	})
	routes := slices.Concat(
		[]rest.Route{realms},
		access.NewLogin(b.Access, unnamedCluster{b.Cluster, b.Node}, nil, nil, opts.loginClock, opts.Logger).Routes(),
		cluster.NewMembership(b.Cluster, nil).Routes(),
		node.NewStatus(b.Cluster).Routes(),
	)
	routes = slices.DeleteFunc(routes, func(rt rest.Route) bool {
		return !slices.Contains(standaloneRoutes(), rt.Pattern())
	})
	return webui.New(rest.NewServer(rest.Config{
		Access: b.Access, Cluster: b.Cluster, NotMember: b.NotMember, NoRoute: b.NotMember, Logger: opts.Logger,
		// Cookies ignore ports. Behind port forwards on one host, this login must not replace the member's, from which
		// the user copies the join key.
		SessionCookie: "SauhSetup-" + b.Node,
	}, rest.NewTable(routes, ownChecks(), nil)))
}

// unnamedCluster reports this node's name and an empty cluster name, for sessions on a node without a cluster.
type unnamedCluster struct {
	api.Cluster
	node string
}

func (c unnamedCluster) Status(context.Context) (api.ClusterStatus, error) {
	return api.ClusterStatus{Local: c.node}, nil
}
