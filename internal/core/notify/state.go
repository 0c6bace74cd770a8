package notify

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

const (
	// Expiry is how long a notification is retried.
	Expiry = 24 * time.Hour
	// The backoff after a failed attempt doubles from firstRetry to maxRetry.
	firstRetry, maxRetry = 5 * time.Second, 5 * time.Minute
	// FailingAfter is the number of consecutive failed attempts from which doctor reports a target.
	FailingAfter = 3

	// These limits keep the state well below the size of one transaction in the store (the cluster's etcd).
	maxTitle, maxMessage, maxError, maxQueue = 200, 8 << 10, 500, 256 << 10
	maxHTML                                  = 64 << 10
)

// State is the cluster's record of what was reported and what is still to be delivered. Times are Unix seconds.
type State struct {
	// Sender is the node that maintains the record.
	Sender string `json:"sender"`
	// Serial counts the notifications.
	Serial int64 `json:"serial,omitempty"`
	// ConfigRevision is the store revision of the configuration that the targets were last tried with.
	ConfigRevision int64                   `json:"config_revision,omitempty"`
	Seen           map[string]Mark         `json:"seen,omitempty"`
	Queue          []Queued                `json:"queue,omitempty"`
	Targets        map[string]TargetStatus `json:"targets,omitempty"`
}

// Mark is the reporting state of a condition's key. The zero value means that the condition holds and was reported.
type Mark struct {
	// Pending is when the key first appeared, until it is reported.
	Pending int64 `json:"pending,omitempty"`
	// Gone is when a reported key was first missing.
	Gone int64 `json:"gone,omitempty"`
}

// Queued is a notification and the targets that have not received it yet.
type Queued struct {
	Notification
	To []string `json:"to"`
}

// TargetStatus is the result of the deliveries to one target.
type TargetStatus struct {
	LastSuccess int64 `json:"last_success,omitempty"`
	// Failures counts consecutive failed attempts, the first of which was at FailingSince.
	Failures     int    `json:"failures,omitempty"`
	FailingSince int64  `json:"failing_since,omitempty"`
	Error        string `json:"error,omitempty"`
	NextAttempt  int64  `json:"next_attempt,omitempty"`
	// Dropped counts the notifications that expired or did not fit into the queue.
	Dropped int `json:"dropped,omitempty"`
}

// Report lists all conditions of one type that held at one time.
type Report struct {
	Type       string
	At         time.Time
	Conditions []Condition
	// Keep returns how long a reported key must be missing before it counts as new again. nil means at once.
	Keep func(key string) time.Duration
}

// Condition is something to report once. Each key identifies one affected object within the report's type.
type Condition struct {
	Keys []string
	// Hold is how long a key must persist before it is reported.
	Hold time.Duration
	// Covers maps a key to a condition of another type that it also reports, as TYPE/KEY.
	Covers map[string]string
	// Describe returns the severity, texts and fields of the notification about the keys that are new.
	Describe func(keys []string) Notification
}

// Clone returns a copy that can be changed without affecting s.
func (s *State) Clone() *State {
	c := *s
	c.Seen, c.Targets = map[string]Mark{}, map[string]TargetStatus{}
	maps.Copy(c.Seen, s.Seen)
	maps.Copy(c.Targets, s.Targets)
	c.Queue = slices.Clone(s.Queue)
	for i := range c.Queue {
		c.Queue[i].To = slices.Clone(c.Queue[i].To)
	}
	return &c
}

// Observe returns the notifications for the conditions that are new, and forgets those that have ended. Observing the
// same report again changes nothing. s must come from [State.Clone].
func (s *State) Observe(r Report) (out []Notification) {
	now, prefix, present := r.At.Unix(), r.Type+"/", map[string]bool{}
	for _, c := range r.Conditions {
		var fresh []string
		due := false
		for _, key := range c.Keys {
			mark, known := s.Seen[prefix+key]
			if !known || mark.Pending > now { // Pending is in the future if the clock was set back
				mark.Pending = now
			}
			if other := c.Covers[key]; other != "" && !known {
				s.Seen[other] = Mark{}
			}
			mark.Gone, present[key] = 0, true
			if s.Seen[prefix+key] = mark; mark.Pending != 0 {
				fresh = append(fresh, key)
				due = due || r.At.Sub(time.Unix(mark.Pending, 0)) >= c.Hold
			}
		}
		if !due {
			continue
		}
		for _, key := range fresh {
			s.Seen[prefix+key] = Mark{}
		}
		n := c.Describe(fresh)
		n.Time, n.Fields[FieldType] = now, r.Type
		out = append(out, n)
	}
	for full, mark := range s.Seen {
		key, ours := strings.CutPrefix(full, prefix)
		if !ours || present[key] {
			continue
		}
		if mark.Gone == 0 {
			mark.Gone = now
		}
		s.Seen[full] = mark
		if mark.Pending != 0 || r.Keep == nil || r.At.Sub(time.Unix(mark.Gone, 0)) >= r.Keep(key) {
			delete(s.Seen, full)
		}
	}
	return out
}

