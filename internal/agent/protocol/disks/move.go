package disks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// MoveRequest describes the move of a disk to another storage or format.
type MoveRequest struct {
	Disk    string
	Storage string         // "" keeps the storage
	Format  storage.Format // "" keeps the format
	Delete  bool           // delete the old volume instead of keeping it as unused[n]
}

// CheckMove returns an error if the disk cannot be moved.
func (s *Service) CheckMove(ctx context.Context, id model.VMID, r MoveRequest) error {
	d, err := s.planMove(ctx, id, r)
	if err != nil {
		return err
	}
	return s.checkQuota(ctx, s.moveQuota(id, d, r))
}

func (s *Service) planMove(ctx context.Context, id model.VMID, r MoveRequest) (disk, error) {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return disk{}, err
	}
	if err := checkUnlocked(conf); err != nil {
		return disk{}, err
	}
	d, err := findVolume(conf, r.Disk)
	if err != nil {
		return d, err
	}
	if (r.Storage == "" || r.Storage == storageOf(d.volume)) && !storage.IsSubvolume(d.volume) &&
		(r.Format == "" || r.Format == storage.FormatOf(d.volume, storage.Raw)) {
		return d, model.Invalidf("storage", "you can't move to the same storage with same format: %s is %s",
			r.Disk, d.volume)
	}
	if storage.IsBase(d.volume) && !conf.Template() {
		return d, model.Errorf(model.ErrInvalid,
			"%s is the base volume of a template; move it as a disk of that template", d.volume)
	}
	if owner, _ := pveconf.OwnerOf(d.volume); isUnused(d.key) && owner != id {
		return d, model.Invalidf("disk", "%s does not belong to guest %s; attach it before you move it", d.volume, id)
	}
	if err := cmp.Or(s.checkTargetStorage(d, r.Storage), s.checkContentType(r.Storage, conf.Kind())); err != nil {
		return d, err
	}
	if h, _ := s.holderOf(id); h != nil && vmOf(h) == nil && hasOpen(h, d) { // Move reports the error of holderOf
		return d, model.Errorf(model.ErrBusy, "cannot move volumes of a running container; stop CT %s first", id)
	}
	if r.Delete {
		if err := s.checkExclusive(id, d); err != nil {
			return d, err
		}
	}
	snaps, err := conf.Snapshots()
	for _, snap := range snaps {
		for _, kept := range disksOf(snap.Config) {
			if kept.volume == d.volume && r.Delete {
				return d, model.Errorf(model.ErrInvalid,
					"you can't move a disk with snapshots and delete the source: snapshot '%s' needs %s",
					snap.Name, d.volume)
			}
		}
	}
	return d, err
}

// checkTargetStorage refuses a storage that cannot hold a disk. "" is the disk's current storage.
func (s *Service) checkTargetStorage(d disk, to string) error {
	if to == "" {
		return nil
	}
	drv, err := s.Storage(to)
	if err != nil {
		return err
	}
	return qemu.CheckStorage(d.key, to, drv)
}

// Move moves a disk of a running or stopped guest to another storage or format.
func (s *Service) Move(ctx context.Context, id model.VMID, r MoveRequest, logf Logf) error {
	release, err := s.holdStorage(ctx, "move of a disk of guest "+id.String(), r.Storage)
	if err != nil {
		return err
	}
	defer release()
	d, err := s.planMove(ctx, id, r)
	if err != nil {
		return err
	}
	h, err := s.holderOf(id)
	if err != nil {
		return err
	}
	unreserve, err := s.reserve(ctx, s.moveQuota(id, d, r))
	if err != nil {
		return err
	}
	defer unreserve()
	a := storage.Allocation{VMID: id, Format: s.formatOn(ctx, d, r.Storage, r.Format, logf)}
	if p := vmOf(h); p != nil && hasOpen(h, d) {
		return s.moveLive(ctx, id, p, d, r, a, logf)
	}
	a.Size = minSize(d.key)
	logf("copying %s (%s) to storage %s", d.key, d.volume, cmp.Or(r.Storage, storageOf(d.volume)))
	v, err := s.createAsUnused(ctx, id, func(ctx context.Context) (storage.Volume, error) {
		return s.copyVolume(ctx, d.volume, "", r.Storage, a)
	})
	if err != nil {
		return err
	}
	logf("copied %s to %s", d.volume, v.ID)
	if err = s.awaitQuorum(ctx, id); err == nil {
		err = s.switchTo(ctx, id, d, v)
	}
	if errors.Is(err, model.ErrNoQuorum) { // the transaction may have committed nevertheless
		return fmt.Errorf("%w; keeping %s because the guest may already use it; if it does not, it is listed as unused",
			err, v.ID)
	}
	if err != nil {
		return errors.Join(err, s.keepOrDelete(ctx, id, disk{d.key, v.ID}, true, logf))
	}
	if storage.IsBase(d.volume) && !isUnused(d.key) {
		if err := s.makeBase(ctx, id, disk{d.key, v.ID}, logf); err != nil {
			logf("WARN: %s is not a base volume, so new clones of the template copy it: %v", v.ID, err)
		}
	}
	return s.keepOrDelete(ctx, id, d, r.Delete, logf)
}

