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

// planner implements the rules that differ between VMs and containers. It has no state.
type planner interface {
	creationRules
	editRules
	importRules
}

// plannerOf returns the planner for a kind of guest.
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
	// placeholderValue returns the value with which an edit is validated before its volume exists.
	placeholderValue(v newVolume) string
	// checkEdit refuses or completes an edit that turns old into next.
	checkEdit(ctx context.Context, x *Editor, id model.VMID, old, next *pveconf.Guest, e api.GuestEdit) error
	// applyLive applies as many of the saved changes as possible to a running guest, and returns the volumes to delete.
	applyLive(ctx context.Context, x *Editor, id model.VMID, e api.GuestEdit, created []storage.Volume,
		logf guest.Logf) (free []string, err error)
}

type importRules interface {
	// proxmox returns the Proxmox VE commands for this kind of guest, for advice in error messages.
	proxmox() proxmoxCommands
	// adapt checks the volumes and snapshots of an import, and changes what must differ from Proxmox VE.
	adapt(ctx context.Context, p *importPlan)
	// checkStorage refuses a volume that no guest of this kind could use, whether or not it exists.
	checkStorage(p *importPlan, r pveimport.Reference, storageName string) error
	// checkContent checks what a disk contains, after its format and size.
	checkContent(ctx context.Context, p *importPlan, r pveimport.Reference, src storage.Source) error
	// dryRun runs the checks of a start on next, which it may change.
	dryRun(ctx context.Context, p *importPlan, next *pveconf.Guest) error
	// checkFile refuses a file that was written to the configuration mount, Sauh's equivalent of /etc/pve. It may
	// change next.
	checkFile(ctx context.Context, g *Importer, id model.VMID, next *pveconf.Guest, set storages.Set) error
	// completeFile adds to such a file the values that creating the guest would have generated. conf is the parsed
	// file.
	completeFile(ctx context.Context, g *Importer, conf *pveconf.Guest, file []byte) ([]byte, error)
}

type proxmoxCommands struct{ tool, rescan string }
