package hostinfo

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/host/sys"
)

// Uses of partitions that have no signature, but are not free.
const (
	UseBIOSBoot    = "BIOS boot"
	UseZFSReserved = "ZFS reserved"
	UseExtended    = "extended partition"
)

// BlockDevices implements api.HostSettings.
func (Settings) BlockDevices(ctx context.Context) ([]api.BlockDevice, error) {
	// Without the column NAME, lsblk prints a flat list.
	out, err := sys.Output(ctx, "lsblk", "--json", "--bytes", "--output",
		"NAME,PATH,MAJ:MIN,TYPE,SIZE,MODEL,VENDOR,SERIAL,WWN,ROTA,FSTYPE,MOUNTPOINTS,PTTYPE,PARTTYPE")
	if err != nil {
		return nil, fmt.Errorf("list node disks: %w", err)
	}
	nodes, err := sys.BlockDeviceNodes("/dev")
	if err != nil {
		return nil, fmt.Errorf("list node disks: %w", err)
	}
	return parseBlockDevices(out, nodes, func(d *blockDevice) { d.probe(ctx) })
}

// blockDevice is a device in lsblk's output. Its children are partitions, LVM volumes and the like.
type blockDevice struct {
	Path, Type, Model, Vendor, Serial, WWN, FSType, PTType string
	PartType                                               string
	Number                                                 string `json:"maj:min"`
	Size                                                   int64
	Rota                                                   bool
	Mountpoints                                            []string // null where nothing is mounted
	Children                                               []blockDevice
}

// probe reads the signatures of a device that lsblk cannot open, because its device node does not have the kernel's
// name for it.
func (d *blockDevice) probe(ctx context.Context) {
	out, err := sys.Output(ctx, "wipefs", "--no-act", "--noheadings", "--output", "TYPE,USAGE", d.Path)
	if err != nil {
		d.FSType = "unreadable"
	}
	for line := range strings.Lines(string(out)) {
		if kind, usage, _ := strings.Cut(line, " "); strings.Contains(usage, "partition") {
			d.PTType = cmp.Or(d.PTType, kind)
		} else {
			d.FSType = cmp.Or(d.FSType, strings.TrimSpace(kind))
		}
	}
}

// diskPath returns the device node of a disk. It returns "" for RAM disks, optical drives, volumes, and host disks for
// which a container has no device node. A loop device counts as a disk only if it was given another name, as in the lab
// (a simulated cluster on one host).
func (d blockDevice) diskPath(nodes []string) string {
	virtual := slices.ContainsFunc([]string{"/dev/zram", "/dev/zd", "/dev/rbd", "/dev/nbd"}, func(prefix string) bool {
		return strings.HasPrefix(d.Path, prefix)
	})
	switch {
	case virtual || d.Size == 0 || len(nodes) == 0:
		return ""
	case d.Type == "disk" && slices.Contains(nodes, d.Path):
		return d.Path
	case (d.Type == "disk" || d.Type == "loop") && !slices.Contains(nodes, d.Path):
		return nodes[0]
	}
	return ""
}

// parseBlockDevices returns the disks in lsblk's output. nodes has the device nodes by device number.
func parseBlockDevices(text []byte, nodes map[string][]string, probe func(*blockDevice)) ([]api.BlockDevice, error) {
	var all struct{ BlockDevices []blockDevice }
	if err := json.Unmarshal(text, &all); err != nil {
		return nil, fmt.Errorf("list node disks: %w", err)
	}
	out := []api.BlockDevice{}
	for _, d := range all.BlockDevices {
		path := d.diskPath(nodes[d.Number])
		if path == "" {
			continue
		}
		if path != d.Path {
			d.Path, d.FSType, d.PTType = path, "", ""
			probe(&d)
		}
		if d.Type == "loop" {
			d.Model = "Loop device"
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
		Path: d.Path, Size: d.Size, Model: strings.TrimSpace(d.Model), Vendor: strings.TrimSpace(d.Vendor),
		Serial: d.Serial, WWN: d.WWN, Rotational: d.Rota,
		GPT: d.PTType == "gpt", Mounted: d.mounted(), Use: d.use(),
	}
}

func (d blockDevice) mounted() bool {
	return slices.ContainsFunc(d.Mountpoints, func(at string) bool { return at != "" })
}

// use describes what the device is used for, in Proxmox VE's wording.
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
		if slices.ContainsFunc(d.Children, func(c blockDevice) bool { return c.Type != "part" }) {
			return "Device Mapper"
		}
		return map[string]string{
			"21686148-6449-6e6f-744e-656564454649": UseBIOSBoot, "6a945a3b-1dd2-11b2-99a6-080020736631": UseZFSReserved,
			"0x5": UseExtended, "0xf": UseExtended, "0x85": UseExtended,
		}[d.PartType]
	}
	return d.FSType
}
