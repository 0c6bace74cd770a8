package migration

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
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

// rawSnapshotsPath is the peer request that asks whether a storage can hold the snapshots of a raw image. It is not
// part of [CheckRequest], because a node with release 0.2.0 must refuse it.
const rawSnapshotsPath = "migrate/check-raw-snapshots"

type rawSnapshotsRequest struct {
	Storage string `json:"storage"`
	Size    int64  `json:"size"` // of the image, in bytes
}

// checkRawSnapshots refuses a target that could not receive the snapshots of a raw image.
func (d *Source) checkRawSnapshots(ctx context.Context, f state.Guest, target string, disks []qemumigrate.Disk) error {
	set, err := d.Storages.Cached()
	if err != nil {
		return err
	}
	_, replicated := d.replicasOn(f, target, disks)
	for _, x := range disks {
		if x.Node != "" || path.Ext(x.Volume) != "."+string(storage.Raw) || slices.Contains(replicated, x) ||
			!hasSnapshots(ctx, set, x.Volume) {
			continue
		}
		size, err := volumeSize(ctx, qemu.Disk{ID: x.Volume, Volume: x.Volume}, set)
		if err != nil {
			return err
		}
		limited, cancel := context.WithTimeout(ctx, set.Timeout())
		_, err = d.Peers.Call[struct{}](limited, target, rawSnapshotsPath, rawSnapshotsRequest{x.Storage, size})
		if cancel(); err != nil {
			return fmt.Errorf("cannot migrate guest %s to %s with the snapshots of %s: %w; otherwise delete the "+
				"snapshots", f.ID, target, x.Volume, err)
		}
	}
	return nil
}

// hasSnapshots is false after an error, which the transfer of the volume then reports.
func hasSnapshots(ctx context.Context, set storages.Set, volume string) bool {
	name, _ := state.VolumeStorage(volume)
	drv, _ := set.Driver(name)
	s, ok := drv.(storage.Snapshotter)
	if !ok {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	names, _ := s.Snapshots(ctx, volume)
	return len(names) > 0
}

func (a *Target) checkRawSnapshots(ctx context.Context, _ string, r rawSnapshotsRequest) (none struct{}, err error) {
	set, err := a.Storages.Read(ctx)
	if err != nil {
		return none, err
	}
	drv, err := set.Driver(r.Storage)
	if err != nil {
		return none, err
	}
	files, ok := drv.(interface {
		CheckRawSnapshots(ctx context.Context, size int64) error
	})
	if !ok {
		err = model.Errorf(model.ErrInvalid, "storage %s cannot hold snapshots of raw images", r.Storage)
	} else {
		err = files.CheckRawSnapshots(ctx, r.Size)
	}
	if errors.Is(err, model.ErrInvalid) {
		err = fmt.Errorf("%w; choose a directory storage on XFS with --targetstorage", err)
	}
	return none, err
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
