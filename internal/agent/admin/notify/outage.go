package notify

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	core "sauh.dev/sauh/internal/core/notify"

	"sauh.dev/sauh/internal/host/wait"
)

// queryTimeout bounds the request that asks another node whether it reports an outage.
const queryTimeout = 5 * time.Second

// outage tracks the report that the store has lost quorum or refuses writes. It is kept in memory, because the store is
// unavailable then. Only an agent that had a working store reports its loss, so a restart does not repeat the
// notification.
type outage struct {
	hadQuorum bool
	since     time.Time
	stop      context.CancelFunc // not nil once the report has begun
}

// ReportsOutage reports whether this node will report an outage of the store, unless a node with a lower name does.
func (s *Service) ReportsOutage() bool { return s.inOutage.Load() }

func (l *loop) endOutage() {
	if l.outage.stop != nil {
		l.outage.stop()
	}
	l.outage = outage{hadQuorum: true}
	l.inOutage.Store(false)
}

// reportOutage sends a notification once an outage has lasted for Timing.Outage. writeErr is the error of a write, or
// nil if quorum is lost.
func (l *loop) reportOutage(ctx context.Context, c configuration, now time.Time, writeErr error) {
	o := &l.outage
	if !o.hadQuorum || o.stop != nil || len(c.inUse) == 0 {
		return
	}
	if o.since.IsZero() {
		o.since = now
		l.inOutage.Store(true)
	}
	if now.Sub(o.since) < l.Timing.Outage {
		return
	}
	ctx, o.stop = context.WithCancel(ctx)
	report := core.QuorumLost(l.Node, o.since, now)
	if writeErr != nil {
		report = core.WritesRefused(l.Node, writeErr, o.since, now)
	}
	l.wg.Go(func() {
		if l.reportedByAnother(ctx) {
			return
		}
		var wg sync.WaitGroup
		for _, n := range new(core.State).Clone().Observe(report) {
			for _, target := range c.Route(n, time.Local) {
				wg.Go(func() { l.sendFromMemory(ctx, n, target) })
			}
		}
		wg.Wait()
	})
}

// reportedByAnother reports whether a reachable node with a lower name reports the outage, so that each side of a
// partition sends one notification.
func (s *Service) reportedByAnother(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	var found atomic.Bool
	var wg sync.WaitGroup
	for _, node := range members(s.Cache.Snapshot()) {
		if node < s.Node {
			wg.Go(func() {
				if reports, err := s.Peers.ReportsOutage(ctx, node); err == nil && reports {
					found.Store(true)
				}
			})
		}
	}
	wg.Wait()
	return found.Load()
}

// sendFromMemory retries like the queue in the store, until ctx is done.
func (s *Service) sendFromMemory(ctx context.Context, n core.Notification, target string) {
	queue := (&core.State{Sender: s.Node}).Clone()
	queue.Enqueue(s.applyTemplates(n), s.Cluster, []string{target})
	for len(queue.Queue) > 0 && ctx.Err() == nil {
		if queue.Due(target, time.Now()) {
			queue.Record(s.attempt(ctx, s.Node, target, queue.Waiting(target)))
		}
		queue.Prune([]string{target}, time.Now())
		wait.Sleep(ctx, s.Timing.Poll)
	}
}
