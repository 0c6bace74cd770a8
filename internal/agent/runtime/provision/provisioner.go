package provision

import (
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// ProvisionerDeps are the dependencies of [Provisioner].
type ProvisionerDeps struct {
	Quorate func() bool
	Files   state.Guests
	Tasks   guest.Tasks
	Creator *Creator
	Starter *lifecycle.Starter
	// AddHAResource adds an HA resource.
	AddHAResource func(ctx context.Context, r api.HAResource) error
	// RemoveHAResource removes an HA resource.
	RemoveHAResource func(ctx context.Context, sid string, purge bool) error
	// RemoveReplication removes the guest's replication jobs if purge is set, and otherwise fails if there are any.
	RemoveReplication func(ctx context.Context, id model.VMID, purge bool) error
	// RemoveFromBackupJobs removes the guest from the lists of all backup jobs.
	RemoveFromBackupJobs func(ctx context.Context, id model.VMID) error
	Arbiters             *arbiter.Guests
	// References lists the settings that refer to a guest, as far as they can be read.
	References func(model.VMID) ([]api.GuestReference, error)
	// Forget deletes the guest's metrics history.
	Forget func(model.VMID)
}

// Provisioner creates and destroys this node's guests, as tasks.
type Provisioner struct{ ProvisionerDeps }

// NewProvisioner returns a new [Provisioner]. It starts nothing.
func NewProvisioner(d ProvisionerDeps) *Provisioner {
	return &Provisioner{ProvisionerDeps: d}
}

// Destroy implements api.Guests.
func (o *Provisioner) Destroy(ctx context.Context, id model.VMID, r api.DestroyRequest) (string, error) {
	return o.startDestroy(ctx, id, r, false)
}

func (o *Provisioner) startDestroy(
	ctx context.Context, id model.VMID, r api.DestroyRequest, resumed bool,
) (string, error) {
	if err := o.Files.CheckWritable(id, o.Quorate()); err != nil {
		return "", err
	}
	if _, _, err := o.Creator.checkDestroyable(ctx, id, r); err != nil {
		return "", err
	}
	if !r.Purge {
		if err := o.RemoveReplication(ctx, id, false); err != nil {
			return "", err
		}
	}
	return o.Tasks.Start(ctx, o.Files.Kind(id).TaskType("destroy"), id, "destroy", func(
		ctx context.Context, t *task.Task,
	) error {
		// stop replication first: ZFS cannot delete a volume that it is sending
		release, err := o.Arbiters.Of(id).Exclusive(ctx)
		if err != nil {
			return err
		}
		defer release()
		if resumed {
			if err := o.Creator.checkInterrupted(ctx, id); err != nil {
				return err
			}
			t.Logf("resuming an interrupted task")
		}
		references, _ := o.References(id) // they are only logged
		if r.Purge {
			if err := o.purge(ctx, id, r); err != nil {
				return err
			}
		}
		if p := o.Creator.Processes.Get(id); p != nil && r.Force {
			t.Logf("stopping the guest")
			o.Starter.Hooks.PreStop(ctx, id, t.Logf)
			if err := p.Stop(ctx, guest.QuitTimeout); err != nil {
				return err
			}
			if err := p.WaitCleaned(ctx); err != nil {
				return err
			}
		}
		if err := o.Creator.destroy(ctx, id, r, t); err != nil {
			return err
		}
		o.Forget(id) // the ID may be reused
		if r.Purge { // last, so that a guest that is not destroyed is still backed up
			if err := o.RemoveFromBackupJobs(ctx, id); err != nil {
				t.Logf("WARN: the guest is still listed in backup jobs (%v); remove it with 'sauh backup job set'", err)
			}
		}
		o.logReferences(ctx, id, references, t)
		return nil
	})
}

// purge removes a guest from HA and replication. It first checks that the guest can be destroyed, and the caller holds
// the guest's lock, so a refusal changes nothing.
func (o *Provisioner) purge(ctx context.Context, id model.VMID, r api.DestroyRequest) error {
	if _, _, err := o.Creator.checkDestroyable(ctx, id, r); err != nil {
		return err
	}
	if err := o.RemoveHAResource(ctx, id.String(), true); err != nil && !errors.Is(err, model.ErrNotFound) {
		return err
	}
	return o.RemoveReplication(ctx, id, true) // last, because an HA resource cannot lose its only job
}

// Create implements api.Guests. It validates the request before it creates a volume, and deletes the volumes if the
// creation fails.
func (o *Provisioner) Create(ctx context.Context, r api.CreateGuestRequest) (string, error) {
	if r.VMID < model.MinVMID || r.VMID > model.MaxVMID {
		return "", model.Invalidf("vmid", "%s is not a valid guest ID; use a number from %d to %d",
			r.VMID, model.MinVMID, model.MaxVMID)
	}
	kind := kindOf(r)
	if f, err := o.Files.Owner(r.VMID); err == nil {
		return "", model.Errorf(model.ErrExists, "unable to create %s %s - %s %[2]s already exists on node '%[4]s'",
			kind.Noun(), r.VMID, f.Kind().Noun(), f.Node)
	}
	if !o.Quorate() {
		return "", state.WriteError("create guest "+r.VMID.String(), store.ErrNoQuorum)
	}
	plan, err := o.Creator.planGuest(ctx, r)
	if err == nil && r.HAManaged {
		err = o.checkHAManaged(ctx, r.VMID, plan)
	}
	if err != nil {
		return "", err
	}
	release, err := o.Creator.reserveNew(ctx, r.VMID, plan)
	if err != nil {
		return "", err
	}
	upid, err := o.Tasks.Start(ctx, kind.TaskType("create"), r.VMID, "create", func(
		ctx context.Context, t *task.Task,
	) error {
		err := o.Creator.create(ctx, r.VMID, plan, t)
		if release(); err != nil {
			return err
		}
		if r.Start {
			if err = o.Starter.Start(ctx, lifecycle.Request{ID: r.VMID, Log: t.Logf}); err != nil {
				err = fmt.Errorf("the guest was created but failed to start: %w", err)
			}
		}
		if r.HAManaged {
			err = errors.Join(err, o.addHAResource(ctx, r.VMID, r.Start && err == nil, t))
		}
		return err
	})
	if err != nil {
		release()
	}
	return upid, err
}
