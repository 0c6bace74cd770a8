package dirty

import (
	"context"
	"io"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/storage"
)

// Volume adapts a running guest's disk to snapsync.Cycle. QEMU provides the snapshots and the change tracking that the
// storage lacks.
type Volume struct {
	snapsync.Storage
	Disk
}

var _ snapsync.Storage = Volume{}

// Lineage implements storage.Replicator.
func (v Volume) Lineage(ctx context.Context, _ string) (storage.Lineage, error) {
	all, err := v.Marks(ctx)
	return storage.Lineage{Marks: all}, err
}

// SendSince implements storage.Replicator.
func (v Volume) SendSince(ctx context.Context, _, from, to string, w io.Writer) error {
	return v.Send(ctx, from, to, w)
}

// Snapshots implements storage.Snapshotter.
func (v Volume) Snapshots(ctx context.Context, _ string) (names []string, err error) {
	all, err := v.Marks(ctx)
	for _, m := range all {
		names = append(names, m.Snapshot)
	}
	return names, err
}

// Snapshot implements storage.Snapshotter.
func (v Volume) Snapshot(ctx context.Context, _, name string) error {
	return Snapshot(ctx, []Volume{v}, nil, name, func(f func(context.Context) error) error { return f(ctx) })
}

// DeleteSnapshot implements storage.Snapshotter.
func (v Volume) DeleteSnapshot(ctx context.Context, _, name string) error { return v.Forget(ctx, name) }
