package backups

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// roundInterval is how often each storage is checked for due work.
	roundInterval = time.Minute
	// statusInterval is how often an idle repository is opened, so that its status stays current.
	statusInterval = 10 * time.Minute
	// maintenanceInterval is the longest time between two maintenance runs, and minMaintenanceGap the shortest. A job
	// prunes after each guest, but a repository frees space only a day after a deletion, so more runs would gain
	// nothing.
	maintenanceInterval = 24 * time.Hour
	minMaintenanceGap   = time.Hour
	// renewEvery is how often a run renews its record, so that other nodes do not consider the run abandoned.
	renewEvery = time.Hour
)

// maintenance is the store record of a backup storage's maintenance (garbage collection). It is also the lock that
// allows one run at a time.
type maintenance struct {
	// Node holds the lock while its lease lasts.
	Node string `json:"node,omitempty"`
	// Started is when the last run began or renewed the record, in Unix seconds.
	Started int64 `json:"started,omitempty"`
	// Wanted requests an early run. It is set by a deletion, and by a run that failed.
	Wanted bool `json:"wanted,omitempty"`
	// Failure is the error of the last run on a repository, and Notified when a failure was last sent, in Unix seconds.
	Failure  string `json:"failure,omitempty"`
	Notified int64  `json:"notified,omitempty"`
}

// due reports whether self, which is not maintaining the target, should start now.
func (m maintenance) due(now time.Time, self string, leaseExpired func(node string) bool) bool {
	// absolute, so that a timestamp from a wrong clock cannot postpone the run indefinitely
	age := now.Sub(time.Unix(m.Started, 0)).Abs()
	if m.Node != "" {
		// An interrupted run is repeated. A node that has not renewed the record for a day is assumed to have stopped
		// using the storage.
		return m.Node == self || leaseExpired(m.Node) || age >= maintenanceInterval
	}
	return age >= maintenanceInterval || m.Wanted && age >= minMaintenanceGap
}

// leaseExpired reports whether a node's lease has certainly expired.
func (c *Catalog) leaseExpired(node string) bool {
	verdict, _ := c.Lease.Verdict(node)
	return verdict.TakeoverAllowed
}

func (c *Catalog) maintenanceKey(st pveconf.Storage) string {
	if st.Shared {
		return model.BackupMaintenancePrefix + st.ID
	}
	return model.BackupMaintenancePrefix + st.ID + "/" + c.Node
}

func (c *Catalog) editMaintenance(ctx context.Context, st pveconf.Storage, edit func(*maintenance) error) error {
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	what := "record the maintenance of storage " + st.ID
	return state.EditRecord(ctx, c.Store, what, c.maintenanceKey(st), func(old []byte) ([]byte, error) {
		var m maintenance
		_ = json.Unmarshal(old, &m) // a missing or damaged record gives the zero value, which is due
		err := edit(&m)
		return state.MustJSON(m), err
	})
}

// requestMaintenance brings the next run on a repository forward. Deleting an archive frees its space at once.
func (c *Catalog) requestMaintenance(ctx context.Context, id string) {
	if st, err := c.Storages.BackupStorage(id); err == nil && st.Type == pveconf.TypeKopia {
		// If this fails, the daily run does the work.
		_ = c.editMaintenance(ctx, st, func(m *maintenance) error { m.Wanted = true; return nil })
	}
}

// Run maintains the backup storages of this node and refreshes the status of repositories until ctx is done.
func (c *Catalog) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	var busy sync.Map        // the storages whose goroutine is still running, so that one that hangs delays no other
	lastExpiry := time.Now() // after a long outage, the nodes get a day to renew the records of destroyed guests
	for wait.Sleep(ctx, roundInterval) {
		set, err := c.Storages.Cached()
		if err != nil {
			continue
		}
		c.forgetRemoved(ctx, set.All)
		if time.Since(lastExpiry) >= maintenanceInterval {
			lastExpiry = time.Now()
			c.ExpireFormers(ctx, lastExpiry)
		}
		for _, st := range set.All {
			if _, running := busy.LoadOrStore(st.ID, true); running {
				continue
			}
			wg.Go(func() {
				defer busy.Delete(st.ID)
				// If the repository is unreachable, another node or the next round retries.
				_ = c.Storages.RecoverPassword(ctx, st, time.Now())
				c.refreshStatus(ctx, st)
				c.adoptDaily(ctx, st.ID)
				if err := c.Maintain(ctx, st.ID, time.Now()); err != nil && ctx.Err() == nil {
					c.Log.Warn("maintenance of a backup storage failed", "storage", st.ID, "err", err)
				}
			})
		}
	}
}

func (c *Catalog) refreshStatus(ctx context.Context, st pveconf.Storage) {
	c.mu.Lock()
	l := c.listings[st.ID]
	c.mu.Unlock()
	recent := l != nil && l.finished() && l.err == nil && time.Since(l.ended) < statusInterval
	if st.Type == pveconf.TypeKopia && !recent {
		_, _ = c.List(ctx, st.ID) // List records the result as the storage's status
	}
}

var errNotDue = errors.New("maintenance is not due")

