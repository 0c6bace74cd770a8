package migration

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// pruneLeftBehind prunes the store's records of configuration lines that HA recoveries have dropped from guests,
// because their volumes stayed on the failed node. It removes each line that this node knows to be obsolete: its guest
// has the volume again or no longer exists, or the volume was deleted. Unlike the leftovers of a migration, these
// left-behind volumes are never deleted automatically.
func (l *Leftovers) pruneLeftBehind(ctx context.Context) {
	snap := l.Storages.Cache.Snapshot()
	set, err := l.Storages.In(snap)
	if err != nil {
		return
	}
	volumes, seen := volumeListCache{set, map[string][]storage.Volume{}}, map[model.VMID]bool{}
	for kv := range snap.All(model.LeftBehindPrefix) {
		number, _, _ := strings.Cut(strings.TrimPrefix(kv.Key, model.LeftBehindPrefix), "/")
		id, err := model.ParseVMID(number)
		// An orphaned guest, whose node was removed, has no owner until it is restored onto another node.
		if _, orphaned := snap.Get(model.OrphanKey(id)); err != nil || orphaned || seen[id] {
			continue
		}
		seen[id] = true
		g, exists := state.OwnerIn(snap, id)
		lines := state.LeftLines(snap, id)
		obsolete := slices.DeleteFunc(lines, func(line state.LeftLine) bool {
			// true drops the line from the obsolete ones, so that it stays recorded.
			switch ownedHere := g.Node == l.Node; {
			case !exists, ownedHere && line.AttachedIn(g.Config, g.Node, set.All):
				return false
			case line.IsCD(): // a missing image may be the very reason for the record
				return true
			default:
				visibleHere := line.Node == l.Node || ownedHere && line.IsOn(l.Node, set.All)
				return !visibleHere || !volumes.isMissing(ctx, line.Volume())
			}
		})
		if len(obsolete) > 0 || len(lines) == 0 { // an empty record is deleted too
			_ = state.ForgetLeft(ctx, l.Store, id, obsolete) // the next round retries
		}
	}
}

// volumeListCache lists each storage at most once, however many volumes are looked up.
type volumeListCache struct {
	set       storages.Set
	byStorage map[string][]storage.Volume // nil for one that cannot be listed
}

// isMissing reports whether a volume's storage responds and does not have the volume.
func (s volumeListCache) isMissing(ctx context.Context, volume string) bool {
	name, onStorage := state.VolumeStorage(volume)
	if _, listed := s.byStorage[name]; onStorage && !listed {
		s.byStorage[name] = s.list(ctx, name)
	}
	all := s.byStorage[name]
	if all == nil || slices.ContainsFunc(all, func(v storage.Volume) bool { return pveconf.SameVolume(v.ID, volume) }) {
		return false
	}
	present, err := s.set.Holds(ctx, volume) // a list has only the content types that the storage allows now
	return err == nil && !present
}

func (s volumeListCache) list(ctx context.Context, name string) []storage.Volume {
	drv, err := s.set.Driver(name)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.set.Timeout())
	defer cancel()
	all, err := drv.List(ctx)
	if err != nil {
		return nil
	}
	return append([]storage.Volume{}, all...)
}
