package ha

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Status serves the HA status, alarms and placement explanations.
type Status struct {
	alarms  api.HAAlarms
	ha      api.HA
	cluster api.Cluster
	members *rest.Members
}

// NewStatus returns a handler that uses the given dependencies.
func NewStatus(alarms api.HAAlarms, ha api.HA, cluster api.Cluster, members *rest.Members) *Status {
	return &Status{alarms: alarms, ha: ha, cluster: cluster, members: members}
}

// Routes returns the routes that h serves.
func (h *Status) Routes() []rest.Route {
	return []rest.Route{
		rest.Handle("GET /cluster/ha/status", rest.Index("/cluster/ha/status")),
		rest.Handle("GET /cluster/ha/status/current", h.haCurrent),
		rest.Handle("GET /cluster/ha/status/manager_status", h.haManagerStatus),
		rest.Handle("GET /sauh/ha/status", h.haStatus, rest.Flag("failovers")),
		rest.OnNode("GET /sauh/nodes/{node}/ha/alarms", func(ctx context.Context, _ *rest.Call) (any, error) {
			return rest.OrEmpty(h.alarms.Alarms(ctx))
		}),
		rest.OnNode("DELETE /sauh/nodes/{node}/ha/alarms/{sid}", h.acknowledge),
		rest.Handle("GET /sauh/ha/check", func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.ha.HACheck(ctx, false)
		}),
		rest.Handle("POST /sauh/ha/check", func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.ha.HACheck(ctx, true)
		}),
		rest.Handle("GET /sauh/ha/explain/{sid}", h.haExplain),
		rest.Handle("GET /sauh/ha/what-if", h.haWhatIf, rest.Required(rest.Text("nodes")), rest.Flag("maintenance")),
	}
}

// haStatus leaves out the failover history unless it is requested, because clients poll the status.
func (h *Status) haStatus(ctx context.Context, c *rest.Call) (any, error) {
	st, err := h.Current(ctx)
	if !c.Args.Bool("failovers") {
		st.Failovers = nil
	}
	return st, err
}

// Current returns the HA status with the alarms of all responding nodes.
func (h *Status) Current(ctx context.Context) (api.HAStatus, error) {
	st, err := h.ha.HAStatus(ctx)
	if err != nil {
		return st, err
	}
	cluster, err := h.cluster.Status(ctx)
	if err != nil {
		return st, err
	}
	byNode := h.members.QueryAll(ctx, rest.Reachable(cluster), func(node string) string {
		return "/sauh/nodes/" + node + "/ha/alarms"
	}, h.alarms.Alarms)
	st.Alarms = mergeAlarms(byNode)
	return st, nil
}

// mergeAlarms returns one alarm per guest, that of the first node by name, with all nodes that observed it.
func mergeAlarms(byNode map[string][]api.HAAlarm) []api.HAAlarm {
	out := []api.HAAlarm{}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		for _, a := range byNode[node] {
			i := slices.IndexFunc(out, func(o api.HAAlarm) bool { return o.SID == a.SID })
			if i < 0 {
				a.SeenBy, i = nil, len(out)
				out = append(out, a)
			}
			if !slices.Contains(out[i].SeenBy, node) {
				out[i].SeenBy = append(out[i].SeenBy, node)
			}
		}
	}
	slices.SortFunc(out, func(a, b api.HAAlarm) int { return strings.Compare(a.SID, b.SID) })
	return out
}

func (h *Status) acknowledge(ctx context.Context, c *rest.Call) (any, error) {
	sid, err := parseSID(c.Args["sid"])
	if err != nil {
		return nil, err
	}
	return nil, h.alarms.AcknowledgeAlarms(ctx, sid)
}

// haCurrent uses Proxmox VE's order: quorum, master, one lrm per node, and the services. Alarms, which Proxmox VE does
// not have, come last, because clients rely on the position of the first rows.
func (h *Status) haCurrent(ctx context.Context, _ *rest.Call) (any, error) {
	st, err := h.Current(ctx)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	out := append([]rest.Object{h.quorumRow(st)}, masterRow(st, now)...)
	out = append(out, fencingRow(st))
	for _, n := range st.Nodes {
		lastSeen := now.Add(-time.Duration(n.SilenceMS) * time.Millisecond)
		out = append(out, rest.Object{
			"id": "lrm:" + n.Node, "type": "lrm", "node": n.Node, "timestamp": lastSeen.Unix(),
			"status": fmt.Sprintf("%s (%s, %s)", n.Node, lrmState(n, st.Disarm), lastSeen.Format(time.ANSIC)),
		})
	}
	for _, r := range st.Services {
		out = append(out, serviceRow(r))
	}
	for _, a := range st.Alarms {
		out = append(out, rest.Object{
			"id": "alarm:" + a.SID, "type": "alarm", "sid": a.SID, "node": "",
			"timestamp": a.Unix, "status": a.Text,
		})
	}
	return out, nil
}

