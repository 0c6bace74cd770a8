package syncrep

import (
	"context"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
)

// Replicated returns the volumes that a migration of a guest to target need not copy. It returns an error if target has
// the replica, but that is not in sync or lacks one of the guest's snapshots.
func (s *Service) Replicated(ctx context.Context, id model.VMID, target string) ([]string, error) {
	job, exists := s.job(id)
	if !exists || job.Target != target {
		return nil, nil
	}
	r, err := s.readRecord(ctx, id)
	if err != nil {
		return nil, err
	}
	if job.Remove != "" || !s.covers(job, r.Record) {
		return nil, model.Errorf(model.ErrBusy, "cannot migrate guest %s to node %s, because its replica there is "+
			"not in sync; wait for `sauh replication run %s`, or remove that job", id, target, job.ID)
	}
	volumes, _, err := s.Volumes(job)
	if err != nil {
		return nil, err
	}
	if f, err := s.Files.Readable(id); err != nil || len(f.Config.KeptVolumes()) == 0 {
		return volumes, err
	}
	lacking, err := s.call[string](ctx, target, lackingPath, id)
	if err == nil && lacking != "" {
		err = model.Errorf(model.ErrInvalid, "cannot migrate guest %s to node %s, because snapshot %s was taken "+
			"while its replica there was not in sync; delete that snapshot first", id, target, lacking)
	}
	return volumes, err
}

// AwaitStopped is for a guest that was running when its migration began. It waits until the job's record in the store
// says how the guest has stopped, and then returns the result of Replicated.
func (s *Service) AwaitStopped(ctx context.Context, id model.VMID, target string) ([]string, error) {
	if !s.hasOrHadJob(id) {
		return nil, nil
	}
	if err := s.withEntry(ctx, id, func(e *entry) error { s.closeLink(e); return nil }); err != nil {
		return nil, err
	}
	return s.Replicated(ctx, id, target)
}

// Admit checks the process of an incoming migration, after the migration record was written. If it has replicas as its
// disks, they must be in sync; the source aborts the migration before they fall behind.
func (s *Service) Admit(ctx context.Context, vm *qemuvm.VM) error {
	id := vm.Spec().VMID
	m, err := s.currentManifest(ctx, id)
	if err = errors.Join(err, s.forgetAttachment(id)); err != nil {
		return err
	}
	used := slices.DeleteFunc(qemuvm.DisksOf(vm.Spec()), func(d pveconf.Disk) bool { return m.Volumes[d.Volume] == "" })
	if len(used) == 0 {
		return nil
	}
	f, err := s.Files.Owner(id)
	if err != nil {
		return err
	}
	var volumes []string
	for _, d := range used {
		volumes = append(volumes, d.Volume)
	}
	return s.withEntry(ctx, id, func(e *entry) error {
		s.closeLink(e) // the link belongs to a process that the guest had here before
		r, err := s.prepareArrival(ctx, e, f.Node, volumes)
		if err != nil {
			return err
		}
		s.createBaseBitmaps(ctx, process{lifetime: vm.Entry, id: id, vm: vm}, r.Synchronous.Replicas)
		return s.saveAttachment(id, attachment{Arriving: true})
	})
}

// currentManifest returns a guest's manifest (the local file that lists its replicas), after adding the disks that the
// guest has just left behind on this node and that are now its replicas.
func (s *Service) currentManifest(ctx context.Context, id model.VMID) (m manifest, err error) {
	r, err := s.readRecord(ctx, id)
	if err != nil {
		return m, err
	} else if !r.Synchronous.Former {
		return s.readManifest(id)
	}
	err = s.withEntry(ctx, id, func(*entry) (err error) {
		m, err = s.claimFormerDisks(id, r)
		return err
	})
	return m, err
}

// prepareArrival checks that this node's replicas of the given volumes are in sync, and deletes the fallback snapshot
// that was taken before their last resync.
func (s *Service) prepareArrival(ctx context.Context, e *entry, owner string, volumes []string) (record, error) {
	r, _, m, err := s.checkReplicaRole(ctx, e.id, owner)
	uncovered := func(volume string) bool { return !slices.Contains(r.Volumes, volume) }
	if errors.Is(err, model.ErrConflict) ||
		err == nil && (!replica.Current(r.Record, owner) || slices.ContainsFunc(volumes, uncovered)) {
		err = model.Errorf(model.ErrBusy, "the replica of guest %s on node %s is no longer in sync; retry",
			e.id, s.Node)
	}
	if err != nil {
		return r, err
	}
	return r, s.deleteFallback(ctx, e, m)
}

// prepareStoppedArrival serves the request of [Service.CommitStopped] on the migration's target.
func (s *Service) prepareStoppedArrival(ctx context.Context, peer string, id model.VMID) (struct{}, error) {
	return struct{}{}, s.withEntry(ctx, id, func(e *entry) error {
		r, err := s.prepareArrival(ctx, e, peer, nil)
		if err != nil {
			return err
		}
		return s.CheckReplicas(ctx, r.Volumes)
	})
}

