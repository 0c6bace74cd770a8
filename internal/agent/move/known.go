package move

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Disks of which the target has an older content: of those only what was written since goes over the network.

const (
	// written is the bitmap in which QEMU notes what a guest writes after the target's content was kept.
	written = "sauh-written"
	// writtenPiece is how much a bit of it stands for, in bytes.
	writtenPiece = 64 << 10
	// standing is how much of that is sent while the guest stands still, in bytes: a tenth of a second at 1 Gbit/s.
	standing = 12 << 20
	// standingLimit bounds how long that may take.
	standingLimit = 300 * time.Millisecond
)

// NoteWrites has a guest's QEMU note what is written to disks from now on. Whatever content the target gets after that may be named in [Disk.Since].
func NoteWrites(ctx context.Context, q QEMU, disks []Disk) error {
	if err := ForgetWrites(ctx, q, disks); err != nil {
		return err
	}
	for _, d := range disks {
		if err := (monitor{q.QMP()}).do(ctx, "block-dirty-bitmap-add", map[string]any{"node": d.Node, "name": written, "granularity": writtenPiece}, nil); err != nil {
			return err
		}
	}
	return nil
}

// ForgetWrites ends that. It may be called again.
func ForgetWrites(ctx context.Context, q QEMU, disks []Disk) error {
	var errs []error
	for _, d := range disks {
		errs = append(errs, monitor{q.QMP()}.unless(ctx, "block-dirty-bitmap-remove", map[string]string{"node": d.Node, "name": written}))
	}
	return errors.Join(errs...)
}

// noted is how much was written to each node since NoteWrites, in bytes.
func (m monitor) noted(ctx context.Context) (map[string]int64, error) {
	var nodes []struct {
		Name    string `json:"node-name"`
		Bitmaps []struct {
			Name  string `json:"name"`
			Count int64  `json:"count"`
		} `json:"dirty-bitmaps"`
	}
	if err := m.do(ctx, "query-named-block-nodes", map[string]any{"flat": true}, &nodes); err != nil {
		return nil, err
	}
	all := map[string]int64{}
	for _, n := range nodes {
		for _, b := range n.Bitmaps {
			if b.Name == written {
				all[n.Name] = b.Count
			}
		}
	}
	return all, nil
}

// begin starts the copies of disks. What the target lacks of one that it knows is sent while the guest stands still, so that from then on only what the guest writes is to be copied.
// If that is too much for a moment the disk is copied as a whole.
func (m monitor) begin(ctx context.Context, disks []Disk, bandwidth int64) error {
	noted, err := m.noted(ctx)
	if err != nil {
		return err
	}
	var known, whole []Disk
	sum := int64(0)
	for _, d := range disks {
		n, ok := noted[d.Node]
		if sum += n; d.Since != "" && ok && sum <= standing {
			known = append(known, d)
		} else {
			whole = append(whole, d)
		}
	}
	if len(known) > 0 {
		late, err := m.catchUp(ctx, known, bandwidth)
		if err != nil {
			return err
		}
		whole = append(whole, late...)
	}
	for _, d := range whole {
		if err := m.copy(ctx, d, "full", bandwidth); err != nil {
			return err
		}
	}
	return nil
}

// catchUp sends what the target lacks and has the guest write to both sides, all while it stands still. It returns disks for which there was no time.
func (m monitor) catchUp(ctx context.Context, disks []Disk, bandwidth int64) (late []Disk, err error) {
	status, err := m.status(ctx)
	if err != nil {
		return nil, err
	}
	if status == "running" {
		if err := m.do(ctx, "stop", nil, nil); err != nil {
			return nil, err
		}
	}
	err = func() error {
		limit, cancel := context.WithTimeout(ctx, standingLimit)
		defer cancel()
		for _, d := range disks {
			if sent, err := m.sendWritten(limit, d); err != nil && limit.Err() == nil {
				return err
			} else if !sent {
				late = append(late, d)
				continue
			}
			if err := m.copy(ctx, d, "none", bandwidth); err != nil {
				return err
			}
		}
		return nil
	}()
	if status == "running" {
		err = errors.Join(err, m.cont(context.WithoutCancel(ctx)))
	}
	for _, d := range late {
		err = errors.Join(err, m.dropCopy(ctx, d))
	}
	return late, err
}

// sendWritten sends what was noted of a disk to the target, and waits until it is there.
func (m monitor) sendWritten(ctx context.Context, d Disk) (sent bool, err error) {
	if ctx.Err() != nil {
		return false, nil
	}
	err = m.do(ctx, "blockdev-backup", map[string]any{
		"job-id": copyJob + d.Node, "device": d.Node, "target": copyNode + d.Node, "sync": "incremental", "bitmap": written, "auto-dismiss": false,
	}, nil)
	for err == nil {
		var j job
		if j, err = m.copyOf(ctx, d); err != nil {
			break
		}
		if j.Error != "" {
			return false, fmt.Errorf("cannot send changed disk blocks to the target: %s", j.Error)
		}
		if j.Status == "concluded" {
			return true, m.do(ctx, "job-dismiss", map[string]any{"id": j.ID}, nil)
		}
		err = sleep(ctx, jobPace)
	}
	return false, err
}

// copyOf is the job that copies a disk, zero if there is none.
func (m monitor) copyOf(ctx context.Context, d Disk) (job, error) {
	all, err := m.copies(ctx)
	for _, j := range all {
		if j.ID == copyJob+d.Node {
			return j, err
		}
	}
	return job{}, err
}

// dropCopy ends the job that copies a disk and waits until it is gone.
func (m monitor) dropCopy(ctx context.Context, d Disk) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	for {
		j, err := m.copyOf(ctx, d)
		if err != nil || j.ID == "" {
			return err
		}
		if err := m.endJob(ctx, j); err != nil {
			return err
		}
		if err := sleep(ctx, jobPace); err != nil {
			return err
		}
	}
}
