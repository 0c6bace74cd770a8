package api

import (
	"context"
	"strings"
)

// BlockDevice is a disk of a node, or a partition of one.
type BlockDevice struct {
	Path, Parent               string // Parent is a partition's disk
	Size                       int64  // bytes
	Model, Vendor, Serial, WWN string // "" is unknown
	Rotates, GPT               bool
	Mounted                    bool   // itself, and not a partition of it
	Use                        string // what is on it, such as "LVM", "ext4" or "partitions"; "" for nothing
	Partitions                 []BlockDevice
}

func (s *server) blockDevices(ctx context.Context, c *call) (any, error) {
	list, err := s.b.Surroundings.BlockDevices(ctx)
	if err != nil {
		return nil, err
	}
	out := []obj{}
	for _, d := range list {
		if c.args["type"] == "" || d.Use == "" { // journals go where nothing is
			out = append(out, blockDeviceRow(d))
		}
		if !c.args.bool("include-partitions") {
			continue
		}
		for _, p := range d.Partitions {
			if c.args["type"] == "" || p.Use == "" {
				out = append(out, blockDeviceRow(p))
			}
		}
	}
	return out, nil
}

// blockDeviceRow says nothing of a disk's health, which nobody has asked the disk for.
func blockDeviceRow(d BlockDevice) obj {
	o := obj{"devpath": d.Path, "size": d.Size, "gpt": b01(d.GPT), "osdid": -1, "osdid-list": nil, "health": "UNKNOWN", "type": "ssd"}
	if d.Mounted { // else Proxmox VE leaves it out, and go-proxmox takes no number there
		o["mounted"] = 1
	}
	if d.Rotates {
		o["type"] = "hdd"
	}
	if strings.HasPrefix(d.Path, "/dev/nvme") {
		o["type"] = "nvme"
	}
	for name, value := range map[string]string{"parent": d.Parent, "model": d.Model, "vendor": d.Vendor, "serial": d.Serial, "wwn": d.WWN, "used": d.Use} {
		put(o, name, value)
	}
	return o
}
