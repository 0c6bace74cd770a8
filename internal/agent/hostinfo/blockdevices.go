package hostinfo

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/host/sys"
)

// BlockDevices implements api.Surroundings.
func (Settings) BlockDevices(ctx context.Context) ([]api.BlockDevice, error) {
	out, err := sys.Output(ctx, "lsblk", "--json", "--bytes", "--output", "PATH,TYPE,SIZE,MODEL,VENDOR,SERIAL,WWN,ROTA,FSTYPE,MOUNTPOINTS,PTTYPE")
	if err != nil {
		return nil, fmt.Errorf("list node disks: %w", err)
	}
	return parseBlockDevices(out)
}

// blockDevice is one of lsblk's, with what is on it: partitions, volumes of LVM, and so on.
type blockDevice struct {
	Path, Type, Model, Vendor, Serial, WWN, FSType, PTType string
	Size                                                   int64
	Rota                                                   bool
	Mountpoints                                            []string // null where nothing is mounted
	Children                                               []blockDevice
}

// parseBlockDevices leaves out what is no disk of the machine: memory, optical drives, files, and what others of the list are made into.
func parseBlockDevices(text []byte) ([]api.BlockDevice, error) {
	var all struct{ BlockDevices []blockDevice }
	if err := json.Unmarshal(text, &all); err != nil {
		return nil, fmt.Errorf("list node disks: %w", err)
	}
	out := []api.BlockDevice{}
	for _, d := range all.BlockDevices {
		if d.Type != "disk" || d.Size == 0 || strings.HasPrefix(d.Path, "/dev/zram") || strings.HasPrefix(d.Path, "/dev/zd") || strings.HasPrefix(d.Path, "/dev/rbd") {
			continue
		}
		disk := d.row()
		for _, part := range d.Children {
			if part.Type == "part" {
				p := part.row()
				p.Parent = d.Path
				disk.Partitions = append(disk.Partitions, p)
			}
		}
		if disk.Use == "" && len(disk.Partitions) > 0 {
			disk.Use = "partitions"
		}
		out = append(out, disk)
	}
	slices.SortFunc(out, func(a, b api.BlockDevice) int { return strings.Compare(a.Path, b.Path) })
	return out, nil
}

func (d blockDevice) row() api.BlockDevice {
	return api.BlockDevice{
		Path: d.Path, Size: d.Size, Model: strings.TrimSpace(d.Model), Vendor: strings.TrimSpace(d.Vendor), Serial: d.Serial, WWN: d.WWN, Rotates: d.Rota,
		GPT: d.PTType == "gpt", Mounted: d.mounted(), Use: d.use(),
	}
}

func (d blockDevice) mounted() bool {
	return slices.ContainsFunc(d.Mountpoints, func(at string) bool { return at != "" })
}

// use has the words of Proxmox VE.
func (d blockDevice) use() string {
	switch d.FSType {
	case "LVM2_member":
		return "LVM"
	case "zfs_member":
		return "ZFS"
	case "ceph_bluestore":
		return "Ceph"
	case "":
		if d.mounted() {
			return "mounted"
		}
	}
	return d.FSType
}
