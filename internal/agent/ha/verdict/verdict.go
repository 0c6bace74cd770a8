package verdict

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

// refreshTimeout bounds the wait for the nodes' start checks. It outlasts a storage that does not respond.
const refreshTimeout = 25 * time.Second

// Deps are the dependencies of [Service].
type Deps struct {
	Node     string
	Store    store.Store
	Cache    *storecache.Cache
	Liveness guest.Observer
	Params   ha.Params
	// View is the cluster as this node's manager sees it.
	View func() ha.View
}

// Service computes each HA resource's verdict (api.HAProtection): whether and where HA would recover it if its node
// failed. A resource that would be recovered is called protected. Service is safe for concurrent use.
type Service struct{ Deps }

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{d} }

// HACheck implements api.HA.
func (s *Service) HACheck(ctx context.Context, fresh bool) (api.HACheck, error) {
	var request int64
	if fresh {
		var err error
		if request, err = s.refresh(ctx); err != nil {
			return api.HACheck{}, err
		}
	}
	view := s.View()
	if !view.Quorate {
		return api.HACheck{}, model.Errorf(model.ErrNoQuorum, "HA recovers no guest, because node %s has no quorum or "+
			"cannot read the HA configuration; see `sauh ha status`", s.Node)
	}
	return api.HACheck{Guests: s.Of(view), Unchecked: s.unchecked(view, request)}, nil
}

// refresh makes all online nodes check every guest again, and returns the revision of that request.
func (s *Service) refresh(ctx context.Context) (int64, error) {
	changed, stop := s.Cache.Subscribe(model.HAStartablePrefix, model.HACheckKey)
	defer stop()
	err := state.EditRecord(ctx, s.Store, "check the HA resources", model.HACheckKey, func(old []byte) ([]byte, error) {
		// the value only has to change, so a parse error does not matter
		count, _ := strconv.ParseInt(string(old), 10, 64)
		return state.MustJSON(count + 1), nil
	})
	if err != nil {
		return 0, err
	}
	request, err := state.Read(ctx, s.Store, model.HACheckKey)
	if err == nil {
		err = s.Cache.Await(ctx, request.ModRevision)
	}
	if err != nil {
		return 0, state.WriteError("check the HA resources", err)
	}
	timeout, poll := time.After(refreshTimeout), time.Tick(time.Second) // no event signals that a node went offline
	for {
		awaitingNode := false
		for node, r := range state.StartChecksIn(s.Cache.Snapshot()) {
			awaitingNode = awaitingNode || r.Request < request.ModRevision && s.online(node)
		}
		if !awaitingNode {
			return request.ModRevision, nil
		}
		select {
		case <-changed:
		case <-poll:
		case <-timeout:
			return request.ModRevision, nil
		case <-ctx.Done():
			return 0, ctx.Err()
		}
	}
}

func (s *Service) online(node string) bool { return node == s.Node || s.Liveness.Online(node) }

