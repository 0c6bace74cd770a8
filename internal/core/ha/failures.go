package ha

import (
	"cmp"
	"slices"
	"time"
)

// streak is a series of failures of one action. The zero value is none.
type streak struct {
	action Action
	// since is the time of the first failure, last that of the latest, and due that of the next attempt.
	since, last, due time.Duration
	kind             FailKind
	reason           string
	// targets are the nodes to which a recovery has failed.
	targets Refusals
}

// after returns the streak with one more failure. The next attempt is due after Retry, or after a quarter of the time
// for which the action has failed, so that backing off adds little to an outage.
func (s streak) after(now time.Duration, ev ActionFailed, p Params) streak {
	if s.action == nil || verb(s.action) != verb(ev.Action) {
		s = streak{since: now}
	}
	s.action, s.last, s.kind, s.reason = ev.Action, now, ev.Kind, ev.Reason
	s.due = now + max(p.Retry, min(s.lasted()/4, p.RetryMax))
	if m, ok := ev.Action.(Recover); ok && s.serious(p) {
		s.targets = s.targets.with(m.To, "recovery to "+m.To+" failed: "+ev.Reason)
	}
	return s
}

func (s streak) lasted() time.Duration { return s.last - s.since }

// serious reports whether the failure is worth showing. A conflict or a missing quorum is normal unless it lasts.
func (s streak) serious(p Params) bool {
	return s.action != nil && (s.kind == FailOther || s.lasted() >= p.ShowAfter)
}

// over reports whether the action was no longer needed, because it was not repeated when it was due.
func (s streak) over(now time.Duration, p Params) bool { return now > s.due+p.RetryMax }

// failure returns the streak of an action, and whether it is worth showing.
func (d *decision) failure(a Action) (streak, bool) {
	s := d.ledger.failing[a.Key()]
	return s, s.serious(d.p)
}

// Refusal is a node that did not accept a guest.
type Refusal struct {
	Node   string `json:"node"`
	Reason string `json:"reason"`
}

// Refusals has each node once, the latest refusal last.
type Refusals []Refusal

func (r Refusals) with(node, reason string) Refusals {
	others := slices.DeleteFunc(slices.Clone(r), func(x Refusal) bool { return x.Node == node })
	return append(others, Refusal{node, reason})
}

// String joins the reasons in the order of the nodes' names, so that it does not change with each attempt.
func (r Refusals) String() (all string) {
	for i, x := range slices.SortedFunc(slices.Values(r), func(a, b Refusal) int {
		return cmp.Compare(a.Node, b.Node)
	}) {
		if i > 0 {
			all += "; "
		}
		all += x.Reason
	}
	return all
}
