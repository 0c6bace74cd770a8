package etcd

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// etcd keeps old revisions by their number. Somebody who changes a large value again and again would fill the store with them in minutes, and
// a full one takes no renewals of leases any more. So the leader also looks at their size.
const (
	mostHistory   = 128 << 20       // bytes; an eighth of the quota
	historyPace   = 2 * time.Second // short beside the time in which the rest of the quota could be written
	leastHistory  = 100             // revisions, for who has just listed and is about to watch
	compactWithin = time.Minute
)

// trimHistory looks until the member ends.
func (s *Server) trimHistory() {
	defer s.routines.Done()
	tick := time.NewTicker(historyPace)
	defer tick.Stop()
	kept := int64(0) // what was in use after the last time
	for {
		select {
		case <-tick.C:
			kept = s.trim(kept, mostHistory)
		case <-s.ctx.Done():
			return
		}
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
