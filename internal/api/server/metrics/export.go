package metrics

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
)

const (
	exportPath = "/cluster/metrics/export"
	// exportTimeout allows for the history of a node with many guests, and is below the agents' usual 10 s.
	exportTimeout = 8 * time.Second
)

type exported struct {
	Data []api.ExportedMetric `json:"data"`
}

// export leaves out the nodes that do not respond, as Proxmox VE does.
func (h *Handler) export(ctx context.Context, c *rest.Call) (any, error) {
	history, after := c.Args.Bool("history"), c.Args.Int("start-time", 0)
	local := func(context.Context) (exported, error) {
		return exported{append([]api.ExportedMetric{}, h.measurements.ExportMetrics(history, after)...)}, nil
	}
	wanted := pveconf.SplitList(c.Args["node-list"])
	if len(wanted) == 0 && c.Args.Bool("local-only") {
		return local(ctx)
	}
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range wanted {
		if !slices.ContainsFunc(st.Nodes, func(n api.NodeStatus) bool { return n.Name == name }) {
			return nil, rest.InvalidParam("node-list", "the cluster has no node '%s'; see 'sauh node list'", name)
		}
	}
	nodes := slices.DeleteFunc(rest.Reachable(st), func(name string) bool {
		return len(wanted) > 0 && !slices.Contains(wanted, name)
	})
	byNode := h.members.QueryAllWithin(ctx, exportTimeout, nodes, func(string) string {
		return fmt.Sprintf("%s?local-only=1&history=%d&start-time=%d", exportPath, rest.Bit(history), after)
	}, local)
	all := []api.ExportedMetric{}
	for _, node := range nodes {
		all = append(all, byNode[node].Data...)
	}
	slices.SortStableFunc(all, func(a, b api.ExportedMetric) int { return cmp.Compare(a.Timestamp, b.Timestamp) })
	return exported{all}, nil
}
