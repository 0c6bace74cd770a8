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
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qemu"
)

// hasOpen reports whether a process has a disk's volume open.
func hasOpen(h volumeHolder, d disk) bool { return slices.Contains(h.volumes(false), d.volume) }

// moveLive moves a disk that a running guest has open. DESIGN.md explains why the configuration always names an image
// that has every acknowledged write.
func (s *Service) moveLive(
	ctx context.Context, id model.VMID, p Process, d disk, r MoveRequest, a storage.Allocation, logf Logf,
) error {
	from, ok := p.Spec().Disk(d.key)
	if !ok || from.Volume != d.volume || !(machine{p}).hasWritable(d) || d.key == "tpmstate0" {
		return model.Errorf(model.ErrBusy,
			"%s is in use and cannot be moved while the guest is running; stop the guest first", d.key)
	}
	ctx, cancel := copyContext(ctx)
	defer cancel()
	a.Mirrored = true
	v, err := s.createAsUnused(ctx, id, func(ctx context.Context) (storage.Volume, error) {
		return s.allocateLike(ctx, d.volume, r.Storage, a)
	})
	if err != nil {
		return err
	}
	err = s.Files.Edit(ctx, id, "record the new volume of "+d.key, func(conf *pveconf.Guest) error {
		return conf.AddUnused(v.ID)
	})
	if err != nil {
		return errors.Join(err, s.keepOrDelete(ctx, id, disk{d.key, v.ID}, true, logf))
	}
	logf("mirroring %s to %s while the guest is running", d.volume, v.ID)
	storage.Phase(ctx, model.PhaseCopy)
	to, err := s.imageOf(ctx, from, v)
	if err == nil {
		err = p.BeginMove(ctx, to)
	}
	if p.Moving() == nil { // the mirror was not started
		return errors.Join(err, s.keepOrDelete(ctx, id, disk{d.key, v.ID}, true, logf))
	}
	if err == nil {
		err = s.awaitMirror(ctx, p, d.key, logf)
	}
	if err == nil && !to.Direct { // otherwise the guest would stay paused while the page cache is written back
		err = syncImage(ctx, to.Path)
	}
	if err == nil {
		err = s.commitMove(ctx, id, p, d, v)
	}
	if err != nil && ctx.Err() != nil && !errors.Is(err, context.Cause(ctx)) {
		err = fmt.Errorf("%w (%w)", context.Cause(ctx), err)
	}
	moved, cleanupErr := s.reconcileMoveWithRetry(ctx, id, p, logf)
	switch {
	case cleanupErr != nil:
		return errors.Join(err, fmt.Errorf("cleanup is incomplete and will be retried: %w", cleanupErr))
	case !moved && err == nil:
		return model.Errorf(model.ErrUnavailable, "%s remains on %s", d.key, d.volume)
	case !moved:
		return fmt.Errorf("%s remains on %s: %w", d.key, d.volume, err)
	}
	return s.keepOrDelete(ctx, id, d, r.Delete, logf)
}

// imageOf returns a running VM's disk as it would be on another volume.
func (s *Service) imageOf(ctx context.Context, from qemu.Disk, v storage.Volume) (qemu.Disk, error) {
	drv, err := s.Storage(storageOf(v.ID))
	if err != nil {
		return qemu.Disk{}, err
	}
	image, err := drv.Attach(ctx, v.ID)
	return from.WithImage(v.ID, image.Path, image.Format, drv.Features()), err
}

// mirrorPollInterval is how often a mirror's progress is read.
const mirrorPollInterval = 200 * time.Millisecond

// awaitMirror waits until the new image lacks only the writes in flight, and logs the progress every 10 %.
func (s *Service) awaitMirror(ctx context.Context, p Process, key string, logf Logf) error {
	logged := int64(0)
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
		if tenth := 10 * job.Done / max(job.Total, 1); tenth > logged {
			logged = tenth
			logf("%s: %s of %s copied", key, units.FormatBytes(job.Done), units.FormatBytes(job.Total))
		}
		if !wait.Sleep(ctx, mirrorPollInterval) {
			return context.Cause(ctx)
		}
	}
}

// commitMove pauses the guest and puts the new volume into its configuration. reconcileMove does the rest, also after
// an error.
func (s *Service) commitMove(ctx context.Context, id model.VMID, p Process, d disk, v storage.Volume) error {
	if err := s.awaitQuorum(ctx, id); err != nil { // do not pause the guest while there is no quorum
		return err
	}
	// The guard (the node's self-fencing daemon) must know the new storage before the guest depends on it.
	if err := s.Guests.Guard(ctx, id); err != nil {
		return err
	}
	storage.ResetStallTimeout(ctx)
	if err := p.HoldMove(ctx); err != nil {
		return err
	}
	return s.switchTo(ctx, id, d, v)
}

// reconcileTimeout is how long a move's own task tries to complete or undo it. After that, it is left to Reconcile.
const reconcileTimeout = time.Minute

func (s *Service) reconcileMoveWithRetry(
	ctx context.Context, id model.VMID, p Process, logf Logf,
) (moved bool, err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), reconcileTimeout)
	defer cancel()
	for {
		if moved, err = s.reconcileMove(ctx, id, p, logf); err == nil || !wait.Sleep(ctx, mirrorPollInterval) {
			return moved, err
		}
	}
}

// reconcileMove completes or undoes a disk move, depending on the volume in the configuration, and resumes the guest.
// It is idempotent.
func (s *Service) reconcileMove(ctx context.Context, id model.VMID, p Process, logf Logf) (moved bool, err error) {
	m := p.Moving()
	if m == nil {
		return false, nil
	}
	// Read the configuration with a write that changes nothing. An earlier change whose response was lost may still be
	// in flight, and the new revision makes it fail.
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
			return true, ignoreExited(err)
		}
		logf("%v", err)
		if err := s.switchBack(ctx, id, p, d); err != nil {
			return false, err
		}
	}
	if err := ignoreExited(p.DropMove(ctx)); err != nil {
		return false, err
	}
	return false, s.keepOrDelete(ctx, id, disk{m.To.ID, m.To.Volume}, true, logf)
}

// switchBack puts the volume that the process still uses back into the configuration, after QEMU has refused the new
// one.
func (s *Service) switchBack(ctx context.Context, id model.VMID, p Process, now disk) error {
	old, _ := p.Spec().Disk(now.key)
	size, err := s.volumeSize(ctx, old.Volume)
	if err != nil {
		return err
	}
	return s.switchTo(ctx, id, now, storage.Volume{ID: old.Volume, Size: size})
}

// ignoreExited treats the exit of the process as success: nothing writes any more, and the configuration names the
// right image.
func ignoreExited(err error) error {
	if errors.Is(err, model.ErrNotFound) {
		return nil
	}
	return err
}
