package storages

import (
	"context"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/storage/nfs"
)

// MountInterval is how often a node looks at the mounts of its storages.
const MountInterval = 10 * time.Second

// MaintainMounts calls RecordMounts, unmounts what this node has mounted for storages that it no longer has, and drops
// its records of storages and operations that are gone. It does so at an interval, and whenever storage.cfg changes.
func (s *Service) MaintainMounts(ctx context.Context, log *slog.Logger, interval time.Duration) {
	changed, stop := s.Mirror.Subscribe(state.StorageCfgKey)
	defer stop()
	said := ""
	for ctx.Err() == nil {
		s.RecordMounts(ctx)
		s.dropStaleHolds(ctx)
		s.forgetDirectories()
		s.dropCaches()
		now := ""
		if err := s.unmountFormer(ctx); err != nil {
			now = err.Error()
		}
		if now != said && now != "" {
			log.Warn("a removed storage is still mounted", "err", now)
		}
		said = now
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(interval):
		}
	}
}

func (s *Service) unmountFormer(ctx context.Context) error {
	if s.Mirror.Snapshot().Revision() == 0 {
		return nil // nothing is known yet
	}
	set, err := s.Cached()
	if err != nil {
		return nil //nolint:nilerr // what cannot be read names nobody knows what: all stays
	}
	var keep []*nfs.Driver
	for _, x := range set.All {
		x.Disable = false // it is still there
		if x.Type != "nfs" || !x.OnNode(s.Node) {
			continue
		}
		d, err := openStorage(x, s.Node, set.local)
		if err != nil {
			return nil //nolint:nilerr // the same
		}
		if d, ok := d.(*nfs.Driver); ok {
			keep = append(keep, d)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	return nfs.Leave(ctx, set.local.mounts, &set.local.waits, keep)
}