// unchecked lists the online nodes that have published no start checks, or none since the refresh with the revision
// request.
func (s *Service) unchecked(view ha.View, request int64) (nodes []string) {
	records := state.StartChecksIn(s.Cache.Snapshot())
	for _, m := range view.Members {
		if r, ok := records[m.Name]; s.online(m.Name) && (!ok || r.Request < request) {
			nodes = append(nodes, m.Name)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// Of returns the verdict on each HA resource of a view with quorum, by ID. Each assumes that only the guest's own node
// fails, besides those that have failed already.
func (s *Service) Of(view ha.View) []api.HAProtection {
	// cannot fail: the view has quorum, so the file is readable
	resources, _ := state.Effective(s.Cache.Snapshot(), state.HAResourcesKey, pveconf.ParseHAResources)
	nodes, listed := map[string]bool{}, map[model.VMID]bool{}
	for _, r := range resources.Value {
		listed[r.VMID] = r.State == pveconf.HAIgnored || view.Resources[r.VMID] != ""
	}
	for i := range view.Guests {
		if g := &view.Guests[i]; listed[g.VMID] {
			nodes[g.Node] = true
		}
	}
	out, verdictOf := []api.HAProtection{}, s.verdictFunc(view)
	for node := range nodes {
		for _, f := range s.Forecast(view, node) {
			if listed[f.Guest.VMID] {
				out = append(out, verdictOf(f))
			}
		}
	}
	slices.SortFunc(out, func(a, b api.HAProtection) int { return cmp.Compare(a.VMID, b.VMID) })
	return out
}

// OfGuest is Of for one guest, with the placement's findings on each node. ok is false if there is no such guest.
func (s *Service) OfGuest(view ha.View, id model.VMID) (p api.HAProtection, nodes []place.Verdict, ok bool) {
	i := slices.IndexFunc(view.Guests, func(g ha.Guest) bool { return g.VMID == id })
	if i < 0 {
		return p, nil, false
	}
	all := s.Forecast(view, view.Guests[i].Node)
	f := all[slices.IndexFunc(all, func(f ha.Forecast) bool { return f.Guest.VMID == id })]
	if p = s.verdictFunc(view)(f); p.Reason == noQuorumReason(f.Guest.Node) { // no placement would happen
		return p, nil, true
	}
	return p, f.Nodes, true
}

// Forecast returns what the manager would do with the guests of nodes that fail at once, given quorum.
func (s *Service) Forecast(view ha.View, nodes ...string) []ha.Forecast {
	return ha.ForecastFailure(s.Node, s.Params, view, nodes)
}

// verdictFunc returns the function that turns the forecast for a failure of a guest's node into its verdict. The
// forecast's Wanted means that the guest should be running, and To is the node that would recover it. The status's Hold
// is why HA is not starting it. In the verdict, Left lists the volumes that earlier recoveries left behind on failed
// nodes, and Without what the next recovery would omit.
func (s *Service) verdictFunc(view ha.View) func(ha.Forecast) api.HAProtection {
	snap := s.Cache.Snapshot()
	checks, quorateWithout := state.StartChecksIn(snap), map[string]bool{}
	// cannot fail: the view has quorum, so the file is readable
	all, _ := state.Effective(snap, state.StorageCfgKey, pveconf.ParseStorages)
	for _, m := range view.Members {
		quorateWithout[m.Name] = s.SpareVotes(m.Name) >= 0
	}
	return func(f ha.Forecast) api.HAProtection {
		g, st := f.Guest, view.Statuses[f.Guest.VMID]
		p := api.HAProtection{
			SID: g.SID(), VMID: g.VMID, Node: g.Node, Verdict: api.HAUnprotected, Reason: f.Reason,
			Left: leftBehind(snap, g.VMID),
		}
		switch awaitsRecovery := st.State == ha.StatusRecovery || st.State == ha.StatusFence; {
		case view.Resources[g.VMID] == "":
			p.Verdict, p.Reason = api.HAInactive, "its requested state is ignored"
		case !f.Wanted:
			p.Verdict = api.HAInactive
		case st.State == ha.StatusError:
			p.Verdict = api.HADown
		case !s.online(g.Node) && f.To != "":
			p.Verdict, p.Reason = api.HADown, g.Node+" is offline; HA is recovering the guest on "+f.To
			if awaitsRecovery && st.Node == g.Node {
				p.Reason += " (" + st.Reason + ")"
			}
		case !s.online(g.Node):
			p.Verdict, p.Reason = api.HADown, g.Node+" is offline; "+f.Reason
		case st.State != ha.StatusStarted && st.Node == g.Node && (st.Hold != "" || st.Failures > 0):
			p.Verdict, p.Reason = api.HADown, cmp.Or(st.Hold, st.Reason)
		case f.To == "" && view.Protected[g.VMID].Node != g.Node && strings.HasSuffix(st.Reason, ha.UnfenceableRemedy):
			p.Reason = st.Reason
		case f.To == "":
		case !quorateWithout[g.Node]:
			p.Reason = noQuorumReason(g.Node)
		default:
			p.Verdict, p.To, p.Reason = api.HAProtected, f.To, ""
			if f.Replica != nil {
				p.Replica, p.LossSeconds = true, f.Replica.Failover.Lost
			}
			p.Without = append(wouldLeaveBehind(snap, all.Value, f), checks[f.To].Guests[g.VMID].Omitted...)
		}
		return p
	}
}

func noQuorumReason(failed ...string) string {
	return "without " + strings.Join(failed, " and ") + ", the other nodes would have no quorum"
}

// wouldLeaveBehind describes what a recovery would leave on the guest's node.
func wouldLeaveBehind(snap storecache.Snapshot, all []pveconf.Storage, f ha.Forecast) []string {
	g, ok := state.GuestOn(snap, f.Guest.Node, f.Guest.VMID)
	if !ok || f.Guest.Local == "" && f.Guest.Lock == "" && len(g.Config.Unused()) == 0 {
		return nil
	}
	// if this fails, each node's start check already reports the error
	d, _ := failover.PlanDeparture(g.Config, all, f.Replica != nil, nil)
	return d.DescribeLeftBehind()
}

func leftBehind(snap storecache.Snapshot, id model.VMID) (out []api.LeftBehind) {
	byNode := state.LeftBy(snap, id)
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		for _, key := range slices.Sorted(maps.Keys(byNode[node])) {
			line := byNode[node][key]
			out = append(out, api.LeftBehind{Node: node, Key: key, Volume: state.LeftVolume(line), Value: line})
		}
	}
	return out
}

// SpareVotes returns how many online votes beyond quorum would remain if the given nodes failed. It is negative if
// quorum would be lost.
func (s *Service) SpareVotes(failed ...string) int {
	all, online := 0, 0
	for _, n := range (state.Roster{Cache: s.Cache}).Nodes() {
		all += n.Votes
		if s.online(n.Name) && !slices.Contains(failed, n.Name) {
			online += n.ActiveVotes()
		}
	}
	return online - (all/2 + 1)
}
