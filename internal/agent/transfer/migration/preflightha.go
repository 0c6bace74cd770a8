package migration

import (
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

// haRules are the HA rules that apply to one guest. The zero value has none.
type haRules struct {
	rules.Resource
	sid string
	// running maps the other resources of the rules that HA keeps running to their nodes.
	running map[string]string
	labels  map[string]rules.Node
}

// rulesOf reads a guest's HA rules. Invalid rules restrict nothing, because HA does not act on them either.
func (d *Source) rulesOf(id model.VMID) haRules {
	s := d.Cache.Snapshot()
	resources, _ := state.Effective(s, state.HAResourcesKey, pveconf.ParseHAResources)
	states := guest.StatesOf(resources.Value)
	if _, managed := states[id]; !managed {
		return haRules{}
	}
	nodes, _ := storecache.List[model.Node](s, model.NodePrefix)
	_, set, err := new(state.RuleCache).Read(s, resources.Value, nodes)
	sid := d.Files.Kind(id).SID(id)
	if err != nil || set == nil || set.Of(sid) == nil {
		return haRules{}
	}
	r := haRules{Resource: *set.Of(sid), sid: sid, running: map[string]string{}}
	r.labels = map[string]rules.Node{}
	for name, n := range nodes {
		r.labels[name] = rules.Node{Name: name, Rack: n.Value.Rack, Site: n.Value.Site}
	}
	var others []string
	for _, a := range r.Apart {
		others = append(others, a.SID)
	}
	for _, g := range r.Others {
		others = append(others, g.Resources...)
	}
	for _, sid := range others {
		other, err := pveconf.ParseSID(sid)
		if err != nil || other == id || states[other] != pveconf.HAStarted {
			continue
		}
		if f, err := d.Files.Owner(other); err == nil {
			r.running[sid] = f.Node
		}
	}
	return r
}

// revertReason calls WhyHAReverts. That examines the whole cluster, so it is skipped for a guest without rules.
func (d *Source) revertReason(id model.VMID, target string) string {
	if r := d.rulesOf(id); r.Affinity == nil && len(r.Together) == 0 || target == d.Node {
		return ""
	}
	return d.WhyHAReverts(id, target)
}

// check adds the rules that forbid the target to t. revertReason is why HA would migrate the guest away from it, or "".
func (r haRules) check(t *api.MigrationTarget, revertReason string) {
	issuef := func(format string, args ...any) api.MigrationIssue {
		return api.MigrationIssue{Code: api.IssueHARule, Message: fmt.Sprintf(format, args...)}
	}
	if a := r.Affinity; a != nil && a.Strict {
		if _, allowed := a.Priority[t.Node]; !allowed {
			revertReason = fmt.Sprintf("HA rule '%s' does not allow the guest on node %s", a.Rule, t.Node)
		}
	}
	if revertReason != "" {
		t.Blocking = append(t.Blocking, api.HABlocking{SID: r.sid, Cause: "node-affinity"})
		t.Reasons = append(t.Reasons, issuef("%s", revertReason))
	}
	for _, a := range r.Apart {
		if r.running[a.SID] == t.Node {
			t.Blocking = append(t.Blocking, api.HABlocking{SID: a.SID, Cause: "resource-affinity"})
			t.Reasons = append(t.Reasons, issuef(
				"HA rule '%s' keeps the guest apart from %s, which runs on node %s", a.Rule, a.SID, t.Node))
		}
	}
	for _, g := range r.Others {
		switch why := r.violation(g, t.Node); {
		case why == "":
		case g.Strict:
			t.Reasons = append(t.Reasons, issuef("HA rule '%s' does not allow node %s: %s", g.Rule, t.Node, why))
		default:
			t.Warnings = append(t.Warnings, issuef("HA rule '%s' prefers another node: %s", g.Rule, why))
		}
	}
}

// violation says how the guest would break a rule on racks or sites, or a soft rule, on a node, or returns "".
func (r haRules) violation(g *rules.Group, node string) string {
	domain, elsewhere := r.labels[node].Domain(g.Domain), ""
	if domain == "" {
		return fmt.Sprintf("the node has no %s label", g.Domain)
	}
	for _, sid := range g.Resources {
		at, runs := r.running[sid]
		if !runs || slices.Contains(r.Together, sid) { // those migrate with the guest
			continue
		}
		switch theirs := r.labels[at].Domain(g.Domain); {
		case theirs == domain && g.Negative:
			return fmt.Sprintf("%s runs on the same %s", sid, g.Domain)
		case theirs == domain:
			return ""
		case theirs != "" && !g.Negative:
			elsewhere = fmt.Sprintf("%s runs on another %s", sid, g.Domain)
		}
	}
	return elsewhere
}
