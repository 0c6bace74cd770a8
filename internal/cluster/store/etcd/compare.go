package etcd

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/datadir"

	"sauh.dev/sauh/internal/host/wait"
)

// The database has no checksums, so a garbled value looks valid. Only a comparison with the other members shows it.
// etcd's own comparison would raise an alarm that stops the whole cluster.

const (
	compareEvery   = time.Hour
	compareRetry   = 30 * time.Second // after a comparison with too few responses
	compareTimeout = 10 * time.Second
)

// compareData stops the member with [ErrDamaged] if a majority agrees on data that differs from its own.
func (s *Server) compareData() {
	select {
	case <-s.Ready():
	case <-s.ctx.Done():
		return
	}
	for delay := s.resendInterval; wait.Sleep(s.ctx, delay); {
		differs, decided := s.differsFromMajority()
		if differs {
			dir := s.etcd.Config().Dir
			damage := &DamageError{
				Path: datadir.ToBackendFileName(dir), Reason: "its content differs from that of the majority",
			}
			s.damaged <- errors.Join(damage, recordDamage(dir, damage))
			return
		}
		if delay = min(2*delay, compareRetry); decided {
			delay = compareEvery
		}
	}
}

// differsFromMajority compares the hash of all revisions up to this member's latest with the voters' hashes. decided is
// false if no hash has a majority.
func (s *Server) differsFromMajority() (differs, decided bool) {
	server := s.etcd.Server
	voters := slices.DeleteFunc(server.Cluster().Members(), func(m *membership.Member) bool { return m.IsLearner })
	if len(voters) < 3 && !server.IsLearner() {
		return false, true // the other voters can never form a majority
	}
	own, _, err := server.KV().HashStorage().HashByRev(0)
	if err != nil {
		return false, false
	}
	rt, err := transport.NewTransport(s.peerTLS, queryTimeout)
	if err != nil {
		return false, false
	}
	defer rt.CloseIdleConnections()
	client, votes := &http.Client{Transport: rt, Timeout: compareTimeout}, map[uint32]int{}
	for _, m := range voters {
		if m.ID == server.MemberID() {
			votes[own.Hash]++
		} else if hash, ok := s.hashOf(s.ctx, client, m.PeerURLs, own.Revision, own.CompactRevision); ok {
			votes[hash]++
		}
	}
	for hash, n := range votes {
		if 2*n > len(voters) {
			return hash != own.Hash, true
		}
	}
	return false, false
}

// hashOf returns another member's hash of the revisions after compacted, up to revision.
func (s *Server) hashOf(
	ctx context.Context, client *http.Client, urls []string, revision, compacted int64,
) (uint32, bool) {
	for _, u := range urls {
		if resp, err := etcdserver.HashByRev(ctx, s.etcd.Server.Cluster().ID(), client, u, revision); err == nil {
			return resp.Hash, resp.CompactRevision == compacted
		}
	}
	return 0, false
}
