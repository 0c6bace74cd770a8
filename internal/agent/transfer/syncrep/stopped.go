package syncrep

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qemu"
)

// IdleDelay is the default of [Deps.IdleDelay]. Operations often follow each other, and each of them would interrupt a
// sync.
const IdleDelay = 3 * time.Second

// stoppedGuest takes the place of the process while the replica of a stopped guest is synced. Nothing writes its disks,
// because each operation that locks the guest ends the sync first. It counts as stopped cleanly once it is in sync.
type stoppedGuest struct {
	manualLifetime
	// server is the qemu-storage-daemon that reads the disks while the session is connected.
	server *qemu.ImageServer
}

// stopped returns nil for a real process.
func (p process) stopped() *stoppedGuest {
	r, _ := p.lifetime.(*stoppedGuest)
	return r
}

// syncStopped keeps a session for a stopped guest whose replica is not in sync.
func (s *Service) syncStopped(ctx context.Context, e *entry, f state.Guest) error {
	job, _ := s.job(e.id)
	if e.link == nil && replica.Current(s.cachedRecord(e.id), s.Node) && e.inSyncRevision == f.Revision {
		return nil
	}
	if !s.isActive(job) || checkIdle(f) != nil {
		s.closeLink(e)
		return nil
	}
	volumes, keys, jobErr := s.Volumes(job)
	if e.link != nil && e.link.guest.Running() && e.link.session.isRunningFor(job, volumes, keys) {
		return nil
	}
	if s.closeLink(e); s.covers(job, s.cachedRecord(e.id)) {
		e.inSyncRevision = f.Revision
		return nil
	}
	_, migrating := s.Cache.Snapshot().Get(model.IntentPrefix + e.id.String())
	if jobErr != nil || migrating || time.Since(e.lastBusy) < s.IdleDelay {
		return nil
	}
	if err := s.checkNoUnpromotedReplicas(e.id, f.Config); err != nil {
		return err
	}
	return s.withGuestLock(e.id, func() error {
		if s.Processes.CheckAbsent(e.id) != nil {
			return errLocked
		}
		e.offline.Store(true)
		e.link = &link{
			guest:   process{lifetime: &stoppedGuest{manualLifetime: make(manualLifetime)}, id: e.id},
			relay:   nbd.NewRelay(),
			unwatch: func() {},
		}
		s.startSession(ctx, e.link, job, volumes, keys, nil, false)
		return nil
	})
}

// checkIdle returns an error if the disks of a stopped guest may be in the middle of a change.
func checkIdle(f state.Guest) error {
	if f.Err == nil && f.Config.Lock() != "" && f.Config.Suspended() == nil {
		return model.Errorf(model.ErrBusy, "guest %s is locked (%s); retry later", f.ID, f.Config.Lock())
	}
	return f.Err
}

// checkOfflineSync returns an error if the sync of a stopped guest cannot start, so that waiting for it is pointless.
func (s *Service) checkOfflineSync(job pveconf.Replication) error {
	f, err := s.Files.Own(job.Guest)
	if err == nil && !s.Locks.IsHeld(job.Guest) {
		_, _, jobErr := s.Volumes(job)
		if err = cmp.Or(checkIdle(f), jobErr); err == nil && s.cachedRecord(f.ID).Target != s.Node {
			err = s.checkNoUnpromotedReplicas(f.ID, f.Config)
		}
	}
	return err
}

// endOfflineSync ends the sync of a stopped guest, if one runs, for an operation that has locked the guest.
func (s *Service) endOfflineSync(id model.VMID) error {
	if e := s.existingEntry(id); e == nil || !e.offline.Load() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), qemuTimeout)
	defer cancel()
	return s.withEntry(ctx, id, func(e *entry) error {
		if e.offline.Load() {
			s.closeLink(e)
		}
		return nil
	})
}

// openDisks opens the disks of a stopped guest for reading, instead of attaching them.
func (s *session) openDisks(ctx context.Context, stopped *stoppedGuest) error {
	if !s.Online(s.job.Target) {
		return errOffline(s.job.Target)
	}
	var images []qemu.Disk
	for i, volume := range s.volumes {
		drv, err := s.driver(volume)
		var a storage.Attachment
		if err == nil {
			a, err = drv.Attach(ctx, volume)
		}
		image := qemu.Disk{ID: s.keys[i], Volume: volume, ReadOnly: true, Path: a.Path, Format: a.Format}
		// Flush the writes that a crashed process may have left in the page cache. If a power loss dropped them after
		// the sync, the disk would differ from its replica.
		if err == nil {
			err = flushDisk(ctx, image.Path)
		}
		if err != nil {
			return fmt.Errorf("open %s: %w", volume, err)
		}
		images = append(images, image)
	}
	socket := filepath.Join(s.Paths.Run, "stopped-"+s.id.String()+".sock")
	_ = os.Remove(socket) // left by a server that was killed
	server, err := qemu.ServeImages(ctx, images, socket)
	if err != nil {
		return err
	}
	stopped.server, s.link.attached = server, nil
	reader := &writer{Monitor: block.Of(server), socket: socket}
	for _, image := range images {
		d := disk{
			Disk: image.ID, Node: image.Node(), qemu: reader,
			volume: image.Volume, path: image.Path, format: image.Format,
		}
		if d.size, err = reader.Size(ctx, d.Node); err != nil {
			return err
		}
		s.link.attached = append(s.link.attached, d)
	}
	return nil
}

func flushDisk(ctx context.Context, path string) error {
	f, err := sys.OpenDisk(ctx, path, os.O_RDONLY)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// closeDisks undoes openDisks. If the storage hangs, the operation that follows finds the disks in use.
func (s *session) closeDisks() {
	if stopped := s.link.guest.stopped(); stopped != nil && stopped.server != nil {
		ctx, cancel := context.WithTimeout(context.Background(), s.Storages.Timeout())
		defer cancel()
		if err := stopped.server.Stop(ctx); err != nil {
			s.Log.Warn("cannot close the disks of a stopped guest", "vmid", s.id, "err", err)
		}
		stopped.server = nil
	}
}
