package api

import (
	"context"
	"encoding/json"
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/ceph"
)

// cephAnswers are the routes that only tell, in Proxmox VE's form or, where that is Ceph's, in Ceph's.
func (s *server) cephAnswers(at string) []route {
	ask := func(question ...string) handler {
		return func(ctx context.Context, _ *call) (any, error) { return s.b.Ceph.AskCeph(ctx, question...) }
	}
	return []route{
		here("GET /cluster/ceph/status", ask("status")),
		onNode("GET "+at+"status", ask("status")),
		here("GET /sauh/ceph/health", ask("health", "detail")),
		here("GET /sauh/ceph/tree", ask("osd", "tree")),
		here("GET /sauh/ceph/pools", ask("osd", "pool", "ls", "detail")),
		here("GET /sauh/ceph/where", func(ctx context.Context, c *call) (any, error) {
			return orEmpty(s.b.Ceph.CephSpread(ctx, c.args["volume"]))
		}, required(text("volume"))),
		onNode("GET "+at+"cfg/raw", func(ctx context.Context, _ *call) (any, error) { return s.b.Ceph.CephConf(ctx) }),
		onNode("GET "+at+"osd", s.cephOSDs),
		onNode("GET "+at+"mon", s.cephMons),
		onNode("GET "+at+"mgr", s.cephMgrs),
		onNode("GET "+at+"pool", s.cephPools),
	}
}

// askCeph reads the answer to a question.
func askCeph[T any](ctx context.Context, s *server, question ...string) (answer T, err error) {
	text, err := s.b.Ceph.AskCeph(ctx, question...)
	if err == nil {
		err = json.Unmarshal(text, &answer)
	}
	return answer, err
}

// cephOSDs is the tree of places.
func (s *server) cephOSDs(ctx context.Context, _ *call) (any, error) {
	text, err := s.b.Ceph.AskCeph(ctx, "osd", "tree")
	if err != nil {
		return nil, err
	}
	tree, err := ceph.ParseTree(text)
	if err != nil {
		return nil, err
	}
	var below func(ids []int, host string) []obj
	below = func(ids []int, host string) []obj {
		out := []obj{}
		for _, p := range tree {
			if !slices.Contains(ids, p.ID) {
				continue
			}
			o := obj{"id": strconv.Itoa(p.ID), "name": p.Name, "type": p.Type, "leaf": b01(p.Type == "osd")}
			if p.Type == "osd" {
				o["status"], o["in"], o["host"], o["crush_weight"], o["reweight"] = p.Status, b01(p.Reweight > 0), host, p.Weight, p.Reweight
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
	return obj{"root": obj{"leaf": 0, "children": below(roots, "")}}, nil
}

func (s *server) cephMons(ctx context.Context, _ *call) (any, error) {
	q, err := askCeph[struct {
		Names  []string `json:"quorum_names"`
		Monmap struct {
			Mons []struct {
				Name, Addr string
				Rank       int
			}
		}
	}](ctx, s, "quorum_status")
	out := []obj{}
	for _, m := range q.Monmap.Mons {
		in := slices.Contains(q.Names, m.Name)
		state := "unknown"
		if in {
			state = "running"
		}
		out = append(out, obj{"name": m.Name, "host": m.Name, "addr": m.Addr, "rank": m.Rank, "quorum": b01(in), "state": state})
	}
	return out, err
}

func (s *server) cephMgrs(ctx context.Context, _ *call) (any, error) {
	m, err := askCeph[struct {
		Active   string `json:"active_name"`
		Standbys []struct{ Name string }
	}](ctx, s, "mgr", "dump")
	out := []obj{}
	if m.Active != "" {
		out = append(out, obj{"name": m.Active, "host": m.Active, "state": "active"})
	}
	for _, b := range m.Standbys {
		out = append(out, obj{"name": b.Name, "host": b.Name, "state": "standby"})
	}
	return out, err
}

func (s *server) cephPools(ctx context.Context, _ *call) (any, error) {
	pools, err := askCeph[[]struct {
		ID      int    `json:"pool_id"`
		Name    string `json:"pool_name"`
		Size    int
		MinSize int             `json:"min_size"`
		PGs     int             `json:"pg_num"`
		Scale   string          `json:"pg_autoscale_mode"`
		Uses    json.RawMessage `json:"application_metadata"`
	}](ctx, s, "osd", "pool", "ls", "detail")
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
	}](ctx, s, "df")
	out := []obj{}
	for _, p := range pools {
		o := obj{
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
