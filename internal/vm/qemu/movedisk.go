package qemu

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
)

// Move is a disk on its way to another image while the guest writes to it. The process's record keeps it, so that a later agent knows.
type Move struct {
	// To is the disk as it is to be.
	To Disk `json:"to"`
	// Held: the guest stands still because of it.
	Held bool `json:"held,omitempty"`
}

// Following is the status of a move between block.Running and block.Ready: the guest's writes wait for the new image
// too, until both images are identical.
const Following = "following"

// At is d on another image.
func (d Disk) At(volume, path string, format storage.Format) Disk {
	d.Volume, d.Path, d.Format = volume, path, format
	d.Direct = d.Direct && ProbeDirect(path)
	if d.Names == "" {
		d.Names = "b"
	} else {
		d.Names = ""
	}
	return d
}

// HidesBase is block.Mirror.HidesBase for d. Other disks get a raw node above their image only as the target of a copy,
// which has no backing file.
func (d Disk) HidesBase() bool { return d.ID == efiDisk && d.Format == storage.QCOW2 }

// moveJob names the block job of a move.
func moveJob(d Disk) string { return "move-" + d.ID }

// Moving is the disk that is on its way, nil for none.
func (p *Process) Moving() *Move {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.move
}

func (p *Process) noteMove(m *Move) error {
	st := p.state()
	st.Move = m
	return p.write(st)
}

// BeginMove begins to copy a disk to the image that to, made by Disk.At, names. What the guest writes is copied as well.
// After an error, and whatever comes later, DropMove takes it back.
// One disk moves at a time: model.ErrBusy. Errors otherwise as Execute.
func (p *Process) BeginMove(ctx context.Context, to Disk) error {
	from, ok := p.Spec().Disk(to.ID)
	if m := p.Moving(); m != nil || !ok {
		return model.Errorf(model.ErrBusy, "%s cannot be moved at the moment", to.ID)
	}
	if err := p.noteMove(&Move{To: to}); err != nil {
		return err
	}
	begun, err := p.begun(ctx, to, from.Node())
	if err != nil {
		return err
	}
	for _, part := range nodes(begun) {
		if err := p.do(ctx, part.Add()); err != nil {
			return err
		}
	}
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	return block.Of(conn).StartMirrors(ctx, block.Mirror{
		ID: moveJob(to), Source: from.Node(), Target: topNode(begun), Version: conn.Version(),
		Bandwidth: storage.Bandwidth(ctx), Switch: true, HidesBase: from.HidesBase(),
		Paused: func(f func() error) error {
			if err := p.hold(ctx, to); err != nil {
				return err
			}
			if err := errors.Join(f(), p.unhold(context.WithoutCancel(ctx), *p.Moving())); err != nil {
				return err
			}
			return p.noteMove(&Move{To: to})
		},
	})
}

// topNode returns the options of the node d.Node().
func topNode(d Disk) map[string]any {
	parts, options := nodes(d), map[string]any{}
	for _, o := range parts[len(parts)-1].Argument {
		options[o.Name] = o.Value
	}
	return options
}

// begun is to as BeginMove opens it. like is a block node of the disk's length.
func (p *Process) begun(ctx context.Context, to Disk, like string) (Disk, error) {
	to.Discard = true // without it QEMU would fill what is empty
	if to.Format != storage.Raw || to.Bytes > 0 {
		return to, nil
	}
	var err error
	to.Bytes, err = block.Of(p).Size(ctx, like) // a volume may be longer than requested, and a mirror needs equal sizes
	return to, err
}

// MoveJob says how far the move is, and has the guest wait for the new image as soon as that has caught up. Errors as Execute.
func (p *Process) MoveJob(ctx context.Context) (block.Job, error) {
	m := p.Moving()
	if m == nil {
		return block.Job{}, nil
	}
	job, err := block.Of(p).Job(ctx, moveJob(m.To))
	if err != nil || job.Status != block.Ready {
		return job, err
	}
	identical, err := block.Of(p).Synchronize(ctx, job.ID)
	if !identical {
		job.Status = Following
	}
	return job, err
}

