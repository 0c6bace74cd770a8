package disks

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Users and their scripts set `lock: backup` too. This node therefore keeps a record of each one that it sets, and
// removes no other.

func (s *Service) backupLocks() journal.Journal[string] {
	return journal.Journal[string]{Dir: s.ScratchDir, Suffix: ".lock"}
}

func (s *Service) ownsBackupLock(id model.VMID, conf *pveconf.Guest) bool {
	if conf.Lock() != pveconf.LockBackup {
		return false
	}
	_, found, _ := s.backupLocks().Of(id).Get() // if the record is unreadable, the lock is not removed
	return found
}

// NeedsReconcile is like the function [NeedsReconcile], but also reports a lock that one of this node's backups has
// set.
func (s *Service) NeedsReconcile(id model.VMID, conf *pveconf.Guest, running bool) bool {
	return NeedsReconcile(conf, running) || s.ownsBackupLock(id, conf)
}

// CheckBackup refuses a locked guest, unless it is hibernated or has the lock of a backup that was interrupted.
func (s *Service) CheckBackup(id model.VMID, conf *pveconf.Guest) error {
	if lock := conf.Lock(); lock != "" && lock != LockSuspended && !s.ownsBackupLock(id, conf) {
		return model.Errorf(model.ErrBusy, "%s is locked (%s); wait for that operation, or run `%s unlock %s` if none "+
			"is running", conf.Kind().Noun(), lock, conf.Kind().Command(), id)
	}
	return nil
}

// LockForBackup sets `lock: backup` unless the guest is hibernated, and returns the configuration as it was before.
// The caller holds the guest's lock.
func (s *Service) LockForBackup(ctx context.Context, id model.VMID) (before *pveconf.Guest, err error) {
	err = s.Files.Edit(ctx, id, "lock guest "+id.String(), func(conf *pveconf.Guest) error {
		before = conf.Clone()
		if err := s.CheckBackup(id, conf); err != nil || conf.Lock() != "" {
			return err
		}
		return errors.Join(s.backupLocks().Of(id).Put(""), conf.Set("lock", pveconf.LockBackup))
	})
	return before, err
}

// UnlockAfterBackup undoes LockForBackup.
func (s *Service) UnlockAfterBackup(ctx context.Context, id model.VMID) error {
	err := s.Files.Edit(ctx, id, "unlock guest "+id.String(), func(conf *pveconf.Guest) error {
		if s.ownsBackupLock(id, conf) {
			conf.Delete("lock")
		}
		return nil
	})
	if err != nil {
		return err
	}
	return s.backupLocks().Of(id).Delete()
}

// BackupsLeft lists the guests that may have leftovers of an interrupted backup, which SweepBackup deletes.
func (s *Service) BackupsLeft() []model.VMID {
	ids := s.Scratch().GuestsWithVolumes()
	for _, e := range s.backupLocks().Entries() {
		ids = append(ids, e.Guest)
	}
	return ids
}

// SweepBackup deletes the scratch volumes of an interrupted backup, and the record of a lock that is gone, also if the
// guest has left this node. The caller holds the guest's lock, and QEMU has no point-in-time view of its disks.
func (s *Service) SweepBackup(ctx context.Context, id model.VMID) error {
	conf, err := s.Files.Read(ctx, id)
	if errors.Is(err, model.ErrNotFound) || err == nil && conf.Lock() != pveconf.LockBackup {
		err = s.backupLocks().Of(id).Delete()
	}
	return errors.Join(err, s.Scratch().Free(ctx, id))
}
