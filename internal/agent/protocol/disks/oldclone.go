package disks

import (
	"context"

	"sauh.dev/sauh/internal/vm/block"
)

// Earlier releases cloned a running guest with block jobs. This file cleans up after such a clone that was interrupted
// before an upgrade.

// cloneNode begins the names of its block nodes and jobs.
const cloneNode = "clone-"

// dropClones resumes the guest, ends the mirrors and closes their volumes. It is idempotent.
func (m machine) dropClones(ctx context.Context, logf Logf) error {
	if m.ClonePaused() {
		if err := m.resume(ctx); err != nil {
			return err
		}
		if err := m.NoteClonePaused(false); err != nil {
			return err
		}
	}
	if m.Spec().GuestAgent {
		thaw(ctx, m, logf)
	}
	ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), quick)
	defer stop()
	if err := block.Of(m).DropAll(ctx, cloneNode); err != nil {
		return err
	}
	if err := block.Of(m).RemoveNodes(ctx, cloneNode); err != nil {
		return err
	}
	return m.NoteCloned(false)
}
