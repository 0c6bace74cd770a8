package cluster

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/render"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Membership serves the cluster's status and version, and adds and removes nodes.
type Membership struct {
	cluster api.Cluster
	guests  api.Guests
}

// NewMembership returns a handler that uses the given dependencies.
func NewMembership(cluster api.Cluster, guests api.Guests) *Membership {
	return &Membership{cluster: cluster, guests: guests}
}

// Routes returns the routes that h serves.
func (h *Membership) Routes() []rest.Route {
	return []rest.Route{
		rest.Handle("GET /version", h.version),
		rest.OnNode("GET /nodes/{node}/version", h.version),
		rest.Handle("GET /cluster", rest.Index("/cluster")),
		rest.Handle("GET /cluster/status", h.clusterStatus),
		rest.Handle("POST /cluster/config", h.clusterCreate, rest.NoSchema(rest.Required(rest.Text("clustername"))),
			rest.Text("nodename"), rest.Text("link0"), rest.Text("link1"), rest.Text("ha-profile")),
		rest.Handle("GET /cluster/config/nodes", h.clusterConfigNodes),
		rest.MemberOnly(rest.Handle("GET /cluster/config/join", h.joinInfo, rest.Text("node"))),
		h.joinRoute(),
		rest.Handle("DELETE /cluster/config/nodes/{node}", h.clusterRemove),
		rest.MemberOnly(rest.Handle("GET /cluster/nextid", h.nextID, rest.VMID())),
		rest.Handle("GET /sauh/cluster/status", func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.cluster.Status(ctx)
		}),
		rest.Handle("POST /sauh/cluster/key", h.clusterKey, rest.Integer("valid", 1, int64(maxKeyValid/time.Second))),
		rest.Handle("POST /sauh/cluster/join", h.clusterJoin, rest.Required(rest.Secret(rest.Text("key"))),
			rest.Text("nodename"),
			rest.Flag("witness")),
		rest.AllowReadOnly(rest.Handle("POST /sauh/cluster/leave",
			func(ctx context.Context, _ *rest.Call) (any, error) {
				return nil, h.cluster.Leave(ctx, "")
			})),
		rest.AllowReadOnly(rest.Handle("POST /sauh/cluster/destroy",
			func(ctx context.Context, c *rest.Call) (any, error) {
				return nil, h.cluster.Leave(ctx, c.Args["clustername"])
			}, rest.Required(rest.Text("clustername")))),
	}
}

// A join key is valid for an hour by default and for at most a week, because it is a secret that gets left in
// terminals.
const (
	defaultKeyValid = time.Hour
	maxKeyValid     = 7 * 24 * time.Hour
)

func (h *Membership) version(context.Context, *rest.Call) (any, error) {
	v := h.cluster.Version()
	return rest.Object{
		"release": api.PVERelease, "version": api.PVEVersion, "repoid": render.RepoID(v.Commit),
		"sauh": v.Version, "go": v.Go,
	}, nil
}

// membershipVersion stands in for corosync's configuration version, which exporters use as a label. It changes only
// when a node joins or leaves, and equals the number of nodes until one has left.
func membershipVersion(st api.ClusterStatus) int {
	highest := 0
	for _, n := range st.Nodes {
		highest = max(highest, n.ID)
	}
	return 2*highest - len(st.Nodes)
}

// clusterStatus lists the cluster first, because clients expect it at index 0.
func (h *Membership) clusterStatus(ctx context.Context, _ *rest.Call) (any, error) {
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	out := []rest.Object{{
		"type": "cluster", "id": "cluster", "name": st.Name, "nodes": len(st.Nodes),
		"quorate": rest.Bit(st.Quorate), "version": membershipVersion(st),
	}}
	for _, n := range st.Nodes {
		out = append(out, rest.Object{
			"type": "node", "id": "node/" + n.Name, "name": n.Name, "nodeid": n.ID, "ip": n.Mgmt,
			"online": rest.Bit(n.Online), "local": rest.Bit(n.Name == st.Local), "level": "",
		})
	}
	return out, nil
}

