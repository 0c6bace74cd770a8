package migration

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/api/rest"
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
	for _, disk := range s.Disks {
		name, _ := state.VolumeStorage(disk.Volume)
		if !disk.Grows() || !slices.ContainsFunc(set.All, func(st pveconf.Storage) bool {
			return st.ID == name && st.Type == "nfs"
		}) {
			continue
		}
		route := func(node string) string {
			return "/nodes/" + node + "/storage/" + name + "/content/" + url.PathEscape(disk.Volume)
		}
		answers := rest.AskAllWithin[struct{ Path string }](ctx, set.Timeout(), rest.NewMembers(d.Peers),
			[]string{to.Name}, route, nil)
		if !strings.HasPrefix(answers[to.Name].Path, "/") {
			return model.Errorf(model.ErrUnavailable, "%sit has not mounted storage %s, and its Sauh version would lose "+
				"writes to the qcow2 image of %s with QEMU's NFS client; upgrade the node, or migrate the guest offline",
				refusalPrefix(to.Name, s.VMID), name, disk.ID)
		}
	}
	return nil
}
