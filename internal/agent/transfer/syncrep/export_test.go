package syncrep

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Open is the request of node n2 for the replica of guest 300.
func (s *Service) Open(ctx context.Context, volume string, format storage.Format, rejoin, unflushed bool) error {
	_, err := s.open(ctx, "n2", openRequest{
		VMID: 300, Disks: []diskSpec{{"virtio0", volume, format, 1 << 20}}, Rejoin: rejoin, Unflushed: unflushed,
	})
	return err
}

// OpenSized is the request for a resync of a disk with the given size.
func (s *Service) OpenSized(ctx context.Context, volume string, format storage.Format, size int64) error {
	_, err := s.open(ctx, "n2", openRequest{VMID: 300, Disks: []diskSpec{{"virtio0", volume, format, size}}})
	return err
}

// CloseReplicas simulates the end of a connection.
func (s *Service) CloseReplicas(ctx context.Context, id model.VMID) error {
	return s.withEntry(ctx, id, func(e *entry) error { return s.closeIntact(ctx, e) })
}

// Server returns the storage daemon of a guest's open replicas.
func (s *Service) Server(id model.VMID) *qemu.ImageServer { return s.entry(id).server.ImageServer }

// ForgetServer leaves the state that a restarted agent (the per-node daemon) finds after a crash.
func (s *Service) ForgetServer(ctx context.Context, id model.VMID) error {
	return s.withEntry(ctx, id, func(e *entry) error { return s.stopServer(ctx, e) })
}

// Reconcile is one round of Run for a guest.
func (s *Service) Reconcile(ctx context.Context, id model.VMID) error {
	return s.withEntry(ctx, id, func(e *entry) error { return s.reconcile(ctx, e) })
}
