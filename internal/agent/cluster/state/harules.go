package state

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

const (
	HARulesKey    = model.ConfigPrefix + "ha/rules.cfg"
	HAGroupsKey   = model.ConfigPrefix + "ha/groups.cfg"
	DatacenterKey = model.ConfigPrefix + "datacenter.cfg"
)

// RuleCache caches the HA policy in datacenter.cfg and the compiled HA rules. If a file cannot be parsed, its last
// valid version stays in force. Read fails only if there is none, and HA then takes no action.
type RuleCache struct {
	mu        sync.Mutex
	policy    ha.Policy // guarded by mu, like all fields below
	hasPolicy bool      // policy has been read successfully
	hasRules  bool      // the rules have been read successfully
	last      ruleSource
	set       *rules.Set
}

// ruleSource is what a set of rules was compiled from.
type ruleSource struct {
	rules, groups, resources int64 // revisions
	nodes                    string
}

// Read returns the policy and the rules in force.
func (b *RuleCache) Read(
	s storecache.Snapshot, res []pveconf.HAResource, nodes map[string]storecache.Record[model.Node],
) (ha.Policy, *rules.Set, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	p, err := PolicyIn(s)
	if err != nil {
		if last, lastErr := policyOf(s, LastValidKey(DatacenterKey)); lastErr == nil && last.exists {
			p, err = last.policy, nil
		}
	}
	if err == nil {
		b.policy, b.hasPolicy = p, true
	} else if !b.hasPolicy {
		return ha.Policy{}, nil, err
	}
	if err := b.compile(s, res, nodes); err != nil && !b.hasRules {
		return ha.Policy{}, nil, err
	}
	return b.policy, b.set, nil
}

// compile recompiles the rules if one of their inputs has changed.
func (b *RuleCache) compile(
	s storecache.Snapshot, res []pveconf.HAResource, nodes map[string]storecache.Record[model.Node],
) error {
	configured, err := Effective(s, HARulesKey, pveconf.ParseHARules)
	if err != nil {
		return err
	}
	groups, err := Effective(s, HAGroupsKey, pveconf.ParseHAGroups)
	if err != nil {
		return err
	}
	src := ruleSource{rules: configured.Revision, groups: groups.Revision}
	if groups.Revision != 0 {
		kv, _ := s.Get(HAResourcesKey) // assigns the resources to groups
		src.resources = kv.ModRevision
	}
	var members []rules.Node
	for name, n := range nodes {
		members = append(members, rules.Node{Name: name, Rack: n.Value.Rack, Site: n.Value.Site})
	}
	slices.SortFunc(members, func(a, b rules.Node) int { return strings.Compare(a.Name, b.Name) })
	src.nodes = fmt.Sprint(members)
	if b.hasRules && src == b.last {
		return nil
	}
	all := configured.Value
	if len(groups.Value) > 0 {
		all, _ = pveconf.GroupsToRules(groups.Value, all, res)
	}
	b.set = nil // without an enabled rule, guests start without the HA manager's approval
	for _, r := range all {
		if !r.Disabled {
			b.set = rules.Compile(all, members)
			break
		}
	}
	b.hasRules, b.last = true, src
	return nil
}

// PolicyIn returns the HA policy in datacenter.cfg.
func PolicyIn(s storecache.Snapshot) (ha.Policy, error) {
	p, err := policyOf(s, DatacenterKey)
	return p.policy, err
}

// foundPolicy is a policy, and whether its file exists.
type foundPolicy struct {
	policy ha.Policy
	exists bool
}

// policyOf returns the HA policy in the version of datacenter.cfg under key.
func policyOf(s storecache.Snapshot, key string) (foundPolicy, error) {
	d, err := storecache.Decode(s, key, pveconf.ParseDatacenter)
	if err != nil {
		return foundPolicy{}, err
	}
	h, err := d.Value.HA()
	if err != nil {
		return foundPolicy{}, fmt.Errorf("%s: %w", key, err)
	}
	p := ha.Policy{
		Shutdown: ha.ShutdownPolicy(h.ShutdownPolicy), Tolerate: h.Tolerate, WarnOnly: h.TolerateWarn,
		RebalanceOnStart: h.CRS.RebalanceOnStart, Rebalance: h.CRS.AutoRebalance, Balance: place.DefaultBalanceParams(),
		Memory: place.Memory{ReserveMiB: h.ReserveMiB, Percent: h.MemoryPercent},
	}
	p.Balance.Threshold, p.Balance.Margin, p.Balance.Hold = h.CRS.Threshold, h.CRS.Margin, h.CRS.Hold()
	switch h.CRS.Mode {
	case "static":
		p.PlacementMode = place.Static
	case "dynamic":
		p.PlacementMode = place.Dynamic
	}
	if h.CRS.Method == "topsis" {
		p.Balance.Method = place.TOPSIS
	}
	return foundPolicy{p, d.Revision != 0}, nil
}
