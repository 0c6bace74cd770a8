package server

import (
	"strings"

	"sauh.dev/sauh/internal/api/rest"
)

// indexRoutes list the directories that belong to no handler group. Monitoring agents such as Checkmk's walk the tree
// through them.
func indexRoutes() (routes []rest.Route) {
	for path := range strings.FieldsSeq("/cluster/config /cluster/mapping /cluster/metrics") {
		routes = append(routes, rest.Handle("GET "+path, rest.Index(path)))
	}
	for _, below := range []string{"", "/apt", "/ceph", "/ceph/cfg", "/certificates", "/storage/{storage}"} {
		routes = append(routes, rest.OnNode("GET /nodes/{node}"+below, rest.Index("/nodes/{node}"+below)))
	}
	return routes
}
