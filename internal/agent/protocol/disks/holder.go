package disks

import (
	"context"
	"errors"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// volumeHolder is a running guest, which has its volumes open.
type volumeHolder interface {
	guest() model.VMID
	// hasWritable reports whether the guest may write to a disk.
	hasWritable(d disk) bool
	// snapshotImages and deleteImageSnapshot are the methods of [ImageServer], for such disks.
	snapshotImages(ctx context.Context, name string, all []disk) error
	deleteImageSnapshot(ctx context.Context, name string, d disk) error
	// volumes lists the open volumes, or only those that the guest may write.
	volumes(writable bool) []string
	// pause holds back the guest's writes until resume is called. After an error there is nothing to resume.
	pause(ctx context.Context) (resume func() error, err error)
	End(ctx context.Context) error
}

// holderOf returns the guest's volumeHolder. It returns nil without an error only for a guest that is known to be
// stopped.
func (s *Service) holderOf(id model.VMID) (volumeHolder, error) {
	if s.Containers != nil {
		if c := s.Containers.Running(id); c != nil {
			return container{c, id}, nil
		}
	}
	p, err := s.Guests.Process(id)
	if err != nil || p == nil {
		return nil, err
	}
	return machine{p}, nil
}

// vmOf returns nil unless h is a running VM.
func vmOf(h volumeHolder) Process {
	m, _ := h.(machine)
	return m.Process
}

// ImageServer is a QEMU or a storage daemon. Only it can change the internal snapshots of the qcow2 images that it has
// open.
type ImageServer struct {
	block.Executor
	PID int
}

// doLong sends a command to which QEMU responds only when it has done all the work, and waits while QEMU does I/O.
func (s ImageServer) doLong(ctx context.Context, command string, args any) error {
	return storage.RunWithStallTimeout(ctx, func(ctx context.Context) error {
		defer storage.WatchProcess(ctx, s.PID)()
		return s.Execute(ctx, command, args, nil)
	})
}

// Snapshot creates an internal snapshot of block nodes in one transaction, which cannot be interrupted.
func (s ImageServer) Snapshot(ctx context.Context, name string, nodes []string) error {
	var actions []any
	for _, node := range nodes {
		actions = append(actions, map[string]any{
			"type": "blockdev-snapshot-internal-sync", "data": map[string]string{"device": node, "name": name},
		})
	}
	return s.doLong(ctx, "transaction", map[string]any{"actions": actions})
}

// DeleteSnapshot is idempotent.
func (s ImageServer) DeleteSnapshot(ctx context.Context, name, node string) error {
	err := s.doLong(ctx, "blockdev-snapshot-delete-internal-sync", map[string]string{"device": node, "name": name})
	if refusal, ok := errors.AsType[*qmp.Error](err); ok && strings.Contains(refusal.Desc, "does not exist") {
		return nil
	}
	return err
}

func (m machine) imageServer() ImageServer { return ImageServer{m, m.PID()} }

func (m machine) snapshotImages(ctx context.Context, name string, all []disk) error {
	var nodes []string
	for _, d := range all {
		nodes = append(nodes, m.nodeOf(d.volume))
	}
	return m.imageServer().Snapshot(ctx, name, nodes)
}

func (m machine) deleteImageSnapshot(ctx context.Context, name string, d disk) error {
	return m.imageServer().DeleteSnapshot(ctx, name, m.nodeOf(d.volume))
}
