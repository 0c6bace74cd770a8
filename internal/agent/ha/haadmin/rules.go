package haadmin

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

// RulesDeps are the dependencies of [Rules].
type RulesDeps struct {
	Store  store.Store
	Cache  *storecache.Cache
	Roster state.Roster
	// Resources returns the HA resources.
	Resources func() ([]pveconf.HAResource, error)
	// View returns the HA manager's view, which lists the rules that have no effect.
	View func() ha.View
	// Recoverable refuses a change after which HA could not recover a guest.
	Recoverable *recoverable.Checker
}

// Rules manages ha/rules.cfg, and reads ha/groups.cfg. It implements api.HARules.
type Rules struct{ RulesDeps }

// NewRules returns a new [Rules]. It starts nothing.
func NewRules(d RulesDeps) *Rules {
	return &Rules{RulesDeps: d}
}

// Rules implements api.HARules.
func (h *Rules) Rules(context.Context) (api.Sections, error) {
	all, digest, err := state.DecodeConfig(h.Cache.Snapshot(), state.HARulesKey, pveconf.ParseHARules)
	if err != nil {
		return api.Sections{}, err
	}
	sections := make([]pveconf.Section, len(all))
	for i, r := range all {
		sections[i] = r.Section
		if text := r.Comment; text != "" {
			sections[i] = sections[i].With("comment", text) // decoded, not in its stored form
		}
	}
	out := state.APISections(sections, digest)
	for _, d := range h.View().Rules.Dropped() {
		if out.Dropped == nil {
			out.Dropped = map[string]string{}
		}
		out.Dropped[d.Rule] = d.Reason
	}
	return out, nil
}

// Groups implements api.HARules.
func (h *Rules) Groups(context.Context) (api.Sections, error) {
	all, digest, err := state.DecodeConfig(h.Cache.Snapshot(), state.HAGroupsKey, pveconf.ParseHAGroups)
	if err != nil {
		return api.Sections{}, err
	}
	sections := make([]pveconf.Section, len(all))
	for i, g := range all {
		sections[i] = g.Section
	}
	return state.APISections(sections, digest), nil
}

func noRule(id string) error { return model.Errorf(model.ErrNotFound, "no such ha rule '%s'", id) }

// AddRule implements api.HARules.
func (h *Rules) AddRule(ctx context.Context, rule api.Section) error {
	return h.editRules(ctx, "add rule "+rule.ID, "", func(f *pveconf.SectionFile) error {
		if state.FindSection(*f, "", rule.ID) >= 0 {
			return model.Errorf(model.ErrExists, "HA rule '%s' already defined; use `sauh ha rules set` to change it",
				rule.ID)
		}
		s, err := h.ruleSection(pveconf.Section{Type: rule.Type, ID: rule.ID}, api.Edit{Set: rule.Values})
		f.Sections = append(f.Sections, s)
		return err
	})
}

// SetRule implements api.HARules.
func (h *Rules) SetRule(ctx context.Context, id string, e api.Edit) error {
	return h.editRules(ctx, "update rule "+id, e.Digest, func(f *pveconf.SectionFile) (err error) {
		i := state.FindSection(*f, "", id)
		if i < 0 {
			return noRule(id)
		}
		f.Sections[i], err = h.ruleSection(f.Sections[i], e)
		return err
	})
}

// RemoveRule implements api.HARules.
func (h *Rules) RemoveRule(ctx context.Context, id string) error {
	return h.editRules(ctx, "remove rule "+id, "", func(f *pveconf.SectionFile) error {
		i := state.FindSection(*f, "", id)
		if i < 0 {
			return noRule(id)
		}
		f.Sections = slices.Delete(f.Sections, i, i+1)
		return nil
	})
}

// ruleSection returns s with the edit applied. The resources and nodes that the edit names must exist, because a typo
// would silently make the rule ineffective.
func (h *Rules) ruleSection(s pveconf.Section, e api.Edit) (pveconf.Section, error) {
	comment, commented := e.Set["comment"]
	if commented {
		e.Set = state.Without(e.Set, "comment")
	}
	if e.Set["disable"] == "0" {
		e.Set = state.Without(e.Set, "disable")
		s = s.Without("disable")
	}
	if list, named := e.Set["resources"]; named {
		e.Set = state.Without(e.Set, "resources")
		e.Set["resources"] = h.withTypes(list)
	}
	if err := state.ApplyEdit(&s, e, pveconf.HARuleFromSection); err != nil {
		return s, err
	}
	r, err := pveconf.HARuleFromSection(s)
	if err != nil {
		return s, err
	}
	if commented {
		if s, err = s.WithComment(comment); err != nil {
			return s, err
		}
	}
	if _, named := e.Set["resources"]; named {
		if err := h.checkResourcesExist(r.Resources); err != nil {
			return s, err
		}
	}
	if _, named := e.Set["nodes"]; named {
		return s, h.checkNodesExist(r.Nodes)
	}
	return s, nil
}

// withTypes prefixes each bare guest ID in a list of resources with its guest's type, as in vm:100.
func (h *Rules) withTypes(list string) string {
	words, changed := pveconf.SplitList(list), false
	for i, word := range words {
		if id, err := model.ParseVMID(word); err == nil {
			words[i], changed = state.KindIn(h.Cache.Snapshot(), id).SID(id), true
		}
	}
	if !changed {
		return list
	}
	return strings.Join(words, ",")
}

