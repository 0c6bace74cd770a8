package qemu

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qmp"
)

// Move is a disk on its way to another image while the guest writes to it. The process's record keeps it, so that a later agent knows.
type Move struct {
	// To is the disk as it is to be.
	To Disk `json:"to"`
	// Held: the guest stands still because of it.
	Held bool `json:"held,omitempty"`
}

// Job is how far a move is.
type Job struct {
	// Status is QEMU's: "running", "ready" when only what the guest writes is left, "pending", "concluded"; "" for no job. Between the first two it may be Following.
	Status string `json:"status"`
	Done   int64  `json:"current-progress"` // bytes
	Total  int64  `json:"total-progress"`
	Error  string `json:"error"`
}

// Following is the Status of a move whose guest waits for the new image, too, until both are the same.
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

// BeginMove begins to copy a disk to the image that to, made by Disk.At, names. What the guest writes is copied as well; before QEMU 8.2 the guest waits for the new image from
// the beginning. After an error, and whatever comes later, DropMove takes it back. One disk moves at a time: model.ErrBusy. Errors otherwise as Execute.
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
	mode := "write-blocking"
	if late, err := p.followsLate(ctx); err != nil {
		return err
	} else if late {
		mode = "background"
	}
	return p.Execute(ctx, "blockdev-mirror", qmp.LimitMirror(map[string]any{
		"job-id": moveJob(to), "device": from.Node(), "target": to.Node(), "sync": "full", "copy-mode": mode,
		"auto-finalize": false, "auto-dismiss": false,
	}, storage.Bandwidth(ctx)), nil)
}

// begun is to as BeginMove opens it. like is a block node of the disk's length.
func (p *Process) begun(ctx context.Context, to Disk, like string) (Disk, error) {
	to.Discard = true // without it QEMU would fill what is empty
	if to.Format != storage.Raw || to.Bytes > 0 {
		return to, nil
	}
	conn, err := p.QMP(ctx)
	if err == nil {
		to.Bytes, err = NodeSize(ctx, conn, like) // a volume may be longer than was asked for, and QEMU takes none for a mirror that is
	}
	return to, err
}

// NodeSize is how many bytes a block node has. model.ErrNotFound; errors otherwise as Execute.
func NodeSize(ctx context.Context, conn *qmp.Conn, name string) (int64, error) {
	var all []struct {
		Name  string `json:"node-name"`
		Image struct {
			Size int64 `json:"virtual-size"`
		} `json:"image"`
	}
	if err := conn.Execute(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &all); err != nil {
		return 0, err
	}
	for _, n := range all {
		if n.Name == name {
			return n.Image.Size, nil
		}
	}
	return 0, model.Errorf(model.ErrNotFound, "QEMU has no block node %s", name)
}

// followsLate reports that QEMU can have the guest wait for the new image at the end of the copy only.
func (p *Process) followsLate(ctx context.Context) (bool, error) {
	conn, err := p.QMP(ctx)
	return err == nil && conn.Version().AtLeast(8, 2), err
}

// writeBoth has what the guest writes done only when it is in both images, and reports whether they are the same.
func (p *Process) writeBoth(ctx context.Context, m Move) (same bool, err error) {
	if late, err := p.followsLate(ctx); err != nil || !late {
		return true, err
	}
	var all []struct {
		Device string `json:"device"`
		Same   bool   `json:"actively-synced"`
	}
	if err := p.Execute(ctx, "query-block-jobs", nil, &all); err != nil {
		return false, err
	}
	for _, j := range all {
		if j.Device == moveJob(m.To) && j.Same {
			return true, nil
		}
	}
	// The guest now waits for the rest, so the bandwidth limit ends.
	err = p.Execute(ctx, "block-job-set-speed", map[string]any{"device": moveJob(m.To), "speed": 0}, nil)
	if err != nil {
		return false, err
	}
	return false, p.Execute(ctx, "block-job-change", map[string]any{"id": moveJob(m.To), "type": "mirror", "copy-mode": "write-blocking"}, nil)
}

