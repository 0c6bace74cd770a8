package node

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

func (h *Host) blockDevices(ctx context.Context, c *rest.Call) (any, error) {
	list, err := h.host.BlockDevices(ctx)
	if err != nil {
		return nil, err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	out := []rest.Object{}
	for _, d := range list {
		if c.Args["type"] == "" || d.Use == "" { // only an unused disk can hold a journal
			row := diskRow(d)
			if !c.Args.Bool("skipsmart") {
				wg.Go(func() { h.addHealth(ctx, d.Path, row) })
			}
			out = append(out, row)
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

// smartTimeout keeps an unresponsive disk from holding up the list.
const smartTimeout = 10 * time.Second

// addHealth adds the disk's SMART data to its row. The health of a disk that cannot be queried stays unknown.
func (h *Host) addHealth(ctx context.Context, disk string, row rest.Object) {
	ctx, cancel := context.WithTimeout(ctx, smartTimeout)
	defer cancel()
	health, err := h.disks.DiskHealth(ctx, disk)
	if err != nil {
		return
	}
	row["health"] = health.Health
	if health.Wearout != nil {
		row["wearout"] = *health.Wearout
	}
}

// diskRow has placeholders for what is unknown, as in Proxmox VE: monitoring plugins read these keys unchecked.
func diskRow(d api.BlockDevice) rest.Object {
	o := blockDeviceRow(d)
	for name, value := range map[string]string{"model": d.Model, "vendor": d.Vendor, "serial": d.Serial, "wwn": d.WWN} {
		o[name] = cmp.Or(value, "unknown")
	}
	o["wearout"], o["rpm"] = "N/A", 0
	if d.Rotational {
		o["rpm"] = -1 // unknown
	}
	return o
}

// blockDeviceRow has what disks and partitions have in common.
func blockDeviceRow(d api.BlockDevice) rest.Object {
	o := rest.Object{
		"devpath": d.Path, "size": d.Size, "gpt": rest.Bit(d.GPT), "osdid": -1, "osdid-list": nil,
		"health": "UNKNOWN", "type": "ssd",
	}
	if d.Mounted { // otherwise Proxmox VE omits it, and go-proxmox cannot decode a number there
		o["mounted"] = 1
	}
	if d.Rotational {
		o["type"] = "hdd"
	}
	if strings.HasPrefix(d.Path, "/dev/nvme") {
		o["type"] = "nvme"
	}
	rest.SetNonEmpty(o, "parent", d.Parent)
	rest.SetNonEmpty(o, "used", d.Use)
	return o
}
