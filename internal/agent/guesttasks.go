package agent

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// guestTasks are tasks that hold the lock of the guest they work on.
type guestTasks struct {
	locks  *guestLocks
	list   *task.List
	st     store.Store
	mirror *mirror.Mirror
}

// start runs f as a task that holds the guest's lock.
func (g guestTasks) start(ctx context.Context, typ string, id model.VMID, what string, f func(context.Context, *task.Task) error) (string, error) {
	unlock, err := g.locks.tryLock(id, what)
	if err != nil {
		return "", err
	}
	upid, err := g.list.Start(ctx, typ, id.String(), func(ctx context.Context, t *task.Task) error {
		defer unlock()
		defer g.follow(ctx)
		return f(ctx, t)
	})
	if err != nil {
		unlock()
	}
	return upid, err
}

// followPatience is how long a task or an answer waits for this node's copy of the store: it takes milliseconds if the store follows at all.
const followPatience = time.Second

// follow returns when this node's lists show what a task or a request has written: who sees its end looks there at once.
func (g guestTasks) follow(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), followPatience)
	defer cancel()
	if _, revision, err := g.st.List(ctx, model.VMIDPrefix+"0", store.Local); err == nil { // there is no such key, the revision counts
		_ = g.mirror.Await(ctx, revision) // the lists follow later
	}
}
