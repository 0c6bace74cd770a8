package access

import "time"

const (
	// freeAttempts failed logins cause no delay, because people mistype.
	freeAttempts = 5
	// maxDelay caps the delay between attempts.
	maxDelay = 5 * time.Minute
	// resetAfter is the time without a failure after which a source's count restarts.
	resetAfter = 15 * time.Minute
	// maxSources bounds the memory that unauthenticated clients can consume.
	maxSources = 10_000
)

// LoginThrottle slows down password guessing. It counts failures by a key of the caller's choice, such as an address.
// The zero value is ready to use. It is not safe for concurrent use.
type LoginThrottle struct {
	sources map[string]attempts
}

type attempts struct {
	failures int
	last     time.Time
}

// Wait returns how long source must wait before its next attempt.
func (b *LoginThrottle) Wait(source string, now time.Time) time.Duration {
	t := b.sources[source]
	if t.failures < freeAttempts || now.Sub(t.last) >= resetAfter {
		return 0
	}
	wait := min(time.Second<<min(t.failures-freeAttempts, 20), maxDelay)
	return max(0, t.last.Add(wait).Sub(now))
}

// RecordFailure counts a failed login.
func (b *LoginThrottle) RecordFailure(source string, now time.Time) {
	if b.sources == nil || len(b.sources) >= maxSources {
		b.evict(now)
	}
	t := b.sources[source]
	if now.Sub(t.last) >= resetAfter {
		t.failures = 0
	}
	b.sources[source] = attempts{failures: t.failures + 1, last: now}
}

// Reset forgets a source's failures.
func (b *LoginThrottle) Reset(source string) { delete(b.sources, source) }

// evict keeps only the sources that must still wait, because forgetting those would let them continue guessing.
func (b *LoginThrottle) evict(now time.Time) {
	kept := map[string]attempts{}
	for source, t := range b.sources {
		if b.Wait(source, now) > 0 && len(kept) < maxSources-1 {
			kept[source] = t
		}
	}
	b.sources = kept
}
