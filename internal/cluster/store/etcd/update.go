package etcd

import (
	"context"
	"fmt"
)

// UpdateMember changes the peer URLs of a member. Errors: model.ErrNotFound, model.ErrExists if another member has one
// of the URLs, model.ErrNoQuorum.
func (s *Server) UpdateMember(ctx context.Context, id string, peerURLs []string) error {
	n, err := parseID(id)
	if err != nil {
		return err
	}
	err = s.poll(ctx, func(ctx context.Context) error {
		_, err := s.client.MemberUpdate(ctx, n, peerURLs)
		return err
	})
	if err != nil {
		return fmt.Errorf("update member %s: %w", id, err)
	}
	return nil
}
