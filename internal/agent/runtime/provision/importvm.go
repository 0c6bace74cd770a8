package provision

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/pveimport"
	"sauh.dev/sauh/internal/storage"
)

func (vmPlanner) proxmox() proxmoxCommands { return proxmoxCommands{"qm", "qm disk rescan"} }

func (vmPlanner) adapt(ctx context.Context, p *importPlan) {
	p.checkVolumes(ctx)
	p.checkSnapshots(ctx)
	p.pinHardware(ctx)
}

// checkStorage does nothing, because the dry run of a start makes these checks for a VM.
func (vmPlanner) checkStorage(*importPlan, pveimport.Reference, string) error { return nil }

// checkContent accepts everything: only the guest knows what its disks should contain.
func (vmPlanner) checkContent(context.Context, *importPlan, pveimport.Reference, storage.Source) error {
	return nil
}

func (vmPlanner) checkFile(
	ctx context.Context, g *Importer, id model.VMID, next *pveconf.Guest, set storages.Set,
) error {
	if d, ok := qemuvm.CloudInitDrive(next); ok { // a start creates it
		if err := next.Set(d.Key, qemuvm.EmptyDrive); err != nil {
			return err
		}
	}
	_, err := g.Runtime.Spec(ctx, id, next, set)
	return err
}

func (vmPlanner) completeFile(ctx context.Context, g *Importer, conf *pveconf.Guest, file []byte) ([]byte, error) {
	if !conf.NeedsMachineVersion() {
		return file, nil
	}
	_, err := g.pinImported(ctx, conf)
	return conf.Bytes(), err
}
