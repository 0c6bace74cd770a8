package migration

import (
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// withSnapshots returns the disks that QEMU would copy although they have snapshots. QEMU copies only the current
// content, so their snapshots must reach the target by replication.
func withSnapshots(conf *pveconf.Guest, disks []qemumigrate.Disk) []qemumigrate.Disk {
	kept := conf.KeptVolumes()
	return slices.DeleteFunc(qemumigrate.MirroredDisks(disks), func(x qemumigrate.Disk) bool {
		return !slices.Contains(kept, x.Volume)
	})
}

// checkSnapshots refuses the live migration of a guest whose snapshots would not arrive on target.
func (d *Source) checkSnapshots(f state.Guest, target string, disks []qemumigrate.Disk) error {
	job, replicated := d.Replication.JobFor(f, target, disks)
	for _, x := range withSnapshots(f.Config, disks) {
		why := d.Replication.WhyNoSnapshots(x.Volume)
		if why == "" && !slices.Contains(replicated, x) {
			why = fmt.Sprintf("it is not replicated to storage %s on node %s", x.Storage, target)
			if job.ID == "" {
				why += fmt.Sprintf(" (see `sauh replication add %s --to %s --schedule '*/15'`)", f.ID, target)
			}
		}
		if why != "" {
			return model.Errorf(model.ErrInvalid, "cannot migrate guest %s online: %s has snapshots, and %s; "+
				"delete the snapshots, or shut down the guest and migrate it offline", f.ID, x.Volume, why)
		}
	}
	return nil
}

// NoLiveSnapshots says why the snapshots on a guest's local storages rule out a live migration to any node, or
// returns "". Only ZFS replicates snapshots.
func NoLiveSnapshots(conf *pveconf.Guest, storages []pveconf.Storage) string {
	kept := conf.KeptVolumes()
	if len(kept) == 0 {
		return ""
	}
	for _, d := range conf.OwnDisks() {
		name, _, _ := strings.Cut(d.Value, ":")
		unable := func(s pveconf.Storage) bool {
			return s.ID == name && !s.Shared && pveconf.StorageTypeOf(s.Type).Replicates != pveconf.ReplicatesAll
		}
		if slices.Contains(kept, d.Value) && slices.ContainsFunc(storages, unable) {
			return fmt.Sprintf("the snapshots of %s on storage %s cannot be migrated online", d.Key, name)
		}
	}
	return ""
}
