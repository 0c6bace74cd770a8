package lease

import (
	"fmt"
	"math"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Observer records when each node's renewals arrive here, and decides when its guests may be taken over. It is not safe
// for concurrent use.
type Observer struct {
	p     Params
	self  string
	nodes map[string]observation
	// resumedAt is when this node's own renewals resumed after a gap of Params.IsolatedAfter.
	resumedAt time.Duration
}

type observation struct {
	live     model.Live
	revision int64
	arrived  time.Duration
}

// Verdict says whether a node's guests may be taken over now.
type Verdict struct {
	// TakeoverAllowed means that the guests may be taken over: at once if Live.Fenced is set, and otherwise after the
	// fence transaction, which compares the record with Revision and writes Fence(Live, …).
	TakeoverAllowed bool
	// Wait is the remaining waiting time, if TakeoverAllowed is false only because it is too early.
	Wait time.Duration
	// Reason is a clause for the operator, such as "unresponsive for 4.2s of the required 10.52s".
	Reason   string
	Live     model.Live
	Revision int64
	// ConnectedFor is the result of Observer.ConnectedFor. Unresponsive is the time since the node's last renewal,
	// capped at ConnectedFor.
	ConnectedFor, Unresponsive time.Duration
}

// NewObserver returns an empty Observer for the node self.
func NewObserver(p Params, self string) *Observer {
	return &Observer{p: p, self: self, nodes: map[string]observation{}, resumedAt: math.MinInt64}
}

// Record notes that a node's liveness record (the store key that a node rewrites to renew its lease) arrived at now.
// The first record seen of a node counts as an arrival, regardless of when it was written. A revision that was already
// seen does not.
func (o *Observer) Record(node string, live model.Live, revision int64, now time.Duration) {
	old, ok := o.nodes[node]
	if ok && revision <= old.revision {
		return
	}
	if ok && node == o.self && now-old.arrived >= o.p.IsolatedAfter() {
		o.resumedAt = now
	}
	o.nodes[node] = observation{live: live, revision: revision, arrived: now}
}

// Forget removes a node whose record was deleted.
func (o *Observer) Forget(node string) { delete(o.nodes, node) }

// Live returns the last record seen of a node.
func (o *Observer) Live(node string) (live model.Live, revision int64, ok bool) {
	n, ok := o.nodes[node]
	return n.live, n.revision, ok
}

// SinceRenewal returns the time since the node's last renewal arrived here; ok is false for an unknown node.
func (o *Observer) SinceRenewal(node string, now time.Duration) (elapsed time.Duration, ok bool) {
	n, ok := o.nodes[node]
	if !ok {
		return 0, false
	}
	return now - n.arrived, true
}

// Suspect reports whether the node is unknown or has not renewed for Params.SuspectAfter.
func (o *Observer) Suspect(node string, now time.Duration) bool {
	elapsed, ok := o.SinceRenewal(node, now)
	return !ok || elapsed >= o.p.SuspectAfter()
}

// ConnectedFor returns how long this node's own renewals have been arriving without a gap of Params.IsolatedAfter: 0
// during such a gap, and the maximum duration if there never was one. Another node's missing renewals are meaningful
// only within this period.
func (o *Observer) ConnectedFor(now time.Duration) time.Duration {
	if own, ok := o.nodes[o.self]; ok && now-own.arrived >= o.p.IsolatedAfter() {
		return 0
	}
	if o.resumedAt == math.MinInt64 {
		return math.MaxInt64
	}
	return now - o.resumedAt
}

// Online reports whether the node is known, and is not suspect, fenced or shut down.
func (o *Observer) Online(node string, now time.Duration) bool {
	n, ok := o.nodes[node]
	return ok && !n.live.Fenced && !n.live.CleanShutdown && !o.Suspect(node, now)
}

// whyIsolated returns the reason why this node cannot judge other nodes, if any: its own renewals are not arriving, or
// resumed less than Params.IsolatedAfter ago. In the second case, wait is the remaining time. Without this rule, the
// first node to return from a cluster-wide network outage would fence the others just before they return.
func (o *Observer) whyIsolated(now time.Duration) (why string, wait time.Duration) {
	grace := o.p.IsolatedAfter()
	switch own, ok := o.nodes[o.self]; {
	case !ok:
		return "", 0
	case now-own.arrived >= grace:
		return fmt.Sprintf("this node has not renewed its own lease for %v", round(now-own.arrived)), 0
	case o.resumedAt != math.MinInt64 && now-o.resumedAt < grace:
		return fmt.Sprintf("this node has only been back for %v of the required %v",
			round(now-o.resumedAt), round(grace)), grace - (now - o.resumedAt)
	}
	return "", 0
}

// CheckTakeover decides, from the lease only, whether the node's guests may be taken over. A positive verdict depends
// on the fence transaction that follows, which fails if a renewal commits first.
func (o *Observer) CheckTakeover(node string, now time.Duration) Verdict {
	n, ok := o.nodes[node]
	if !ok {
		return Verdict{Reason: "this node has not seen a liveness record for it"}
	}
	v := Verdict{Live: n.live, Revision: n.revision, ConnectedFor: o.ConnectedFor(now)}
	v.Unresponsive = min(now-n.arrived, v.ConnectedFor)
	elapsed, need := now-n.arrived, o.p.TakeoverDelay()
	switch {
	case n.live.Fenced:
		v.TakeoverAllowed, v.Reason = true, fmt.Sprintf("fenced by %s in epoch %d", n.live.By, n.live.Epoch)
	case n.live.CleanShutdown:
		v.TakeoverAllowed, v.Reason = true, "it stopped cleanly with no running guests"
	case elapsed < need:
		v.Wait = need - elapsed
		v.Reason = fmt.Sprintf("unresponsive for %v of the required %v", round(elapsed), round(need))
	default:
		if why, wait := o.whyIsolated(now); why != "" {
			v.Wait, v.Reason = wait, fmt.Sprintf("unresponsive for %v, but %s", round(elapsed), why)
			return v
		}
		v.TakeoverAllowed, v.Reason = true, fmt.Sprintf("unresponsive for %v, longer than its lease can last (%v)",
			round(elapsed), round(need))
	}
	return v
}

// Fence returns the fenced version of the liveness record live, with a raised epoch (the counter of the node's
// fencings); by is the fencing node. It must be written in a transaction that compares the revision of live.
func Fence(live model.Live, by string) model.Live {
	live.Epoch++
	live.Fenced, live.By, live.CleanShutdown = true, by, false
	return live
}

func round(d time.Duration) time.Duration { return d.Round(10 * time.Millisecond) }
