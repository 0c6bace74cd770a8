package ha

import (
	"cmp"
	"slices"
	"time"
)

// failureStreak is a series of consecutive failures of one action. The zero value means no failure.
type failureStreak struct {
	action Action
	// since is the time of the first failure, last that of the latest, and due that of the next attempt.
	since, last, due time.Duration
	kind             FailKind
	reason           string
	// targets are the nodes to which a recovery has failed.
	targets Refusals
}

// withFailure returns the streak with one more failure. The next attempt is due after Retry, or after a quarter of the
// time for which the action has failed, so that backing off adds little to an outage.
func (s failureStreak) withFailure(now time.Duration, ev ActionFailed, p Params) failureStreak {
	if s.action == nil || verb(s.action) != verb(ev.Action) {
		s = failureStreak{since: now}
	}
	s.action, s.last, s.kind, s.reason = ev.Action, now, ev.Kind, ev.Reason
	s.due = now + max(p.Retry, min(s.lasted()/4, p.RetryMax))
	if m, ok := ev.Action.(Recover); ok && s.reportable(p) {
		s.targets = s.targets.with(m.To, "recovery to "+m.To+" failed: "+ev.Reason)
	}
	return s
}

func (s failureStreak) lasted() time.Duration { return s.last - s.since }

// reportable reports whether the guest's status should show the failure. A conflict or a missing quorum is normal
// unless it lasts.
func (s failureStreak) reportable(p Params) bool {
	return s.action != nil && (s.kind == FailOther || s.lasted() >= p.ShowAfter)
}

// expired reports whether the action was not repeated when it was due, which means that it is no longer needed.
func (s failureStreak) expired(now time.Duration, p Params) bool { return now > s.due+p.RetryMax }

// failure returns the failure streak of an action, and whether the guest's status should show it.
func (d *decision) failure(a Action) (failureStreak, bool) {
	s := d.tracker.failing[a.Key()]
	return s, s.reportable(d.p)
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
