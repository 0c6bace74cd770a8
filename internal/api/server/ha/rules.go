package ha

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Rules serves HA rules, and legacy HA groups for reading.
type Rules struct {
	rules api.HARules
}

// NewRules returns a handler that uses the given dependencies.
func NewRules(rules api.HARules) *Rules {
	return &Rules{rules: rules}
}

// Routes returns the routes that h serves.
func (h *Rules) Routes() []rest.Route {
	kinds := rest.OneOf("type", "node-affinity", "resource-affinity")
	keys := []rest.Param{
		rest.OneOf("affinity", "positive", "negative"), rest.Text("comment"), rest.Flag("disable"), rest.Text("nodes"),
		rest.Flag("strict"),
		rest.OneOf("domain", "node", "rack", "site"), rest.Integer("weight", 1, 1000),
	}
	return []rest.Route{
		rest.Handle("GET /cluster/ha/rules", h.ruleList, kinds, rest.Text("resource")),
		rest.Handle("POST /cluster/ha/rules", h.ruleAdd,
			append([]rest.Param{
				rest.Required(rest.Text("rule")), rest.Required(kinds),
				rest.Required(rest.Text("resources")),
			}, keys...)...),
		rest.Handle("GET /cluster/ha/rules/{rule}", h.ruleGet),
		rest.Handle("PUT /cluster/ha/rules/{rule}", h.ruleSet,
			append([]rest.Param{
				rest.NoSchema(kinds), rest.Text("resources"), rest.Text("delete"),
				rest.Text("digest"),
			}, keys...)...),
		rest.Handle("DELETE /cluster/ha/rules/{rule}", h.ruleRemove),
		rest.Handle("GET /cluster/ha/groups", h.groupList),
		rest.Handle("POST /cluster/ha/groups", h.groupRefused,
			groupParams("group", "comment", "nodes", "nofailback", "restricted", "type")...),
		rest.Handle("GET /cluster/ha/groups/{group}", h.groupGet),
		rest.Handle("PUT /cluster/ha/groups/{group}", h.groupRefused,
			groupParams("comment", "nodes", "nofailback", "restricted", "delete", "digest")...),
		rest.Handle("DELETE /cluster/ha/groups/{group}", h.groupRefused),
	}
}

func groupParams(names ...string) []rest.Param {
	var out []rest.Param
	for _, n := range names {
		out = append(out, rest.Text(n))
	}
	return out
}

func ruleKeys() []string {
	return []string{"affinity", "comment", "disable", "nodes", "strict", "domain", "weight", "resources"}
}

// ruleRow returns a rule. It always includes strict, because the default differs between the two types.
func ruleRow(all api.Sections, i int) rest.Object {
	r := all.List[i]
	o := rest.SectionObject(r.Values, "strict", "disable", "weight")
	o["rule"], o["type"], o["order"], o["digest"] = r.ID, r.Type, i+1, all.Digest
	if why := all.Dropped[r.ID]; why != "" {
		o["errors"] = rest.Object{"resources": why}
	}
	if _, ok := o["strict"]; !ok {
		o["strict"] = rest.Bit(r.Type == "resource-affinity")
	}
	for _, list := range []string{"resources", "nodes"} {
		if v, ok := r.Values[list]; ok {
			o[list] = rest.JoinList(pveconf.SplitList(v))
		}
	}
	return o
}

func (h *Rules) ruleList(ctx context.Context, c *rest.Call) (any, error) {
	all, err := h.rules.Rules(ctx)
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for i, r := range all.List {
		matchesResource := !c.Args.Has("resource") ||
			slices.Contains(pveconf.SplitList(r.Values["resources"]), c.Args["resource"])
		if matchesResource && (c.Args["type"] == "" || c.Args["type"] == r.Type) {
			out = append(out, ruleRow(all, i))
		}
	}
	return out, nil
}

func (h *Rules) ruleGet(ctx context.Context, c *rest.Call) (any, error) {
	all, err := h.rules.Rules(ctx)
	if err != nil {
		return nil, err
	}
	for i, r := range all.List {
		if r.ID == c.Args["rule"] {
			return ruleRow(all, i), nil
		}
	}
	return nil, rest.NotFoundf("no such ha rule '%s'", c.Args["rule"])
}

func (h *Rules) ruleAdd(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.rules.AddRule(ctx, api.Section{
		Type: c.Args["type"], ID: c.Args["rule"],
		Values: rest.Settings(c.Args, "rule", "type"),
	})
}

func (h *Rules) ruleSet(ctx context.Context, c *rest.Call) (any, error) {
	id := c.Args["rule"]
	if c.Args.Has("type") {
		all, err := h.rules.Rules(ctx)
		if err != nil {
			return nil, err
		}
		for _, r := range all.List {
			if r.ID == id && r.Type != c.Args["type"] {
				return nil, rest.InvalidParam("type", "types does not match: '%s' is a %s rule", id, r.Type)
			}
		}
	}
	e, err := rest.ParseEdit(c.Args, ruleKeys(), "rule", "type")
	if err != nil {
		return nil, err
	}
	return nil, h.rules.SetRule(ctx, id, e)
}

func (h *Rules) ruleRemove(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.rules.RemoveRule(ctx, c.Args["rule"])
}

func groupRow(g api.Section, digest string) rest.Object {
	o := rest.SectionObject(g.Values, "restricted", "nofailback")
	o["group"], o["type"], o["digest"] = g.ID, "group", digest
	return o
}

func (h *Rules) groupList(ctx context.Context, _ *rest.Call) (any, error) {
	all, err := h.rules.Groups(ctx)
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, g := range all.List {
		out = append(out, groupRow(g, all.Digest))
	}
	return out, nil
}

func (h *Rules) groupGet(ctx context.Context, c *rest.Call) (any, error) {
	all, err := h.rules.Groups(ctx)
	if err != nil {
		return nil, err
	}
	for _, g := range all.List {
		if g.ID == c.Args["group"] {
			return groupRow(g, all.Digest), nil
		}
	}
	return nil, rest.NotFoundf("no such ha group '%s'", c.Args["group"])
}

func (h *Rules) groupRefused(context.Context, *rest.Call) (any, error) {
	return nil, groupsAreRules("group")
}
