package etcd

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// etcd limits its history by the number of revisions. Repeated changes to a large value could fill the store with them
// in minutes, and nodes cannot renew their HA leases in a full store. So the leader also limits the history by size.
const (
	historyShare   = 8               // history may take an eighth of the quota
	trimInterval   = 2 * time.Second // much shorter than the time needed to fill the rest of the quota
	minHistory     = 100             // revisions kept for a client that has just listed and is about to watch
	compactTimeout = time.Minute
)

// trimHistory keeps the database below its quota until the member stops.
func (s *Server) trimHistory(log *slog.Logger) {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	tick := time.NewTicker(trimInterval)
	defer tick.Stop()
	baseline := int64(0) // bytes in use after the last trim
	shrunkAt, alarmed, lastLogged := int64(0), false, ""
	rounds := 0 // ticks with an alarm; from the second on, every full member has seen the alarm
	for {
		select {
		case <-tick.C:
		case <-s.ctx.Done():
			return
		}
		if u := s.Usage(); u.Alarm || !u.hasFreeSpace() {
			ctx, cancel := context.WithTimeout(s.ctx, trimInterval)
			_, _ = s.quotaAlarms(ctx) // without quorum, the previous alarm state is kept
			cancel()
		}
		usage := s.Usage()
		if usage.Alarm != alarmed {
			if alarmed, lastLogged = usage.Alarm, ""; alarmed {
				log.Warn("the configuration store has reached its size limit and refuses writes; reclaiming space")
			} else {
				log.Info("the configuration store accepts writes again", "bytes", usage.SizeBytes)
			}
		}
		if !usage.Alarm {
			baseline, rounds = s.trim(baseline, usage.QuotaBytes/historyShare), 0
			continue
		}
		rounds++
		ctx, cancel := context.WithTimeout(s.ctx, compactTimeout)
		if err := s.reclaim(ctx, &shrunkAt, rounds%2 == 0); err != nil && err.Error() != lastLogged &&
			s.ctx.Err() == nil {
			lastLogged = err.Error()
			log.Error("cannot reclaim space in the configuration store yet", "err", err)
		}
		cancel()
	}
}

// trim compacts the history if the database has grown by limit bytes beyond baseline, and returns the new baseline.
func (s *Server) trim(baseline, limit int64) int64 {
	file := s.etcd.Server.Backend()
	used := file.SizeInUse()
	if used < baseline+limit || s.etcd.Server.Leader() != s.etcd.Server.MemberID() {
		return min(baseline, used)
	}
	ctx, cancel := context.WithTimeout(s.ctx, compactTimeout)
	defer cancel()
	_, err := s.client.Compact(ctx, s.etcd.Server.KV().Rev()-minHistory, clientv3.WithCompactPhysical())
	if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return baseline // retried at the next tick
	}
	file.ForceCommit()
	return file.SizeInUse()
}
