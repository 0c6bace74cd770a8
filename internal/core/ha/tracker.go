package ha

import (
	"maps"
	"time"
)

// actionTracker tracks pending and failing actions, so that none is issued twice or retried too early.
type actionTracker struct {
	inFlight  map[string]Action          // issued and not answered
	committed map[string]committedAction // committed, but not in a view yet
	failing   map[string]failureStreak   // not issued again until due
}

// committedAction is an action and the revision at which its transaction committed.
type committedAction struct {
	action   Action
	revision int64
}

func newActionTracker() actionTracker {
	return actionTracker{make(map[string]Action), make(map[string]committedAction), make(map[string]failureStreak)}
}

func (l actionTracker) done(ev ActionDone) {
	key := ev.Action.Key()
	delete(l.inFlight, key)
	delete(l.failing, key)
	if ev.Revision > 0 {
		l.committed[key] = committedAction{ev.Action, ev.Revision}
	}
}

// failed records a failure, and returns when the action may be retried.
func (l actionTracker) failed(now time.Duration, ev ActionFailed, p Params) time.Duration {
	key := ev.Action.Key()
	delete(l.inFlight, key)
	s := l.failing[key].withFailure(now, ev, p)
	switch ev.Action.(type) {
	case TriggerFence:
		s.due = max(s.due, now+4*p.Retry) // BMCs are slow
	case QueryPower:
		s.due = now + p.Retry // methodState.queryFailed backs off, and starts over after a power-off
	}
	l.failing[key] = s
	return s.due
}

// expire forgets the failures of actions that are no longer needed, so that they delay no later one.
func (l actionTracker) expire(now time.Duration, p Params) {
	maps.DeleteFunc(l.failing, func(key string, s failureStreak) bool {
		return l.inFlight[key] == nil && s.expired(now, p)
	})
}

// caughtUp forgets the transactions that a view of this revision includes.
func (l actionTracker) caughtUp(revision int64) {
	maps.DeleteFunc(l.committed, func(_ string, s committedAction) bool { return s.revision <= revision })
}

// pending returns the action with this key whose effect is not in a view yet, or nil.
func (l actionTracker) pending(key string) Action {
	if a, ok := l.inFlight[key]; ok {
		return a
	}
	return l.committed[key].action
}

// outbox collects the actions of one Step and records them as in flight.
type outbox struct {
	actionTracker
	now  time.Duration
	list []Action
	next time.Duration // when the next evaluation is due; 0 for no timer
}

// add issues a, unless an action with its key is pending or backing off.
func (o *outbox) add(a Action) {
	key := a.Key()
	if o.pending(key) != nil {
		return
	}
	if due := o.failing[key].due; o.now < due {
		o.wake(due)
		return
	}
	o.inFlight[key] = a
	o.list = append(o.list, a)
}

// wake requests another evaluation no later than at.
func (o *outbox) wake(at time.Duration) {
	if o.next == 0 || at < o.next {
		o.next = at
	}
}

// actions returns the issued actions, followed by the Wake if there is one.
func (o *outbox) actions() []Action {
	if o.next > 0 {
		return append(o.list, Wake{o.next})
	}
	return o.list
}
