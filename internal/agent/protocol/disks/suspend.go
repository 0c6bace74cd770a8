package disks

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// CheckSuspend says at once what speaks against a guest's sleep on a disk.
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
	return unlocked(conf)
}

// Suspend saves a guest's memory on a storage, "" for one of the guest's own, and ends it. Its next start goes on from there.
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
	held, err := held(ctx, p)
	if err != nil {
		return err
	}
	var conf *pveconf.Guest
	err = s.Files.Edit(ctx, id, "start the hibernation", func(c *pveconf.Guest) error {
		conf = c
		return errors.Join(unlocked(c), c.Set("lock", LockSuspending))
	})
	if err != nil {
		return err
	}
	memory, err := s.newMemory(ctx, id, conf, p, sleepName(s), where, func(conf *pveconf.Guest, m pveconf.SavedMemory) error { return conf.SetSavedMemory(m) })
	if err == nil {
		err = s.save(ctx, p, held, memory, logf, func(context.Context) error { return nil })
	}
	if err == nil {
		err = s.syncMemory(ctx, memory)
	}
	if err == nil {
		err = s.Files.Edit(context.WithoutCancel(ctx), id, "suspend", func(conf *pveconf.Guest) error { return conf.Set("lock", LockSuspended) })
	}
	if err != nil {
		logf("rolling back: %v", err)
		return errors.Join(err, s.undoSuspend(ctx, id, p, held))
	}
	return p.End(context.WithoutCancel(ctx)) // from here on the guest is the one in the volume
}

func sleepName(s *Service) string { return "suspend-" + s.Now().UTC().Format("2006-01-02") }

// undoSuspend lets the guest run, if it is there and was not held, and forgets what was saved. It may be called again. Before the guest runs its file says for
// certain that the memory saved is not to be gone on from: the last write may have been committed although its answer was lost.
func (s *Service) undoSuspend(ctx context.Context, id model.VMID, p Process, held bool) error {
	ctx, cancel := storage.WhileAdvancing(context.WithoutCancel(ctx), storage.StallTimeout)
	defer cancel()
	err := s.Files.Edit(ctx, id, "undo the hibernation", func(conf *pveconf.Guest) error { return conf.Set("lock", LockSuspending) })
	if err != nil {
		return err
	}
	if p != nil {
		if err := (machine{p}).wake(ctx, held); err != nil {
			return err
		}
	}
	return s.ForgetMemory(ctx, id, sleepName(s))
}

// Resume lets a guest go on whose memory was loaded. Before it writes anything its file says that the memory saved is the past. After an
// error the guest does not run.
func (s *Service) Resume(ctx context.Context, id model.VMID, p Process, logf Logf) error {
	ctx = context.WithoutCancel(ctx)
	if err := s.unlock(ctx, id, "resume", func(*pveconf.Guest) error { return nil }); err != nil {
		return err
	}
	if err := (machine{p}).do(ctx, "cont", nil, nil); err != nil {
		return err
	}
	if err := s.ForgetMemory(ctx, id, ""); err != nil {
		logf("WARN: the saved memory state will be deleted later: %v", err) // Settle finds it in the file
	}
	return nil
}

// ForgetMemory deletes the memory that a guest's file names, and the lock. A volume that its storage does not delete is kept as unused[n]; one
// that the file does not name yet is found by its name, if one is given.
func (s *Service) ForgetMemory(ctx context.Context, id model.VMID, name string) error {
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
