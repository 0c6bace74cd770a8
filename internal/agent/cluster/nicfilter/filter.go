package nicfilter

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
)

// ParseKey returns the guest ID in the key of a guest's firewall file.
func ParseKey(key string) (id model.VMID, ok bool) {
	name, below := strings.CutPrefix(key, state.FirewallPrefix)
	name, isFile := strings.CutSuffix(name, ".fw")
	id, err := model.ParseVMID(name)
	return id, below && isFile && err == nil
}

// Deps are the dependencies of [Filter].
type Deps struct {
	Node  string
	Log   *slog.Logger
	Store store.Store
	Cache *storecache.Cache
	// Set is network.Filter.Set.
	Set func(ctx context.Context, cluster *firewall.File, guests []firewall.Guest) error
}

// Filter keeps the kernel's rules for guest NICs equal to the firewall files. It also covers guests that are migrating
// to this node, so that their rules are installed before they arrive.
type Filter struct {
	Deps

	mu      sync.Mutex
	arrived map[model.VMID]time.Time      // when guests migrated here, kept for firewall.ArrivalPeriod; guarded by mu
	nics    map[model.VMID][]firewall.NIC // from each guest's last valid configuration; guarded by mu
	local   state.GuestIndex[state.Guest] // this node's guests that have filtered NICs; guarded by mu
	lastErr string                        // the last logged error; guarded by mu
}

// New returns a new [Filter]. It starts nothing.
func New(d Deps) *Filter {
	f := &Filter{Deps: d, nics: map[model.VMID][]firewall.NIC{}}
	f.local = state.GuestIndex[state.Guest]{Path: d.Node + "/", Derive: f.recordNICs}
	return f
}

// recordNICs records the filtered NICs of a guest, and reports whether it has any.
func (f *Filter) recordNICs(g state.Guest) (state.Guest, bool) {
	if g.Err == nil {
		f.nics[g.ID] = filteredNICs(g.ID, g.Config)
	}
	return g, len(f.nics[g.ID]) > 0
}

// repairInterval is how often the rules are reapplied, in case they were removed from the kernel.
const repairInterval = 10 * time.Second

// Run keeps the kernel's rules current until ctx is done.
func (f *Filter) Run(ctx context.Context) {
	follow(ctx, f.Cache, f.isInput, func() { _, _ = f.apply(ctx) }) // an error is logged, and apply is tried again
}

// isInput reports whether the rules can depend on a key.
func (f *Filter) isInput(s storecache.Snapshot, key string) bool {
	if node, id, ok := model.ParseGuestConfigKey(key); ok {
		_, migrating := s.Get(model.IntentPrefix + id.String())
		return node == f.Node || migrating
	}
	return strings.HasPrefix(key, state.FirewallPrefix) || strings.HasPrefix(key, model.IntentPrefix)
}

// Ready returns once a guest's NICs are filtered according to the latest configuration, or an error if they cannot be.
func (f *Filter) Ready(ctx context.Context, id model.VMID) error {
	if err := state.AwaitCached(ctx, f.Store, f.Cache, state.ClusterFirewallKey); err != nil {
		return err
	}
	filtered, err := f.apply(ctx)
	if err == nil || !slices.ContainsFunc(filtered, func(g firewall.Guest) bool { return g.VMID == id }) {
		return nil
	}
	return fmt.Errorf("guest %s has NICs with firewall=1: %w", id, err)
}

// apply installs the rules, and returns the guests whose NICs must be filtered.
func (f *Filter) apply(ctx context.Context) (filtered []firewall.Guest, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.Cache.Snapshot()
	cluster, err := clusterFirewall(s)
	var rulesErr error
	if err != nil || cluster.Options["enable"] == "1" {
		filtered, rulesErr = f.guests(s, cluster)
	}
	if err == nil {
		err = f.Set(ctx, cluster, filtered)
	}
	f.logOnce(cmp.Or(err, rulesErr))
	return filtered, err
}

// logOnce logs an error unless it repeats the previous one.
func (f *Filter) logOnce(err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != f.lastErr && text != "" {
		f.Log.Warn("cannot apply firewall rules to guest NICs", "err", text)
	}
	f.lastErr = text
}

