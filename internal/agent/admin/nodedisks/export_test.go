package nodedisks

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

// Isolate makes d see only the given disks and the files below root, and run programs through output.
func (d *Disks) Isolate(root string, disks []api.BlockDevice, output func(context.Context, ...string) ([]byte, error)) {
	d.root, d.output = root, output
	d.list = func(context.Context) ([]api.BlockDevice, error) { return disks, nil }
}

// WatchWith replaces storage.WatchDevice.
func (d *Disks) WatchWith(watch func(context.Context, string) func()) { d.watchDevice = watch }
