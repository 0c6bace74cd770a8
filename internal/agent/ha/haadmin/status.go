package haadmin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/ha/verdict"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
)

// StatusDeps are the dependencies of [Status].
type StatusDeps struct {
	ManagerView
	Cache      *storecache.Cache
	Roster     state.Roster
	Liveness   nodeObserver
	Quorate    func() bool
	Heartbeats *fencing.Heartbeats
	Configured *ResourceService
	Verdicts   *verdict.Service
	// Methods returns a node's fence methods.
	Methods func(node string) ([]api.HAFenceMethod, error)
}

// Status reports the HA state of guests and nodes. With ResourceService it implements api.HA.
type Status struct{ StatusDeps }

// NewStatus returns a new [Status]. It starts nothing.
func NewStatus(d StatusDeps) *Status {
	return &Status{StatusDeps: d}
}

// HAStatus implements api.HA. It works without quorum, and with unreadable files.
func (h *Status) HAStatus(ctx context.Context) (api.HAStatus, error) {
	snap, view := h.Cache.Snapshot(), h.View()
	manager, _ := storecache.Get[model.Manager](snap, model.ManagerKey) // omitted if unreadable
	out := api.HAStatus{
		Alarms: []api.HAAlarm{}, Services: []api.HAResource{}, Local: h.Node, Manager: manager.Value.Node,
		Quorate: h.Quorate(), Problems: problems(snap),
	}
	if out.Disarm = string(view.Mode.At(view.Unix)); out.Disarm != "" {
		out.Until = view.Mode.Until
	}
	for _, d := range view.Rules.Dropped() {
		out.Problems = append(out.Problems, doctor.Issue{
			Code: doctor.RuleIdle, Text: fmt.Sprintf("rule %s has no effect: %s", d.Rule, d.Reason),
		})
	}
	out.Problems = append(out.Problems, h.Heartbeats.Problems(h.Liveness.Online)...)
	out.Failovers = failoversIn(snap)
	if !out.Quorate {
		out.Voters = h.voters()
	}
	p := h.assess(view)
	for _, n := range h.Roster.Hosts() {
		out.Nodes = append(out.Nodes, h.nodeStatus(p, view, n))
	}
	services, err := h.Configured.HAResources(ctx)
	if err != nil {
		return out, nil //nolint:nilerr // Problems reports it, and the tolerance needs the resources
	}
	owners := ownersIn(snap)
	// A verdict says whether and where HA would recover a resource if its node failed.
	verdicts := map[string]*api.HAProtection{}
	if view.Quorate {
		for _, v := range h.Verdicts.Of(view) {
			verdicts[v.SID] = &v
		}
	}
	for _, s := range services {
		s.Protection = verdicts[s.SID]
		out.Services = append(out.Services, withStayReason(p, h.serviceStatus(snap, owners, s)))
	}
	out.Tolerance = h.Verdicts.Tolerance(view)
	return out, nil
}

// HACheck implements api.HA.
func (h *Status) HACheck(ctx context.Context, fresh bool) (api.HACheck, error) {
	return h.Verdicts.HACheck(ctx, fresh)
}

// HANodeStates implements api.HA.
func (h *Status) HANodeStates(context.Context) ([]api.HANodeStatus, error) {
	var out []api.HANodeStatus
	snap := h.Cache.Snapshot()
	for _, n := range h.Roster.Hosts() {
		s := nodeState(h.Liveness, n.Name)
		if r, err := storecache.Get[ha.NodeRequest](snap, model.HARequestPrefix+n.Name); err == nil &&
			r.Value.Maintenance {
			s.Mode = "maintenance"
		}
		out = append(out, s)
	}
	return out, nil
}

// voters reports for each voting node whether it is online.
func (h *Status) voters() map[string]bool {
	out := map[string]bool{}
	for _, n := range h.Roster.Nodes() {
		if n.Votes > 0 {
			out[n.Name] = n.Name == h.Node || h.Liveness.Online(n.Name)
		}
	}
	return out
}

