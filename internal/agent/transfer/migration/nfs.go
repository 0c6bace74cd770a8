package migration

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
)

// checkNFS refuses a target whose release would lose writes; see [qemu.Disk.GrowsOnNFS]. Each node chooses its NFS
// client, so only the target's path of a volume shows whether it mounts the export.
func (d *Source) checkNFS(ctx context.Context, s qemu.Spec, to model.Node) error {
	if to.Level >= ha.LevelNFSMigration {
		return nil
	}
	set, err := d.Storages.Cached()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	for _, disk := range s.Disks {
		name, _ := state.VolumeStorage(disk.Volume)
		if !disk.Grows() || !slices.ContainsFunc(set.All, func(st pveconf.Storage) bool {
			return st.ID == name && st.Type == "nfs"
		}) {
			continue
		}
		there, err := peer.Get[struct{ Path string }](ctx, d.Peers, to.Name,
			"storage/"+name+"/content/"+url.PathEscape(disk.Volume))
		if err != nil {
			return model.Errorf(model.ErrUnavailable, "%sits NFS client for %s is unknown (%v); retry, or upgrade the node",
				refusalPrefix(to.Name, s.VMID), disk.ID, err)
		}
		if !strings.HasPrefix(there.Path, "/") {
			return model.Errorf(model.ErrUnavailable, "%sit has not mounted storage %s, and its Sauh version would lose "+
				"writes to the qcow2 image of %s with QEMU's NFS client; upgrade the node, or migrate the guest offline",
				refusalPrefix(to.Name, s.VMID), name, disk.ID)
		}
	}
	return nil
}
