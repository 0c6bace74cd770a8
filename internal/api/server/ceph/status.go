package ceph

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/ceph"
)

// statusRoutes are the read-only routes. They use Proxmox VE's format, which for some is Ceph's own.
func (h *Handler) statusRoutes(at string) []rest.Route {
	query := func(command ...string) rest.Handler {
		return func(ctx context.Context, _ *rest.Call) (any, error) { return h.cluster.QueryCeph(ctx, command...) }
	}
	return []rest.Route{
		rest.Handle("GET /cluster/ceph/status", query("status")),
		rest.Handle("GET /cluster/ceph", rest.Index("/cluster/ceph")),
		rest.Handle("GET /cluster/ceph/metadata", h.clusterMetadata, rest.OneOf("scope", "all", "versions")),
		rest.OnNode("GET "+at+"status", h.nodeStatus, rest.Flag("local")),
		rest.Handle("GET /sauh/ceph/health", query("health", "detail")),
		rest.Handle("GET /sauh/ceph/tree", query("osd", "tree")),
		rest.Handle("GET /sauh/ceph/pools", query("osd", "pool", "ls", "detail")),
		rest.Handle("GET /sauh/ceph/where", func(ctx context.Context, c *rest.Call) (any, error) {
			return rest.OrEmpty(h.cluster.CephDistribution(ctx, c.Args["volume"]))
		}, rest.Required(rest.Text("volume"))),
		rest.OnNode("GET "+at+"cfg/raw", func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.cluster.CephConf(ctx)
		}),
		rest.OnNode("GET "+at+"osd", h.cephOSDs),
		rest.OnNode("GET "+at+"mon", h.cephMons),
		rest.OnNode("GET "+at+"mgr", h.cephMgrs),
		rest.OnNode("GET "+at+"pool", h.cephPools),
		rest.OnNode("GET "+at+"pool/{name}/status", h.poolStatus, rest.Flag("verbose")),
		rest.OnNode("GET "+at+"osd/{osdid}/metadata", h.osdMetadata, rest.Count("osdid")),
		rest.OnNode("GET "+at+"rules", h.rules),
		rest.OnNode("GET "+at+"crush", func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.cluster.CephCrushMap(ctx)
		}),
		rest.OnNode("GET "+at+"cfg/db", h.configDatabase),
		rest.OnNode("GET "+at+"fs", h.fileSystems),
		rest.OnNode("GET "+at+"mds", h.metadataServers),
	}
}

// nodeStatus returns Ceph's status report or, with "local", what the node knows without asking Ceph.
func (h *Handler) nodeStatus(ctx context.Context, c *rest.Call) (any, error) {
	if c.Args.Bool("local") {
		return h.node.CephState(ctx)
	}
	return h.cluster.QueryCeph(ctx, "status")
}

func (h *Handler) configDatabase(ctx context.Context, _ *rest.Call) (any, error) {
	options, err := queryCeph[[]struct {
		Section, Name, Value, Level, Mask string
		Runtime                           bool `json:"can_update_at_runtime"`
	}](ctx, h.cluster, "config", "dump")
	out := []rest.Object{}
	for _, o := range options {
		out = append(out, rest.Object{
			"section": o.Section, "name": o.Name, "value": o.Value, "level": o.Level, "mask": o.Mask,
			"can_update_at_runtime": rest.Bit(o.Runtime),
		})
	}
	return out, err
}

// usageTimeout bounds the wait for OSD usage. The manager reports it, and the tree must be readable without one.
const usageTimeout = 4 * time.Second

// osdUsage returns the usage fields of each OSD by ID, or nothing if no manager responds.
func (h *Handler) osdUsage(ctx context.Context) map[int]rest.Object {
	ctx, cancel := context.WithTimeout(ctx, usageTimeout)
	defer cancel()
	df, err := queryCeph[struct {
		Nodes []struct {
			ID, PGs     int
			Class       string `json:"device_class"`
			KiB         int64  `json:"kb"`
			UsedKiB     int64  `json:"kb_used"`
			Utilization float64
		}
	}](ctx, h.cluster, "osd", "df")
	if err != nil {
		return nil
	}
	usage := map[int]rest.Object{}
	for _, n := range df.Nodes {
		usage[n.ID] = rest.Object{
			"total_space": n.KiB * 1024, "bytes_used": n.UsedKiB * 1024, "percent_used": n.Utilization, "pgs": n.PGs,
			"device_class": n.Class,
		}
	}
	return usage
}

// queryCeph runs a query and decodes its output.
func queryCeph[T any](ctx context.Context, cluster api.Ceph, command ...string) (output T, err error) {
	text, err := cluster.QueryCeph(ctx, command...)
	if err == nil {
		err = json.Unmarshal(text, &output)
	}
	return output, err
}

// cephOSDs returns the CRUSH tree.
func (h *Handler) cephOSDs(ctx context.Context, _ *rest.Call) (any, error) {
	text, err := h.cluster.QueryCeph(ctx, "osd", "tree")
	if err != nil {
		return nil, err
	}
	tree, err := ceph.ParseTree(text)
	if err != nil {
		return nil, err
	}
	usage := h.osdUsage(ctx)
	var below func(ids []int, host string) []rest.Object
	below = func(ids []int, host string) []rest.Object {
		out := []rest.Object{}
		for _, p := range tree {
			if !slices.Contains(ids, p.ID) {
				continue
			}
			o := rest.Object{
				"id": strconv.Itoa(p.ID), "name": p.Name, "type": p.Type,
				"leaf": rest.Bit(p.Type == "osd"),
			}
			if p.Type == "osd" {
				o["status"], o["in"], o["host"], o["crush_weight"], o["reweight"] = p.Status, rest.Bit(p.Reweight > 0),
					host, p.Weight, p.Reweight
				maps.Copy(o, usage[p.ID])
			} else {
				at := host
				if p.Type == "host" {
					at = p.Name
				}
				o["children"] = below(p.Children, at)
			}
			out = append(out, o)
		}
		return out
	}
	var roots []int
	for _, p := range tree {
		if p.Type == "root" {
			roots = append(roots, p.ID)
		}
	}
	return rest.Object{"root": rest.Object{"leaf": 0, "children": below(roots, "")}}, nil
}

func (h *Handler) cephMons(ctx context.Context, _ *rest.Call) (any, error) {
	q, err := queryCeph[struct {
		Names  []string `json:"quorum_names"`
		Monmap struct {
			Mons []struct {
				Name, Addr string
				Rank       int
			}
		}
	}](ctx, h.cluster, "quorum_status")
	out := []rest.Object{}
	for _, m := range q.Monmap.Mons {
		in := slices.Contains(q.Names, m.Name)
		state := "unknown"
		if in {
			state = "running"
		}
		out = append(out, rest.Object{
			"name": m.Name, "host": m.Name, "addr": m.Addr, "rank": m.Rank,
			"quorum": rest.Bit(in), "state": state,
		})
	}
	return out, err
}

func (h *Handler) cephMgrs(ctx context.Context, _ *rest.Call) (any, error) {
	m, err := queryCeph[struct {
		Active   string `json:"active_name"`
		Standbys []struct{ Name string }
	}](ctx, h.cluster, "mgr", "dump")
	out := []rest.Object{}
	if m.Active != "" {
		out = append(out, rest.Object{"name": m.Active, "host": m.Active, "state": "active"})
	}
	for _, b := range m.Standbys {
		out = append(out, rest.Object{"name": b.Name, "host": b.Name, "state": "standby"})
	}
	return out, err
}
