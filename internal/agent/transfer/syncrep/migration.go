package syncrep

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
)

// Replicated returns the volumes that a migration of a guest to target need not copy. It returns an error if target is
// the node of the replica and that cannot be used.
func (s *Service) Replicated(ctx context.Context, id model.VMID, target string) ([]string, error) {
	job, exists := s.job(id)
	if !exists || job.Target != target {
		return nil, nil
	}
	r, err := s.read(ctx, id)
	if err != nil {
		return nil, err
	}
	if job.Remove != "" || !s.covers(job, r.Record) {
		return nil, model.Errorf(model.ErrBusy, "cannot migrate guest %s to node %s, because its replica there is not in "+
			"sync; with the guest running, wait for `sauh replication run %s`, or remove that job", id, target, job.ID)
	}
	volumes, _, err := s.Volumes(job)
	if err != nil {
		return nil, err
	}
	if f, err := s.Files.Readable(id); err != nil || len(f.Config.KeptVolumes()) == 0 {
		return volumes, err
	}
	lacking, err := call[string](ctx, s, target, lackingPath, id)
	if err == nil && lacking != "" {
		err = model.Errorf(model.ErrInvalid, "cannot migrate guest %s to node %s, because snapshot %s was taken while its "+
			"replica there was not in sync; delete that snapshot first", id, target, lacking)
	}
	return volumes, err
}

// Settle waits until the record says how a guest has stopped that was running when its migration began, and returns
// what Replicated does then.
func (s *Service) Settle(ctx context.Context, id model.VMID, target string) ([]string, error) {
	if !s.involved(id) {
		return nil, nil
	}
	if err := s.with(ctx, id, func(e *entry) error { s.finish(e); return nil }); err != nil {
		return nil, err
	}
	return s.Replicated(ctx, id, target)
}

// Admit checks the process of an incoming migration, after the intent was written. If it has replicas as its disks,
// they must be in sync; the source cancels the migration before they fall behind.
func (s *Service) Admit(ctx context.Context, vm *qemuvm.VM) error {
	id := vm.Spec().VMID
	m, err := s.marker(id)
	if err != nil {
		return err
	}
	used := slices.DeleteFunc(qemuvm.DisksOf(vm.Spec()), func(d pveconf.Disk) bool { return m.Volumes[d.Volume] == "" })
	if len(used) == 0 {
		return nil
	}
	r, err := s.read(ctx, id)
	if err != nil {
		return err
	}
	f, err := s.Files.Owner(id)
	if err != nil {
		return err
	}
	uncovered := func(d pveconf.Disk) bool { return !slices.Contains(r.Volumes, d.Volume) }
	if !replica.Current(r.Record, f.Node) || r.Target != s.Node || slices.ContainsFunc(used, uncovered) {
		return model.Errorf(model.ErrBusy, "the replica of guest %s on node %s is no longer in sync; retry", id, s.Node)
	}
	s.beginBitmaps(ctx, process{Process: vm.Entry, id: id, vm: vm}, r.Synchronous.Copies)
	return nil
}

// Fence closes the replicas of a guest that has become this node's, before its process takes them over.
func (s *Service) Fence(ctx context.Context, id model.VMID) error {
	if m, err := s.marker(id); err != nil || len(m.Volumes) == 0 {
		return err
	}
	defer s.Wake()
	return s.with(ctx, id, func(e *entry) error { return s.fence(ctx, e) })
}
