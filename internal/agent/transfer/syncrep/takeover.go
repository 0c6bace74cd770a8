package syncrep

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
)

// promotedSnapshot is the value of model.Failover.Snapshot for a guest that has failed over to its synchronous replica.
const promotedSnapshot = "sync"

// CheckReplicas returns an error if this node lacks the replica of one of the volumes.
func (s *Service) CheckReplicas(ctx context.Context, volumes []string) error {
	for _, v := range volumes {
		if err := s.checkVolumeExists(ctx, v); err != nil {
			return fmt.Errorf("the replica of %s: %w", v, err)
		}
	}
	return nil
}

// Promote turns the replicas of a guest that this node now owns into its disks. It is idempotent.
func (s *Service) Promote(ctx context.Context, id model.VMID) error {
	return s.withEntry(ctx, id, func(e *entry) error { return s.takeOver(ctx, e) })
}

// takeOverIfDue calls takeOver if the store cache suggests that there are replicas to promote.
func (s *Service) takeOverIfDue(ctx context.Context, e *entry) error {
	if r := s.cachedRecord(e.id); r.Target != s.Node && !s.hasMigratedHere(e.id, r) {
		return nil
	}
	return s.takeOver(ctx, e)
}

// hasMigratedHere reports whether a migration has made this node the primary (the guest's node), while its manifest
// file still lists the guest's disks as replicas.
func (s *Service) hasMigratedHere(id model.VMID, r replica.Record) bool {
	if !replica.Current(r, s.Node) || !r.Synchronous.Former {
		return false
	}
	m, _ := s.readManifest(id) // a start reports the error
	differs := func(volume string) bool { return m.Volumes[volume] != r.Synchronous.Replicas[volume] }
	return len(m.Volumes) > 0 && !slices.ContainsFunc(r.Volumes, differs)
}

// takeOver promotes this node's replicas, if the guest has come here by a migration or a failover. It also swaps the
// roles of primary and replica, unless the migration has done so.
func (s *Service) takeOver(ctx context.Context, e *entry) error {
	r, err := s.readRecord(ctx, e.id)
	if err != nil || r.Target != s.Node && !s.hasMigratedHere(e.id, r.Record) {
		return err
	}
	own, err := state.ReadGuestFile(ctx, s.Store, s.Node, e.id)
	if err != nil {
		return err
	} else if own.ModRevision == 0 {
		return errDeposed
	}
	conf, err := pveconf.ParseAt(own.Key, own.Value)
	if err != nil {
		return err
	}
	if r.Target != s.Node {
		s.logf(e.id, "the guest has moved to this node; its replica is on node %s now", r.Target)
		return s.promoteVolumes(ctx, e, r, conf)
	}
	failover, err := storecache.Read[model.Failover](ctx, s.Store, model.FailoverKey(e.id, r.Source))
	if err != nil {
		return err
	}
	failedOver := failover.Value.Synchronous && failover.Value.To == s.Node && failover.Value.Snapshot == ""
	if r.Synchronous.Status != model.SyncInSync && !failedOver {
		if err := s.checkNoUnpromotedReplicas(e.id, conf); err != nil {
			return err
		}
	}
	next := replica.Swap(r.Record, time.Now().Unix())
	if next.Synchronous.Snapshots, err = snapshotTimes(conf); err != nil {
		return err
	}
	txn := store.Txn{
		If:   []store.Cond{{Key: own.Key, Revision: own.ModRevision}, {Key: r.key, Revision: r.revision}},
		Then: []store.Op{store.Put(r.key, state.MustJSON(next))},
	}
	if failedOver {
		key := model.FailoverKey(e.id, r.Source)
		failover.Value.Snapshot, failover.Value.Settled = promotedSnapshot, true
		txn.If = append(txn.If, store.Cond{Key: key, Revision: failover.Revision})
		txn.Then = append(txn.Then, store.Put(key, state.MustJSON(failover.Value)))
	}
	if err := s.reverseJob(ctx, &txn, r, store.Linearizable); err != nil {
		return err
	}
	if err := s.promoteVolumes(ctx, e, r, conf); err != nil {
		return err
	}
	revision, err := s.Store.Txn(ctx, txn)
	if err != nil {
		return state.WriteError("promote the replica of guest "+e.id.String(), err)
	}
	s.logf(e.id, "the guest has moved to this node; its replica is on node %s now", next.Target)
	return s.Cache.Await(ctx, revision)
}

// promoteVolumes stops exporting the replicas that the guest uses, and turns them into ordinary volumes.
func (s *Service) promoteVolumes(ctx context.Context, e *entry, r record, conf *pveconf.Guest) error {
	if err := s.closeReplicas(ctx, e); err != nil {
		return err
	}
	m, err := s.readManifest(e.id)
	if err != nil {
		return err
	}
	if s.Processes.Get(e.id) == nil { // a live migration has already done these steps
		if err := s.undoInterruptedResync(ctx, e.id, m, r.Record); err != nil {
			return err
		}
		if err := s.deleteFallback(ctx, e, m); err != nil {
			return err
		}
		used := slices.DeleteFunc(slices.Clone(r.Volumes), func(v string) bool { return !conf.References(v) })
		if err := s.CheckReplicas(ctx, used); err != nil {
			return err
		}
		if err := s.pruneSnapshots(ctx, e, m, conf); err != nil {
			return err
		}
	}
	if len(m.Volumes) == 0 {
		return nil
	}
	maps.DeleteFunc(m.Volumes, func(v, _ string) bool { return conf.References(v) })
	_, hasTPM := conf.TPMState()
	// a live migration transfers the TPM state into a new volume, so its replica is not kept
	keep := func(v string) bool {
		i := slices.Index(r.Volumes, v)
		return i >= 0 && (!hasTPM || r.Keys[i] != "tpmstate0")
	}
	if err := s.deleteReplicas(ctx, e.id, m, keep); err != nil {
		s.Log.Warn("cannot delete the replica of a disk that the guest has left behind", "vmid", e.id, "err", err)
	}
	clear(m.Volumes)
	return s.saveManifest(e.id, m)
}

// reverseJob adds to txn that the job's target becomes the guest's previous node.
func (s *Service) reverseJob(ctx context.Context, txn *store.Txn, r record, fresh store.Read) error {
	file, err := s.Store.Get(ctx, state.ReplicationCfgKey, fresh)
	if file.Key = state.ReplicationCfgKey; err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	edit := state.SectionEdit{Key: file.Key, Change: func(all *pveconf.SectionFile) error {
		if i := state.FindSection(*all, "", r.key[len(model.ReplicationPrefix):]); i >= 0 {
			all.Sections[i] = all.Sections[i].With("target", r.Source)
		}
		return nil
	}, Check: func(_, next []byte) error { _, err := pveconf.ParseReplications(next); return err }}
	next, err := edit.Apply(file.Value)
	txn.If = append(txn.If, store.Cond{Key: file.Key, Revision: file.ModRevision})
	txn.Then = append(txn.Then, store.Put(file.Key, next))
	return err
}
