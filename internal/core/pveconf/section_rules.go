package pveconf

import (
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// RuleType is the kind of an HA rule.
type RuleType string

// The types of ha/rules.cfg.
const (
	NodeAffinity     RuleType = "node-affinity"     // resources and the nodes on which they belong
	ResourceAffinity RuleType = "resource-affinity" // resources that belong together, or apart
)

// Affinity says whether resources belong together or apart.
type Affinity string

// The two affinities of a resource-affinity rule.
const (
	Positive Affinity = "positive"
	Negative Affinity = "negative"
)

// Domain is what resources share, or must not share: a failure domain.
type Domain string

// The failure domains, each within the next.
const (
	DomainNode Domain = "node"
	DomainRack Domain = "rack"
	DomainSite Domain = "site"
)

// DefaultWeight is that of a soft rule without one; MaxWeight bounds the sum of all of a guest's weights.
const (
	DefaultWeight = 100
	MaxWeight     = 1000
)

// RuleNode is a node of a node-affinity rule. The available nodes with the highest priority are used.
type RuleNode struct {
	Name     string
	Priority int // 0 or more; the default is 0
}

// HARule is one section of ha/rules.cfg.
type HARule struct {
	Type RuleType
	ID   string
	// Disabled rules have no effect.
	Disabled bool
	// Resources are SIDs, in the order of the file, none twice.
	Resources []string
	// Nodes are those of a node-affinity rule, in the order of the file, none twice.
	Nodes []RuleNode
	// Affinity and Domain are those of a resource-affinity rule.
	Affinity Affinity
	Domain   Domain
	// Strict rules are never violated by a placement. By default, resource-affinity rules are strict and node-affinity
	// rules are not.
	Strict bool
	// Weight is that of a resource-affinity rule that is not strict, 1 to MaxWeight; 0 in all others.
	Weight  int
	Comment string
	// Section is the source section. It preserves order, comments and unknown keys.
	Section Section
}

// ParseHARules parses ha/rules.cfg. Errors are *model.InvalidError with the line number. Package rules detects
// conflicts between rules.
func ParseHARules(text []byte) ([]HARule, error) {
	f, err := ParseSections(text)
	if err != nil {
		return nil, err
	}
	out := make([]HARule, 0, len(f.Sections))
	lines := make(map[string]int, len(f.Sections))
	for _, s := range f.Sections {
		r, err := HARuleFromSection(s)
		if err != nil {
			return nil, err
		}
		if line, ok := lines[r.ID]; ok {
			return nil, invalidLine(s.Line, "rule", "%s is already defined in line %d; rename one of the two",
				r.ID, line)
		}
		lines[r.ID] = s.Line
		out = append(out, r)
	}
	return out, nil
}

// HARuleFromSection reads one section of ha/rules.cfg; errors as ParseHARules.
func HARuleFromSection(s Section) (HARule, error) {
	r := HARule{Type: RuleType(s.Type), ID: s.ID, Section: s}
	if !configID.MatchString(s.ID) {
		return HARule{}, invalidLine(s.Line, "rule",
			"invalid rule name %q; start with a letter, followed by one or more letters, digits, '-' or '_'", s.ID)
	}
	if err := r.readCommon(s); err != nil {
		return HARule{}, err
	}
	switch r.Type {
	case NodeAffinity:
		return r, r.readNodeAffinity(s)
	case ResourceAffinity:
		return r, r.readResourceAffinity(s)
	}
	return HARule{}, invalidLine(s.Line, "type", "invalid rule type %q; use node-affinity or resource-affinity", s.Type)
}

func (r *HARule) readCommon(s Section) (err error) {
	if r.Disabled, err = s.boolean("disable", false); err != nil {
		return err
	}
	if r.Resources, err = s.sids("resources"); err != nil {
		return err
	}
	if len(r.Resources) == 0 {
		return s.invalid("resources", "rule %s has no resources; specify a list such as vm:100,vm:101", s.ID)
	}
	r.Comment, err = s.comment()
	return err
}

func (r *HARule) readNodeAffinity(s Section) (err error) {
	if err := s.without("a node-affinity rule", "affinity", "weight", "domain"); err != nil {
		return err
	}
	if r.Nodes, err = s.ruleNodes("nodes"); err != nil {
		return err
	}
	if len(r.Nodes) == 0 {
		return s.invalid("nodes", "rule %s has no nodes; specify a list such as n1:2,n2", s.ID)
	}
	r.Strict, err = s.boolean("strict", false)
	return err
}

func (r *HARule) readResourceAffinity(s Section) (err error) {
	if err := s.without("a resource-affinity rule", "nodes"); err != nil {
		return err
	}
	v, _ := s.Get("affinity")
	r.Affinity = Affinity(v)
	if r.Affinity != Positive && r.Affinity != Negative {
		return s.invalid("affinity",
			"invalid value %q; use positive to keep the resources together, or negative to keep them apart", v)
	}
	if r.Strict, err = s.boolean("strict", true); err != nil {
		return err
	}
	if r.Domain, err = s.domain(); err != nil {
		return err
	}
	r.Weight, err = s.weight(r.Strict)
	return err
}

// without refuses keys that a rule of this type cannot have.
func (s Section) without(what string, keys ...string) error {
	for _, k := range keys {
		if _, ok := s.Get(k); ok {
			return s.invalid(k, "not supported by %s; remove the option", what)
		}
	}
	return nil
}

func (s Section) domain() (Domain, error) {
	v, ok := s.Get("domain")
	if !ok {
		return DomainNode, nil
	}
	if d := Domain(v); d == DomainNode || d == DomainRack || d == DomainSite {
		return d, nil
	}
	return "", s.invalid("domain", "invalid value %q; use node, rack or site", v)
}

func (s Section) weight(strict bool) (int, error) {
	v, ok := s.Get("weight")
	switch {
	case !ok && strict:
		return 0, nil
	case !ok:
		return DefaultWeight, nil
	case strict:
		return 0, s.invalid("weight", "not supported by a strict rule; remove the option, or add strict 0")
	}
	n, err := strconv.Atoi(v)
	if err != nil || n < 1 || n > MaxWeight {
		return 0, s.invalid("weight", "invalid weight %q; use 1 to %d", v, MaxWeight)
	}
	return n, nil
}

// sids reads a list of HA resources. Proxmox VE takes any word of lower-case letters as a type.
func (s Section) sids(key string) ([]string, error) {
	words := s.list(key)
	seen := map[string]bool{}
	for _, w := range words {
		if !haSID.MatchString(w) {
			return nil, s.invalid(key, "invalid HA resource ID %q; use type:id, such as vm:100", w)
		}
		if seen[w] {
			return nil, s.invalid(key, "%s is listed twice; remove one of the two", w)
		}
		seen[w] = true
	}
	return words, nil
}

// ruleNodes reads "n1:2,n2".
func (s Section) ruleNodes(key string) ([]RuleNode, error) {
	var out []RuleNode
	seen := map[string]bool{}
	for _, w := range s.list(key) {
		name, pri, has := strings.Cut(w, ":")
		n := RuleNode{Name: name}
		if err := model.ValidateNodeName(name); err != nil {
			return nil, s.invalid(key, "invalid node %q; use a node name with an optional priority, such as n1:2", w)
		}
		if has {
			var err error
			if n.Priority, err = strconv.Atoi(pri); err != nil || n.Priority < 0 || n.Priority > maxPriority {
				return nil, s.invalid(key, "invalid priority in %q; use 0 to %d, such as n1:2", w, maxPriority)
			}
		}
		if seen[name] {
			return nil, s.invalid(key, "%s is listed twice; remove one of the two", name)
		}
		out, seen[name] = append(out, n), true
	}
	return out, nil
}
