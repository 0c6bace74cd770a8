package provision

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// logReferences names the settings that were removed with a destroyed guest, and the backup jobs that still list it.
func (o *Provisioner) logReferences(ctx context.Context, id model.VMID, before []api.GuestReference, t *task.Task) {
	if len(before) == 0 {
		return
	}
	o.Tasks.AwaitCache(ctx)
	left, _ := o.References(id)
	var removed []string
	for _, r := range before {
		if !slices.Contains(left, r) {
			removed = append(removed, r.String())
		} else if r.Type == api.RefBackupJob {
			t.Logf("NOTE: backup job %s still lists guest %s, and fails until you restore the guest or change the job",
				r.ID, id)
		}
	}
	if len(removed) > 0 {
		t.Logf("NOTE: removed with the guest: %s", strings.Join(removed, ", "))
	}
}