// problems lists the HA configuration files that cannot be parsed.
func problems(s storecache.Snapshot) []doctor.Issue {
	var out []doctor.Issue
	report := func(err error) {
		if err != nil {
			text := strings.TrimPrefix(err.Error(), model.ConfigPrefix) +
				": the previous version remains in effect; fix the file"
			out = append(out, doctor.Issue{Code: doctor.ConfigUnreadable, Text: text})
		}
	}
	_, err := storecache.Decode(s, state.HAResourcesKey, pveconf.ParseHAResources)
	report(err)
	_, err = storecache.Decode(s, state.HARulesKey, pveconf.ParseHARules)
	report(err)
	_, err = storecache.Decode(s, state.HAGroupsKey, pveconf.ParseHAGroups)
	report(err)
	_, err = state.PolicyIn(s)
	report(err)
	_, err = storecache.Decode(s, state.StorageCfgKey, pveconf.ParseStorages)
	report(err)
	_, err = storecache.Decode(s, state.FenceCfgKey, pveconf.ParseFence)
	report(err)
	return out
}

// ownersIn maps each guest's resource ID to its node.
func ownersIn(s storecache.Snapshot) map[string]string {
	out := map[string]string{}
	for kv := range s.All(model.ConfigPrefix + "nodes/") {
		if node, id, ok := state.GuestAt(s, kv.Key); ok {
			out[model.KindOfKey(kv.Key).SID(id)] = node
		}
	}
	return out
}

func (h *Status) nodeStatus(p ha.Assessment, view ha.View, n model.Node) api.HANodeStatus {
	s := nodeState(h.Liveness, n.Name)
	s.Rack, s.Site, s.MustJoin = n.Rack, n.Site, n.Lost
	np := p.Node(n.Name)
	i := slices.IndexFunc(view.Members, func(m ha.Member) bool { return m.Name == n.Name })
	if i >= 0 {
		m := view.Members[i]
		s.Mode, s.Lost = string(np.Shutdown), describeFaults(m.Health)
		if m.Request.Maintenance {
			s.Mode = "maintenance"
		}
		if s.Disarm = string(m.Request.DisarmAt(view.Unix)); s.Disarm != "" {
			s.Until = m.Request.Until
		}
		if view.Policy.PlacementMode == place.Dynamic && s.State == "online" {
			s.Load = &api.HALoad{
				Measured: m.Load != ha.Load{}, CPU: m.Load.CPU, CPUs: m.CPUs, MemoryMiB: m.Load.MemoryMiB,
				MaxMemoryMiB: m.MemoryMiB,
			}
		}
	}
	if np.Quarantined {
		s.Quarantine = "the node was repeatedly unresponsive recently; guests are placed on it only if no other node " +
			"is eligible"
	}
	s.Fencing, _ = h.Methods(n.Name) // Problems reports an unreadable ha/fence.cfg
	return s
}

func describeFaults(h ha.NodeHealth) string {
	var parts []string
	for _, name := range h.Lost {
		parts = append(parts, "storage "+name)
	}
	if h.NetworkDown != "" {
		parts = append(parts, "guest network "+h.NetworkDown)
	}
	return strings.Join(parts, ", ")
}

// serviceStatus adds the current status and node to a resource.
func (h *Status) serviceStatus(s storecache.Snapshot, owners map[string]string, r api.HAResource) api.HAResource {
	if rec, err := storecache.Get[ha.Status](s, model.HAStatusPrefix+r.SID); err == nil && rec.Revision != 0 {
		r.Status, r.Reason, r.Target = string(rec.Value.State), rec.Value.Reason, rec.Value.Target
		if r.Reason == "" {
			r.Reason = rec.Value.Hold
		}
	}
	r.Node = owners[r.SID]
	if r.Status == "" && r.Node == "" {
		r.Reason = "the guest does not exist"
	}
	if owner, _ := storecache.Get[model.Node](s, model.NodePrefix+r.Node); owner.Value.Lost && r.Reason == "" {
		r.Reason = fmt.Sprintf(
			"node %s must join the cluster again; if it will not return, run 'sauh cluster remove %[1]s --force'",
			r.Node,
		)
	}
	return r
}