// Ignore marks the conditions of r as reported.
func (s *State) Ignore(r Report) {
	for _, c := range r.Conditions {
		for _, key := range c.Keys {
			s.Seen[r.Type+"/"+key] = Mark{}
		}
	}
}

// Awaits reports whether a condition of the type has appeared and is not reported yet.
func (s *State) Awaits(typ string) bool {
	for key, mark := range s.Seen {
		if mark.Pending != 0 && strings.HasPrefix(key, typ+"/") {
			return true
		}
	}
	return false
}

// Enqueue adds a notification of the named cluster. Its targets are tried at once, even if they have been failing.
func (s *State) Enqueue(n Notification, cluster string, targets []string) {
	if len(targets) == 0 {
		return
	}
	s.Serial++
	n.ID = fmt.Sprintf("%d.%d.%s.%s", n.Time, s.Serial, s.Sender, cluster)
	n.Title, n.Message = n.Subject(cluster), shorten(n.Message, maxMessage)
	n.Data = nil
	s.Queue = append(s.Queue, Queued{n, targets})
	for _, name := range targets {
		s.RetryNow(name)
	}
}

// RetryNow ends a target's backoff.
func (s *State) RetryNow(target string) {
	if st, ok := s.Targets[target]; ok {
		st.NextAttempt = 0
		s.Targets[target] = st
	}
}

// Prune forgets the targets that are not in use, and drops the notifications that have expired or, oldest first, exceed
// the size of the queue.
func (s *State) Prune(inUse []string, now time.Time) {
	unused := func(name string) bool { return !slices.Contains(inUse, name) }
	maps.DeleteFunc(s.Targets, func(name string, _ TargetStatus) bool { return unused(name) })
	size := 0
	for i := len(s.Queue) - 1; i >= 0; i-- {
		q := &s.Queue[i]
		if q.To = slices.DeleteFunc(q.To, unused); len(q.To) == 0 {
			continue
		}
		const overhead = 300 // the ID, fields and targets
		size += len(q.Title) + len(q.Message) + len(q.HTML) + overhead
		if size <= maxQueue && now.Sub(time.Unix(q.Time, 0)) < Expiry {
			continue
		}
		for _, name := range q.To {
			st := s.Targets[name]
			st.Dropped++
			s.Targets[name] = st
		}
		q.To = nil
	}
	s.Queue = slices.DeleteFunc(s.Queue, func(q Queued) bool { return len(q.To) == 0 })
}

// Waiting returns the notifications that a target has not received, oldest first.
func (s *State) Waiting(target string) (out []Notification) {
	for _, q := range s.Queue {
		if slices.Contains(q.To, target) {
			out = append(out, q.Notification)
		}
	}
	return out
}

// Due reports whether a target's backoff is over.
func (s *State) Due(target string, now time.Time) bool {
	wait := time.Unix(s.Targets[target].NextAttempt, 0).Sub(now)
	return wait <= 0 || wait > maxRetry // the wait exceeds maxRetry if the clock was set back
}

// Attempt is the result of sending some notifications to a target.
type Attempt struct {
	Target string
	At     time.Time
	// Delivered are the IDs that need no retry.
	Delivered []string
	Error     string
}

// Record applies the result of an attempt.
func (s *State) Record(a Attempt) {
	for i := range s.Queue {
		if q := &s.Queue[i]; slices.Contains(a.Delivered, q.ID) {
			q.To = slices.DeleteFunc(q.To, func(name string) bool { return name == a.Target })
		}
	}
	s.Queue = slices.DeleteFunc(s.Queue, func(q Queued) bool { return len(q.To) == 0 })
	st := s.Targets[a.Target]
	if len(a.Delivered) > 0 {
		st.LastSuccess = a.At.Unix()
	}
	if a.Error == "" {
		s.Targets[a.Target] = TargetStatus{LastSuccess: a.At.Unix(), Dropped: st.Dropped}
		return
	}
	if st.Failures == 0 {
		st.FailingSince = a.At.Unix()
	}
	st.NextAttempt = a.At.Add(min(firstRetry<<min(st.Failures, 10), maxRetry)).Unix()
	st.Failures, st.Error = st.Failures+1, shorten(OneLine(a.Error), maxError)
	s.Targets[a.Target] = st
}
