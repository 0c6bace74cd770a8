package disks

import (
	"context"
	"errors"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qmp"
)

// volumeHolder is the process that has a running guest's volumes open: a VM's QEMU, or a container's
// qemu-storage-daemon.
type volumeHolder interface {
	do(ctx context.Context, command string, args, out any) error
	guest() model.VMID
	// pid is the process that executes the commands.
	pid() int
	// nodeOf is the block node of a volume that the guest may write, "" if it has none.
	nodeOf(volume string) string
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

// createInternalSnapshots creates internal snapshots of disks in one QEMU transaction, which cannot be interrupted.
func createInternalSnapshots(ctx context.Context, h volumeHolder, all []disk, name string, logf Logf) error {
	var actions []any
	for _, d := range all {
		actions = append(actions, map[string]any{
			"type": "blockdev-snapshot-internal-sync",
			"data": map[string]string{"device": h.nodeOf(d.volume), "name": name},
		})
	}
	return runStep(ctx, logf, func(ctx context.Context) error {
		return doLong(ctx, h, "transaction", map[string]any{"actions": actions})
	})
}

// deleteInternalSnapshot is idempotent.
func deleteInternalSnapshot(ctx context.Context, h volumeHolder, d disk, name string) error {
	args := map[string]string{"device": h.nodeOf(d.volume), "name": name}
	err := doLong(ctx, h, "blockdev-snapshot-delete-internal-sync", args)
	if refusal, ok := errors.AsType[*qmp.Error](err); ok && strings.Contains(refusal.Desc, "does not exist") {
		return nil
	}
	return err
}