// withStayReason adds to r the reason why a running guest cannot leave a node that is being evacuated.
func withStayReason(p ha.Assessment, r api.HAResource) api.HAResource {
	id, err := pveconf.ParseSID(r.SID)
	leaving := p.Node(r.Node).Leaving
	if err != nil || leaving == "" || r.Status != string(ha.StatusStarted) {
		return r
	}
	if why := p.WhyNotMovable(id); why != "" {
		r.Reason = leaving + ", but the guest cannot leave: " + why
	}
	return r
}

// nodeObserver also knows when a node itself was last seen, regardless of later writes to its record by others.
type nodeObserver interface {
	guest.Observer
	fencing.Liveness
	LastSeen(node string) (at time.Duration, ok bool)
}

func nodeState(l nodeObserver, node string) api.HANodeStatus {
	v, sinceRenewal := l.Verdict(node)
	if at, ok := l.Renewed(node); ok {
		sinceRenewal = sys.BootTime() - at
	}
	s := api.HANodeStatus{Node: node, State: "online", Epoch: v.Live.Epoch, SilenceMS: sinceRenewal.Milliseconds()}
	switch {
	case v.Live.Fenced:
		s.State = "fenced"
	case v.Live.CleanShutdown:
		s.State = "left"
	case !l.Online(node):
		s.State = "suspect"
	}
	_, seen := l.LastSeen(node)
	s.Unseen = !seen && s.State != "online"
	return s
}

// checkPlanNodes validates the nodes that a plan assumes to be down, and returns them sorted and without duplicates.
func (h *Status) checkPlanNodes(nodes []string) ([]string, error) {
	if len(nodes) == 0 {
		return nil, model.Invalidf("nodes", "specify the nodes that are assumed to fail, such as n2,n3")
	}
	for _, n := range nodes {
		if _, err := h.Roster.Node(n); err != nil {
			return nil, err
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(nodes))), nil
}

// HAMaintenancePlan implements api.HA.
func (h *Status) HAMaintenancePlan(_ context.Context, nodes []string) (api.HAPlan, error) {
	nodes, err := h.checkPlanNodes(nodes)
	if err != nil {
		return api.HAPlan{}, err
	}
	out := h.emptyPlan(nodes)
	for _, d := range ha.PlanMaintenance(h.Node, h.Params, h.View(), nodes) {
		pl := api.HAPlacement{SID: d.SID, From: d.From, To: d.To, Reason: d.Reason, Restart: d.Restart}
		if d.Managed {
			out.Moves = append(out.Moves, pl)
		} else {
			out.Unmanaged = append(out.Unmanaged, pl)
		}
	}
	return out, nil
}

// HAWhatIf implements api.HA.
func (h *Status) HAWhatIf(_ context.Context, nodes []string) (api.HAPlan, error) {
	nodes, err := h.checkPlanNodes(nodes)
	if err != nil {
		return api.HAPlan{}, err
	}
	view := h.View()
	out := h.emptyPlan(nodes)
	for _, f := range h.Verdicts.Forecast(view, nodes...) {
		if f.Wanted && f.Nodes != nil {
			out.Moves = append(out.Moves, verdict.Placement(f))
		} else {
			out.Down = append(out.Down, verdict.Placement(f))
		}
	}
	if !out.Quorate {
		out.Frozen = frozenOnQuorumLoss(view, nodes)
	}
	return out, nil
}

func (h *Status) emptyPlan(nodes []string) api.HAPlan {
	quorate := h.Verdicts.SpareVotes(nodes...) >= 0
	return api.HAPlan{Lost: nodes, Moves: []api.HAPlacement{}, Down: []api.HAPlacement{}, Quorate: quorate}
}