// MoveJob says how far the move is, and has the guest wait for the new image as soon as that has caught up. Errors as Execute.
func (p *Process) MoveJob(ctx context.Context) (Job, error) {
	m := p.Moving()
	if m == nil {
		return Job{}, nil
	}
	type named struct {
		ID string `json:"id"`
		Job
	}
	var all []named
	err := p.Execute(ctx, "query-jobs", nil, &all)
	i := slices.IndexFunc(all, func(j named) bool { return j.ID == moveJob(m.To) })
	if err != nil || i < 0 {
		return Job{}, err
	}
	job := all[i].Job
	if job.Status == "ready" {
		same, err := p.writeBoth(ctx, *m)
		if err != nil {
			return Job{}, err
		}
		if !same {
			job.Status = Following
		}
	}
	return job, nil
}

// HoldMove has the guest stand still and returns when both images are the same, on their storages, too. The job is ready before.
func (p *Process) HoldMove(ctx context.Context) error {
	m := p.Moving()
	if m == nil {
		return model.Errorf(model.ErrNotFound, "guest %s has no disk move in progress", p.vmid)
	}
	status, err := p.Status(ctx)
	if err != nil {
		return err
	}
	if status.Running {
		if err := p.noteMove(&Move{To: m.To, Held: true}); err != nil {
			return err
		}
		if err := p.Execute(ctx, "stop", nil, nil); err != nil {
			return err
		}
	}
	if err := p.jobDo(ctx, "job-complete", m.To); err != nil {
		return err
	}
	_, err = p.awaitJob(ctx, "pending")
	return err
}

// EndMove gives the device the new image and lets the guest go on. HoldMove was done, by this process or an earlier one; what was done already
// is not done again. false: QEMU did not exchange them, and the guest stands still and has the old image.
func (p *Process) EndMove(ctx context.Context) (exchanged bool, err error) {
	m := p.Moving()
	if m == nil {
		return true, nil
	}
	job, err := p.MoveJob(ctx)
	if err == nil && job.Status == "pending" {
		if err = p.jobDo(ctx, "job-finalize", m.To); err == nil {
			job, err = p.awaitJob(ctx, "concluded")
		}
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
	if refused(err) {
		to, err = p.begun(ctx, to, to.Node())
	}
	if err != nil {
		return err
	}
	if err := p.dismiss(ctx, to); err != nil {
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
	job, err := p.MoveJob(ctx)
	if err != nil {
		return err
	}
	if job.Status != "" && job.Status != "concluded" {
		err := p.Execute(ctx, "block-job-cancel", map[string]any{"device": moveJob(m.To), "force": true}, nil)
		if err != nil && !refused(err) { // it may have ended by itself
			return err
		}
		if _, err := p.awaitJob(ctx, "concluded"); err != nil && !errors.Is(err, errJob) {
			return err
		}
	}
	if err := p.dismiss(ctx, m.To); err != nil {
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

// unhold lets a guest go on that HoldMove has stopped.
func (p *Process) unhold(ctx context.Context, m Move) error {
	if !m.Held {
		return nil
	}
	return p.Continue(ctx)
}

func (p *Process) jobDo(ctx context.Context, command string, d Disk) error {
	return p.Execute(ctx, command, map[string]string{"id": moveJob(d)}, nil)
}

// dismiss has QEMU forget a job that has ended, if it knows it.
func (p *Process) dismiss(ctx context.Context, d Disk) error {
	var refusal *qmp.Error
	if err := p.jobDo(ctx, "job-dismiss", d); err != nil && !errors.As(err, &refusal) {
		return err
	}
	return nil
}

// errJob: the job ended before it came so far.
var errJob = errors.New("the disk copy was aborted")

// awaitJob waits until the job has come to a state, or has ended.
func (p *Process) awaitJob(ctx context.Context, status string) (Job, error) {
	for {
		job, err := p.MoveJob(ctx)
		switch {
		case err != nil:
			return job, err
		case job.Status == status && job.Error == "":
			return job, nil
		case job.Status == "concluded" || job.Status == "":
			return job, fmt.Errorf("%w: %s", errJob, job.Error)
		case !pause(ctx, 5*time.Millisecond):
			return job, ctx.Err()
		}
	}
}
