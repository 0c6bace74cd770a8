package ha

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// fenceProgress is what the manager has learned about a node from its fence devices. The goal is a proof that the node
// can no longer write: a confirmed power-off, or a blocklist entry on the storage.
type fenceProgress struct {
	revision    int64         // of the node's lease record that the results refer to
	renewed     bool          // lastRenewal is known
	lastRenewal time.Duration // when the last renewal arrived here
	lastContact time.Duration // time of the last sign of life, which voids older results
	methods     map[string]*methodState
}

// methodState holds the requests to one fence method and their results.
type methodState struct {
	queriedAt      time.Duration // when the last query was issued
	next           time.Duration // earliest time of the next query
	failures       int           // consecutive failed queries
	errorClass     string        // their common ErrorClass
	off            bool          // the node has read as off since offAt
	offAt          time.Duration // when the first "off" arrived
	offQueriedAt   time.Duration // when the query for it was issued
	triggeredAt    time.Duration // when TriggerFence was last issued
	triggered      bool          // TriggerFence succeeded
	triggerFailed  bool          // TriggerFence failed
	fenceConfirmed bool          // the results prove that the node cannot write
	since          time.Duration // start of the proof
	guests         []model.VMID  // the guests that a blocklist proof covers
}

func (q *fenceProgress) of(method string) *methodState {
	t := q.methods[method]
	if t == nil {
		t = &methodState{}
		q.methods[method] = t
	}
	return t
}

// fenceProof names the fence method that has proved that a node cannot write. The zero value means no proof.
type fenceProof struct {
	method    string
	blocklist bool
}

func (p fenceProof) describe(node string) string {
	if p.blocklist {
		return p.method + " has blocked " + node + " from the storage"
	}
	return p.method + " reports that " + node + " is powered off"
}

// trackLiveness records the signs of life in the view, and discards the fence results that they invalidate.
func (s *State) trackLiveness(now time.Duration) {
	s.trackStorageLosses(now)
	for name := range s.fenceProgress {
		s.fenceProgress[name].lastContact = -1
	}
	for _, m := range s.view.Members {
		if m.Name == s.self || len(m.Fencing) == 0 {
			continue
		}
		q := s.fenceProgress[m.Name]
		if q == nil {
			q = &fenceProgress{methods: make(map[string]*methodState)}
			s.fenceProgress[m.Name] = q
		}
		q.lastContact = now - m.SinceContact
		if q.revision != m.LiveRevision && !m.Live.Fenced {
			q.methods = make(map[string]*methodState)
		}
		if !m.Live.Fenced {
			q.renewed, q.lastRenewal = true, now-m.SinceRenewal
		}
		q.revision = m.LiveRevision
		for _, t := range q.methods {
			t.invalidate(q.lastContact)
		}
	}
	for name, q := range s.fenceProgress {
		if q.lastContact == -1 {
			delete(s.fenceProgress, name)
		}
	}
}

// invalidate discards the results that a sign of life at the time lastContact contradicts.
func (t *methodState) invalidate(lastContact time.Duration) {
	if t.off && lastContact > t.offQueriedAt {
		t.off = false
	}
	if t.fenceConfirmed && lastContact > t.since {
		t.fenceConfirmed = false
	}
	if lastContact > t.queriedAt && t.failures > 0 {
		t.failures, t.next = 0, 0 // a new outage
	}
	if lastContact > t.triggeredAt {
		t.triggered, t.triggerFailed = false, false
	}
}

// onFenceResult records a result, and returns the time of the next query. fenceConfirmed means that the result is a
// proof, unless a sign of life that is not in the view yet voids it.
func (s *State) onFenceResult(now time.Duration, ev FenceResult) (next time.Duration, fenceConfirmed bool) {
	switch a := ev.Action.(type) {
	case QueryPower:
		if q := s.fenceProgress[a.Node]; q != nil {
			return s.onPowerState(now, q, q.of(a.Method), ev)
		}
	case TriggerFence:
		if t := s.onTriggered(a); t != nil && a.Blocklist && len(ev.Guests) > 0 {
			t.fenceConfirmed, t.since, t.guests = true, t.triggeredAt, ev.Guests
			return 0, true
		}
	}
	return 0, false
}