// CommitLive extends the transaction that makes this node the owner of a guest in a live migration, so that it also
// swaps the roles of primary and replica. It does nothing unless the guest's process has replicas as its disks. file is
// the guest's configuration.
func (s *Service) CommitLive(
	ctx context.Context, txn *store.Txn, id model.VMID, file store.KV, fresh store.Read,
) error {
	if a, err := s.attachment(id); err != nil || !a.Arriving {
		return err
	}
	return s.addRoleSwap(ctx, txn, id, file, s.Node, fresh)
}

// CommitStopped commits txn, which transfers a stopped guest of this node to target. If target has a replica that is in
// sync, it also swaps the roles of primary and replica. file is the guest's configuration.
func (s *Service) CommitStopped(ctx context.Context, txn store.Txn, id model.VMID, file store.KV, target string) error {
	r := s.cachedRecord(id)
	swaps := replica.Current(r, s.Node) && r.Target == target
	if swaps {
		_, err := s.call[struct{}](ctx, target, expectPath, id)
		if swaps = err == nil; errors.Is(err, model.ErrUnavailable) {
			// release 0.2.0 lacks expectPath, and swaps the roles itself
			_, err = s.call[string](ctx, target, lackingPath, id)
		}
		if err != nil {
			return err
		}
	}
	for try := 1; ; try++ { // another job may change replication.cfg meanwhile
		whole := store.Txn{If: slices.Clone(txn.If), Then: slices.Clone(txn.Then)}
		var err error
		if swaps {
			err = s.addRoleSwap(ctx, &whole, id, file, target, store.Linearizable)
		}
		if err == nil {
			_, err = s.Store.Txn(ctx, whole)
		}
		if !swaps || !errors.Is(err, store.ErrConflict) || try == state.EditTries {
			return state.WriteError("migrate guest "+id.String(), err)
		}
	}
}

// addRoleSwap adds [replica.Migrated] and the reversal of the job's direction to the transaction that migrates a guest
// to target. If the replica there is not in sync, it adds nothing, and target swaps the roles afterwards.
func (s *Service) addRoleSwap(
	ctx context.Context, txn *store.Txn, id model.VMID, file store.KV, target string, fresh store.Read,
) error {
	kvs, _, err := s.Store.List(ctx, recordPrefix(id), fresh)
	r := newest(synchronousRecords(kvs))
	if err != nil || r.Synchronous.Status != model.SyncInSync || r.Target != target {
		return err
	}
	conf, err := pveconf.ParseAt(file.Key, file.Value)
	if err != nil {
		return err
	}
	next := replica.Migrated(r.Record, time.Now().Unix())
	if next.Synchronous.Snapshots, err = snapshotTimes(conf); err != nil {
		return err
	}
	txn.If = append(txn.If, store.Cond{Key: r.key, Revision: r.revision})
	txn.Then = append(txn.Then, store.Put(r.key, state.MustJSON(next)))
	return s.reverseJob(ctx, txn, r, fresh)
}

// Arrive is called after a live migration has made this node the guest's owner, and before its process runs. It closes
// the replicas that the process takes over, and returns nil once the process may write. It is idempotent.
func (s *Service) Arrive(ctx context.Context, id model.VMID) error {
	m, err := s.readManifest(id)
	a, unread := s.attachment(id)
	if err = errors.Join(err, unread); err != nil || len(m.Volumes) == 0 && !a.Arriving {
		return err
	}
	defer s.Wake()
	return s.withEntry(ctx, id, func(e *entry) error {
		p, running := s.process(id)
		if err := s.closeReplicas(ctx, e); err != nil || !a.Arriving || !running {
			return err
		}
		why := s.holdIncomingWrites(ctx, e, p)
		if why == nil {
			return nil
		}
		s.logf(id, "the replica cannot stay in sync: %v", why)
		if err := s.takeOver(ctx, e); err != nil {
			return err
		}
		if err := s.runWithoutReplica(ctx, e); err != nil {
			return err
		}
		return s.forgetAttachment(id)
	})
}

// holdIncomingWrites calls holdWrites for the process of a completed incoming migration, and saves its attachment.
func (s *Service) holdIncomingWrites(ctx context.Context, e *entry, p process) error {
	conn, err := p.vm.QMP(ctx)
	if err != nil {
		return err
	}
	var migration struct {
		Status string `json:"status"`
	}
	if err := conn.Execute(ctx, "query-migrate", nil, &migration); err != nil {
		return err
	}
	switch r := s.cachedRecord(p.id); {
	case e.link != nil || len(r.Volumes) == 0:
		return errors.New("the migration was interrupted")
	// the source's QEMU keeps running, so its disks cannot be exported as replicas
	case migration.Status != "completed":
		return errors.New("the migration has switched to post-copy")
	default:
		if err := conn.Execute(ctx, "blockdev-set-active", map[string]bool{"active": true}, nil); err != nil {
			return err
		}
		if err := s.holdWrites(ctx, e, p, r.Volumes, r.Keys); err != nil {
			return err
		}
		return s.saveAttachment(p.id, attachment{Disks: e.link.diskSpecs()})
	}
}
