package guest

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// Tasks starts tasks that hold their guest's lock.
type Tasks struct {
	Locks *Locks
	List  *task.List
	Store store.Store
	Cache *storecache.Cache
}

// Start runs f as a task that holds the guest's lock.
func (g Tasks) Start(
	ctx context.Context, typ string, id model.VMID, what string, f func(context.Context, *task.Task) error,
) (string, error) {
	unlock, err := g.Locks.TryLock(id, what)
	if err != nil {
		return "", err
	}
	upid, err := g.List.Start(ctx, typ, id.String(), func(ctx context.Context, t *task.Task) error {
		defer unlock()
		defer g.AwaitCache(ctx)
		return f(ctx, t)
	})
	if err != nil {
		unlock()
	}
	return upid, err
}

// Interrupt is like Locks.Interrupt, but also waits until the store cache (the local copy of etcd's keys) shows what
// the interrupted holder wrote, such as the removal of its configuration lock.
func (g Tasks) Interrupt(ctx context.Context, id model.VMID, by string) error {
	if g.Locks.Cancel(id, by) == nil {
		return nil
	}
	defer g.AwaitCache(ctx)
	return g.Locks.Interrupt(ctx, id, by)
}

// cacheSyncTimeout is how long a task or a response waits for the store cache. A working cache needs milliseconds.
const cacheSyncTimeout = time.Second

// AwaitCache waits until the cache shows what a task or request has written, because clients read it as soon as they
// see the task end.
func (g Tasks) AwaitCache(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cacheSyncTimeout)
	defer cancel()
	// the prefix matches no key; only the store's revision is needed
	if _, revision, err := g.Store.List(ctx, model.VMIDPrefix+"0", store.Local); err == nil {
		_ = g.Cache.Await(ctx, revision) // after a timeout, the cache catches up later
	}
}
