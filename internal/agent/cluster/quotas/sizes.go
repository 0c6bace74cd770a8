package quotas

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/host/wait"
)

// sweepInterval bounds how long a claim (an operation's reservation of quota) outlives a crash, and how long a changed
// volume goes unmeasured.
const sweepInterval = 10 * time.Second

// measurement has the sizes of the volumes of a guest under a disk limit. The guest's node maintains it, because other
// nodes cannot query that node's local storages.
type measurement struct {
	Sizes quota.Sizes `json:"sizes"`
	// Configured has the sizes that were in the configuration when all volumes were last measured.
	Configured quota.Sizes `json:"of,omitempty"`
}

func measurementIn(snap storecache.Snapshot, id model.VMID) storecache.Record[measurement] {
	r, _ := storecache.Get[measurement](snap, sizesPrefix+id.String()) // one that cannot be read is replaced
	return r
}

// knownSizes returns the recorded sizes of a guest's volumes, and those that only its configuration has.
func (l *usageView) knownSizes(id model.VMID) quota.Sizes {
	known := quota.Sizes{}
	maps.Copy(known, l.measured(id))
	if g, exists := l.guests[id]; exists {
		for volume, size := range quota.Volumes(id, g.Config) {
			if size > known[volume] {
				known[volume] = size
			}
		}
	}
	return known
}

// recordSizes adds a guest's known sizes to txn if they are not recorded yet.
func (l *usageView) recordSizes(txn *store.Txn, id model.VMID, known quota.Sizes) {
	if old := measurementIn(l.snap, id); !maps.Equal(old.Value.Sizes, known) {
		key := sizesPrefix + id.String()
		txn.If = append(txn.If, store.Cond{Key: key, Revision: old.Revision})
		txn.Then = append(txn.Then, store.Put(key, state.MustJSON(measurement{Sizes: known})))
	}
}

// measure returns the sizes of volumes, 0 for one that does not exist. With an error it still returns those on the
// storages that answered. It lists the storages, because opening a volume could conflict with its running guest.
func (s *Service) measure(ctx context.Context, volumes []string) (sizes quota.Sizes, failed error) {
	byStorage := map[string][]string{}
	for _, volume := range volumes {
		if name, ok := state.VolumeStorage(volume); ok {
			byStorage[name] = append(byStorage[name], volume)
		}
	}
	sizes = quota.Sizes{}
	for name, wanted := range byStorage {
		all, err := s.Storages.Content(ctx, name)
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("measure %s for the pool's disk quota: %w", wanted[0], err))
			continue
		}
		for _, volume := range wanted {
			sizes[volume] = 0
			owner, _ := pveconf.OwnerOf(volume)
			for _, v := range all {
				if (owner == 0 || v.VMID == owner) && pveconf.SameVolume(v.ID, volume) {
					sizes[volume] = v.Size
				}
			}
		}
	}
	return sizes, failed
}

// remeasure records the sizes of a guest's volumes, if it is this node's and under a disk limit.
func (s *Service) remeasure(ctx context.Context, id model.VMID) error {
	snap, err := s.current(ctx)
	if err != nil {
		return err
	}
	config := s.configIn(snap)
	g, own := state.GuestOn(snap, s.Node, id)
	if !own || g.Err != nil || !config.IsLimited(config.PoolOf(id), quota.Disk) {
		return nil
	}
	old, next := measurementIn(snap, id), measurement{Configured: quota.Volumes(id, g.Config)}
	var failed error
	next.Sizes, failed = s.measure(ctx, slices.Collect(maps.Keys(next.Configured)))
	for volume := range next.Configured {
		// the storage did not list it this time, so keep the last size
		if was := old.Value.Sizes[volume]; was > 0 && next.Sizes[volume] == 0 {
			next.Sizes[volume] = was
		}
	}
	if failed != nil {
		next.Configured = nil
	}
	if maps.Equal(next.Sizes, old.Value.Sizes) && maps.Equal(next.Configured, old.Value.Configured) {
		return failed
	}
	key := sizesPrefix + id.String()
	_, err = s.Store.Txn(ctx, store.Txn{
		If: []store.Cond{{Key: key, Revision: old.Revision}}, Then: []store.Op{store.Put(key, state.MustJSON(next))},
	})
	return errors.Join(failed, err)
}

// Run sweeps until ctx ends.
func (s *Service) Run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := s.Sweep(ctx); err != nil {
			s.Log.Debug("cannot update the quota usage yet", "err", err)
		}
		wait.Sleep(ctx, sweepInterval)
	}
}

// Sweep deletes the records that are no longer needed, and measures this node's guests whose volumes have changed.
func (s *Service) Sweep(ctx context.Context) (failed error) {
	snap := s.Cache.Snapshot()
	for kv := range snap.All("quota/") {
		if s.isObsolete(snap, kv.Key) {
			_, err := s.Store.Txn(ctx, store.Txn{
				If: []store.Cond{{Key: kv.Key, Revision: kv.ModRevision}}, Then: []store.Op{store.Delete(kv.Key)},
			})
			failed = errors.Join(failed, err)
		}
	}
	if !s.inUse() {
		return failed
	}
	config := s.configIn(snap)
	pools := config.PoolsByGuest()
	for _, g := range state.GuestsBelow(snap, s.Node+"/") {
		if config.IsLimited(pools[g.ID], quota.Disk) &&
			!maps.Equal(measurementIn(snap, g.ID).Value.Configured, quota.Volumes(g.ID, g.Config)) {
			failed = errors.Join(failed, s.remeasure(ctx, g.ID))
		}
	}
	return failed
}

func (s *Service) isObsolete(snap storecache.Snapshot, key string) bool {
	if rest, ok := strings.CutPrefix(key, claimPrefix); ok {
		s.mu.Lock()
		defer s.mu.Unlock()
		return path.Dir(rest) == s.Node && !s.held[key] || !isMember(snap, path.Dir(rest))
	}
	if pool, ok := strings.CutPrefix(key, serialPrefix); ok {
		return s.configIn(snap).Pools[pool] == nil
	}
	id, err := model.ParseVMID(strings.TrimPrefix(key, sizesPrefix))
	_, exists := state.OwnerIn(snap, id)
	return err == nil && !exists
}
