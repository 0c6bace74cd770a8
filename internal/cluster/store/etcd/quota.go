package etcd

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// A member whose database reaches the quota raises an alarm, and all members refuse writes until it is cleared. etcd
// leaves that to an operator: compact the history, defragment each member, disarm. Here the members do it themselves.

// Usage describes a member's database.
type Usage struct {
	SizeBytes, InUseBytes, QuotaBytes int64
	// Alarm is set while the store refuses writes because some member has reached its quota. A member below its quota
	// learns of the alarm when its next write fails.
	Alarm bool
}

// Usage returns the state of this member's database.
func (s *Server) Usage() Usage {
	db := s.etcd.Server.Backend()
	return Usage{
		SizeBytes: db.Size(), InUseBytes: db.SizeInUse(), QuotaBytes: s.etcd.Server.Cfg.QuotaBackendBytes,
		Alarm: s.alarm.Load(),
	}
}

// hasFreeSpace reports whether the database is far enough below its quota for writes to keep succeeding.
func (u Usage) hasFreeSpace() bool {
	return u.SizeBytes < u.QuotaBytes-max(u.QuotaBytes/20, maxRequestBytes)
}

// quotaAlarms lists the NOSPACE alarms through the Raft log, which costs a write. etcd's local query is not
// synchronized with the installation of a snapshot.
func (s *Server) quotaAlarms(ctx context.Context) ([]*etcdserverpb.AlarmMember, error) {
	resp, err := s.etcd.Server.Alarm(ctx, &etcdserverpb.AlarmRequest{
		Action: etcdserverpb.AlarmRequest_GET, Alarm: etcdserverpb.AlarmType_NOSPACE,
	})
	if err == nil {
		s.alarm.Store(len(resp.GetAlarms()) > 0)
	}
	return resp.GetAlarms(), err
}

// outcomeAtQuota returns the outcome of an attempt that etcd answered with "no space". etcd also reports that error for
// the write that crosses the quota, although it commits it. Only the attempt's slot key (see slot) shows which
// happened.
func (s *Server) outcomeAtQuota(ctx context.Context, a Attempt) (Outcome, error) {
	s.alarm.Store(true)
	resp, err := s.client.Get(ctx, a.Slot)
	if err != nil {
		return Outcome{}, store.ErrNoQuorum
	}
	if len(resp.Kvs) > 0 && string(resp.Kvs[0].Value) == a.ID {
		return Outcome{Succeeded: true, Revision: resp.Kvs[0].ModRevision}, nil
	}
	return Outcome{}, model.Errorf(model.ErrUnavailable, "the configuration store has reached its size limit and is "+
		"discarding old revisions; retry in a minute, and run `sauh doctor` if the error persists")
}

// reclaim shrinks this member's database if it is at the quota, and then clears its alarm. With all, it also clears the
// alarms of other members, which may be offline or removed; a member that is still full raises its alarm again.
// shrunkAt is the revision at which the database was last defragmented, since repeating that gains nothing.
func (s *Server) reclaim(ctx context.Context, shrunkAt *int64, all bool) error {
	server := s.etcd.Server
	if revision := server.KV().Rev(); !s.Usage().hasFreeSpace() && revision != *shrunkAt {
		if err := s.shrink(ctx, revision); err != nil {
			return err
		}
		*shrunkAt = revision
	}
	if !s.Usage().hasFreeSpace() {
		return errors.New("its current data fills the quota; `sauh doctor` has the remedy")
	}
	alarms, err := s.quotaAlarms(ctx)
	if err != nil {
		return err
	}
	for _, alarm := range alarms {
		if alarm.GetMemberID() != uint64(server.MemberID()) && !all {
			continue
		}
		_, err := server.Alarm(ctx, &etcdserverpb.AlarmRequest{
			Action: etcdserverpb.AlarmRequest_DEACTIVATE, MemberID: alarm.GetMemberID(), Alarm: alarm.GetAlarm(),
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// shrink drops all history and rewrites the database without its free pages.
func (s *Server) shrink(ctx context.Context, revision int64) error {
	// With ErrCompacted, too, etcd answers only after this member has finished the earlier compactions.
	_, err := s.client.Compact(ctx, revision, clientv3.WithCompactPhysical())
	if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return err
	}
	// Defragmentation copies the database. A copy that filled the disk would stop the member.
	dir := s.etcd.Config().Dir
	s.etcd.Server.Backend().ForceCommit()
	s.etcd.Server.Backend().ForceCommit() // pages are free one commit after their last reader
	if free, err := freeBytes(dir); err == nil && free < s.Usage().InUseBytes+minFreeBytes {
		return errors.New("the file system of " + dir + " has no space for a defragmented copy")
	}
	return s.etcd.Server.Defragment()
}
