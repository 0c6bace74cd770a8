package etcd

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// etcd keeps old revisions by their number. Somebody who changes a large value again and again would fill the store with them in minutes, and
// a full one takes no renewals of leases any more. So the leader also looks at their size.
const (
	historyShare  = 8               // history may take an eighth of the quota
	historyPace   = 2 * time.Second // short beside the time in which the rest of the quota could be written
	leastHistory  = 100             // revisions, for who has just listed and is about to watch
	compactWithin = time.Minute
)

// trimHistory keeps the database below its quota until the member stops.
func (s *Server) trimHistory(log *slog.Logger) {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	tick := time.NewTicker(historyPace)
	defer tick.Stop()
	kept := int64(0) // what was in use after the last time
	shrunk, alarmed, logged := int64(0), false, ""
	rounds := 0 // with an alarm; from the second on, every member that is full has seen it
	for {
		select {
		case <-tick.C:
		case <-s.ctx.Done():
			return
		}
		if u := s.Usage(); u.Alarm || !u.hasRoom() {
			ctx, cancel := context.WithTimeout(s.ctx, historyPace)
			_, _ = s.quotaAlarms(ctx) // without quorum, the last result stands
			cancel()
		}
		usage := s.Usage()
		if usage.Alarm != alarmed {
			if alarmed, logged = usage.Alarm, ""; alarmed {
				log.Warn("the configuration store has reached its size limit and refuses writes; reclaiming space")
			} else {
				log.Info("the configuration store accepts writes again", "bytes", usage.SizeBytes)
			}
		}
		if !usage.Alarm {
			kept, rounds = s.trim(kept, usage.QuotaBytes/historyShare), 0
			continue
		}
		rounds++
		ctx, cancel := context.WithTimeout(s.ctx, compactWithin)
		if err := s.reclaim(ctx, &shrunk, rounds%2 == 0); err != nil && err.Error() != logged && s.ctx.Err() == nil {
			logged = err.Error()
			log.Error("cannot reclaim space in the configuration store yet", "err", err)
		}
		cancel()
	}
}

// trim forgets old revisions if the data file has grown by most bytes, and returns what is in use of it then.
func (s *Server) trim(kept, most int64) int64 {
	file := s.etcd.Server.Backend()
	used := file.SizeInUse()
	if used < kept+most || s.etcd.Server.Leader() != s.etcd.Server.MemberID() {
		return min(kept, used)
	}
	ctx, cancel := context.WithTimeout(s.ctx, compactWithin)
	defer cancel()
	_, err := s.client.Compact(ctx, s.etcd.Server.KV().Rev()-leastHistory, clientv3.WithCompactPhysical())
	if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return kept // it is tried again
	}
	file.ForceCommit()
	return file.SizeInUse()
}
