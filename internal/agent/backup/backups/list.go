package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

const (
	// loadingThreshold is the number of bytes after which a listing that times out is reported as still loading the
	// repository's index, and not as unresponsive.
	loadingThreshold = 1 << 20
	// listingLifetime is how long the listing of a repository is reused, and so how late a backup of another cluster
	// appears. A directory is listed for each request, because users copy archives into it.
	listingLifetime = 30 * time.Second
	// announceTimeout bounds the write by which other nodes learn of a change.
	announceTimeout = 3 * time.Second
)

// listing is one call of Engine.List. The fields below done may be read once it is closed.
type listing struct {
	version string
	// loaded is how many bytes of a repository's index have arrived.
	loaded atomic.Int64
	done   chan struct{}

	backups []backup.Info
	err     error
	ended   time.Time
}

func (l *listing) finished() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}

// List implements api.BackupCatalog. Concurrent callers share one listing, which continues if they give up.
func (c *Catalog) List(ctx context.Context, id string) ([]backup.Info, error) {
	st, err := c.Storages.BackupStorage(id)
	if err != nil {
		return nil, err
	}
	l := c.listingOf(ctx, st)
	select {
	case <-l.done:
		return c.withAssignments(id, l.backups), l.err
	case <-ctx.Done():
		if loaded := l.loaded.Load(); loaded >= loadingThreshold && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return nil,
				storage.Unreachablef(
					"node %s is still loading the index of backup storage %s (%d MiB so far); retry in a few minutes",
					c.Node, id, loaded>>20,
				)
		}
		return nil, explainTimeout(ctx, id, ctx.Err())
	}
}

func (c *Catalog) listingOf(ctx context.Context, st pveconf.Storage) *listing {
	settings := c.Storages.BackupVersion(st)
	change, _ := c.Cache.Snapshot().Get(model.BackupChangePrefix + st.ID)
	version := fmt.Sprint(settings, change.ModRevision)
	isRepository := st.Type == pveconf.TypeKopia

	c.mu.Lock()
	defer c.mu.Unlock()
	if l := c.listings[st.ID]; l != nil && l.version == version {
		if !l.finished() || isRepository && l.err == nil && time.Since(l.ended) < listingLifetime {
			return l
		}
	}
	l := &listing{version: version, done: make(chan struct{})}
	c.listings[st.ID] = l
	go func() {
		defer close(l.done)
		parentCtx := context.WithoutCancel(ctx)
		ctx := storage.WithProgress(parentCtx, func(done, total int64) {
			l.loaded.Store(done)
			storage.Progress(parentCtx, done, total)
		})
		location, err := c.Storages.BackupLocation(ctx, st)
		if location.Repository != nil {
			// the result becomes the storage's status, so report errors without long retries
			location.Repository.FailFast = true
		}
		if l.err = err; err == nil {
			l.backups, l.err = c.listAt(ctx, location)
		}
		if l.ended = time.Now(); isRepository {
			c.Storages.ReportRepository(settings, l.err)
		}
	}()
	return l
}

// listAt lists a target without using the cache, and does not assign the backups to guests. It needs no timeout,
// because the engine aborts a listing that makes no progress.
func (c *Catalog) listAt(ctx context.Context, location backup.Location) ([]backup.Info, error) {
	all, err := c.Engine().List(ctx, location)
	slices.SortFunc(all, func(a, b backup.Info) int {
		return cmp.Or(cmp.Compare(a.VMID, b.VMID), cmp.Compare(a.Type, b.Type), a.Time.Compare(b.Time),
			cmp.Compare(a.Name, b.Name))
	})
	return all, explainTimeout(ctx, location.Storage, err)
}

// explainTimeout replaces err with "not responding" if the deadline of ctx has passed.
func explainTimeout(ctx context.Context, id string, err error) error {
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return storage.Unreachablef("backup storage %s is not responding; check its disk or server and the network", id)
	}
	return err
}

// Changed makes all nodes list a storage again. Call it after writing to the storage.
func (c *Catalog) Changed(storage string) {
	c.mu.Lock()
	delete(c.listings, storage)
	c.mu.Unlock()
	if st, err := c.Storages.BackupStorage(storage); err != nil || st.Type != pveconf.TypeKopia || !st.Shared {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), announceTimeout)
	defer cancel()
	key := model.BackupChangePrefix + storage
	last, err := state.Read(ctx, c.Store, key)
	if err == nil {
		_, err = c.Store.Txn(ctx, store.Txn{
			If: []store.Cond{{Key: key, Revision: last.ModRevision}}, Then: []store.Op{store.Put(key, []byte(c.Node))},
		})
	}
	if err == nil || errors.Is(err, store.ErrConflict) { // another node's announcement has the same effect
		err = state.AwaitCached(ctx, c.Store, c.Cache, key)
	}
	if err != nil {
		c.Log.Warn("other nodes may list a change of backups late", "storage", storage, "err", err)
	}
}
