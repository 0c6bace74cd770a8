package move

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/vm/block"
)

// Disks of which the target has an older content: of those only what was written since goes over the network.

const (
	// written is the bitmap in which QEMU notes what a guest writes after the target's content was kept.
	written = "sauh-written"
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
		if err := block.Of(q.QMP()).Apply(ctx, block.Bitmap{Node: d.Node, Name: written}.Add()); err != nil {
			return err
		}
	}
	return nil
}

// ForgetWrites ends that. It may be called again.
func ForgetWrites(ctx context.Context, q QEMU, disks []Disk) error {
	var errs []error
	for _, d := range disks {
		errs = append(errs, block.Of(q.QMP()).RemoveBitmap(ctx, block.Bitmap{Node: d.Node, Name: written}))
	}
	return errors.Join(errs...)
}

// noted is how much was written to each node since NoteWrites, in bytes.
func (m monitor) noted(ctx context.Context) (map[string]int64, error) {
	nodes, err := m.block().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	all := map[string]int64{}
	for _, n := range nodes {
		for _, b := range n.Bitmaps {
			if b.Name == written {
				all[n.Name] = b.DirtyBytes
			}
		}
	}
	return all, nil
}

// catchUp pauses the guest, sends what the target's replicas lack, and starts mirrors that copy only new writes. It
// returns the mirrors that it did not start because that would have taken too long.
func (m monitor) catchUp(ctx context.Context, jobs []block.Mirror) (late []block.Mirror, err error) {
	if len(jobs) == 0 {
		return nil, nil
	}
	noted, err := m.noted(ctx)
	if err != nil {
		return nil, err
	}
	var small []block.Mirror
	sum := int64(0)
	for _, job := range jobs {
		if n, ok := noted[job.Source]; ok && sum+n <= standing {
			small, sum = append(small, job), sum+n
		} else {
			late = append(late, job)
		}
	}
	if len(small) == 0 {
		return late, nil
	}
	err = m.paused(ctx, func() error {
		limit, cancel := context.WithTimeout(ctx, standingLimit)
		defer cancel()
		for _, job := range small {
			err := limit.Err()
			if err == nil {
				err = m.block().CopyDirty(limit, job.ID, block.Bitmap{Node: job.Source, Name: written}, copyNode+job.Source)
			}
			if err != nil && limit.Err() != nil {
				late = append(late, job)
				continue
			}
			if err != nil {
				return fmt.Errorf("send changed disk blocks to the target: %w", err)
			}
			job.Identical = true
			if err := m.block().StartMirrors(ctx, job); err != nil {
				return err
			}
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	for _, job := range late {
		err = errors.Join(err, m.block().Drop(ctx, job.ID))
	}
	return late, err
}
