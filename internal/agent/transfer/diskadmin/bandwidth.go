package diskadmin

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// moveBandwidth returns the limit of a disk move in bytes per second; 0 is none.
func (g *Service) moveBandwidth(id model.VMID, r api.MoveDiskRequest) (int64, error) {
	f, err := g.Files.Readable(id)
	if err != nil {
		return 0, err
	}
	value, _ := f.Config.Get(r.Disk)
	volume := value // of an unused disk
	if d, err := pveconf.ParseDisk(r.Disk, value); err == nil {
		volume = d.Volume
	}
	from, _ := state.VolumeStorage(volume)
	return g.Storages.Bandwidth(pveconf.TransferMove, r.Bandwidth, from, r.Storage)
}

// cloneBandwidth returns the limit for all disks of a clone in bytes per second; 0 is none.
func (g *Service) cloneBandwidth(id model.VMID, r api.CloneRequest) (int64, error) {
	f, err := g.Files.Readable(id)
	if err != nil {
		return 0, err
	}
	conf := f.Config
	if snap, ok, _ := conf.Snapshot(r.Snapshot); ok {
		conf = snap.Config
	}
	names := []string{r.Storage}
	for _, d := range conf.OwnDisks() {
		from, _ := state.VolumeStorage(d.Value)
		names = append(names, from)
	}
	return g.Storages.Bandwidth(pveconf.TransferClone, r.Bandwidth, names...)
}

// withBandwidthLimit returns a context whose copies keep to the limit, and logs the limit.
func withBandwidthLimit(ctx context.Context, limit int64, t *task.Task) context.Context {
	if limit > 0 {
		t.Logf("bandwidth limit: %s/s", units.FormatBytes(limit))
	}
	return storage.WithBandwidth(ctx, limit)
}
