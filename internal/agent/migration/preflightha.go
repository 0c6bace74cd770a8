package migration

import (
	"fmt"

	"sauh.dev/sauh/internal/agent/guest"
	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

// haRules are the HA rules that apply to one guest. The zero value has none.
type haRules struct {
	rules.Resource
	sid, source string
	failback    bool
	// running maps the resources in Apart that HA keeps running to their nodes.
	running map[string]string
}

// rulesOf reads a guest's rules. Rules that cannot be read restrict nothing: HA then makes no decisions either.
func (d *Source) rulesOf(id model.VMID) haRules {
	s := d.Mirror.Snapshot()
	resources, _ := state.Effective(s, state.HAResourcesKey, pveconf.ParseHAResources)
	states := guest.StatesOf(resources.Value)
	if _, managed := states[id]; !managed {
		return haRules{}
	}
	nodes, _ := mirror.List[model.Node](s, model.NodePrefix)
	_, set, err := new(state.RuleCache).Read(s, resources.Value, nodes)
	if err != nil || set == nil || set.Of(id.SID()) == nil {
		return haRules{}
	}
	r := haRules{
		Resource: *set.Of(id.SID()), sid: id.SID(), source: d.Node, running: map[string]string{},
		failback: resources.Value[guest.FindResource(resources.Value, id)].Failback,
	}
	for _, a := range r.Apart {
		other, err := pveconf.ParseSID(a.SID)
		if err != nil || states[other] != pveconf.HAStarted {
			continue
		}
		if f, err := d.Files.Owner(other); err == nil {
			r.running[a.SID] = f.Node
		}
	}
	return r
}

// check adds the rules that forbid the target, and warns if HA would migrate the guest back.
func (r haRules) check(t *api.MigrationTarget) {
	sayf := func(format string, args ...any) api.MigrationIssue {
		return api.MigrationIssue{Code: api.IssueHARule, Message: fmt.Sprintf(format, args...)}
	}
	if a := r.Affinity; a != nil {
		there, allowed := a.Priority[t.Node]
		here, preferred := a.Priority[r.source]
		switch {
		case a.Strict && !allowed:
			t.Blocking = append(t.Blocking, api.HABlocking{SID: r.sid, Cause: "node-affinity"})
			t.Reasons = append(t.Reasons, sayf("HA rule '%s' does not allow the guest on node %s", a.Rule, t.Node))
		case r.failback && preferred && (!allowed || there < here):
			t.Warnings = append(t.Warnings, sayf(
				"HA rule '%s' prefers node %s, so HA will migrate the guest back unless you disable failback",
				a.Rule, r.source))
		}
	}
	for _, a := range r.Apart {
		if r.running[a.SID] == t.Node {
			t.Blocking = append(t.Blocking, api.HABlocking{SID: a.SID, Cause: "resource-affinity"})
			t.Reasons = append(t.Reasons, sayf(
				"HA rule '%s' keeps the guest apart from %s, which runs on node %s", a.Rule, a.SID, t.Node))
		}
	}
}
