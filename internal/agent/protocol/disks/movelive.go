package disks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qemu"
)

// opened reports whether a process has a disk's volume.
func opened(h holder, d disk) bool { return slices.Contains(h.volumes(false), d.volume) }

// moveLive is for a disk that a running guest has. DESIGN.md says why its file always names an image that has all that was written.
func (s *Service) moveLive(ctx context.Context, id model.VMID, p Process, d disk, r MoveRequest, a storage.Allocation, logf Logf) error {
	from, ok := p.Spec().Disk(d.key)
	if !ok || from.Volume != d.volume || !(machine{p}).has(d) || d.key == "tpmstate0" {
		return model.Errorf(model.ErrBusy, "%s is in use and cannot be moved while the guest is running; stop the guest first", d.key)
	}
	ctx, cancel := copying(ctx)
	defer cancel()
	a.Mirrored = true
	v, err := s.createAsUnused(ctx, id, func(ctx context.Context) (storage.Volume, error) {
		return s.emptyLike(ctx, d.volume, r.Storage, a)
	})
	if err != nil {
		return err
	}
	err = s.Files.Edit(ctx, id, "record the new volume of "+d.key, func(conf *pveconf.Guest) error { return conf.AddUnused(v.ID) })
	if err != nil {
		return errors.Join(err, s.letGo(ctx, id, disk{d.key, v.ID}, true, logf))
	}
	logf("mirroring %s to %s while the guest is running", d.volume, v.ID)
	storage.Phase(ctx, model.PhaseCopy)
	to, err := s.imageOf(ctx, from, v)
	if err == nil {
		err = p.BeginMove(ctx, to)
	}
	if p.Moving() == nil { // nothing has begun
		return errors.Join(err, s.letGo(ctx, id, disk{d.key, v.ID}, true, logf))
	}
	if err == nil {
		err = s.fill(ctx, p, d.key, logf)
	}
	if err == nil && !to.Direct { // or the guest would be paused while the page cache is written back
		err = syncImage(ctx, to.Path)
	}
	if err == nil {
		err = s.exchange(ctx, id, p, d, v)
	}
	if err != nil && ctx.Err() != nil && !errors.Is(err, context.Cause(ctx)) {
		err = fmt.Errorf("%w (%w)", context.Cause(ctx), err)
	}
	moved, undone := s.settleInTime(ctx, id, p, logf)
	switch {
	case undone != nil:
		return errors.Join(err, fmt.Errorf("cleanup is incomplete and will be retried: %w", undone))
	case !moved && err == nil:
		return model.Errorf(model.ErrUnavailable, "%s remains on %s", d.key, d.volume)
	case !moved:
		return fmt.Errorf("%s remains on %s: %w", d.key, d.volume, err)
	}
	return s.letGo(ctx, id, d, r.Delete, logf)
}

// imageOf is a disk of a machine that runs, on another volume.
func (s *Service) imageOf(ctx context.Context, from qemu.Disk, v storage.Volume) (qemu.Disk, error) {
	drv, err := s.Storage(storageOf(v.ID))
	if err != nil {
		return qemu.Disk{}, err
	}
	path, format, err := drv.File(ctx, v.ID)
	return from.At(v.ID, path, format), err
}

// fillPace is how often a copy is looked at.
const fillPace = 200 * time.Millisecond

// fill waits until the new image has all but what the guest writes at this moment, and says each tenth.
func (s *Service) fill(ctx context.Context, p Process, key string, logf Logf) error {
	said := int64(0)
	for {
		job, err := p.MoveJob(ctx)
		switch {
		case err != nil:
			return err
		case job.Status == block.Ready:
			storage.Progress(ctx, job.Total, job.Total)
			return nil
		case job.Status == block.Concluded || job.Status == "":
			return fmt.Errorf("copy failed: %s", job.Error)
		}
		storage.Progress(ctx, job.Done, job.Total)
		if tenth := 10 * job.Done / max(job.Total, 1); tenth > said {
			said = tenth
			logf("%s: %s of %s copied", key, units.FormatBytes(job.Done), units.FormatBytes(job.Total))
		}
		if err := sleep(ctx, fillPace); err != nil {
			return err
		}
	}
}

// exchange has the guest stand still and its file name the new volume. settleMove does the rest, also after an error.
func (s *Service) exchange(ctx context.Context, id model.VMID, p Process, d disk, v storage.Volume) error {
	if err := s.awaitQuorum(ctx, id); err != nil { // without a quorum the guest need not be paused
		return err
	}
	if err := s.Guests.Guard(ctx, id); err != nil {
		return err
	}
	storage.Advanced(ctx)
	if err := p.HoldMove(ctx); err != nil {
		return err
	}
	return s.switchTo(ctx, id, d, v)
}

// settleLimit is how long a move is settled by the task that began it. Afterwards it is Settle's.
const settleLimit = time.Minute

func (s *Service) settleInTime(ctx context.Context, id model.VMID, p Process, logf Logf) (moved bool, err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), settleLimit)
	defer cancel()
	for {
		if moved, err = s.settleMove(ctx, id, p, logf); err == nil || sleep(ctx, fillPace) != nil {
			return moved, err
		}
	}
}

// settleMove ends or takes back the move of a disk, by what the guest's file says, and lets the guest go on. It may be called again.
func (s *Service) settleMove(ctx context.Context, id model.VMID, p Process, logf Logf) (moved bool, err error) {
	m := p.Moving()
	if m == nil {
		return false, nil
	}
	// It is written to be read: a change whose answer was lost can come late, and must not come after this.
	var conf *pveconf.Guest
	err = s.Files.Edit(ctx, id, "check the volume "+m.To.ID, func(now *pveconf.Guest) error {
		conf = now.Clone()
		return nil
	})
	if err != nil {
		return false, err
	}
	d, err := findDisk(conf, m.To.ID)
	if err == nil && d.volume == m.To.Volume {
		exchanged, err := p.EndMove(ctx)
		if exchanged {
			return true, ended(err)
		}
		logf("%v", err)
		if err := s.switchBack(ctx, id, p, d); err != nil {
			return false, err
		}
	}
	if err := ended(p.DropMove(ctx)); err != nil {
		return false, err
	}
	return false, s.letGo(ctx, id, disk{m.To.ID, m.To.Volume}, true, logf)
}

// switchBack has the file name the volume that the process has, after QEMU refused the new one.
func (s *Service) switchBack(ctx context.Context, id model.VMID, p Process, now disk) error {
	old, _ := p.Spec().Disk(now.key)
	size, err := s.sizeNow(ctx, old.Volume)
	if err != nil {
		return err
	}
	return s.switchTo(ctx, id, now, storage.Volume{ID: old.Volume, Size: size})
}

// ended takes the end of a process for success: nothing writes any more, and the file names what is to be read.
func ended(err error) error {
	if errors.Is(err, model.ErrNotFound) {
		return nil
	}
	return err
}
