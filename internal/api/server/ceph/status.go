package ceph

import (
	"context"
	"encoding/json"
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/ceph"
)

// cephAnswers are the routes that only tell, in Proxmox VE's form or, where that is Ceph's, in Ceph's.
func (h *Handler) cephAnswers(at string) []rest.Route {
	ask := func(question ...string) rest.Handler {
		return func(ctx context.Context, _ *rest.Call) (any, error) { return h.cluster.AskCeph(ctx, question...) }
	}
	return []rest.Route{
		rest.Handle("GET /cluster/ceph/status", ask("status")),
		rest.OnNode("GET "+at+"status", ask("status")),
		rest.Handle("GET /sauh/ceph/health", ask("health", "detail")),
		rest.Handle("GET /sauh/ceph/tree", ask("osd", "tree")),
		rest.Handle("GET /sauh/ceph/pools", ask("osd", "pool", "ls", "detail")),
		rest.Handle("GET /sauh/ceph/where", func(ctx context.Context, c *rest.Call) (any, error) {
			return rest.OrEmpty(h.cluster.CephSpread(ctx, c.Args["volume"]))
		}, rest.Required(rest.Text("volume"))),
		rest.OnNode("GET "+at+"cfg/raw", func(ctx context.Context, _ *rest.Call) (any, error) {
			return h.cluster.CephConf(ctx)
		}),
		rest.OnNode("GET "+at+"osd", h.cephOSDs),
		rest.OnNode("GET "+at+"mon", h.cephMons),
		rest.OnNode("GET "+at+"mgr", h.cephMgrs),
		rest.OnNode("GET "+at+"pool", h.cephPools),
	}
}

// askCeph reads the answer to a question.
func askCeph[T any](ctx context.Context, cluster api.Ceph, question ...string) (answer T, err error) {
	text, err := cluster.AskCeph(ctx, question...)
	if err == nil {
		err = json.Unmarshal(text, &answer)
	}
	return answer, err
}

// cephOSDs is the tree of places.
func (h *Handler) cephOSDs(ctx context.Context, _ *rest.Call) (any, error) {
	text, err := h.cluster.AskCeph(ctx, "osd", "tree")
	if err != nil {
		return nil, err
	}
	tree, err := ceph.ParseTree(text)
	if err != nil {
		return nil, err
	}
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
				o["status"], o["in"], o["host"], o["crush_weight"], o["reweight"] = p.Status, rest.Bit(p.Reweight > 0), host, p.Weight, p.Reweight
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
	q, err := askCeph[struct {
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
	m, err := askCeph[struct {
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

func (h *Handler) cephPools(ctx context.Context, _ *rest.Call) (any, error) {
	pools, err := askCeph[[]struct {
		ID      int    `json:"pool_id"`
		Name    string `json:"pool_name"`
		Size    int
		MinSize int             `json:"min_size"`
		PGs     int             `json:"pg_num"`
		Scale   string          `json:"pg_autoscale_mode"`
		Uses    json.RawMessage `json:"application_metadata"`
	}](ctx, h.cluster, "osd", "pool", "ls", "detail")
	if err != nil {
		return nil, err
	}
	df, err := askCeph[struct {
		Pools []struct {
			ID    int
			Stats struct {
				Used    int64   `json:"bytes_used"`
				Percent float64 `json:"percent_used"`
			}
		}
	}](ctx, h.cluster, "df")
	out := []rest.Object{}
	for _, p := range pools {
		o := rest.Object{
			"pool": p.ID, "pool_name": p.Name, "size": p.Size, "min_size": p.MinSize, "pg_num": p.PGs, "pg_autoscale_mode": p.Scale, "type": "replicated",
			"application_metadata": p.Uses, "bytes_used": 0, "percent_used": 0,
		}
		for _, d := range df.Pools {
			if d.ID == p.ID {
				o["bytes_used"], o["percent_used"] = d.Stats.Used, d.Stats.Percent
			}
		}
		out = append(out, o)
	}
	return out, err
}
