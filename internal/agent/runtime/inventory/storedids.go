package inventory

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// This file finds the guest IDs that exist only in volumes and backups: those of another cluster, and those missing
// from a restored configuration. Each node records them in the store (the cluster's etcd), because other nodes cannot
// see its storages.

const (
	// scanLifetime is how long a scan's result is reused for ID requests, and the interval of the check for new
	// storages.
	scanLifetime = 30 * time.Second
	// scanRetry is how soon a failed scan is repeated without such a request.
	scanRetry = 10 * time.Minute
	// scanWait is how long after a scan's start requests wait for it. They do not wait for a storage whose last scan
	// took longer.
	scanWait = 5 * time.Second
)

// scan is one listing of a storage. Its fields are guarded by Inventory.mu.
type scan struct {
	// configRevision is the revision of storage.cfg.
	configRevision int64
	// waitCtx is done when the scan has finished, or requests should stop waiting for it.
	waitCtx context.Context //nolint:containedctx // it is only waited for
	// ids include those of the earlier scans.
	ids          map[model.VMID]bool
	began, ended time.Time
	err          error
}

// storedIDs returns the guest IDs on those storages of this node that respond in time.
func (v *Inventory) storedIDs(ctx context.Context) map[model.VMID]bool {
	await(ctx, v.startScans(ctx, func(s *scan) bool { return time.Since(s.ended) > scanLifetime }))
	return v.scannedIDs()
}

func (v *Inventory) scannedIDs() map[model.VMID]bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	all := map[model.VMID]bool{}
	for _, s := range v.scans {
		maps.Copy(all, s.ids)
	}
	return all
}

// startScans scans the storages that are new or whose last scan is stale, and returns the latest scan of each.
func (v *Inventory) startScans(ctx context.Context, stale func(*scan) bool) []*scan {
	file, _ := v.Cache.Snapshot().Get(state.StorageCfgKey)
	set, _ := v.Storages.Cached() // an invalid file has no storages
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, st := range set.All {
		last := v.scans[st.ID]
		if last != nil && (last.ended.IsZero() || last.configRevision == file.ModRevision && !stale(last)) {
			continue
		}
		s, timeout := &scan{configRevision: file.ModRevision, ids: map[model.VMID]bool{}, began: time.Now()}, scanWait
		if last != nil {
			if s.ids = last.ids; last.ended.Sub(last.began) > scanWait {
				timeout = 0
			}
		}
		waitCtx, finished := context.WithTimeout(context.WithoutCancel(ctx), timeout)
		s.waitCtx, v.scans[st.ID] = waitCtx, s
		go func() { // both listings end by themselves if the storage hangs
			defer finished()
			v.scan(context.WithoutCancel(ctx), st.ID, s)
		}()
	}
	return slices.Collect(maps.Values(v.scans))
}

func (v *Inventory) scan(ctx context.Context, name string, s *scan) {
	volumes, err := v.Storages.Content(ctx, name)
	backups, backupsErr := v.BackupIDs(ctx, name)
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, volume := range volumes {
		if volume.Content == storage.Images || volume.Content == storage.RootDir {
			s.ids[volume.VMID] = true
		}
	}
	for _, id := range backups {
		s.ids[id] = true
	}
	delete(s.ids, 0)
	s.ended, s.err = time.Now(), errors.Join(err, backupsErr)
}

// Run records the IDs on this node's storages as used, until ctx ends. An idle storage is listed only once.
func (v *Inventory) Run(ctx context.Context) {
	for wait.Sleep(ctx, scanLifetime) {
		if err := v.RecordStoredIDs(ctx); err != nil {
			v.Log.Debug("cannot record the guest IDs that storages have", "err", err)
		}
	}
}

// RecordStoredIDs is one round of Run.
func (v *Inventory) RecordStoredIDs(ctx context.Context) error {
	await(ctx, v.startScans(ctx, func(s *scan) bool { return s.err != nil && time.Since(s.ended) > scanRetry }))
	for id := range v.scannedIDs() {
		snap := v.Cache.Snapshot()
		_, reserved := snap.Get(model.VMIDPrefix + id.String())
		if listed, _ := deletionRecorded(snap, id); listed || reserved {
			continue
		}
		if _, exists := state.OwnerIn(snap, id); exists {
			continue
		}
		add := func(old []byte) ([]byte, error) { return model.WithDeleted(old, id), nil }
		if err := state.EditRecord(ctx, v.Store, "record ID "+id.String(), model.DeletedKey(id), add); err != nil {
			return err
		}
	}
	return nil
}

func await(ctx context.Context, scans []*scan) {
	for _, s := range scans {
		select {
		case <-s.waitCtx.Done():
		case <-ctx.Done():
		}
	}
}
