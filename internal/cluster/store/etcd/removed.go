package etcd

import (
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/etcdserver"
)

// queryTimeout bounds the connection to a member that is queried directly.
const queryTimeout = time.Second

// ErrRemoved means that the member was permanently removed from the cluster.
var ErrRemoved = errors.New("this node was removed from the store membership")

// stopReason returns why the member stopped by itself. etcd stops when the other members reject it, which they always
// do after its removal. A member that was offline at the time has no entry for the removal in its log, so it asks them.
func (s *Server) stopReason(err error) error {
	id := s.etcd.Server.MemberID()
	if s.etcd.Server.IsIDRemoved(uint64(id)) || s.removedByPeers() {
		return ErrRemoved
	}
	if err != nil {
		return fmt.Errorf("store stopped: %w", err)
	}
	return errors.New("store stopped: the other members rejected this member, or it could not write its log")
}

// removedByPeers reports whether the other members, authenticated by the CA, no longer list this one.
func (s *Server) removedByPeers() bool {
	var urls []string
	for _, m := range s.etcd.Server.Cluster().Members() {
		if m.ID != s.etcd.Server.MemberID() {
			urls = append(urls, m.PeerURLs...)
		}
	}
	rt, err := transport.NewTransport(s.peerTLS, queryTimeout)
	if err != nil {
		return false
	}
	defer rt.CloseIdleConnections()
	theirs, err := etcdserver.GetClusterFromRemotePeers(nil, urls, rt)
	return err == nil && theirs.ID() == s.etcd.Server.Cluster().ID() && theirs.Member(s.etcd.Server.MemberID()) == nil
}