// createAsUnused records the volume that create makes as an unused disk before it exists, so that no crash leaves a
// volume that the configuration does not name.
func (s *Service) createAsUnused(
	ctx context.Context, id model.VMID, create func(context.Context) (storage.Volume, error),
) (storage.Volume, error) {
	var reserved atomic.Pointer[string] // a driver that hangs may outlive the call
	v, err := create(storage.WithNameRecorder(ctx, func(volume string) error {
		if err := s.awaitQuorum(ctx, id); err != nil {
			return err
		}
		previous := reserved.Swap(&volume)
		return s.Files.Edit(ctx, id, "reserve the name of a moved disk", func(conf *pveconf.Guest) error {
			if previous != nil {
				conf.DropUnused(*previous)
			}
			return conf.AddUnused(volume)
		})
	}))
	if volume := reserved.Load(); err != nil && volume != nil {
		err = errors.Join(err, s.dropUnused(context.WithoutCancel(ctx), id, *volume))
	}
	return v, err
}

// formatOn returns the requested format of a disk's copy on a storage, "" for the disk's own. As in Proxmox VE, a
// format that the storage does not support is replaced by its default, with a warning.
func (s *Service) formatOn(ctx context.Context, d disk, to string, want storage.Format, logf Logf) storage.Format {
	if d.key == tpmState {
		return storage.Raw // swtpm reads no other format
	}
	to = cmp.Or(to, storageOf(d.volume))
	drv, err := s.Storage(to)
	if err == nil && want == "" && s.losesSnapshots(ctx, d, drv) {
		return storage.QCOW2
	}
	if err != nil || want == "" || storage.FormatOn(drv, want) == want {
		return want
	}
	logf("WARN: %s: storage %s does not support format %s; using its default format", d.key, to, want)
	return ""
}

// switchTo puts the new volume into the configuration, and lists the old one as unused.
func (s *Service) switchTo(ctx context.Context, id model.VMID, d disk, v storage.Volume) error {
	return s.Files.Edit(context.WithoutCancel(ctx), id, "record the new "+d.key+
		" volume", func(conf *pveconf.Guest) error {
		if isUnused(d.key) {
			conf.DropUnused(v.ID)
			return errors.Join(conf.Set(d.key, v.ID), conf.AddUnused(d.volume))
		}
		if err := withVolume(conf, d.key, v); err != nil {
			return err
		}
		err := editPending(conf, d.volume, func(next *pveconf.Guest, key string) error {
			return withVolume(next, key, v)
		})
		if err != nil {
			return err
		}
		conf.DropUnused(v.ID)
		return conf.AddUnused(d.volume)
	})
}

// keepOrDelete deletes an unused volume and its entry in the configuration if remove is set, and otherwise keeps both.
func (s *Service) keepOrDelete(ctx context.Context, id model.VMID, d disk, remove bool, logf Logf) error {
	if !remove {
		logf("keeping %s as an unused disk", d.volume)
		return nil
	}
	err := s.delete(ctx, d.volume)
	if errors.Is(err, storage.ErrInUse) && s.awaitUnwatched(ctx, d.volume) {
		err = s.delete(ctx, d.volume)
	}
	if err != nil {
		return fmt.Errorf("the disk was moved, but %s remains as an unused disk: %w", d.volume, err)
	}
	logf("deleted %s", d.volume)
	return s.dropUnused(context.WithoutCancel(ctx), id, d.volume)
}

// watchTimeout is a little more than the time for which Ceph by default lists a client that has exited, such as the
// source of a live migration.
const watchTimeout = 40 * time.Second

// awaitUnwatched reports whether the storage tracks the clients of a volume, and has none left within watchTimeout.
func (s *Service) awaitUnwatched(ctx context.Context, volume string) bool {
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	type watcher interface {
		Watched(ctx context.Context, volume string) (bool, error)
	}
	return s.withCapability(volume, "be watched", func(w watcher) error {
		return wait.Until(ctx, time.Second, func() (bool, error) {
			watched, err := w.Watched(ctx, volume)
			return !watched, err
		})
	}) == nil
}
