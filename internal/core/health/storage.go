package health

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// ErrNotProbed is the error of a probe that could not run, because the node lacked its program or memory. It says
// nothing about the storage.
var ErrNotProbed = errors.New("the storage could not be probed")

// Storage tracks one storage as this node sees it. It is not safe for concurrent use. Create it with [NewStorage].
type Storage struct {
	p         Params
	stopwatch stopwatch

	probing       bool          // a probe is in progress
	waited        time.Duration // time since the start of that probe, or of the first in a series of failed ones
	failures      int           // consecutive failed probes
	failure       string        // the last error
	successes     int           // consecutive successful probes
	guests        map[string]ioError
	errorsFor     time.Duration // for how long guests have been reporting errors
	verdict       Verdict
	everSucceeded bool // a probe has succeeded
}

type ioError struct {
	age    time.Duration
	reason string
}

// Verdict is the assessed health of a storage or link.
type Verdict struct {
	Lost bool
	// Reason is a clause such as "no response for 12s". It does not change while Lost is set.
	Reason string
}

// NewStorage returns a storage that has not been probed and is not lost.
func NewStorage(p Params) *Storage { return &Storage{p: p, guests: map[string]ioError{}} }

// LostStorage returns a storage that was lost at its last check, possibly before an agent restart, with no other
// history.
func LostStorage(p Params) *Storage {
	s := NewStorage(p)
	s.verdict = Verdict{true, "the storage was unavailable and has not been confirmed as available again"}
	return s
}

// BeginProbe records the start of a probe.
func (s *Storage) BeginProbe() {
	if s.failures == 0 {
		s.waited = 0
	}
	s.probing = true
}

// EndProbe records the result of a probe: "" for success, or the error.
func (s *Storage) EndProbe(failure string) {
	s.probing = false
	if failure == "" {
		s.waited, s.failures, s.failure, s.everSucceeded = 0, 0, "", true
		s.successes++
		return
	}
	s.failures, s.failure, s.successes = s.failures+1, failure, 0
}

// NotProbed records that a probe could not run. The storage is unconfirmed until a probe succeeds, but this time does
// not count towards LostAfter.
func (s *Storage) NotProbed() {
	s.probing, s.waited, s.failures, s.failure, s.successes, s.everSucceeded = false, 0, 0, "", 0, false
}

// GuestError records a guest's I/O error on this storage. Each guest counts once, because one broken image is not a
// lost storage. Out-of-space errors must not be reported, since they are the same on every node.
func (s *Storage) GuestError(guest, reason string) {
	s.guests[guest] = ioError{reason: reason}
}

// Evaluate returns the verdict at now. It must be called at least once per Tick.
func (s *Storage) Evaluate(now time.Time) Verdict {
	d := s.stopwatch.step(now, s.p.Tick)
	if s.probing || s.failures > 0 {
		s.waited += d
	}
	if len(s.guests) > 0 {
		s.errorsFor += d
	} else {
		s.errorsFor = 0
	}
	for guest, e := range s.guests {
		if e.age += d; e.age > s.p.ErrorWindow {
			delete(s.guests, guest)
		} else {
			s.guests[guest] = e
		}
	}
	reason := s.fault()
	switch {
	case !s.verdict.Lost && reason != "":
		s.verdict = Verdict{true, reason}
	case s.verdict.Lost && reason == "" && s.successes >= s.p.SuccessThreshold && len(s.guests) == 0:
		s.verdict = Verdict{}
	}
	if reason != "" {
		s.successes = 0 // only probes after the last fault count
	}
	return s.verdict
}

// Unconfirmed reports whether, as of the last Evaluate, the storage is not known to be healthy: it is lost, failing or
// slow, or has not responded yet.
func (s *Storage) Unconfirmed() bool {
	return s.verdict.Lost || !s.everSucceeded || s.failures > 0 || s.probing && s.waited >= s.p.ProbeEvery
}

// Returning reports whether a storage that still counts as lost shows no current fault: it responds again, or its state
// is unknown. A new fault takes as long to detect as the first one, so that other nodes that share it detect it too.
func (s *Storage) Returning() bool { return s.verdict.Lost && s.fault() == "" }

// fault returns why the storage should count as lost, or "".
func (s *Storage) fault() string {
	timedOut := s.waited >= s.p.LostAfter
	if !timedOut && (s.errorsFor < s.p.LostAfter || s.failures+len(s.guests) < s.p.ErrorThreshold) {
		return ""
	}
	var parts []string
	switch {
	case timedOut && s.failures == 0:
		return fmt.Sprintf("no response for %s", s.p.LostAfter)
	case s.failures == 1:
		parts = append(parts, "a probe failed: "+s.failure)
	case s.failures > 1:
		parts = append(parts, fmt.Sprintf("%d consecutive probes failed: %s", s.failures, s.failure))
	}
	if len(s.guests) > 0 {
		names := slices.Sorted(maps.Keys(s.guests))
		parts = append(parts, fmt.Sprintf("I/O errors in guests %s: %s",
			strings.Join(names, ", "), s.guests[names[0]].reason))
	}
	return strings.Join(parts, "; ")
}
