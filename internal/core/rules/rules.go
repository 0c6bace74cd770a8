// Package rules compiles ha/rules.cfg into the constraints that placement needs: which nodes a resource may use and
// prefers, and which resources it must be with or apart from. It also finds conflicts between rules.
//
// It knows the cluster's nodes and their failure domains, but not which are online or where guests run. That is left to
// package place.
//
// Invariant: the rules of a [Set] have no conflicts. As in Proxmox VE, a conflicting rule is dropped, and it is listed
// with the reason. That is rare, because [Check] reports conflicts when a rule is written. Start reading with [Check]
// and [Compile]. ../place/DESIGN.md describes the semantics.
package rules

import (
	"sauh.dev/sauh/internal/core/pveconf"
)

// Node is a cluster member and its failure domains, which may be "".
type Node struct {
	Name, Rack, Site string
}

// Domain returns the failure domain of n at level d: its name, its rack within its site, or its site. It is "" if the
// label is missing.
func (n Node) Domain(d pveconf.Domain) string {
	switch {
	case d == pveconf.DomainSite:
		return n.Site
	case d == pveconf.DomainRack && n.Rack != "":
		return n.Site + "/" + n.Rack
	case d == pveconf.DomainRack:
		return ""
	}
	return n.Name
}

// Conflict is a minimal set of rules that contradict each other.
type Conflict struct {
	// Rules are the IDs in file order. No proper subset has a conflict.
	Rules []string
	// Resources are those about which the rules disagree.
	Resources []string
	// Reason is a sentence without a full stop: "vm:1 must be with vm:2 (rule a) and apart from it (rule b)".
	Reason string
}

// Dropped is a rule that has no effect because of a conflict.
type Dropped struct {
	Rule   string
	Reason string
}

// Set is the effective rules, indexed by resource. It is immutable; the zero value and nil have no rules.
type Set struct {
	resources map[string]*Resource
	dropped   []Dropped
}

// Resource holds the constraints on one resource.
type Resource struct {
	// Affinity is the resource's node affinity, nil if it has none. Members of one positive rule share it.
	Affinity *NodeAffinity
	// Together lists the other resources with which it must share a node, sorted.
	Together []string
	// Bundle numbers the sets of resources that must share a node, from 1; 0 if it is in none.
	Bundle int
	// Apart lists the resources with which it must not share a node, sorted by SID.
	Apart []Apart
	// Others are its rack, site and soft (non-strict) rules, in file order.
	Others []*Group
}

// Apart is a resource from which another must stay away, and the rule that says so.
type Apart struct {
	SID, Rule string
	// Partners means that the rule names neither resource, but a member of each one's bundle. The constraint holds by
	// itself once both are with their bundles, so it forces no running guest to move, but a new placement must respect
	// it.
	Partners bool
	// implied means that no rule names both resources, so the constraint is inherited from a partner.
	implied bool
}

// NodeAffinity is a node-affinity rule in effect.
type NodeAffinity struct {
	Rule   string
	Strict bool
	// Priority maps the rule's nodes to their priorities. For a rule that is not strict, all other nodes follow in one
	// class.
	Priority map[string]int
}

// Group is a resource-affinity rule on a rack or a site, or a soft one.
type Group struct {
	Rule      string
	Resources []string
	Negative  bool
	Strict    bool
	Weight    int // 0 if strict
	Domain    pveconf.Domain
}

// Dropped lists the rules without effect, in the order of the file.
func (s *Set) Dropped() []Dropped {
	if s == nil {
		return nil
	}
	return s.dropped
}

// Of returns the constraints on a resource, or nil.
func (s *Set) Of(sid string) *Resource {
	if s == nil {
		return nil
	}
	return s.resources[sid]
}