// Maintain runs the maintenance of a storage if that is due at now and no other node is running it. It does nothing for
// a storage that is unavailable or has no backups. Calls for one storage must not overlap. It delays no backup.
func (c *Catalog) Maintain(ctx context.Context, id string, now time.Time) error {
	st, err := c.Storages.BackupStorage(id)
	cached, _ := storecache.Get[maintenance](c.Cache.Snapshot(), c.maintenanceKey(st))
	if _, leased := c.Lease.Valid(); err != nil || !leased || !cached.Value.due(now, c.Node, c.leaseExpired) {
		return nil //nolint:nilerr // see above
	}
	location, err := c.Storages.BackupLocation(ctx, st)
	if err != nil {
		return nil //nolint:nilerr // the storage's status reports it, and another node may reach it
	}
	err = c.editMaintenance(ctx, st, func(m *maintenance) error {
		if !m.due(now, c.Node, c.leaseExpired) {
			return errNotDue
		}
		m.Node, m.Started, m.Wanted = c.Node, now.Unix(), false
		return nil
	})
	if errors.Is(err, errNotDue) {
		return nil
	} else if err != nil {
		return err
	}
	failure := c.maintainLocked(ctx, st, location)
	if ctx.Err() != nil {
		return failure // the record still names this node, so the run is repeated
	}
	// Cancellation by a user or by an expired lease is not a failure of the repository.
	failed := failure != nil && location.Repository != nil && !errors.Is(failure, errCancelled)
	notified := cached.Value.Notified
	if failed && now.Sub(time.Unix(notified, 0)).Abs() >= maintenanceInterval {
		if err = c.notifyFailure(ctx, id, failure); err == nil { // otherwise the next run sends it
			notified = now.Unix()
		}
	}
	return errors.Join(failure, err, c.editMaintenance(ctx, st, func(m *maintenance) error {
		if m.Node != c.Node {
			return nil
		}
		m.Node, m.Wanted = "", m.Wanted || failure != nil
		if failed {
			m.Failure, m.Notified = failureText(failure), notified
		} else if failure == nil {
			m.Failure, m.Notified = "", 0
		}
		return nil
	}))
}

var (
	errCancelled = errors.New("maintenance was cancelled")
	errTakenOver = errors.New("another node has taken over the maintenance")
)

// holdLock renews the maintenance record, and returns when ctx is done or this node may have lost the lock. Another
// node takes the lock only after this node's lease has expired, so the lease is polled too.
func (c *Catalog) holdLock(ctx context.Context, st pveconf.Storage) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() {
		for wait.Sleep(ctx, renewEvery) {
			err := c.editMaintenance(ctx, st, func(m *maintenance) error {
				if m.Node != c.Node {
					return errTakenOver
				}
				m.Started = time.Now().Unix()
				return nil
			})
			if errors.Is(err, errTakenOver) { // other errors are harmless, because the record stays valid for a day
				cancel()
			}
		}
	})
	for _, ok := c.Lease.Valid(); ok && ctx.Err() == nil; _, ok = c.Lease.Valid() {
		wait.Sleep(ctx, 100*time.Millisecond)
	}
}

// maintainLocked runs for as long as the engine makes progress and this node has the lock.
func (c *Catalog) maintainLocked(ctx context.Context, st pveconf.Storage, location backup.Location) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wg.Go(func() {
		defer cancel()
		c.holdLock(ctx, st)
	})
	// maintaining a directory only deletes leftover files, which is not worth a daily task on each node
	if location.Repository == nil {
		return c.Engine().Maintain(ctx, location)
	}
	cancelled := false
	upid, err := c.Tasks.Start(ctx, "backupgc", location.Storage, func(taskCtx context.Context, t *task.Task) error {
		taskCtx, stop := context.WithCancel(backup.WithLog(taskCtx, t.Logf))
		defer stop()
		defer context.AfterFunc(ctx, stop)()
		err := c.Engine().Maintain(taskCtx, location)
		cancelled = taskCtx.Err() != nil
		return err
	})
	if err != nil {
		return err
	}
	if err = c.Tasks.Wait(context.WithoutCancel(ctx), upid); err != nil && cancelled {
		return fmt.Errorf("%w: %w", errCancelled, err)
	}
	return err
}

// forgetRemoved drops the listings and records of storages and nodes that no longer exist.
func (c *Catalog) forgetRemoved(ctx context.Context, all []pveconf.Storage) {
	exists := func(id string) bool {
		return slices.ContainsFunc(all, func(st pveconf.Storage) bool { return st.ID == id })
	}
	c.mu.Lock()
	for id := range c.listings {
		if !exists(id) {
			delete(c.listings, id)
		}
	}
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	snap := c.Cache.Snapshot()
	for _, prefix := range []string{model.BackupChangePrefix, model.BackupMaintenancePrefix} {
		for kv := range snap.All(prefix) {
			id, node, perNode := strings.Cut(strings.TrimPrefix(kv.Key, prefix), "/")
			if _, member := snap.Get(model.NodePrefix + node); !exists(id) || perNode && !member {
				_, _ = c.Store.Txn(ctx, store.Txn{ // the next round retries
					If: []store.Cond{{Key: kv.Key, Revision: kv.ModRevision}}, Then: []store.Op{store.Delete(kv.Key)},
				})
			}
		}
	}
}
