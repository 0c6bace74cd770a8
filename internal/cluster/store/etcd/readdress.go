package etcd

import (
	"context"
	"errors"
	"fmt"
	"reflect"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// UpdateMember changes the URLs at which the members reach one of them, and does nothing if it has them already. A
// member that has moved can call it for itself, because Raft works over the connections that it opens. Errors:
// model.ErrNotFound, model.ErrExists if another member has one of the URLs, model.ErrNoQuorum.
func (s *Server) UpdateMember(ctx context.Context, id string, peerURLs []string) error {
	n, err := parseID(id)
	if err != nil {
		return err
	}
	for _, m := range s.etcd.Server.Cluster().Members() {
		if uint64(m.ID) == n && sameURLs(m.PeerURLs, peerURLs) {
			return nil
		}
	}
	err = s.poll(ctx, func(ctx context.Context) error {
		_, err := s.client.MemberUpdate(ctx, n, peerURLs)
		return err
	})
	if err != nil {
		return fmt.Errorf("change the addresses of member %s: %w", id, err)
	}
	return nil
}

// Redirect makes this member dial the named one at other URLs, until it stops or the change is recorded. It needs no
// quorum, so members that have all moved can find each other. A name that is no other member's has no effect.
func (s *Server) Redirect(name string, peerURLs []string) error {
	server := s.etcd.Server
	raft, _ := privateField(reflect.ValueOf(server).Elem().FieldByName("r"), "transport").(*rafthttp.Transport)
	if raft == nil {
		return errors.New("etcd's Raft transport was not found")
	}
	if _, err := parseURLs(peerURLs); err != nil {
		return err
	}
	for _, m := range server.Cluster().Members() {
		if m.Name == name {
			raft.UpdatePeer(m.ID, peerURLs)
		}
	}
	return nil
}