func (h *Status) quorumRow(st api.HAStatus) rest.Object {
	o := rest.Object{
		"id": "quorum", "type": "quorum", "node": h.members.LocalName(""),
		"quorate": rest.Bit(st.Quorate), "status": "OK",
	}
	if !st.Quorate {
		o["status"] = "No quorum on node '" + h.members.LocalName("") + "'!"
	}
	return o
}

func masterRow(st api.HAStatus, now time.Time) []rest.Object {
	if st.Manager == "" {
		return nil
	}
	return []rest.Object{{
		"id": "master", "type": "master", "node": st.Manager, "timestamp": now.Unix(),
		"status": fmt.Sprintf("%s (active, %s)", st.Manager, now.Format(time.ANSIC)),
	}}
}

// fencingRow reports whether HA is armed.
func fencingRow(st api.HAStatus) rest.Object {
	o := rest.Object{"id": "fencing", "type": "fencing", "node": st.Manager, "armed-state": "armed", "status": "armed"}
	if st.Disarm != "" {
		o["armed-state"], o["resource_mode"], o["status"] = "disarmed", st.Disarm, "disarmed (resource mode: "+
			st.Disarm+")"
	}
	return o
}

func serviceRow(r api.HAResource) rest.Object {
	return rest.Object{
		"id": "service:" + r.SID, "type": "service", "sid": r.SID, "node": r.Node, "state": r.Status,
		"request_state": r.State,
		"crm_state":     r.Status, "status": fmt.Sprintf("%s (%s, %s)", r.SID, r.Node, r.Status),
		"max_restart": r.MaxRestart, "max_relocate": r.MaxRelocate, "failback": rest.Bit(r.Failback),
		"auto-rebalance": rest.Bit(r.Rebalance),
	}
}

// lrmState returns a node's state in Proxmox VE's terms.
func lrmState(n api.HANodeStatus, disarm string) string {
	switch {
	case n.State == "suspect":
		return "old timestamp - dead?"
	case n.State == "fenced":
		return "fenced"
	case n.State != "online":
		return "idle"
	case n.Mode == "maintenance":
		return "maintenance mode"
	case n.Mode == "shutdown" || n.Mode == "reboot":
		return "active, " + n.Mode
	case disarm != "" || n.Disarm != "":
		return "disarmed"
	}
	return "active"
}

func (h *Status) haManagerStatus(ctx context.Context, _ *rest.Call) (any, error) {
	st, err := h.ha.HAStatus(ctx)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	nodes, services, lrms := rest.Object{}, rest.Object{}, rest.Object{}
	for _, n := range st.Nodes {
		nodes[n.Node] = render.HANodeState(n)
		mode := "active"
		if n.Mode != "" {
			mode = n.Mode
		}
		lrms[n.Node] = rest.Object{
			"mode": mode, "state": lrmState(n, st.Disarm),
			"timestamp": now.Add(-time.Duration(n.SilenceMS) * time.Millisecond).Unix(),
		}
	}
	for _, r := range st.Services {
		o := rest.Object{"node": r.Node, "state": r.Status}
		if r.Target != "" {
			o["target"] = r.Target
		}
		services[r.SID] = o
	}
	return rest.Object{
		"quorum":     rest.Object{"node": h.members.LocalName(""), "quorate": rest.Bit(st.Quorate)},
		"lrm_status": lrms,
		"manager_status": rest.Object{
			"master_node": st.Manager, "node_status": nodes, "service_status": services, "timestamp": now.Unix(),
		},
	}, nil
}

func (h *Status) haExplain(ctx context.Context, c *rest.Call) (any, error) {
	sid, err := parseSID(c.Args["sid"])
	if err != nil {
		return nil, err
	}
	return h.ha.HAExplain(ctx, sid)
}

func (h *Status) haWhatIf(ctx context.Context, c *rest.Call) (any, error) {
	nodes := pveconf.SplitList(c.Args["nodes"])
	if c.Args.Bool("maintenance") {
		return h.ha.HAMaintenancePlan(ctx, nodes)
	}
	return h.ha.HAWhatIf(ctx, nodes)
}