// HoldMove has the guest stand still and returns when both images are the same, on their storages, too. The job is ready before.
func (p *Process) HoldMove(ctx context.Context) error {
	m := p.Moving()
	if m == nil {
		return model.Errorf(model.ErrNotFound, "guest %s has no disk move in progress", p.vmid)
	}
	begun, err := p.begun(ctx, m.To, m.To.Node())
	if err != nil {
		return err
	}
	if err := p.hold(ctx, m.To); err != nil {
		return err
	}
	if err := block.Of(p).Complete(ctx, moveJob(m.To)); err != nil {
		return err
	}
	return block.Of(p).Reopen(ctx, topNode(begun))
}

// hold pauses a running guest for a move. It records that first, so that the next agent resumes the guest.
func (p *Process) hold(ctx context.Context, to Disk) error {
	status, err := p.Status(ctx)
	if err != nil || !status.Running {
		return err
	}
	if err := p.noteMove(&Move{To: to, Held: true}); err != nil {
		return err
	}
	return p.Execute(ctx, "stop", nil, nil)
}

// EndMove gives the device the new image and lets the guest go on. HoldMove was done, by this process or an earlier one; what was done already
// is not done again. false: QEMU did not exchange them, and the guest stands still and has the old image.
func (p *Process) EndMove(ctx context.Context) (exchanged bool, err error) {
	m := p.Moving()
	if m == nil {
		return true, nil
	}
	job, err := p.MoveJob(ctx)
	if err == nil && job.Status == block.Pending {
		job, err = block.Of(p).Finalize(ctx, job.ID)
	}
	if job.Error != "" {
		return false, fmt.Errorf("QEMU cannot switch to the new image of %s: %s", m.To.ID, job.Error)
	}
	if err != nil {
		return true, err
	}
	if err := p.unhold(ctx, *m); err != nil {
		return true, err
	}
	return true, p.settleMoved(ctx, m.To)
}

// settleMoved clears the old image away, once the device has the new one.
func (p *Process) settleMoved(ctx context.Context, to Disk) error {
	s := p.Spec()
	i := slices.IndexFunc(s.Disks, func(d Disk) bool { return d.ID == to.ID })
	if i < 0 {
		return p.noteMove(nil)
	}
	if s.Disks[i].Names != to.Names {
		if err := p.remove(ctx, nodes(s.Disks[i])); err != nil {
			return err
		}
	}
	err := p.reopen(ctx, to)
	if refused(err) { // QEMU does not reopen an RBD node, but the size limit is in the top node
		err = block.Of(p).Reopen(ctx, topNode(to))
	}
	if refused(err) {
		to, err = p.begun(ctx, to, to.Node())
	}
	if err != nil {
		return err
	}
	if err := block.Of(p).Drop(ctx, moveJob(to)); err != nil {
		return err
	}
	s.Disks = slices.Clone(s.Disks)
	s.Disks[i] = to
	st := p.state()
	st.Spec, st.Move = s, nil
	return p.write(st)
}

// DropMove ends the copy, closes the new image and lets the guest go on with the old one. Where nothing moves it does nothing.
func (p *Process) DropMove(ctx context.Context) error {
	m := p.Moving()
	if m == nil {
		return nil
	}
	if err := block.Of(p).Drop(ctx, moveJob(m.To)); err != nil {
		return err
	}
	if err := p.unhold(ctx, *m); err != nil {
		return err
	}
	if err := p.remove(ctx, nodes(m.To)); err != nil {
		return err
	}
	return p.noteMove(nil)
}

// unhold lets a guest go on that hold has paused.
func (p *Process) unhold(ctx context.Context, m Move) error {
	if !m.Held {
		return nil
	}
	return p.Continue(ctx)
}
