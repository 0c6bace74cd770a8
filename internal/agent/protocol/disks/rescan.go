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

// Rescan compares a guest's configuration with the content of the storages. It adds the guest's unreferenced volumes as
// unused[n], and updates the sizes. It returns a line for each change, and for each storage that cannot be listed.
func (s *Service) Rescan(ctx context.Context, id model.VMID, storages []string) (lines []string, err error) {
	var all []storage.Volume
	for _, name := range storages {
		drv, err := s.Storage(name)
		if err != nil {
			continue // not available on this node
		}
		lctx, cancel := context.WithTimeout(ctx, queryTimeout)
		vols, err := drv.List(lctx)
		vols = slices.DeleteFunc(vols, func(v storage.Volume) bool {
			return v.VMID != id || v.Content != storage.Images || isReplica(lctx, drv, v.ID)
		})
		cancel()
		if err != nil {
			lines = append(lines, fmt.Sprintf("cannot scan storage %s: %v", name, err))
		}
		all = append(all, vols...)
	}
	before := lines
	err = s.Files.Edit(ctx, id, "rescan", func(conf *pveconf.Guest) error {
		lines = append([]string(nil), before...)
		if err := checkUnlocked(conf); err != nil {
			return err
		}
		for _, v := range all {
			line, err := s.applyScannedVolume(conf, v)
			if err != nil {
				return err
			}
			if line != "" {
				lines = append(lines, line)
			}
		}
		return nil
	})
	return lines, err
}

// applyScannedVolume updates a configuration to match one volume, and describes the change.
func (s *Service) applyScannedVolume(conf *pveconf.Guest, v storage.Volume) (string, error) {
	for _, d := range disksOf(conf) {
		if !pveconf.SameVolume(d.volume, v.ID) {
			continue
		}
		text, _ := conf.Get(d.key)
		disk, err := pveconf.ParseDisk(d.key, text)
		if err != nil || disk.Size == v.Size || v.Size == 0 || v.Size < minSize(d.key) {
			return "", nil //nolint:nilerr // a disk that cannot be parsed keeps its size
		}
		size := units.FormatSize(v.Size)
		return fmt.Sprintf("updated the size of %s (%s) to %s", d.key, v.ID, size), setOption(conf, d.key, "size", size)
	}
	if conf.References(v.ID) {
		return "", nil
	}
	return fmt.Sprintf("added unreferenced volume %s as an unused disk", v.ID), conf.AddUnused(v.ID)
}

// Unlock completes or undoes an interrupted operation, and removes the lock even if that fails.
func (s *Service) Unlock(ctx context.Context, id model.VMID, logf Logf) error {
	if err := s.Reconcile(ctx, id, logf); err != nil {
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
		return s.DiscardMemory(ctx, id, "")
	default:
		logf("removed lock %q", lock)
		return s.unlock(ctx, id, "unlock", func(*pveconf.Guest) error { return nil })
	}
}

// NeedsReconcile reports whether a configuration has work for Reconcile, provided that no operation is running.
func NeedsReconcile(conf *pveconf.Guest, running bool) bool {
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
