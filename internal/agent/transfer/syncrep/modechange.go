package syncrep

import (
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// recycler is a storage whose scheduled syncs can compare a disk with a former replica, and send only the differences.
type recycler interface {
	Recycle(ctx context.Context, volid string) error
}

// ClaimFormer lists the disks that a guest of owner had on this node as its replicas, if the job's record in the store
// allows that. Call it before that record is deleted.
func (s *Service) ClaimFormer(ctx context.Context, id model.VMID, owner string) error {
	r, err := s.readRecord(ctx, id)
	if err != nil || !r.Synchronous.Former {
		return err
	}
	return s.withEntry(ctx, id, func(*entry) error {
		_, _, _, err := s.checkReplicaRole(ctx, id, owner)
		return err
	})
}

// HandOver gives this node's synchronous replicas of a guest to a scheduled job. Those that the job cannot continue
// from are deleted. It is idempotent.
func (s *Service) HandOver(ctx context.Context, id model.VMID) error {
	if m, err := s.readManifest(id); err != nil || len(m.Volumes) == 0 {
		return err
	}
	return s.withEntry(ctx, id, func(e *entry) error {
		r, err := s.readRecord(ctx, id)
		if err != nil {
			return err
		}
		own, err := state.ReadGuestFile(ctx, s.Store, s.Node, id) // read after the job's record; see discard
		if err != nil {
			return err
		}
		if r.revision != 0 || own.ModRevision != 0 {
			return model.Errorf(model.ErrBusy, "the synchronous replica of guest %s on node %s is still in use",
				id, s.Node)
		}
		m, err := s.readManifest(id)
		if err == nil {
			err = s.closeReplicas(ctx, e)
		}
		if err != nil {
			return err
		}
		for volume := range m.Volumes {
			drv, _ := s.driver(volume) // deleteReplicas reports the error
			if to, ok := drv.(recycler); ok && s.Storages.UserOf(volume, id) == "" {
				if err := to.Recycle(ctx, volume); err != nil && !errors.Is(err, storage.ErrNotFound) {
					return fmt.Errorf("reuse the replica of %s: %w", volume, err)
				}
				delete(m.Volumes, volume)
				if err := s.saveManifest(id, m); err != nil {
					return err
				}
			}
		}
		return s.deleteReplicas(ctx, id, m, func(string) bool { return false })
	})
}