// frozenOnQuorumLoss lists the running guests on the surviving nodes that each node's guard (its self-fencing daemon)
// would freeze if the lost nodes cost the cluster its quorum.
func frozenOnQuorumLoss(v ha.View, lost []string) (out []api.HAPlacement) {
	for _, g := range v.Guests {
		st := v.Statuses[g.VMID].State
		runs := st == ha.StatusStarted || st == ha.StatusMigrate
		if runs && v.Protected[g.VMID].Node == g.Node && !slices.Contains(lost, g.Node) {
			why := g.Node + " would lose quorum, so its guard would freeze the guest or reset the node"
			out = append(out, api.HAPlacement{SID: g.SID(), From: g.Node, Reason: why})
		}
	}
	return out
}

// HAExplain implements api.HA.
func (h *Status) HAExplain(ctx context.Context, sid string) (api.HAExplanation, error) {
	all, err := h.Configured.HAResources(ctx)
	if err != nil {
		return api.HAExplanation{}, err
	}
	i, err := pveconf.MatchSID(sid, all, func(r api.HAResource) string { return r.SID })
	if err != nil {
		return api.HAExplanation{}, err
	}
	sid = all[i].SID
	id, _ := pveconf.ParseSID(sid) // cannot fail: sid is that of an existing resource
	snap, view := h.Cache.Snapshot(), h.View()
	p, st := h.assess(view), view.Statuses[id].Status
	out := api.HAExplanation{
		HAResource: withStayReason(p, h.serviceStatus(snap, ownersIn(snap), all[i])),
		Since:      st.Since, Hold: st.Hold, Failures: st.Failures, Tried: st.Tried,
		MoveFailures: st.MoveFailures, Away: st.Home, Command: commandOf(snap, sid), Rules: rulesAbout(snap, sid),
		Nodes: []api.HAVerdict{}, Log: []api.HADecision{},
	}
	protection, verdicts, exists := h.Verdicts.OfGuest(view, id)
	if exists && view.Quorate {
		out.Protection, out.Protected = &protection, protection.Verdict == api.HAProtected
	}
	for _, v := range verdicts {
		out.Nodes = append(out.Nodes, api.HAVerdict{Node: v.Node, OK: v.OK, Chosen: v.Chosen, Reason: v.Reason})
	}
	for _, d := range st.Log {
		out.Log = append(out.Log, api.HADecision{
			Unix: d.Unix, By: d.By, State: string(d.State), Node: d.Node, Target: d.Target, Reason: d.Reason,
		})
	}
	return out, nil
}

// rulesAbout describes the enabled rules that name a resource.
func rulesAbout(s storecache.Snapshot, sid string) []string {
	all, err := state.Effective(s, state.HARulesKey, pveconf.ParseHARules)
	if err != nil {
		return nil
	}
	var out []string
	for _, r := range all.Value {
		if slices.Contains(r.Resources, sid) && !r.Disabled {
			out = append(out, describeRule(r))
		}
	}
	return out
}

func describeRule(r pveconf.HARule) string {
	must := "should"
	if r.Strict {
		must = "must"
	}
	if r.Type == pveconf.NodeAffinity {
		var names []string
		for _, n := range r.Nodes {
			name := n.Name
			if n.Priority > 0 {
				name += fmt.Sprintf(" (priority %d)", n.Priority)
			}
			names = append(names, name)
		}
		return fmt.Sprintf("%s: %s %s run on %s", r.ID, strings.Join(r.Resources, ", "), must,
			strings.Join(names, ", "))
	}
	how := "share a " + string(r.Domain)
	if r.Affinity == pveconf.Negative {
		how = "not " + how
	}
	weight := ""
	if !r.Strict {
		weight = fmt.Sprintf(" (weight %d)", r.Weight)
	}
	return fmt.Sprintf("%s: %s %s %s%s", r.ID, strings.Join(r.Resources, ", "), must, how, weight)
}
