package disks

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// CheckSuspend returns an error if a guest cannot be hibernated.
func (s *Service) CheckSuspend(ctx context.Context, id model.VMID) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	if conf.Kind() == model.CT {
		return model.Errorf(model.ErrInvalid, "a container cannot be hibernated; shut it down instead")
	}
	p, err := s.Guests.Process(id)
	if err != nil {
		return err
	}
	if p == nil {
		return model.Errorf(model.ErrBusy, "VM %s not running", id)
	}
	return checkUnlocked(conf)
}

// Suspend hibernates a guest: it saves the memory to a storage, or to the default one for "", and stops the process.
// The next start resumes from that state.
func (s *Service) Suspend(ctx context.Context, id model.VMID, where string, logf Logf) error {
	if err := s.CheckSuspend(ctx, id); err != nil {
		return err
	}
	if err := s.CheckResponsive(ctx, id); err != nil {
		return err
	}
	p, err := s.Guests.Process(id)
	if err != nil {
		return err
	}
	wasPaused, err := isPaused(ctx, p)
	if err != nil {
		return err
	}
	var conf *pveconf.Guest
	err = s.Files.Edit(ctx, id, "start the hibernation", func(c *pveconf.Guest) error {
		conf = c
		return errors.Join(checkUnlocked(c), c.Set("lock", LockSuspending))
	})
	if err != nil {
		return err
	}
	memory, err := s.allocateMemoryVolume(ctx, id, conf, p, hibernationName(s), where, func(
		conf *pveconf.Guest, m pveconf.SavedMemory,
	) error {
		return conf.SetSavedMemory(m)
	})
	if err == nil {
		err = s.saveMemory(ctx, p, wasPaused, memory, logf, func(context.Context) error { return nil })
	}
	if err == nil {
		err = s.syncMemory(ctx, memory)
	}
	if err == nil {
		err = s.Files.Edit(context.WithoutCancel(ctx), id, "suspend", func(conf *pveconf.Guest) error {
			return conf.Set("lock", LockSuspended)
		})
	}
	if err != nil {
		logf("rolling back: %v", err)
		return errors.Join(err, s.undoSuspend(ctx, id, p, wasPaused))
	}
	return p.End(context.WithoutCancel(ctx)) // the saved state is now authoritative
}

func hibernationName(s *Service) string { return "suspend-" + s.Now().UTC().Format("2006-01-02") }

// undoSuspend resumes the guest, if it has a process and was not paused before, and discards the saved state. It is
// idempotent. It first rewrites the lock to mark that state as invalid, because the final write of Suspend may have
// committed although its response was lost.
func (s *Service) undoSuspend(ctx context.Context, id model.VMID, p Process, wasPaused bool) error {
	ctx, cancel := storage.WithStallTimeout(context.WithoutCancel(ctx), storage.StallTimeout)
	defer cancel()
	err := s.Files.Edit(ctx, id, "undo the hibernation", func(conf *pveconf.Guest) error {
		return conf.Set("lock", LockSuspending)
	})
	if err != nil {
		return err
	}
	if p != nil {
		if err := (machine{p}).restoreRunState(ctx, wasPaused); err != nil {
			return err
		}
	}
	return s.DiscardMemory(ctx, id, hibernationName(s))
}

// Resume resumes a guest whose memory was loaded. It first removes `lock: suspended`, so that the saved state is
// invalid before the guest writes anything. After an error, the guest is not running.
func (s *Service) Resume(ctx context.Context, id model.VMID, p Process, logf Logf) error {
	ctx = context.WithoutCancel(ctx)
	if err := s.unlock(ctx, id, "resume", func(*pveconf.Guest) error { return nil }); err != nil {
		return err
	}
	if err := (machine{p}).do(ctx, "cont", nil, nil); err != nil {
		return err
	}
	if err := s.DiscardMemory(ctx, id, ""); err != nil {
		logf("WARN: the saved memory state will be deleted later: %v", err) // Reconcile finds it in the configuration
	}
	return nil
}

// DiscardMemory deletes a guest's saved memory state and removes the lock. A volume that cannot be deleted is kept as
// unused[n]. If the configuration does not name the volume yet, it is found by name, unless that is "".
func (s *Service) DiscardMemory(ctx context.Context, id model.VMID, name string) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	m, kept := conf.SavedMemory(), false
	if m != nil {
		kept = s.delete(ctx, m.Volume) != nil
	} else if name != "" {
		err = s.deleteMemory(ctx, id, "", name)
	}
	return errors.Join(err, s.unlock(ctx, id, "discard the saved memory state", func(conf *pveconf.Guest) error {
		DropMemory(conf)
		if kept {
			return conf.AddUnused(m.Volume)
		}
		return nil
	}))
}
