package inventory

import (
	"context"
	"encoding/hex"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
)

func (h *Resources) nodes(ctx context.Context, c *rest.Call) (any, error) {
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	rows := h.nodeList(ctx, c, st)
	for i, n := range st.Nodes {
		if sum, err := hex.DecodeString(n.Certificate); err == nil && len(sum) > 0 {
			rows[i]["ssl_fingerprint"] = render.Fingerprint(sum)
		}
		if n.Version != "" && c.Caller.Has("/nodes/"+n.Name, "Sys.Audit") { // a Sauh extension
			rows[i]["version"] = n.Version
		}
	}
	return rows, nil
}

// addHAStates adds the HA state, which only /cluster/resources has, to the nodes' rows.
func (h *Resources) addHAStates(ctx context.Context, rows []rest.Object) error {
	states, err := h.ha.HANodeStates(ctx)
	for _, row := range rows {
		if i := slices.IndexFunc(states, func(s api.HANodeStatus) bool { return s.Node == row["node"] }); i >= 0 {
			row["hastate"] = render.HANodeState(states[i])
		}
	}
	return err
}

// nodeList returns one row per node.
func (h *Resources) nodeList(ctx context.Context, c *rest.Call, st api.ClusterStatus) []rest.Object {
	return nodeRows(c, st, h.queryInfos(ctx, st))
}

func (h *Resources) queryInfos(ctx context.Context, st api.ClusterStatus) map[string]api.NodeInfo {
	return h.members.QueryAll(ctx, rest.Reachable(st), func(node string) string {
		return "/sauh/nodes/" + node + "/info"
	}, h.cluster.Info)
}

// nodeRows omits a node's usage if the node did not respond or the caller may not audit it.
func nodeRows(c *rest.Call, st api.ClusterStatus, infos map[string]api.NodeInfo) []rest.Object {
	out := []rest.Object{}
	for _, n := range st.Nodes {
		o := rest.Object{"node": n.Name, "id": "node/" + n.Name, "type": "node", "status": "offline", "level": ""}
		if n.Witness {
			o["witness"] = 1
		}
		if n.Online {
			o["status"] = "online"
		}
		if in, ok := infos[n.Name]; ok && c.Caller.Has("/nodes/"+n.Name, "Sys.Audit") {
			o["cpu"], o["maxcpu"], o["uptime"] = in.CPU, in.CPUs, in.UptimeSec
			o["mem"], o["maxmem"] = in.MemoryUsed, in.MemoryTotal
			o["disk"], o["maxdisk"] = in.Machine.Root.Used, in.Machine.Root.Total
		}
		out = append(out, o)
	}
	return out
}
