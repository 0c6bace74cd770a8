package rules

import (
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// checkTooFewResources checks that a resource affinity rule has at least two resources.
func (s *ruleset) checkTooFewResources(i int, r pveconf.HARule) []finding {
	if len(r.Resources) >= 2 {
		return nil
	}
	return []finding{{
		rules: []int{i}, resources: r.Resources,
		reason: fmt.Sprintf("rule %s contains only %s, but %s affinity requires at least two resources",
			r.ID, r.Resources[0], r.Affinity),
	}}
}

// checkTooManyResources checks that there is a domain for each resource of a negative rule.
func (s *ruleset) checkTooManyResources(i int, r pveconf.HARule) []finding {
	domains := s.domains(r.Domain, s.nodes)
	if r.Affinity != pveconf.Negative || len(s.nodes) == 0 || len(r.Resources) <= len(domains) {
		return nil
	}
	return []finding{{
		rules: []int{i}, resources: r.Resources,
		reason: fmt.Sprintf("rule %s keeps %d resources apart, but the cluster has only %s",
			r.ID, len(r.Resources), count(len(domains), r.Domain)),
	}}
}

// domains returns the distinct domains of the nodes, ignoring unlabelled ones.
func (s *ruleset) domains(d pveconf.Domain, nodes []Node) map[string]bool {
	out := map[string]bool{}
	for _, n := range nodes {
		if name := n.Domain(d); name != "" {
			out[name] = true
		}
	}
	return out
}

// checkDuplicateAffinities finds resources that are in two node affinity rules.
func (s *ruleset) checkDuplicateAffinities() []finding {
	var out []finding
	index := map[[2]int]int{}
	for _, a := range s.rules {
		if a.Type != pveconf.NodeAffinity {
			continue
		}
		for _, sid := range a.Resources {
			rules := s.affinities[sid]
			if len(rules) < 2 || s.rules[rules[0]].ID != a.ID {
				continue
			}
			for _, other := range rules[1:] {
				pair := [2]int{rules[0], other}
				at, known := index[pair]
				if !known {
					at = len(out)
					index[pair] = at
					out = append(out, finding{rules: pair[:], drop: rules})
				}
				f := &out[at]
				f.resources = append(f.resources, sid)
				f.reason = fmt.Sprintf("rules %s and %s both specify on which nodes %s %s",
					a.ID, s.rules[other].ID, joinNames(f.resources), belongs(f.resources))
			}
		}
	}
	return out
}

// checkBundleAffinities checks that a bundle, a set of resources that must share a node, has at most one node affinity.
func (s *ruleset) checkBundleAffinities() []finding {
	var out []finding
	for _, b := range s.bundles() {
		var affinities []int
		for _, sid := range sorted(b.resources) {
			affinities = append(affinities, s.affinities[sid]...)
		}
		affinities = sortedSet(affinities...)
		if len(affinities) < 2 {
			continue
		}
		var best finding
		for _, a := range affinities {
			for _, from := range s.rules[a].Resources {
				_, path, ok := s.path(from, pveconf.DomainNode, func(sid string) bool {
					return slices.ContainsFunc(s.affinities[sid], func(o int) bool { return o != a })
				})
				if !ok || best.rules != nil && len(path)+2 >= len(best.rules) {
					continue
				}
				best = s.affinityConflict(from, a, path)
			}
		}
		best.drop = sortedSet(append(slices.Clone(b.rules), affinities...)...)
		out = append(out, best)
	}
	return out
}

// affinityConflict returns the conflict between from, whose node affinity is a, and the other end of path, which has a
// different one.
func (s *ruleset) affinityConflict(from string, a int, path []int) finding {
	to, other := from, a
	s.path(from, pveconf.DomainNode, func(sid string) bool {
		at := slices.IndexFunc(s.affinities[sid], func(o int) bool { return o != a })
		if at >= 0 {
			to, other = sid, s.affinities[sid][at]
		}
		return at >= 0
	})
	return finding{
		rules: sortedSet(append([]int{a, other}, path...)...), resources: pair(from, to),
		reason: fmt.Sprintf("%s must share a node (%s), but %s sets the node affinity of %s and %s sets that of %s",
			joinNames(pair(from, to)), s.ruleNames(path), s.ruleNames([]int{a}), from, s.ruleNames([]int{other}), to),
	}
}

// checkPriorities rejects node priorities for the resources of a resource affinity rule. The nodes of highest priority
// change as nodes come and go, and with them whether the rule can be satisfied.
func (s *ruleset) checkPriorities(i int, r pveconf.HARule) []finding {
	if r.Domain != pveconf.DomainNode {
		return nil
	}
	var paired []int
	worst, at := -1, ""
	for _, sid := range r.Resources {
		for _, a := range s.affinities[sid] {
			paired = append(paired, a)
			if worst < 0 && classes(s.rules[a].Nodes) > 1 {
				worst, at = a, sid
			}
		}
	}
	if worst < 0 {
		return nil
	}
	return []finding{{
		rules: sortedSet(i, worst), drop: sortedSet(paired...), resources: []string{at},
		reason: fmt.Sprintf(
			"%s is in rule %s and in rule %s, whose nodes have different priorities; "+
				"resource affinity requires nodes of equal priority",
			at, r.ID, s.rules[worst].ID),
	}}
}

func classes(nodes []pveconf.RuleNode) int {
	seen := map[int]bool{}
	for _, n := range nodes {
		seen[n.Priority] = true
	}
	return len(seen)
}

// checkTogetherAndApart finds resources that positive rules tie together and a negative rule separates.
func (s *ruleset) checkTogetherAndApart(i int, r pveconf.HARule) []finding {
	if r.Affinity != pveconf.Negative {
		return nil
	}
	var best finding
	var dropped []int
	for _, from := range r.Resources {
		to, path, ok := s.path(from, r.Domain, func(sid string) bool {
			return sid != from && slices.Contains(r.Resources, sid)
		})
		if !ok {
			continue
		}
		dropped = append(dropped, s.tiedTo(from, r.Domain)...)
		if best.rules == nil || len(path)+1 < len(best.rules) {
			best = finding{
				rules: sortedSet(append([]int{i}, path...)...), resources: pair(from, to),
				reason: fmt.Sprintf("%s must be together (%s) but must not share a %s (rule %s)",
					joinNames(pair(from, to)), s.ruleNames(path), r.Domain, r.ID),
			}
		}
	}
	if best.rules == nil {
		return nil
	}
	best.drop = sortedSet(dropped...)
	return []finding{best}
}

// tiedTo returns all rules that tie sid at level d, directly or indirectly.
func (s *ruleset) tiedTo(sid string, d pveconf.Domain) []int {
	var out []int
	seen := map[string]bool{sid: true}
	for queue := []string{sid}; len(queue) > 0; queue = queue[1:] {
		for _, r := range s.positives[queue[0]] {
			if !s.keepsTogether(r, d) || slices.Contains(out, r) {
				continue
			}
			out = append(out, r)
			for _, next := range s.rules[r].Resources {
				if !seen[next] {
					seen[next] = true
					queue = append(queue, next)
				}
			}
		}
	}
	return out
}

// confinement is a node affinity rule, and the resources of a negative rule that it confines to its nodes.
type confinement struct {
	rule      int
	via       []int // positive rules that tie a resource to one of the rule's
	resources []string
	domains   []string
}

// checkTooFewDomains finds resources of a negative rule that are confined to too few domains.
func (s *ruleset) checkTooFewDomains(i int, r pveconf.HARule) []finding {
	if r.Affinity != pveconf.Negative {
		return nil
	}
	confined, drop := s.confined(r)
	few := smallestOverfull(confined)
	if few == nil {
		return nil
	}
	f := finding{rules: []int{i}, drop: drop}
	domains := map[string]bool{}
	for _, l := range few {
		f.rules = append(append(f.rules, l.rule), l.via...)
		f.resources = append(f.resources, l.resources...)
		for _, d := range l.domains {
			domains[d] = true
		}
	}
	slices.Sort(f.resources)
	f.rules = sortedSet(f.rules...)
	f.reason = fmt.Sprintf("rule %s keeps %s apart, but %s %s them to %s", r.ID, joinNames(f.resources),
		s.ruleNames(slices.DeleteFunc(slices.Clone(f.rules), func(o int) bool { return o == i })),
		confine(len(f.rules)-1),
		count(len(domains), r.Domain))
	return []finding{f}
}

// confined groups r's resources by the nearest node-affinity rule; direct are those rules that name one of them.
func (s *ruleset) confined(r pveconf.HARule) (out []confinement, direct []int) {
	for _, sid := range r.Resources {
		near, path, ok := s.path(sid, pveconf.DomainNode, func(o string) bool { return len(s.affinities[o]) > 0 })
		if !ok {
			continue
		}
		a := s.affinities[near][0]
		if len(path) == 0 {
			direct = append(direct, s.affinities[near]...)
		}
		at := slices.IndexFunc(out, func(l confinement) bool { return l.rule == a })
		if at < 0 {
			at = len(out)
			out = append(out, confinement{rule: a, domains: s.domainsOf(s.rules[a].Nodes, r.Domain)})
		}
		out[at].via = append(out[at].via, path...)
		out[at].resources = append(out[at].resources, sid)
	}
	return out, sortedSet(direct...)
}

// domainsOf returns the domains of a rule's nodes. A node that is not in the cluster counts as a domain of its own.
func (s *ruleset) domainsOf(nodes []pveconf.RuleNode, d pveconf.Domain) []string {
	var out []string
	for _, n := range nodes {
		name := n.Name
		if known, ok := s.byName[n.Name]; ok {
			name = known.Domain(d)
		}
		if name != "" {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// maxExhaustive is the largest number of rules for which all subsets (4096) are tried.
const maxExhaustive = 12

// smallestOverfull returns the smallest subset that has more resources than domains, or nil. For more than
// maxExhaustive rules, the result is minimal but not necessarily the smallest.
func smallestOverfull(all []confinement) []confinement {
	if len(all) > maxExhaustive {
		return minimalOverfull(all)
	}
	var best []confinement
	for mask := 1; mask < 1<<len(all); mask++ {
		var some []confinement
		for i := range all {
			if mask&(1<<i) != 0 {
				some = append(some, all[i])
			}
		}
		if (best == nil || weight(some) < weight(best)) && overfull(some) {
			best = some
		}
	}
	return best
}

// weight returns the number of rules involved.
func weight(some []confinement) int {
	n := len(some)
	for _, l := range some {
		n += len(sortedSet(slices.Clone(l.via)...))
	}
	return n
}

func minimalOverfull(all []confinement) []confinement {
	for _, l := range all {
		if overfull([]confinement{l}) {
			return []confinement{l}
		}
	}
	if !overfull(all) {
		return nil
	}
	for i := 0; i < len(all); {
		if rest := slices.Delete(slices.Clone(all), i, i+1); overfull(rest) {
			all = rest
			continue
		}
		i++
	}
	return all
}

func overfull(some []confinement) bool {
	domains := map[string]bool{}
	n := 0
	for _, l := range some {
		n += len(l.resources)
		for _, d := range l.domains {
			domains[d] = true
		}
	}
	return n > len(domains)
}

// checkCommonDomain finds resources that must share a rack or site, but whose node affinities have none in common.
func (s *ruleset) checkCommonDomain(i int, r pveconf.HARule) []finding {
	if r.Affinity != pveconf.Positive || r.Domain == pveconf.DomainNode {
		return nil
	}
	f := finding{rules: []int{i}}
	var common []string
	for _, sid := range r.Resources {
		for _, a := range s.affinities[sid] {
			if !s.rules[a].Strict {
				continue
			}
			domains := s.domainsOf(s.rules[a].Nodes, r.Domain)
			if len(f.rules) > 1 {
				domains = slices.DeleteFunc(domains, func(d string) bool { return !slices.Contains(common, d) })
			}
			common = domains
			f.rules = append(f.rules, a)
			f.resources = append(f.resources, sid)
		}
	}
	f.rules = sortedSet(f.rules...)
	if len(f.rules) < 3 || len(common) > 0 {
		return nil
	}
	f.reason = fmt.Sprintf("rule %s keeps %s in one %s, but %s leave them none in common",
		r.ID, joinNames(f.resources), r.Domain,
		s.ruleNames(slices.DeleteFunc(slices.Clone(f.rules), func(o int) bool { return o == i })))
	return []finding{f}
}

// ruleNames lists rules: "rule a", "rules a, b and c".
func (s *ruleset) ruleNames(rules []int) string {
	ids := make([]string, len(rules))
	for i, r := range sortedSet(slices.Clone(rules)...) {
		ids[i] = s.rules[r].ID
	}
	if len(ids) == 1 {
		return "rule " + ids[0]
	}
	return "rules " + joinNames(ids)
}

// joinNames joins names as an English list, and truncates it after eight.
func joinNames(names []string) string {
	const most = 8
	switch n := len(names); {
	case n == 0:
		return ""
	case n == 1:
		return names[0]
	case n > most:
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), n-most)
	}
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " and " + names[last]
}

func belongs(names []string) string {
	if len(names) == 1 {
		return "belongs"
	}
	return "belong"
}

func confine(rules int) string {
	if rules == 1 {
		return "confines"
	}
	return "confine"
}

func count(n int, d pveconf.Domain) string {
	if n == 1 {
		return "1 " + string(d)
	}
	return fmt.Sprintf("%d %ss", n, d)
}

func pair(a, b string) []string {
	out := []string{a, b}
	slices.Sort(out)
	return out
}

func sorted(m map[string]bool) []string {
	out := make([]string, 0, len(m))
	for k := range m {
		out = append(out, k)
	}
	slices.Sort(out)
	return out
}
