package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// guests is all that can be done with guests; it implements api.Guests.
type guests struct {
	*inventory
	*operations
	*departures
}

// operations are what a person asks of this node's guests. Each takes the guest's lock, most as a task.
type operations struct {
	node      string
	paths     Paths
	boot      string // boot id
	log       *slog.Logger
	st        store.Store
	quorate   func() bool
	files     guestFiles
	resources *resources
	procs     *procs
	tasks     guestTasks
	starter   *starter
	creation  *creation
	// awaits says whether a guest starts by HA's word alone.
	awaits func(model.VMID) bool
	// unprotect is haResources.HARemove.
	unprotect func(ctx context.Context, sid string, purge bool) error
	// endCopies is replication.beforeDestroy.
	endCopies func(ctx context.Context, id model.VMID, purge bool) error
	// forget is measures.forget.
	forget func(model.VMID)
}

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

// requestState changes what is asked of an HA resource, if it is from at present.
func (o *operations) requestState(ctx context.Context, id model.VMID, from, to pveconf.HAState) error {
	if o.resources.states()[id] != from {
		return nil
	}
	return o.resources.request(ctx, id, from, to)
}

// Destroy implements api.Guests.
func (o *operations) Destroy(ctx context.Context, id model.VMID, r api.DestroyRequest) (string, error) {
	if err := o.files.refuse(id, o.quorate()); err != nil {
		return "", err
	}
	if _, _, err := o.creation.mayDestroy(ctx, id, r.Purge); err != nil {
		return "", err
	}
	if !r.Purge {
		if err := o.endCopies(ctx, id, false); err != nil {
			return "", err
		}
	}
	return o.tasks.start(ctx, "qmdestroy", id, "destroy", func(ctx context.Context, t *task.Task) error {
		if r.Purge {
			if err := o.purge(ctx, id); err != nil {
				return err
			}
		}
		if err := o.creation.destroy(ctx, id, r.Lost, t); err != nil {
			return err
		}
		o.forget(id) // the next guest of this number is another one
		return nil
	})
}

// purge takes a guest out of replication and high availability if nothing else speaks against its end. The caller holds its lock: what is refused changes nothing.
func (o *operations) purge(ctx context.Context, id model.VMID) error {
	if _, _, err := o.creation.mayDestroy(ctx, id, true); err != nil {
		return err
	}
	if err := o.endCopies(ctx, id, true); err != nil {
		return err
	}
	if err := o.unprotect(ctx, id.SID(), true); err != nil && !errors.Is(err, model.ErrNotFound) {
		return err
	}
	return nil
}

// Create implements api.Guests: everything that can be refused is refused
// before a volume is made, and the volumes go again when the rest fails.
func (o *operations) Create(ctx context.Context, r api.CreateGuestRequest) (string, error) {
	if r.VMID < model.MinVMID || r.VMID > model.MaxVMID {
		return "", model.Invalidf("vmid", "%s is not a guest id: use a number from %d to %d", r.VMID, model.MinVMID, model.MaxVMID)
	}
	if f, err := o.files.owner(r.VMID); err == nil {
		return "", model.Errorf(model.ErrExists, "unable to create VM %s - VM %s already exists on node '%s'", r.VMID, r.VMID, f.node)
	}
	if !o.quorate() {
		return "", writeError("create guest "+r.VMID.String(), store.ErrNoQuorum)
	}
	plan, err := o.creation.planGuest(ctx, r)
	if err != nil {
		return "", err
	}
	return o.tasks.start(ctx, "qmcreate", r.VMID, "create", func(ctx context.Context, t *task.Task) error {
		if err := o.creation.create(ctx, r.VMID, plan, t); err != nil {
			return err
		}
		if !r.Start {
			return nil
		}
		if err := o.starter.start(ctx, startRequest{id: r.VMID, log: t.Logf}); err != nil {
			return fmt.Errorf("it was created and stays, but does not start: %w", err)
		}
		return nil
	})
}
