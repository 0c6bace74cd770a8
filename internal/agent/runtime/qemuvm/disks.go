package qemuvm

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// DiskGuestsDeps are the dependencies of [DiskGuests].
type DiskGuestsDeps struct {
	Files     state.GuestEditor
	Storages  *storages.Service
	Processes *guest.Table
	Protector *guest.Protector
	Thaws     *Thaws
	// StartGuest starts a guest through lifecycle.Starter.
	StartGuest func(ctx context.Context, id model.VMID, from *pveconf.SavedMemory, logf disks.Logf) error
}

// DiskGuests implements disks.Guests.
type DiskGuests struct{ DiskGuestsDeps }

// NewDiskGuests returns a new [DiskGuests]. It starts nothing.
func NewDiskGuests(d DiskGuestsDeps) *DiskGuests {
	return &DiskGuests{DiskGuestsDeps: d}
}

// Process implements disks.Guests.
func (g DiskGuests) Process(id model.VMID) (disks.Process, error) {
	if err := g.Processes.Unknown(id); err != nil {
		return nil, err
	}
	entry := g.Processes.Get(id)
	if entry == nil {
		return nil, nil
	}
	if p := Of(entry); p != nil {
		return thawingProcess{diskProcess{p}, g.Thaws}, nil
	}
	return nil, model.Errorf(model.ErrBusy, "this operation is not possible while CT %s is running; stop it first", id)
}

// Start implements disks.Guests.
func (g DiskGuests) Start(ctx context.Context, id model.VMID, from *pveconf.SavedMemory, logf disks.Logf) error {
	return g.StartGuest(ctx, id, from, logf)
}

// Guard implements disks.Guests. It updates the guest's storages in its registration with the guard, the node's
// self-fencing daemon.
func (g DiskGuests) Guard(ctx context.Context, id model.VMID) error {
	if !g.Protector.Guards(id) {
		return nil
	}
	conf, err := g.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	set, err := g.Storages.Read(ctx)
	if err != nil {
		return err
	}
	return g.Protector.Protect(ctx, id, conf, set, g.Protector.Term())
}

// thawingProcess adds disks.Thawer.
type thawingProcess struct {
	diskProcess
	thaws *Thaws
}

var _ disks.Thawer = thawingProcess{}

// ThawLater implements disks.Thawer.
func (p thawingProcess) ThawLater(ctx context.Context) bool { return p.thaws.add(ctx, p.Spec().VMID) }

// SuspendThaws implements disks.Thawer.
func (p thawingProcess) SuspendThaws() (resume func()) { return p.thaws.suspend(p.Spec().VMID) }

// diskProcess implements disks.Process.
type diskProcess struct{ *VM }

// End implements disks.Process.
func (p diskProcess) End(ctx context.Context) error {
	if err := p.Entry.StopNow(ctx); err != nil {
		return err
	}
	return p.Entry.WaitCleaned(ctx)
}

// Disks adds the operations that lifecycle.Starter needs for virtual machines to the disk service.
type Disks struct {
	*disks.Service
	Processes *guest.Table
}

// Restore loads a saved memory state into a waiting process and resumes the guest.
func (s Disks) Restore(
	ctx context.Context, id model.VMID, from pveconf.SavedMemory, suspended bool, logf disks.Logf,
) error {
	p := Of(s.Processes.Get(id))
	if p == nil {
		return model.Errorf(model.ErrUnavailable, "guest %s stopped before its memory state was loaded", id)
	}
	err := s.Load(ctx, diskProcess{p}, from, logf)
	switch {
	case err != nil:
	case suspended:
		err = s.Resume(ctx, id, diskProcess{p}, logf)
	default:
		err = p.Continue(ctx)
	}
	if err != nil {
		end, cancel := context.WithTimeout(context.WithoutCancel(ctx), storages.Timeout)
		defer cancel()
		return errors.Join(err, diskProcess{p}.End(end))
	}
	p.Entry.Incoming.Store(false)
	return nil
}
