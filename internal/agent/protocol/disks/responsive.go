package disks

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// CheckResponsive fails if a running guest uses a storage that does not respond. A pause or a snapshot in QEMU waits
// for the requests to all disks, so it would hang the whole guest until that storage returns. Read-only
// drives are left out: they are rarely busy, and a lost ISO storage must not stop replication.
func (s *Service) CheckResponsive(ctx context.Context, id model.VMID) error {
	// with a single storage, the operation accesses it before it pauses the guest, so no check is needed
	return s.checkResponsive(ctx, id, 2)
}

// checkResponsive is like CheckResponsive, but skips a guest that uses fewer than minStorages storages.
func (s *Service) checkResponsive(ctx context.Context, id model.VMID, minStorages int) error {
	h, err := s.holderOf(id)
	if err != nil || h == nil {
		return err
	}
	var names []string
	for _, volume := range h.volumes(true) {
		name, _, isVolume := strings.Cut(volume, ":")
		if isVolume && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) < minStorages {
		return nil
	}
	short, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if names = s.Unresponsive(short, names); len(names) == 0 || ctx.Err() != nil {
		return ctx.Err()
	}
	return model.Errorf(storage.ErrUnavailable, "guest %s uses storage %s, which is not responding, and would hang "+
		"until it returns; check `sauh doctor` and retry", id, strings.Join(names, " and "))
}