// guests returns the guests that have NICs with firewall=1. New connections of a guest with invalid rules are blocked,
// and rulesErr gives the reason.
func (f *Filter) guests(s storecache.Snapshot, cluster *firewall.File) (out []firewall.Guest, rulesErr error) {
	for _, g := range f.localAndIncoming(s) {
		next := firewall.Guest{VMID: g.ID, NICs: f.nics[g.ID], Arrived: !f.arrived[g.ID].IsZero()}
		file, err := guestFirewall(s, g.ID)
		if err == nil && file.Options["enable"] != "1" {
			continue
		}
		if err == nil {
			err = firewall.Check(cluster, file)
		}
		if err != nil {
			rulesErr, file = fmt.Errorf("new connections to guest %s are blocked: %w", g.ID, err), nil
		}
		next.File = file
		out = append(out, next)
	}
	return out, rulesErr
}

// localAndIncoming returns the guests with filtered NICs that are on this node or migrating to it.
func (f *Filter) localAndIncoming(s storecache.Snapshot) []state.Guest {
	local, _ := f.local.At(s)
	all := slices.SortedFunc(maps.Values(local), func(a, b state.Guest) int { return cmp.Compare(a.ID, b.ID) })
	arrived := map[model.VMID]time.Time{}
	for id, at := range f.arrived {
		if _, ok := state.GuestOn(s, f.Node, id); ok && time.Since(at) < firewall.ArrivalPeriod {
			arrived[id] = at
		}
	}
	intents, _ := state.IntentsIn(s) // the migration records; an unreadable one is ignored
	for id, in := range intents {
		if g, ok := state.GuestOn(s, in.Source, id); ok && in.Target == f.Node {
			arrived[id] = time.Now()
			if _, filtered := f.recordNICs(g); filtered {
				all = append(all, g)
			}
		}
	}
	f.arrived = arrived
	return all
}

// filteredNICs returns the NICs with firewall=1, including pending ones.
func filteredNICs(id model.VMID, conf *pveconf.Guest) []firewall.NIC {
	all := conf.Nets()
	if next, err := pending.Merged(conf); err == nil {
		for _, n := range next.Nets() {
			if !slices.ContainsFunc(all, func(has pveconf.Net) bool { return has.Key == n.Key }) {
				all = append(all, n)
			}
		}
	}
	var out []firewall.NIC
	for _, n := range all {
		if _, i, ok := pveconf.SplitIndex(n.Key); ok && n.Firewall && n.Bridge != "" {
			nic := firewall.NIC{
				Name: n.Key, Tap: qemu.TapName(id, i), Bridge: n.Bridge, MAC: n.MAC,
				Tagged: n.Tag > 0 || n.Trunks != nil,
			}
			if conf.Kind() == model.CT {
				nic.Tap, nic.IP, nic.IP6 = netconf.VethName(id, i), staticAddress(n, "ip"), staticAddress(n, "ip6")
			}
			out = append(out, nic)
		}
	}
	return out
}

// staticAddress is the address in an option of a container's NIC, or zero.
func staticAddress(n pveconf.Net, option string) netip.Addr {
	for _, p := range n.Props {
		if prefix, err := netip.ParsePrefix(p.Value); err == nil && p.Key == option {
			return prefix.Addr()
		}
	}
	return netip.Addr{}
}

// clusterFirewall returns the parsed cluster.fw. The caller must not modify it.
func clusterFirewall(s storecache.Snapshot) (*firewall.File, error) {
	return ParseFile(s, state.ClusterFirewallKey, firewall.OfCluster)
}

// guestFirewall returns a guest's parsed firewall file. The caller must not modify it.
func guestFirewall(s storecache.Snapshot, id model.VMID) (*firewall.File, error) {
	return ParseFile(s, state.GuestFirewallKey(id), firewall.OfGuest)
}

// ParseFile parses a firewall file from the store cache.
func ParseFile(s storecache.Snapshot, key string, kind firewall.Kind) (*firewall.File, error) {
	r, err := storecache.Decode(s, key, func(data []byte) (*firewall.File, error) { return firewall.Parse(kind, data) })
	if r.Value == nil {
		r.Value = &firewall.File{}
	}
	return r.Value, err
}
