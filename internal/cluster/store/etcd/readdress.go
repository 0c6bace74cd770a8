package etcd

import (
	"errors"
	"reflect"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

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
