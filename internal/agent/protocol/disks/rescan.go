package disks

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// Rescan compares a guest's file with what storages hold: volumes made for the guest that the file does not name become unused[n], and sizes are
// noted. It says what it changed; a storage that does not answer is said, too.
func (s *Service) Rescan(ctx context.Context, id model.VMID, storages []string) (said []string, err error) {
	var all []storage.Volume
	for _, name := range storages {
		drv, err := s.Storage(name)
		if err != nil {
			continue // not for this node
		}
		lctx, cancel := context.WithTimeout(ctx, quick)
		vols, err := drv.List(lctx)
		vols = slices.DeleteFunc(vols, func(v storage.Volume) bool {
			return v.VMID != id || v.Content != storage.Images || isReplica(lctx, drv, v.ID)
		})
		cancel()
		if err != nil {
			said = append(said, fmt.Sprintf("cannot scan storage %s: %v", name, err))
		}
		all = append(all, vols...)
	}
	before := said
	err = s.Files.Edit(ctx, id, "rescan", func(conf *pveconf.Guest) error {
		said = append([]string(nil), before...)
		if err := unlocked(conf); err != nil {
			return err
		}
		for _, v := range all {
			line, err := s.compare(conf, v)
			if err != nil {
				return err
			}
			if line != "" {
				said = append(said, line)
			}
		}
		return nil
	})
	return said, err
}

// compare makes a guest's file say the truth of one volume.
func (s *Service) compare(conf *pveconf.Guest, v storage.Volume) (string, error) {
	for _, d := range disksOf(conf) {
		if !pveconf.SameVolume(d.volume, v.ID) {
			continue
		}
		text, _ := conf.Get(d.key)
		disk, err := pveconf.ParseDisk(d.key, text)
		if err != nil || disk.Size == v.Size || v.Size == 0 || v.Size < leastSize(d.key) {
			return "", nil //nolint:nilerr // a disk on no bus, whose size nobody changes
		}
		size := units.FormatSize(v.Size)
		return fmt.Sprintf("updated the size of %s (%s) to %s", d.key, v.ID, size), setOption(conf, d.key, "size", size)
	}
	if conf.Names(v.ID) {
		return "", nil
	}
	return fmt.Sprintf("added unreferenced volume %s as an unused disk", v.ID), conf.AddUnused(v.ID)
}

// Unlock finishes or takes back what an operation has left that broke off, and takes the lock out in any case.
func (s *Service) Unlock(ctx context.Context, id model.VMID, logf Logf) error {
	if err := s.Settle(ctx, id, logf); err != nil {
		logf("WARN: cannot clean up after the interrupted operation: %v", err)
	}
	conf, err := s.Files.Read(ctx, id)
	if errors.Is(err, model.ErrNotFound) {
		logf("removed the guest, which was an incomplete clone")
		return nil
	}
	if err != nil {
		return err
	}
	switch lock := conf.Lock(); lock {
	case "":
		return nil
	case LockSuspended:
		logf("discarded the saved memory state; the guest will boot as after a power loss")
		return s.ForgetMemory(ctx, id, "")
	default:
		logf("removed lock %q", lock)
		return s.unlock(ctx, id, "unlock", func(*pveconf.Guest) error { return nil })
	}
}

// Unsettled reports whether a guest's file has something for Settle, if nobody works on it.
func Unsettled(conf *pveconf.Guest, running bool) bool {
	switch conf.Lock() {
	case LockSnapshot, LockDelete, LockSuspending:
		return true
	case LockRollback:
		return !running
	case LockClone:
		return pveconf.IsIncompleteClone(conf)
	case LockSuspended:
		return running
	case "":
		return conf.SavedMemory() != nil
	}
	return false
}