// onPowerState records a power state. Being off for Params.ConfirmOff is a proof.
func (s *State) onPowerState(
	now time.Duration, q *fenceProgress, t *methodState, ev FenceResult,
) (next time.Duration, fenceConfirmed bool) {
	t.next, t.failures = now+s.p.QueryInterval, 0
	switch {
	case !ev.Off || q.lastContact > t.queriedAt:
		t.off = false
	case ev.Lasted >= s.p.ConfirmOff, t.off && t.queriedAt-t.offAt >= s.p.ConfirmOff:
		if !t.off {
			t.off, t.offAt, t.offQueriedAt = true, now, t.queriedAt
		}
		t.fenceConfirmed, t.since = true, t.offQueriedAt
	case !t.off:
		t.off, t.offAt, t.offQueriedAt = true, now, t.queriedAt
		t.next = now + max(s.p.QueryInterval, s.p.ConfirmOff)
	}
	return t.next, t.fenceConfirmed
}

// fenceFailed records a failed query or trigger. A trigger that the agent declined to send does not count against the
// method.
func (s *State) fenceFailed(now time.Duration, ev ActionFailed) {
	switch a := ev.Action.(type) {
	case QueryPower:
		if q := s.fenceProgress[a.Node]; q != nil {
			q.of(a.Method).queryFailed(now, ev.Reason, s.p)
		}
	case TriggerFence:
		if q := s.fenceProgress[a.Node]; q != nil && ev.Kind == FailOther {
			q.of(a.Method).triggerFailed = true
		}
	}
}

// queryFailed records a failed query. The first retry is immediate, because the query may just have been early. After
// that, identical failures back off to spare the device and the log.
func (t *methodState) queryFailed(now time.Duration, reason string, p Params) {
	t.off = false
	if reason = ErrorClass(reason); reason != t.errorClass {
		t.failures, t.errorClass = 0, reason
	}
	t.failures++
	if t.failures < 2 {
		return
	}
	wait := p.QueryBackoffFirst
	for range t.failures - 2 {
		if wait *= 2; wait >= p.QueryBackoffMax {
			wait = p.QueryBackoffMax
			break
		}
	}
	t.next = now + wait
}

// ErrorClass removes the digits from an error message, so that errors that differ only in ports or times are equal.
func ErrorClass(s string) string {
	return strings.Map(func(r rune) rune {
		if r >= '0' && r <= '9' {
			return -1
		}
		return r
	}, s)
}

// onTriggered records a successful TriggerFence and returns the method's state. It returns nil if the node has shown a
// sign of life since the action was issued: the node is back, and even a confirmed blocklist entry proves nothing.
func (s *State) onTriggered(a TriggerFence) *methodState {
	q := s.fenceProgress[a.Node]
	if q == nil {
		return nil
	}
	t, known := q.methods[a.Method]
	if !known || q.lastContact > t.triggeredAt {
		return nil
	}
	t.triggered, t.triggerFailed = true, false
	if t.failures > 0 {
		t.failures, t.next = 0, 0 // the device responds again
	}
	return t
}

// proof returns the best valid proof for n, preferring a power-off, and the guests that blocklist proofs cover.
func (d *decision) proof(n *node) (best fenceProof, blocklisted []model.VMID) {
	q := d.fenceProgress[n.Name]
	if q == nil {
		return fenceProof{}, nil
	}
	for _, m := range n.Fencing {
		t := q.methods[m.Name]
		if t == nil || !t.fenceConfirmed || !m.Usable {
			continue
		}
		if best.method == "" || best.blocklist && !m.Blocklist {
			best = fenceProof{m.Name, m.Blocklist}
		}
		if m.Blocklist {
			blocklisted = append(blocklisted, t.guests...)
		}
	}
	return best, blocklisted
}

