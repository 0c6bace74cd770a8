package rules

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// Compile returns the rules in effect. It drops those that Proxmox VE would drop, and all that [Check] reports, until
// no conflict remains.
func Compile(rs []pveconf.HARule, nodes []Node) *Set {
	out := &Set{resources: map[string]*Resource{}}
	why := map[string]string{}
	var all *ruleset
	for {
		all = newRuleset(slices.DeleteFunc(slices.Clone(rs), func(r pveconf.HARule) bool { return why[r.ID] != "" }),
			nodes)
		found := all.findings()
		if len(found) == 0 {
			break
		}
		for _, f := range found {
			all.drop(f, why)
		}
	}
	for _, r := range rs {
		if why[r.ID] != "" {
			out.dropped = append(out.dropped, Dropped{r.ID, why[r.ID]})
		}
	}
	out.index(all)
	return out
}

// drop records which rules are dropped for f, and why.
func (s *ruleset) drop(f finding, why map[string]string) {
	reason := s.minimal(f).reason
	for _, i := range sortedSet(append(slices.Clone(f.rules), f.drop...)...) {
		if id := s.rules[i].ID; why[id] == "" {
			why[id] = reason
		}
	}
}

// index builds the entry of each resource.
func (s *Set) index(all *ruleset) {
	for i := range all.rules {
		r := &all.rules[i]
		switch {
		case r.Type == pveconf.NodeAffinity:
			s.nodeAffinity(r)
		case r.Strict && r.Domain == pveconf.DomainNode && r.Affinity == pveconf.Negative:
			s.apart(r)
		case !r.Strict || r.Domain != pveconf.DomainNode:
			s.group(r)
		}
	}
	bundles := all.bundles()
	for n, b := range bundles {
		s.together(n+1, sorted(b.resources))
	}
	for _, b := range bundles {
		s.separateBundles(sorted(b.resources))
	}
	for _, r := range s.resources {
		slices.SortFunc(r.Apart, func(a, b Apart) int { return strings.Compare(a.SID, b.SID) })
		r.Apart = slices.CompactFunc(r.Apart, func(a, b Apart) bool { return a.SID == b.SID })
	}
}

// of returns the entry of a resource, and creates it if necessary.
func (s *Set) of(sid string) *Resource {
	r := s.resources[sid]
	if r == nil {
		r = &Resource{}
		s.resources[sid] = r
	}
	return r
}

func (s *Set) nodeAffinity(r *pveconf.HARule) {
	a := &NodeAffinity{Rule: r.ID, Strict: r.Strict, Priority: make(map[string]int, len(r.Nodes))}
	for _, n := range r.Nodes {
		a.Priority[n.Name] = n.Priority
	}
	for _, sid := range r.Resources {
		s.of(sid).Affinity = a
	}
}

func (s *Set) apart(r *pveconf.HARule) {
	for _, sid := range r.Resources {
		entry := s.of(sid)
		for _, other := range r.Resources {
			if other != sid {
				entry.Apart = append(entry.Apart, Apart{SID: other, Rule: r.ID})
			}
		}
	}
}

func (s *Set) group(r *pveconf.HARule) {
	g := &Group{
		Rule: r.ID, Resources: r.Resources, Negative: r.Affinity == pveconf.Negative,
		Strict: r.Strict, Weight: r.Weight, Domain: r.Domain,
	}
	for _, sid := range r.Resources {
		s.of(sid).Others = append(s.of(sid).Others, g)
	}
}

// together forms a bundle, a set of resources that must share a node. Its members share their node affinity and groups,
// and are all kept apart from any resource that one of them is kept apart from. Proxmox VE infers no more than that;
// see [Apart] for the rest.
func (s *Set) together(n int, sids []string) {
	var affinity *NodeAffinity
	var apart []Apart
	var groups []*Group
	for _, sid := range sids {
		r := s.of(sid)
		if r.Affinity != nil {
			affinity = r.Affinity
		}
		// Only explicit rules count, not what another bundle implied.
		for _, a := range r.Apart {
			if !a.implied {
				apart = append(apart, a)
			}
		}
		for _, g := range r.Others {
			if !slices.Contains(groups, g) {
				groups = append(groups, g)
			}
		}
	}
	for i, sid := range sids {
		r := s.of(sid)
		r.Bundle, r.Affinity, r.Others = n, affinity, groups
		r.Together = slices.Delete(slices.Clone(sids), i, i+1)
		for _, a := range apart {
			s.imply(sid, Apart{SID: a.SID, Rule: a.Rule})
		}
	}
}

// separateBundles keeps all members of two bundles apart if a rule separates one member of each.
func (s *Set) separateBundles(sids []string) {
	for _, from := range sids {
		for _, a := range s.of(from).Apart {
			if a.implied {
				continue
			}
			for _, to := range s.of(a.SID).Together {
				for _, sid := range sids {
					s.imply(sid, Apart{SID: to, Rule: a.Rule, Partners: true})
				}
			}
		}
	}
}

// imply keeps sid and a apart, if they are not already.
func (s *Set) imply(sid string, a Apart) {
	r := s.of(sid)
	if slices.ContainsFunc(r.Apart, func(o Apart) bool { return o.SID == a.SID }) {
		return
	}
	a.implied = true
	r.Apart = append(r.Apart, a)
	a.SID, sid = sid, a.SID
	other := s.of(sid)
	other.Apart = append(other.Apart, a)
}
