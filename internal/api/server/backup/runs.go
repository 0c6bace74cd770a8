package backup

import (
	"context"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

// Runs starts backups.
type Runs struct {
	runs     api.BackupRuns
	defaults api.BackupDefaults
}

// NewRuns returns a handler that uses the given dependencies.
func NewRuns(runs api.BackupRuns, defaults api.BackupDefaults) *Runs {
	return &Runs{runs: runs, defaults: defaults}
}

// Routes returns the routes that h serves.
func (h *Runs) Routes() []rest.Route {
	return []rest.Route{rest.OnNode("POST /nodes/{node}/vzdump", h.start, runParams()...)}
}

// start refuses a guest that is named and that the caller may not back up. A pool or "all" omits such guests.
func (h *Runs) start(ctx context.Context, c *rest.Call) (any, error) {
	o, err := runOptions(c, h.defaults)
	if err != nil {
		return nil, err
	}
	mayBackUp := func(id model.VMID) error { return c.Caller.Need("/vms/"+id.String(), "VM.Backup") }
	for _, id := range o.VMIDs {
		if err := mayBackUp(id); err != nil {
			return nil, err
		}
	}
	if o.Empty() {
		return h.runs.Run(ctx, o)
	}
	local, err := h.runs.SelectBackups(ctx, o.Selection)
	if err != nil {
		return nil, err
	}
	for _, id := range o.VMIDs {
		if !slices.Contains(local, id) {
			o.Elsewhere = append(o.Elsewhere, id)
			o.Warnings = append(o.Warnings, fmt.Sprintf("skipping guest %s, which is not on node %s", id, c.Node))
		}
	}
	o.Selection = vzdump.Selection{
		VMIDs: slices.DeleteFunc(local, func(id model.VMID) bool { return mayBackUp(id) != nil }),
	}
	return h.runs.Run(ctx, o)
}
