package etcd

import (
	"errors"
	"reflect"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// Redirect makes this member dial the named member at new URLs, until it stops or the member list is updated. It needs
// no quorum, so members whose addresses have all changed can find each other. It does nothing if no other member has
// that name.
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
