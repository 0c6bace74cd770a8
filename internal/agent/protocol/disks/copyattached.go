package disks

import (
	"context"
	"errors"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// CopyAttached copies a disk of a running guest, as it is at the start of the copy, to a new volume on the same
// storage. a gives its owner and name. The caller holds the guest's lock. It returns model.ErrNotFound if the guest
// does not run with that volume.
func (s *Service) CopyAttached(
	ctx context.Context, id model.VMID, volume string, a storage.Allocation, logf Logf,
) (v storage.Volume, err error) {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return v, err
	}
	p, err := s.Guests.Process(id)
	if err != nil {
		return v, err
	}
	all := disksOf(conf)
	i := slices.IndexFunc(all, func(d disk) bool { return pveconf.SameVolume(d.volume, volume) })
	if p == nil || i < 0 || !(machine{p}).writes(all[i]) {
		return v, model.Errorf(model.ErrNotFound, "guest %s does not run with %s", id, volume)
	}
	if err := checkUnlocked(conf); err != nil {
		return v, err
	}
	err = s.copyLive(ctx, all[i:i+1], liveCopy{
		NewID: a.VMID, name: a.Name, from: conf, process: p, logf: logf,
		record: func(_ disk, made storage.Volume) error {
			logf("guest %s is running, so %s is copied to %s first", id, all[i].key, made.ID)
			v = made
			return nil
		},
	})
	if err != nil && v.ID != "" {
		return storage.Volume{}, errors.Join(err, s.delete(ctx, v.ID))
	}
	return v, err
}
