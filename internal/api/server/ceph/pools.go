package ceph

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
)

// pool is an entry of `ceph osd pool ls detail`.
type pool struct {
	ID           int    `json:"pool_id"`
	Name         string `json:"pool_name"`
	Type         int
	Size         int
	MinSize      int                        `json:"min_size"`
	PGs          int                        `json:"pg_num"`
	PlacementPGs int                        `json:"pg_placement_num"`
	Autoscale    string                     `json:"pg_autoscale_mode"`
	Rule         int                        `json:"crush_rule"`
	Flags        string                     `json:"flags_names"`
	FastRead     bool                       `json:"fast_read"`
	GMTHitSet    bool                       `json:"use_gmt_hitset"`
	Applications map[string]json.RawMessage `json:"application_metadata"`
	Options      map[string]any
}

// erasureCoded is Ceph's number for that type of pool.
const erasureCoded = 3

type rule struct {
	ID   int    `json:"rule_id"`
	Name string `json:"rule_name"`
}

// pools returns all pools, and the names of the CRUSH rules by ID.
func (h *Handler) pools(ctx context.Context) ([]pool, map[int]string, error) {
	pools, err := queryCeph[[]pool](ctx, h.cluster, "osd", "pool", "ls", "detail")
	if err != nil {
		return nil, nil, err
	}
	rules, err := queryCeph[[]rule](ctx, h.cluster, "osd", "crush", "rule", "dump")
	names := map[int]string{}
	for _, r := range rules {
		names[r.ID] = r.Name
	}
	return pools, names, err
}

// poolUsage returns the statistics of `ceph df` by pool ID.
func (h *Handler) poolUsage(ctx context.Context) (map[int]map[string]json.Number, error) {
	df, err := queryCeph[struct {
		Pools []struct {
			ID    int
			Stats map[string]json.Number
		}
	}](ctx, h.cluster, "df")
	usage := map[int]map[string]json.Number{}
	for _, p := range df.Pools {
		usage[p.ID] = withoutInvalidSizes(p.Stats)
	}
	return usage, err
}

// withoutInvalidSizes omits the sizes that Ceph computes as negative for a moment after an OSD has restarted. It prints
// max_avail as unsigned, so that one exceeds an int64.
func withoutInvalidSizes(stats map[string]json.Number) map[string]json.Number {
	for _, key := range []string{"stored", "max_avail"} {
		if size, err := stats[key].Int64(); err != nil || size < 0 {
			delete(stats, key)
		}
	}
	return stats
}

func (h *Handler) cephPools(ctx context.Context, _ *rest.Call) (any, error) {
	pools, rules, err := h.pools(ctx)
	if err != nil {
		return nil, err
	}
	usage, err := h.poolUsage(ctx)
	out := []rest.Object{}
	for _, p := range pools {
		o := rest.Object{
			"pool": p.ID, "pool_name": p.Name, "size": p.Size, "min_size": p.MinSize, "pg_num": p.PGs,
			"pg_autoscale_mode": p.Autoscale, "type": "replicated", "application_metadata": p.Applications,
			"crush_rule": p.Rule, "crush_rule_name": rules[p.Rule], "bytes_used": 0, "percent_used": 0,
		}
		if p.Type == erasureCoded {
			o["type"] = "erasure"
		}
		for _, key := range []string{"bytes_used", "percent_used", "stored", "max_avail"} {
			if value, ok := usage[p.ID][key]; ok {
				o[key] = value
			}
		}
		out = append(out, o)
	}
	return out, err
}

func (h *Handler) poolStatus(ctx context.Context, c *rest.Call) (any, error) {
	pools, rules, err := h.pools(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(pools, func(p pool) bool { return p.Name == c.Args["name"] })
	if i < 0 {
		return nil, model.Errorf(model.ErrNotFound, "pool %s does not exist; run `sauh ceph pool list` to list pools",
			c.Args["name"])
	}
	p := pools[i]
	o := rest.Object{
		"id": p.ID, "name": p.Name, "size": p.Size, "min_size": p.MinSize, "pg_num": p.PGs, "pgp_num": p.PlacementPGs,
		"pg_autoscale_mode": p.Autoscale, "crush_rule": rules[p.Rule],
		"fast_read": rest.Bit(p.FastRead), "use_gmt_hitset": rest.Bit(p.GMTHitSet),
	}
	for flag := range strings.FieldsSeq("hashpspool nodeep-scrub nodelete nopgchange noscrub nosizechange " +
		"write_fadvise_dontneed") {
		o[flag] = rest.Bit(slices.Contains(strings.Split(p.Flags, ","), flag))
	}
	for option, key := range map[string]string{
		"pg_num_min": "pg_num_min", "target_size_bytes": "target_size", "target_size_ratio": "target_size_ratio",
	} {
		if value, ok := p.Options[option]; ok {
			o[key] = value
		}
	}
	applications := append([]string{}, slices.Sorted(maps.Keys(p.Applications))...)
	if len(applications) == 1 {
		o["application"] = applications[0]
	}
	if !c.Args.Bool("verbose") {
		return o, nil
	}
	usage, err := h.poolUsage(ctx)
	o["application_list"] = applications
	if stats, ok := usage[p.ID]; ok {
		o["statistics"] = stats
	}
	return o, err
}

func (h *Handler) rules(ctx context.Context, _ *rest.Call) (any, error) {
	rules, err := queryCeph[[]rule](ctx, h.cluster, "osd", "crush", "rule", "dump")
	out := []rest.Object{}
	for _, r := range rules {
		out = append(out, rest.Object{"name": r.Name})
	}
	return out, err
}
