package storages

import (
	"context"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage/drivers"
	"sauh.dev/sauh/internal/storage/mount"
)

// MountInterval is how often a node checks the mounts of its storages.
const MountInterval = 10 * time.Second

// MaintainMounts calls RecordMounts, unmounts what this node has mounted for storages that it no longer has, and drops
// its records of storages and operations that are gone. It does so at an interval, and whenever storage.cfg changes.
func (s *Service) MaintainMounts(ctx context.Context, log *slog.Logger, interval time.Duration) {
	changed, stop := s.Cache.Subscribe(state.StorageCfgKey)
	defer stop()
	lastLogged := ""
	for ctx.Err() == nil {
		s.RecordMounts(ctx)
		s.dropStaleHolds(ctx)
		s.forgetDirectories()
		s.dropCaches()
		now := ""
		if err := s.unmountFormer(ctx); err != nil {
			now = err.Error()
		}
		if now != lastLogged && now != "" {
			log.Warn("a removed storage is still mounted", "err", now)
		}
		lastLogged = now
		wait.SleepOrWake(ctx, interval, changed)
	}
}

func (s *Service) unmountFormer(ctx context.Context) error {
	if s.Cache.Snapshot().Revision() == 0 {
		return nil // the cache is not loaded yet
	}
	set, err := s.Cached()
	if err != nil {
		return nil //nolint:nilerr // with an unparsable file, keep all mounts
	}
	var keep []mount.Mount
	for _, x := range set.All {
		x.Disable = false // a disabled storage keeps its mount
		if !drivers.Mounts(x.Type) || !x.OnNode(s.Node) {
			continue
		}
		d, err := openStorage(x, s.Node, set.local)
		if err != nil {
			return nil //nolint:nilerr // with an invalid storage, keep all mounts
		}
		if d, ok := d.(mount.Mounter); ok {
			keep = append(keep, d.Mount())
		}
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	records := mount.Records{Dir: s.local.mounts, Kernel: mount.Host{}, BlockedCalls: &s.local.blocked}
	return records.UnmountUnused(ctx, keep)
}
