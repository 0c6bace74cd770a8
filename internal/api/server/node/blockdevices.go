package node

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

func (h *Host) blockDevices(ctx context.Context, c *rest.Call) (any, error) {
	list, err := h.surroundings.BlockDevices(ctx)
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, d := range list {
		if c.Args["type"] == "" || d.Use == "" { // journals go where nothing is
			out = append(out, blockDeviceRow(d))
		}
		if !c.Args.Bool("include-partitions") {
			continue
		}
		for _, p := range d.Partitions {
			if c.Args["type"] == "" || p.Use == "" {
				out = append(out, blockDeviceRow(p))
			}
		}
	}
	return out, nil
}

// blockDeviceRow says nothing of a disk's health, which nobody has asked the disk for.
func blockDeviceRow(d api.BlockDevice) rest.Object {
	o := rest.Object{
		"devpath": d.Path, "size": d.Size, "gpt": rest.Bit(d.GPT), "osdid": -1, "osdid-list": nil,
		"health": "UNKNOWN", "type": "ssd",
	}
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
		rest.SetNonEmpty(o, name, value)
	}
	return o
}
