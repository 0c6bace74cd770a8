package lifecycle

import (
	"context"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// WithDisks lets f write to the disks of a stopped guest under the conditions of a start: this node owns the guest, no
// synchronous replica is recorded as in sync, and if the guest is HA-managed, group is registered with the guard (the
// node's self-fencing daemon). Every process that opens a disk must be in group, and must have exited when f returns.
// The caller holds the guest's lock.
func (s *Starter) WithDisks(
	ctx context.Context, id model.VMID, logf guest.Logf, f func(o guest.Ownership, group sys.Cgroup) error,
) error {
	r := Request{ID: id, Log: logf}
	_, o, term, err := s.prepare(ctx, r)
	if err != nil {
		return err
	}
	conf, err := o.Parse()
	if err != nil {
		return err
	}
	if err := checkNotLocked(conf, api.PowerRequest{}); err != nil {
		return err
	}
	setupCtx, cancel := context.WithTimeout(ctx, s.Profile.Stretch(startTimeout))
	defer cancel()
	if err := s.claimStorages(setupCtx, r, conf, o.Storages); err != nil {
		return err
	}
	after, err := s.Synchronous.BeforeStart(setupCtx, id, conf, false, false)
	if err == nil {
		err = after(false, logf)
	}
	if err != nil {
		return err
	}
	protect, err := s.createCgroup(setupCtx, id, conf, o, term)
	if err != nil {
		return err
	}
	defer s.Protector.RemoveCgroup(context.WithoutCancel(ctx), id, protect)
	return f(o, sys.Cgroup(s.Paths.CgroupOf(id.String())))
}