// queryFenceDevices queries the fence devices of unresponsive nodes, and triggers them if guests are waiting for
// recovery.
func (d *decision) queryFenceDevices(p plan) {
	for _, name := range d.names {
		n := d.nodes[name]
		q := d.fenceProgress[name]
		if q == nil || n.disarm != Armed || n.frozen != "" || n.Live.CleanShutdown || n.LiveRevision == 0 ||
			p.toRecover[name] == 0 {
			continue
		}
		if n.sinceContact < d.p.QueryAfter {
			if n.SinceContact > 0 && n.sinceRenewal > 0 {
				d.wakeIn(d.p.QueryAfter - n.sinceContact)
			}
			continue
		}
		// An unguarded node has a guest that self-fencing does not stop, so only a power-off allows its recovery. A
		// non-empty Covers means that the node is fenced for only some of its guests.
		if n.powerOff || n.TakeoverAllowed && !p.unguarded[name] && n.Live.Covers == "" {
			continue
		}
		d.queryFenceDevicesOf(n, q, p.awaitingFence[name])
	}
}

func (d *decision) queryFenceDevicesOf(n *node, q *fenceProgress, lost []recoveryChoice) {
	if n.sinceContact < d.p.FenceDelay {
		d.wakeIn(d.p.FenceDelay - n.sinceContact) // regardless of the queries' results and backoff
	}
	reason := fmt.Sprintf("no heartbeat for %s", n.sinceContact.Round(100*time.Millisecond))
	for _, m := range n.Fencing {
		if !m.Usable {
			continue
		}
		t := q.of(m.Name)
		if d.mayTrigger(n, m, t, lost) && d.earlierMethodsExhausted(n, q, m, lost) {
			if d.issue(TriggerFence{
				n.Name, m.Name, m.Blocklist, n.LiveRevision, reason + ", and its guests are waiting for recovery",
			}) {
				t.triggeredAt = d.now
			}
		}
		if m.Blocklist || t.fenceConfirmed {
			continue
		}
		if d.now < t.next {
			d.out.wake(t.next)
			continue
		}
		if d.issue(QueryPower{n.Name, m.Name, reason}) {
			t.queriedAt = d.now
		}
	}
}

// issue adds an action and reports whether it was issued now.
func (d *decision) issue(a Action) bool {
	before := len(d.out.list)
	d.out.add(a)
	return len(d.out.list) > before
}

// mayTrigger reports whether a method may fence n now. It must allow the recovery of a guest, and the node must be
// unresponsive on all paths. These must include heartbeats, because missing renewals could also mean that this agent
// was paused.
func (d *decision) mayTrigger(n *node, m FenceMethod, t *methodState, lost []recoveryChoice) bool {
	if t.triggered || !n.Heartbeats || n.Live.Fenced && n.Live.Covers == "" || len(lost) == 0 || !m.helps(lost) {
		return false
	}
	if n.sinceContact < d.p.FenceDelay {
		d.wakeIn(d.p.FenceDelay - n.sinceContact)
		return false
	}
	return true
}

// helps reports whether fencing by the method would allow one of the guests to be recovered.
func (m FenceMethod) helps(lost []recoveryChoice) bool {
	return !m.Blocklist || slices.ContainsFunc(lost, func(g recoveryChoice) bool { return g.guest.RBD })
}

// earlierMethodsExhausted reports whether every method of a lower order has failed or has left guests uncovered.
// Methods that are unusable, or cannot help these guests, are skipped.
func (d *decision) earlierMethodsExhausted(n *node, q *fenceProgress, m FenceMethod, lost []recoveryChoice) bool {
	for _, first := range n.Fencing {
		if first.Order >= m.Order || !first.Usable || !first.helps(lost) {
			continue
		}
		t := q.of(first.Name)
		enough := !first.Blocklist || !t.fenceConfirmed ||
			!slices.ContainsFunc(lost, func(g recoveryChoice) bool { return !slices.Contains(t.guests, g.guest.VMID) })
		if !t.triggerFailed && enough {
			return false
		}
	}
	return true
}
