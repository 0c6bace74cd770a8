package provision

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/pveimport"
	"sauh.dev/sauh/internal/storage"
)

// planner holds the rules in which the kinds of guests differ. It has no state.
type planner interface {
	creationRules
	editRules
	importRules
}

// plannerOf is the only place that chooses by kind.
func plannerOf(kind model.GuestKind) planner {
	if kind == model.CT {
		return containerPlanner{}
	}
	return vmPlanner{}
}

type creationRules interface {
	// planNew checks the parameters of a new guest and lists the volumes to create.
	planNew(ctx context.Context, c *Creator, r api.CreateGuestRequest) (*newGuest, error)
	// refuseValue rejects a new value that cannot work. conf has the value.
	refuseValue(ctx context.Context, conf *pveconf.Guest, key, value string) error
	// finishNew completes a new guest whose volumes exist.
	finishNew(ctx context.Context, c *Creator, plan *newGuest, created []storage.Volume, logf guest.Logf) error
}

type editRules interface {
	// planEdit normalizes the values of an edit and returns the volumes to create.
	planEdit(ctx context.Context, x *Editor, id model.VMID, old *pveconf.Guest, e api.GuestEdit) ([]newVolume, error)
	// standIn is the value with which an edit is checked before its volume exists.
	standIn(v newVolume) string
	// checkEdit refuses or completes an edit that turns old into next.
	checkEdit(ctx context.Context, x *Editor, id model.VMID, old, next *pveconf.Guest, e api.GuestEdit) error
	// applyLive applies as many of the saved changes as possible to a running guest, and returns the volumes to delete.
	applyLive(ctx context.Context, x *Editor, id model.VMID, e api.GuestEdit, created []storage.Volume,
		logf guest.Logf) (free []string, err error)
}

type importRules interface {
	// proxmox names the commands of Proxmox VE for this kind, for remedies.
	proxmox() proxmoxCommands
	// adapt checks the volumes and snapshots of an import, and changes what must differ from Proxmox VE.
	adapt(ctx context.Context, p *importPlan)
	// checkStorage refuses a volume that no guest of this kind could use, whether or not it exists.
	checkStorage(p *importPlan, r pveimport.Reference, storageName string) error
	// checkContent checks what a disk contains, after its format and size.
	checkContent(ctx context.Context, p *importPlan, r pveimport.Reference, src storage.Source) error
	// dryRun runs the checks of a start on next, which it may change.
	dryRun(ctx context.Context, p *importPlan, next *pveconf.Guest) error
	// checkFile refuses a file that was written to the configuration mount. It may change next.
	checkFile(ctx context.Context, g *Importer, id model.VMID, next *pveconf.Guest, set storages.Set) error
	// completeFile adds to such a file what a creation would have chosen. conf is the parsed file.
	completeFile(ctx context.Context, g *Importer, conf *pveconf.Guest, file []byte) ([]byte, error)
}

type proxmoxCommands struct{ tool, rescan string }
