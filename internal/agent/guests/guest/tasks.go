package guest

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// Tasks are tasks that hold the lock of the guest they work on.
type Tasks struct {
	Locks  *Locks
	List   *task.List
	Store  store.Store
	Mirror *storecache.Mirror
}

// Start runs f as a task that holds the guest's lock.
func (g Tasks) Start(ctx context.Context, typ string, id model.VMID, what string, f func(context.Context, *task.Task) error) (string, error) {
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

// Interrupt is Locks.Interrupt, and returns when this node's lists show the guest without the holder's lock.
func (g Tasks) Interrupt(ctx context.Context, id model.VMID, by string) error {
	if g.Locks.Cancel(id, by) == nil {
		return nil
	}
	defer g.AwaitCache(ctx)
	return g.Locks.Interrupt(ctx, id, by)
}

// followPatience is how long a task or an answer waits for this node's copy of the store: it takes milliseconds if the store follows at all.
const followPatience = time.Second

// AwaitCache returns when this node's lists show what a task or a request has written: who sees its end looks there at once.
func (g Tasks) AwaitCache(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), followPatience)
	defer cancel()
	if _, revision, err := g.Store.List(ctx, model.VMIDPrefix+"0", store.Local); err == nil { // there is no such key, the revision counts
		_ = g.Mirror.Await(ctx, revision) // the lists follow later
	}
}
