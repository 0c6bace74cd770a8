package place

import (
	"fmt"
)

// refusal is the reason why a node is not eligible.
type refusal struct {
	kind        kind
	guest, node int
	rule, text  string
	used, need  int64
}

type kind int

const (
	notRefused kind = iota
	keptApart
	keptTogether
	noLabel
	domainTaken
	otherDomain
	triedBefore
	excluded
	noStorage
	noNetwork
	cannotStart
	memoryUnknown
	memoryFull
)

// why explains why a node was not chosen.
func (p *Planner) why(q *query, n int, d decision) string {
	nd := &p.nodes[n]
	switch nd.State {
	case Online:
	case Suspect:
		return nd.Name + " is unresponsive"
	case Fenced:
		return nd.Name + " is fenced"
	case Maintenance:
		return nd.Name + " is in maintenance mode"
	case Lost:
		return nd.Name + " is assumed to have failed"
	default:
		return nd.Name + " is offline"
	}
	if !d.stay && p.scratch.why[n].kind == notRefused && !p.scratch.allowed[n] {
		return fmt.Sprintf("%s is not listed in rule %s", nd.Name, q.rules.Affinity.Rule)
	}
	if r := p.scratch.why[n]; !d.stay && r.kind != notRefused {
		return p.refusal(nd.Name, r)
	}
	if r := p.checkCapacity(q, n); r.kind != notRefused {
		return p.refusal(nd.Name, r)
	}
	if d.node >= 0 && q.rules != nil && q.rules.Affinity != nil && !d.stay {
		return fmt.Sprintf("%s has a lower priority than %s in rule %s",
			nd.Name, p.nodes[d.node].Name, q.rules.Affinity.Rule)
	}
	if d.stay {
		return fmt.Sprintf("%s does not need to move from %s to %s", q.sid, p.nodes[d.node].Name, nd.Name)
	}
	return nd.Name + " is not in the highest-priority group of available nodes"
}

func (p *Planner) refusal(name string, r refusal) string {
	switch r.kind {
	case keptApart:
		return fmt.Sprintf("%s hosts %s, and rule %s keeps the two guests apart", name, p.guests[r.guest].sid, r.rule)
	case keptTogether:
		return fmt.Sprintf("the guests that it must stay with are on %s, not on %s", p.nodes[r.node].Name, name)
	case noLabel:
		return fmt.Sprintf("%s has no %s label, which rule %s requires", name, r.text, r.rule)
	case domainTaken:
		return fmt.Sprintf("%s is in the same %s as a guest that rule %s keeps apart from this one",
			name, r.text, r.rule)
	case otherDomain:
		return fmt.Sprintf("%s is in a different %s from the guests that rule %s keeps together with this one",
			name, r.text, r.rule)
	case triedBefore:
		return "the guest failed to start on " + name
	case excluded:
		return name + " is excluded: " + r.text
	case noStorage:
		return name + " has no storage " + r.text
	case noNetwork, cannotStart:
		return r.text
	case memoryUnknown:
		return name + " has not reported its memory size"
	case memoryFull:
		return p.c.Memory.Refusal(name, p.nodes[p.byName[name]].MemoryMiB, r.used, r.need)
	default:
		return name + " is eligible"
	}
}
