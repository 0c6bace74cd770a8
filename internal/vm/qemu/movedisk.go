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

// Move is a live move of a disk to another image. It is stored in the state file, so that a restarted agent (Sauh's
// per-node service) can finish or undo it.
type Move struct {
	// To is the disk after the move.
	To Disk `json:"to"`
	// GuestPaused is set while the guest is paused for the move.
	GuestPaused bool `json:"held,omitempty"`
}

// Synchronizing is the status of a move between block.Running and block.Ready: the mirror is write-blocking, but the
// images are not yet identical. Its value keeps an older word.
const Synchronizing = "following"

// WithImage returns d with another image, on a storage with the features f, and with node names that do not collide
// with d's.
func (d Disk) WithImage(volume, path string, format storage.Format, f storage.Features) Disk {
	d.Volume, d.Path, d.Format = volume, path, format
	d.Direct = d.Direct && ProbeDirect(path)
	if d.NodeSuffix == "" {
		d.NodeSuffix = "b"
	} else {
		d.NodeSuffix = ""
	}
	return d.withAIO(f, true) // BeginMove knows whether the process may use io_uring
}

// HidesBase is block.Mirror.HidesBase for d. Other disks get a raw node above their image only as the target of a copy,
// which has no backing file.
func (d Disk) HidesBase() bool { return d.ID == efiDisk && d.Format == storage.QCOW2 }

// moveJob returns the ID of the block job that moves d.
func moveJob(d Disk) string { return "move-" + d.ID }

// Moving returns the disk move in progress, or nil.
func (p *Process) Moving() *Move {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.move
}

func (p *Process) recordMove(m *Move) error {
	st := p.state()
	st.Move = m
	return p.saveState(st)
}

// BeginMove starts mirroring a disk to the image of to, which must come from Disk.WithImage. DropMove undoes it, also
// after an error. Only one disk can move at a time; otherwise BeginMove returns model.ErrBusy. Other errors are as for
// Execute.
func (p *Process) BeginMove(ctx context.Context, to Disk) error {
	from, ok := p.Spec().Disk(to.ID)
	if m := p.Moving(); m != nil || !ok {
		return model.Errorf(model.ErrBusy, "%s cannot be moved at the moment", to.ID)
	}
	to = p.Spec().confined(to)
	if err := p.recordMove(&Move{To: to}); err != nil {
		return err
	}
	target, err := p.mirrorTarget(ctx, to, from.Node())
	if err != nil {
		return err
	}
	for _, part := range nodes(target) {
		if err := p.do(ctx, part.Add()); err != nil {
			return err
		}
	}
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	return block.Of(conn).StartMirrors(ctx, block.Mirror{
		ID: moveJob(to), Source: from.Node(), Target: topNode(target), Version: conn.Version(),
		Bandwidth: storage.Bandwidth(ctx), Switch: true, HidesBase: from.HidesBase(),
		Paused: func(f func() error) error {
			if err := p.pauseForMove(ctx, to); err != nil {
				return err
			}
			if err := errors.Join(f(), p.resumeAfterMove(context.WithoutCancel(ctx), *p.Moving())); err != nil {
				return err
			}
			return p.recordMove(&Move{To: to})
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

// mirrorTarget returns to with the options that BeginMove opens it with. like is a block node of the disk's size.
func (p *Process) mirrorTarget(ctx context.Context, to Disk, like string) (Disk, error) {
	to.Discard = true // otherwise QEMU would allocate the holes
	if to.Format != storage.Raw || to.Bytes > 0 {
		return to, nil
	}
	var err error
	to.Bytes, err = block.Of(p).Size(ctx, like) // a volume may be longer than requested, and a mirror needs equal sizes
	return to, err
}

// MoveJob returns the progress of the move, and makes the mirror write-blocking once the target has caught up. Errors
// are as for Execute.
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
		job.Status = Synchronizing
	}
	return job, err
}

// HoldMove pauses the guest and returns when both images are identical and flushed. The job must be ready.
func (p *Process) HoldMove(ctx context.Context) error {
	m := p.Moving()
	if m == nil {
		return model.Errorf(model.ErrNotFound, "guest %s has no disk move in progress", p.vmid)
	}
	target, err := p.mirrorTarget(ctx, m.To, m.To.Node())
	if err != nil {
		return err
	}
	if err := p.pauseForMove(ctx, m.To); err != nil {
		return err
	}
	if err := block.Of(p).Complete(ctx, moveJob(m.To)); err != nil {
		return err
	}
	return block.Of(p).Reopen(ctx, topNode(target))
}

// pauseForMove pauses a running guest. It records that first, so that a restarted agent resumes the guest.
func (p *Process) pauseForMove(ctx context.Context, to Disk) error {
	status, err := p.Status(ctx)
	if err != nil || !status.Running {
		return err
	}
	if err := p.recordMove(&Move{To: to, GuestPaused: true}); err != nil {
		return err
	}
	return p.Execute(ctx, "stop", nil, nil)
}

// EndMove switches the device to the new image and resumes the guest. HoldMove must have succeeded, possibly
// before a restart of the agent; steps that are already done are skipped. If switched is false, the guest is still
// paused with the old image.
func (p *Process) EndMove(ctx context.Context) (switched bool, err error) {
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
	if err := p.resumeAfterMove(ctx, *m); err != nil {
		return true, err
	}
	return true, p.finishMove(ctx, m.To)
}

// finishMove closes the old image and records the new one, after the device has switched to it.
func (p *Process) finishMove(ctx context.Context, to Disk) error {
	s := p.Spec()
	i := slices.IndexFunc(s.Disks, func(d Disk) bool { return d.ID == to.ID })
	if i < 0 {
		return p.recordMove(nil)
	}
	if s.Disks[i].NodeSuffix != to.NodeSuffix {
		if err := p.remove(ctx, nodes(s.Disks[i])); err != nil {
			return err
		}
	}
	err := p.reopen(ctx, to)
	if isQMPError(err) { // QEMU does not reopen an RBD node, but the size limit is in the top node
		err = block.Of(p).Reopen(ctx, topNode(to))
	}
	if isQMPError(err) {
		to, err = p.mirrorTarget(ctx, to, to.Node())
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
	return p.saveState(st)
}

// DropMove cancels the mirror, closes the new image and resumes the guest on the old one. It does nothing if no move is
// in progress.
func (p *Process) DropMove(ctx context.Context) error {
	m := p.Moving()
	if m == nil {
		return nil
	}
	if err := block.Of(p).Drop(ctx, moveJob(m.To)); err != nil {
		return err
	}
	if err := p.resumeAfterMove(ctx, *m); err != nil {
		return err
	}
	if err := p.remove(ctx, nodes(m.To)); err != nil {
		return err
	}
	return p.recordMove(nil)
}

// resumeAfterMove resumes a guest that pauseForMove has paused.
func (p *Process) resumeAfterMove(ctx context.Context, m Move) error {
	if !m.GuestPaused {
		return nil
	}
	return p.Continue(ctx)
}