func (h *Rules) checkResourcesExist(named []string) error {
	all, err := h.Resources()
	if err != nil {
		return err
	}
	var missing []string
	for _, sid := range named {
		if !slices.ContainsFunc(all, func(r pveconf.HAResource) bool { return r.SID() == sid }) {
			missing = append(missing, sid)
		}
	}
	for _, sid := range missing {
		id, _ := pveconf.ParseSID(sid) // an invalid SID gives 0, which matches no guest
		g, err := state.Guests{Cache: h.Cache}.Owner(id)
		if err == nil && g.SID() != sid {
			return model.Invalidf("resources", "cannot use %s: %s", sid, pveconf.WrongKind(id, g.Kind()))
		}
	}
	if len(missing) > 0 {
		return model.Invalidf("resources", "cannot use unmanaged resource(s) %s: add them with `sauh ha add` first",
			strings.Join(missing, ", "))
	}
	return nil
}

func (h *Rules) checkNodesExist(named []pveconf.RuleNode) error {
	for _, n := range named {
		if _, err := h.Roster.Host(n.Name); err != nil {
			return model.Invalidf("nodes", "%s", err)
		}
	}
	return nil
}

func (h *Rules) editRules(ctx context.Context, what, digest string, change func(*pveconf.SectionFile) error) error {
	check := func(old, next []byte) error {
		if err := h.checkRules(old, next); err != nil || old == nil {
			return err
		}
		return h.Recoverable.CheckFile(state.HARulesKey, next)
	}
	return state.EditSections(ctx, h.Store, state.SectionEdit{
		What: what, Key: state.HARulesKey, Digest: digest, Change: change, Check: check,
	})
}

// checkRules refuses only new conflicts, so that those in an imported file can be fixed rule by rule.
func (h *Rules) checkRules(old, next []byte) error {
	after, err := h.conflicts(next)
	if err != nil || old == nil {
		return err
	}
	before, err := h.conflicts(old)
	if err != nil {
		return err
	}
	for _, c := range after {
		known := slices.ContainsFunc(before, func(o rules.Conflict) bool {
			return slices.Equal(o.Rules, c.Rules) && o.Reason == c.Reason
		})
		if known {
			continue
		}
		if len(c.Rules) == 1 {
			return model.Invalidf("rule", "rule %s is invalid: %s",
				c.Rules[0], strings.Replace(c.Reason, "rule "+c.Rules[0]+" ", "it ", 1))
		}
		return model.Invalidf("rule", "rules %s conflict: %s; change or remove one of them",
			strings.Join(c.Rules, " and "), c.Reason)
	}
	return nil
}

// conflicts returns the conflicts among a file's rules and those converted from groups.
func (h *Rules) conflicts(text []byte) ([]rules.Conflict, error) {
	all, err := pveconf.ParseHARules(text)
	if err != nil {
		return nil, err
	}
	s := h.Cache.Snapshot()
	groups, err := storecache.Decode(s, state.HAGroupsKey, pveconf.ParseHAGroups)
	if err != nil {
		return nil, err
	}
	if len(groups.Value) > 0 {
		resources, err := h.Resources()
		if err != nil {
			return nil, err
		}
		all, _ = pveconf.GroupsToRules(groups.Value, all, resources)
	}
	return rules.Check(all, h.ruleNodes()), nil
}

// ruleNodes returns the members with their failure domains.
func (h *Rules) ruleNodes() []rules.Node {
	var out []rules.Node
	for _, n := range h.Roster.Hosts() {
		out = append(out, rules.Node{Name: n.Name, Rack: n.Rack, Site: n.Site})
	}
	return out
}

// PurgeRules removes a deleted resource from the rules. It deletes a rule that is left with no resource, and a resource
// affinity rule that is left with one.
func (h *Rules) PurgeRules(ctx context.Context, sid string) error {
	if _, exists := h.Cache.Snapshot().Get(state.HARulesKey); !exists {
		return nil
	}
	return h.editRules(ctx, "remove "+sid+" from the rules", "", func(f *pveconf.SectionFile) error {
		var kept []pveconf.Section
		for _, s := range f.Sections {
			r, err := pveconf.HARuleFromSection(s)
			if err != nil {
				return err
			}
			rest := slices.DeleteFunc(slices.Clone(r.Resources), func(o string) bool { return o == sid })
			switch {
			case len(rest) == len(r.Resources):
				kept = append(kept, s)
			case len(rest) > 1 || len(rest) == 1 && r.Type == pveconf.NodeAffinity:
				kept = append(kept, s.With("resources", strings.Join(rest, ",")))
			}
		}
		f.Sections = kept
		return nil
	})
}

// ValidateFile refuses new conflicts, and new or changed rules with unknown resources or nodes.
func (h *Rules) ValidateFile(old, next []byte) error {
	all, err := pveconf.ParseHARules(next)
	if err != nil {
		return err
	}
	before, err := pveconf.ParseHARules(old)
	if err != nil {
		old = []byte{}
	}
	for _, r := range all {
		if slices.ContainsFunc(before, func(b pveconf.HARule) bool {
			return b.Section.ID == r.Section.ID &&
				bytes.Equal(state.SectionText(b.Section), state.SectionText(r.Section))
		}) {
			continue
		}
		if err := h.checkResourcesExist(r.Resources); err != nil {
			return err
		}
		if err := h.checkNodesExist(r.Nodes); err != nil {
			return err
		}
	}
	return h.checkRules(old, next)
}
