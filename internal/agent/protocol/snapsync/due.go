package snapsync

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// The pause after a failure grows from the first to the last.
const (
	firstPause = 5 * time.Second
	lastPause  = 30 * time.Minute
	// soonPause is the last one of a job that runs all the time: its copies are to be new soon after their node is back.
	soonPause = time.Minute
)

// Next is when a job runs next: a new one at once, and so one whose guest is on another node than it was, because nobody can go on from copies of what that one had; one that failed after
// a pause, any other when its schedule says so. It is zero for never. One that ran in the future is due as well: the clock was wrong then.
func Next(job pveconf.Replication, s model.ReplicationState, node string, now time.Time) time.Time {
	last := time.Unix(s.Try, 0)
	switch {
	case s.Try == 0, last.After(now), s.Source != node:
		return now
	case s.Failures > 0:
		return last.Add(min(firstPause<<min(s.Failures-1, 20), longestPause(job)))
	}
	return job.Event.Next(last)
}

// longestPause is how long a job waits at most after a failure: one that runs `every` so often no longer than that, or a minute.
func longestPause(job pveconf.Replication) time.Duration {
	if every := job.Event.Every(); every > 0 {
		return min(max(every, soonPause), lastPause)
	}
	return lastPause
}
