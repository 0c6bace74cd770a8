package migration

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/core/model"
)

// withoutReplicated leaves out the disks of which target has a synchronous replica. To a migration, they are like disks
// on a shared storage.
func (d *Source) withoutReplicated(
	ctx context.Context, id model.VMID, target string, migrating []qemumigrate.Disk,
) ([]qemumigrate.Disk, error) {
	replicated, err := d.Synchronous.Replicated(ctx, id, target)
	if err != nil || len(replicated) == 0 {
		return migrating, err
	}
	var rest []qemumigrate.Disk
	for _, x := range migrating {
		switch name, _ := state.VolumeStorage(x.Volume); {
		case !slices.Contains(replicated, x.Volume) || x.TPMState: // a running TPM gets a new volume
			rest = append(rest, x)
		case x.Storage != name:
			return nil, model.Invalidf("targetstorage", "node %s has the replica of %s on storage %s; omit this option",
				target, x.Volume, name)
		}
	}
	return rest, nil
}

// RefreshImages implements qemumigrate.QEMU. It is called directly before QEMU activates the guest's disks, so it also
// prepares them if they are replicas.
func (q migratingVM) RefreshImages(ctx context.Context) error {
	if err := q.VM.RefreshImages(ctx); err != nil {
		return err
	}
	return q.synchronous.Arrive(ctx, q.Spec().VMID)
}
