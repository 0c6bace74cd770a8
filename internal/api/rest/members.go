package rest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// queryTimeout is how long a list waits for each of the other nodes.
const queryTimeout = time.Second

// Members sends requests to the nodes of the cluster.
type Members struct{ peers api.Peers }

// NewMembers returns a Members that uses peers, which is nil on a node that is not a cluster member.
func NewMembers(peers api.Peers) *Members { return &Members{peers: peers} }

func (m *Members) transport(node string) (http.RoundTripper, error) {
	rt, err := m.peers.RoundTripper(node)
	if errors.Is(err, model.ErrNotFound) {
		e := NotFoundf("no such cluster node '%s'", node)
		e.line = fmt.Sprintf("hostname lookup '%s' failed - failed to get address info for: %s: %s",
			node, node, e.message)
		return nil, e
	}
	return rt, err
}

// get requests path, which begins with a slash, from another node within limit, and decodes its data. Its errors are
// not meant for users.
func (m *Members) get(ctx context.Context, limit time.Duration, node, path string, into any) error {
	rt, err := m.transport(node)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+node+api.Prefix+path, http.NoBody)
	if err != nil {
		return err
	}
	req.Header.Set(forwardedHeader, m.peers.LocalNode())
	resp, err := rt.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if err := upstreamError(resp); err != nil {
		return err
	}
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	data := struct {
		Data any `json:"data"`
	}{into}
	if err := json.NewDecoder(bytes.NewReader(b)).Decode(&data); err != nil {
		return fmt.Errorf("decode the response from node %s: %w", node, err)
	}
	return nil
}

// QueryAll queries nodes concurrently, this one through local. A node that does not respond within a second is omitted.
func (m *Members) QueryAll[T any](ctx context.Context, nodes []string, path func(node string) string,
	local func(context.Context) (T, error),
) map[string]T {
	return m.QueryAllWithin(ctx, queryTimeout, nodes, path, local)
}

// QueryAllWithin is [Members.QueryAll] with a different timeout.
func (m *Members) QueryAllWithin[T any](
	ctx context.Context, limit time.Duration, nodes []string, path func(node string) string,
	local func(context.Context) (T, error),
) map[string]T {
	var mu sync.Mutex
	var wg sync.WaitGroup
	out := map[string]T{}
	for _, node := range nodes {
		wg.Go(func() {
			var v T
			var err error
			if m.peers == nil || node == m.peers.LocalNode() {
				v, err = local(ctx)
			} else {
				err = m.get(ctx, limit, node, path(node), &v)
			}
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			out[node] = v
		})
	}
	wg.Wait()
	return out
}

// Reachable returns the nodes that are online, and this node.
func Reachable(st api.ClusterStatus) []string {
	var names []string
	for _, n := range st.Nodes {
		if n.Online || n.Name == st.Local {
			names = append(names, n.Name)
		}
	}
	return names
}

// LocalName returns the name of this node or, while it has none, the name it was addressed by.
func (m *Members) LocalName(addressed string) string {
	if m.peers != nil && m.peers.LocalNode() != "" {
		return m.peers.LocalNode()
	}
	return addressed
}

// Named returns the node that the request names, with "localhost" resolved to this node.
func (m *Members) Named(c *Call) string {
	if c.Args["node"] == Localhost {
		return m.LocalName("")
	}
	return c.Args["node"]
}
