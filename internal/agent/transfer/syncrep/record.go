package syncrep

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
)

// commitTimeout bounds one change of a job's record in the store.
const commitTimeout = 10 * time.Second

var errDeposed = model.Errorf(model.ErrConflict, "the guest belongs to another node")

func (s *Service) jobs() []pveconf.Replication {
	// if replication.cfg is invalid, no job runs
	all, _ := storecache.Decode(s.Cache.Snapshot(), state.ReplicationCfgKey, pveconf.ParseReplications)
	return all.Value
}

// job returns a guest's synchronous job from the store cache.
func (s *Service) job(id model.VMID) (pveconf.Replication, bool) {
	all := s.jobs()
	if i := slices.IndexFunc(all, func(j pveconf.Replication) bool { return j.Guest == id && j.Synchronous }); i >= 0 {
		return all[i], true
	}
	return pveconf.Replication{}, false
}

// record is the state of a synchronous job in the store, with its key and revision. The job may have been removed from
// the configuration.
type record struct {
	replica.Record
	key      string
	revision int64
}

func recordPrefix(id model.VMID) string { return model.ReplicationPrefix + id.String() + "-" }

// synchronousRecords returns the records of synchronous jobs among kvs. The newest is first.
func synchronousRecords(kvs []store.KV) (all []record) {
	for _, kv := range kvs {
		r := record{key: kv.Key, revision: kv.ModRevision}
		if json.Unmarshal(kv.Value, &r.Record) == nil && r.Synchronous.Status != "" {
			all = append(all, r)
		}
	}
	slices.SortFunc(all, func(a, b record) int { return int(b.revision - a.revision) })
	return all
}

func newest(all []record) record {
	if len(all) == 0 {
		return record{}
	}
	return all[0]
}

// cachedRecord returns a guest's record from the store cache, or the zero value.
func (s *Service) cachedRecord(id model.VMID) replica.Record {
	return newest(synchronousRecords(slices.Collect(s.Cache.Snapshot().All(recordPrefix(id))))).Record
}

// readRecord is like cachedRecord, but reads linearizably.
func (s *Service) readRecord(ctx context.Context, id model.VMID) (record, error) {
	kvs, _, err := s.Store.List(ctx, recordPrefix(id), store.Linearizable)
	return newest(synchronousRecords(kvs)), state.WriteError("read the replication state of guest "+id.String(), err)
}

// commit changes the record of a guest's job, if this node owns the guest, and returns when the store cache shows the
// change. It also deletes the records of the guest's former synchronous jobs; if job has no ID, it deletes all of them.
// change may be called repeatedly.
func (s *Service) commit(
	ctx context.Context, id model.VMID, job pveconf.Replication, change func(replica.Record) (replica.Record, error),
) (err error) {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	for range state.EditTries {
		var txn store.Txn
		if txn, err = s.prepareCommit(ctx, id, job, change); err != nil || len(txn.Then) == 0 {
			break
		}
		var revision int64
		if revision, err = s.Store.Txn(ctx, txn); err == nil {
			return s.awaitCache(ctx, revision)
		} else if !errors.Is(err, store.ErrConflict) {
			break
		}
	}
	if errors.Is(err, errDeposed) {
		return err
	}
	return state.WriteError("record the replication state of guest "+id.String(), err)
}

func (s *Service) awaitCache(ctx context.Context, revision int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.closed, cancel)()
	if err := s.Cache.Await(ctx, revision); s.closed.Err() == nil {
		return err
	}
	return nil
}

func (s *Service) prepareCommit(
	ctx context.Context, id model.VMID, job pveconf.Replication, change func(replica.Record) (replica.Record, error),
) (txn store.Txn, err error) {
	// The migration record (model.Intent) is read before the owner, so that the transaction fails if a migration
	// commits after the owner was read.
	intent, err := storecache.Read[model.Intent](ctx, s.Store, model.IntentPrefix+id.String())
	if err != nil {
		return txn, err
	}
	kvs, _, err := s.Store.List(ctx, recordPrefix(id), store.Linearizable)
	if err != nil {
		return txn, err
	}
	owner, err := state.ReadGuestFile(ctx, s.Store, s.Node, id)
	if err != nil {
		return txn, err
	} else if owner.ModRevision == 0 {
		return txn, errDeposed
	}
	txn.If = []store.Cond{
		{Key: owner.Key, Revision: owner.ModRevision},
		{Key: model.IntentPrefix + id.String(), Revision: intent.Revision},
	}
	// Without a job record, as after a forced removal, assume that any migration targets the replica's node.
	own, migrating := record{
		key: model.ReplicationPrefix + job.ID,
	}, intent.Revision != 0 && len(synchronousRecords(kvs)) == 0
	for _, r := range synchronousRecords(kvs) {
		if r.Target == s.Node {
			return txn, model.Errorf(model.ErrBusy, "its replica has not been promoted yet; retry")
		}
		migrating = migrating || intent.Revision != 0 && intent.Value.Target == r.Target
		if r.key == own.key {
			own = r
			continue
		}
		txn.If, txn.Then = append(txn.If, store.Cond{Key: r.key, Revision: r.revision}),
			append(txn.Then, store.Delete(r.key))
	}
	var next replica.Record
	if job.ID != "" && job.Target != s.Node {
		if next, err = change(own.Record); err != nil {
			return txn, err
		}
		if i := slices.IndexFunc(kvs, func(kv store.KV) bool { return kv.Key == own.key }); i >= 0 {
			own.revision = kvs[i].ModRevision // the key may hold the record of a scheduled job
		}
		txn.If = append(txn.If, store.Cond{Key: own.key, Revision: own.revision})
		txn.Then = append(txn.Then, store.Put(own.key, state.MustJSON(next)))
	}
	if migrating && !replica.Current(next, s.Node) {
		txn.Then = append(txn.Then, store.Delete(model.IntentPrefix+id.String()))
	}
	return txn, nil
}

// markStale commits that the guest's replica may fall behind. If also is not nil, it makes further changes to the new
// record.
func (s *Service) markStale(
	ctx context.Context, id model.VMID, also func(old replica.Record, next *replica.Record),
) error {
	job, _ := s.job(id)
	return s.commit(ctx, id, job, func(old replica.Record) (replica.Record, error) {
		next := replica.Stale(old, s.Node, job.Target, time.Now().Unix())
		if also != nil {
			also(old, &next)
		}
		return next, nil
	})
}
