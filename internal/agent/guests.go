package agent

import (
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// provisionerDeps are the dependencies of [provisioner].
type provisionerDeps struct {
	quorate  func() bool
	files    guestFiles
	tasks    guestTasks
	creation *creation
	starter  *starter
	// unprotect removes an HA resource.
	unprotect func(ctx context.Context, sid string, purge bool) error
	// endCopies removes the guest's replication jobs if purge is set, and otherwise fails if there are any.
	endCopies func(ctx context.Context, id model.VMID, purge bool) error
	// forget deletes the guest's metrics history.
	forget func(model.VMID)
}

// provisioner creates and destroys this node's virtual machines, as tasks.
type provisioner struct{ provisionerDeps }

// newProvisioner returns a new [provisioner]. It starts nothing.
func newProvisioner(d provisionerDeps) *provisioner {
	return &provisioner{provisionerDeps: d}
}

// Destroy implements api.Guests.
func (o *provisioner) Destroy(ctx context.Context, id model.VMID, r api.DestroyRequest) (string, error) {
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
func (o *provisioner) purge(ctx context.Context, id model.VMID) error {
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
func (o *provisioner) Create(ctx context.Context, r api.CreateGuestRequest) (string, error) {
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
