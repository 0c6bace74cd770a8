package agent

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/core/model"
)

// diskGuestsDeps are the dependencies of [diskGuests].
type diskGuestsDeps struct {
	files     diskFiles
	storages  *storages
	procs     *procs
	protector *protector
	// startGuest enters the start path.
	startGuest func(ctx context.Context, id model.VMID, from *disks.Memory, logf disks.Logf) error
}

// diskGuests implements disks.Guests.
type diskGuests struct{ diskGuestsDeps }

// newDiskGuests returns a new [diskGuests]. It starts nothing.
func newDiskGuests(d diskGuestsDeps) *diskGuests {
	return &diskGuests{diskGuestsDeps: d}
}

// Process implements disks.Guests.
func (g diskGuests) Process(id model.VMID) (disks.Process, error) {
	if err := g.procs.unadopted(id); err != nil {
		return nil, err
	}
	if p := vmOf(g.procs.get(id)); p != nil {
		return diskProcess{p}, nil
	}
	return nil, nil
}

// Start implements disks.Guests.
func (g diskGuests) Start(ctx context.Context, id model.VMID, from *disks.Memory, logf disks.Logf) error {
	return g.startGuest(ctx, id, from, logf)
}

// Guard implements disks.Guests.
func (g diskGuests) Guard(ctx context.Context, id model.VMID) error {
	if !g.protector.guards(id) {
		return nil
	}
	conf, err := g.files.Read(ctx, id)
	if err != nil {
		return err
	}
	set, err := g.storages.read(ctx)
	if err != nil {
		return err
	}
	return g.protector.protect(ctx, id, conf, set, g.protector.term())
}

// diskProcess implements disks.Process.
type diskProcess struct{ *proc }

// End implements disks.Process.
func (p diskProcess) End(ctx context.Context) error {
	if err := p.entry.endNow(ctx); err != nil {
		return err
	}
	return p.entry.waitCleaned(ctx)
}

// vmDisks adds to the disk operations what the start path needs for virtual machines.
type vmDisks struct {
	*disks.Service
	procs *procs
}

// Restore has a process that waits take over a memory, and run.
func (s vmDisks) Restore(ctx context.Context, id model.VMID, from disks.Memory, suspended bool, logf disks.Logf) error {
	p := vmOf(s.procs.get(id))
	if p == nil {
		return model.Errorf(model.ErrUnavailable, "guest %s ended before it had its memory", id)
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
		end, cancel := context.WithTimeout(context.WithoutCancel(ctx), storageDeadline)
		defer cancel()
		return errors.Join(err, diskProcess{p}.End(end))
	}
	p.entry.incoming.Store(false)
	return nil
}
