package rest

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
)

// OtherNodes returns the other members that can run guests.
func (c *Call) OtherNodes(ctx context.Context) (others []api.NodeStatus, err error) {
	status, err := c.server.cfg.Cluster.Status(ctx)
	for _, n := range status.Nodes {
		if n.Name != status.Local && !n.Witness {
			others = append(others, n)
		}
	}
	return others, err
}

// ReadAsRoot sends a GET request with all privileges, for a permission check that depends on what the caller may not
// see. The response must not reach the caller.
func (c *Call) ReadAsRoot(ctx context.Context, path string, params url.Values, into any) error {
	target := url.URL{Scheme: "https", Host: Localhost, Path: api.Prefix + path, RawQuery: params.Encode()}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, target.String(), http.NoBody)
	if err != nil {
		return err
	}
	body, err := c.server.sendAs(r, splitPath(path), new(access.Config).Privileges(access.Root), c.From)
	if err != nil {
		return err
	}
	return json.Unmarshal(body, &struct {
		Data any `json:"data"`
	}{into})
}
