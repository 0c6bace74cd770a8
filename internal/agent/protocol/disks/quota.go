package disks

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/core/units"
)

func (s *Service) checkQuota(ctx context.Context, c quota.Change) error {
	if s.Quotas == nil {
		return nil
	}
	return s.Quotas.Check(ctx, c)
}

func (s *Service) reserve(ctx context.Context, c quota.Change) (release func(), err error) {
	if s.Quotas == nil {
		return func() {}, nil
	}
	return s.Quotas.Reserve(ctx, c)
}

// copyQuota returns the quota change for a guest that gets a volume as large as another one.
func (s *Service) copyQuota(id model.VMID, volume string) quota.Change {
	return quota.Change{ID: id, NewVolumes: func(ctx context.Context) ([]int64, error) {
		size, err := s.volumeSize(ctx, volume)
		return []int64{size}, err
	}}
}

// moveQuota returns the quota change of a disk move. A move that deletes the old volume needs no quota, although both
// volumes exist for a while.
func (s *Service) moveQuota(id model.VMID, d disk, r MoveRequest) quota.Change {
	if r.Delete {
		return quota.Change{ID: id}
	}
	return s.copyQuota(id, d.volume)
}

func (s *Service) reassignQuota(r Reassignment) quota.Change {
	c := s.copyQuota(r.Target, r.Volume)
	c.From = r.source
	return c
}

// cloneQuota returns the quota change of a clone. A linked clone counts with its full size, to which it can grow.
func (s *Service) cloneQuota(id model.VMID, r CloneRequest, conf *pveconf.Guest, all []cloneDiskPlan) quota.Change {
	sizes := func(ctx context.Context) (sizes []int64, _ error) {
		from, err := s.Files.Read(ctx, id)
		if err != nil {
			return nil, err
		}
		named := quota.Volumes(id, from) // a snapshot can be larger than its volume is now
		for _, d := range all {
			size, err := s.volumeSize(ctx, d.volume)
			if err != nil {
				return nil, err
			}
			if r.Snapshot != "" {
				size = max(size, named[d.volume])
			}
			sizes = append(sizes, size)
		}
		return sizes, nil
	}
	return quota.Change{ID: r.NewID, Pool: r.Pool, Config: conf, NewVolumes: sizes}
}

func resizeQuota(id model.VMID, conf *pveconf.Guest, key string, size int64) quota.Change {
	next := conf.Clone()
	_ = setOption(next, key, "size", units.FormatSize(size)) // findDisk has parsed it
	return quota.Change{ID: id, Config: next}
}

func rollbackQuota(id model.VMID, conf *pveconf.Guest, snapshot string) quota.Change {
	next := conf.Clone()
	_ = next.Rollback(snapshot) // the rollback reports a missing snapshot
	return quota.Change{ID: id, Config: next}
}
