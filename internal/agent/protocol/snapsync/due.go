package snapsync

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// The bounds of the backoff after a failure.
const (
	minBackoff = 5 * time.Second
	maxBackoff = 30 * time.Minute
	// frequentMaxBackoff is the upper bound for a job that runs very often, so that its replicas are current soon after
	// the target returns.
	frequentMaxBackoff = time.Minute
)

// Next returns when a job runs next, or zero for never. s.Try is when its last run began. A new job is due at once. So
// is one whose guest has changed nodes, because the previous owner's replicas cannot be used for a failover, and one
// whose last run is in the future, because the clock was wrong. A failed job is retried with a backoff, and any other
// follows its schedule.
func Next(job pveconf.Replication, s model.ReplicationState, node string, now time.Time) time.Time {
	last := time.Unix(s.Try, 0)
	switch {
	case s.Try == 0, last.After(now), s.Source != node:
		return now
	case s.Failures > 0:
		return last.Add(min(minBackoff<<min(s.Failures-1, 20), backoffLimit(job)))
	}
	return job.Event.Next(last)
}

// backoffLimit returns a job's longest delay after a failure. For an `every` schedule that is its interval, but at
// least a minute.
func backoffLimit(job pveconf.Replication) time.Duration {
	if every := job.Event.Every(); every > 0 {
		return min(max(every, frequentMaxBackoff), maxBackoff)
	}
	return maxBackoff
}