func (h *Membership) clusterCreate(ctx context.Context, c *rest.Call) (any, error) {
	mgmt, err := linkAddress(c.Args, "link0")
	if err != nil {
		return nil, err
	}
	cluster, err := linkAddress(c.Args, "link1")
	if err != nil {
		return nil, err
	}
	return nil, h.cluster.Create(ctx, api.CreateClusterRequest{
		Name: c.Args["clustername"], NodeName: c.Args["nodename"], Mgmt: mgmt, Cluster: cluster,
		HAProfile: c.Args["ha-profile"],
	})
}

// linkAddress reads "10.0.0.1" or "address=10.0.0.1". The other properties concern corosync, which Sauh does not use.
func linkAddress(a rest.Args, name string) (string, error) {
	if !a.Has(name) {
		return "", nil
	}
	addr := ""
	for part := range strings.SplitSeq(a[name], ",") {
		key, value, found := strings.Cut(part, "=")
		switch {
		case !found:
			addr = key
		case key == "address":
			addr = value
		default:
			return "", rest.InvalidParam(name, "'%s' is not supported; specify only the address", key)
		}
	}
	if net.ParseIP(addr) == nil {
		return "", rest.InvalidParam(name, "'%s' is not an IP address", addr)
	}
	return addr, nil
}

func (h *Membership) clusterConfigNodes(ctx context.Context, _ *rest.Call) (any, error) {
	nodes, err := h.cluster.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, n := range nodes {
		out = append(out, rest.Object{
			"node": n.Name, "name": n.Name, "nodeid": strconv.Itoa(n.ID), "quorum_votes": strconv.Itoa(n.Votes),
			"ring0_addr": n.Mgmt, "ring1_addr": n.Cluster,
		})
	}
	return out, nil
}

// joinInfo returns the nodes' addresses and certificate fingerprints, which joinWithPassword takes.
func (h *Membership) joinInfo(ctx context.Context, c *rest.Call) (any, error) {
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	preferred := cmp.Or(c.Args["node"], st.Local)
	if !slices.ContainsFunc(st.Nodes, func(n api.NodeStatus) bool { return n.Name == preferred }) {
		return nil, rest.InvalidParam("node", "no such cluster node '%s'", preferred)
	}
	nodes := []rest.Object{}
	for _, n := range st.Nodes {
		sum, _ := hex.DecodeString(n.Certificate) // empty until the node has published it
		nodes = append(nodes, rest.Object{
			"name": n.Name, "nodeid": n.ID, "quorum_votes": n.Votes, "pve_addr": n.Mgmt,
			"pve_fp": render.Fingerprint(sum), "ring0_addr": n.Mgmt, "ring1_addr": n.Cluster,
		})
	}
	text, err := rest.Marshal(nodes)
	return rest.Object{
		"nodelist": nodes, "preferred_node": preferred, "config_digest": pveconf.Digest(text),
		"totem": rest.Object{"cluster_name": st.Name, "config_version": strconv.Itoa(membershipVersion(st))},
	}, err
}

func (h *Membership) clusterRemove(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.cluster.Remove(ctx, c.Args["node"])
}

func (h *Membership) clusterKey(ctx context.Context, c *rest.Call) (any, error) {
	valid := time.Duration(c.Args.Int("valid", int64(defaultKeyValid/time.Second))) * time.Second
	return h.cluster.Key(ctx, valid)
}

func (h *Membership) clusterJoin(ctx context.Context, c *rest.Call) (any, error) {
	if c.Args.Bool("witness") {
		return nil, h.cluster.JoinAsWitness(ctx, c.Args["key"], c.Args["nodename"])
	}
	return nil, h.cluster.Join(ctx, c.Args["key"], c.Args["nodename"])
}

// nextID returns a string although the schema says integer, because Proxmox VE does and clients rely on it.
func (h *Membership) nextID(ctx context.Context, c *rest.Call) (any, error) {
	if !c.Args.Has("vmid") {
		id, err := h.guests.NextID(ctx)
		return id.String(), err
	}
	id := c.Args.VMID()
	if _, err := h.guests.Owner(ctx, id); err == nil || errors.As(err, new(model.OrphanedError)) {
		return nil, rest.InvalidParam("vmid", "VM %d already exists", id)
	}
	return id.String(), nil
}
