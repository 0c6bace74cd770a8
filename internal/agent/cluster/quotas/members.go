package quotas

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/cluster/store"
)

// MembersStore returns the store through which user.cfg must be edited. Its transactions refuse to add guests to a pool
// whose limits they would exceed.
func (s *Service) MembersStore() store.Store { return membersStore{s.Store, s} }

type membersStore struct {
	store.Store
	quotas *Service
}

// Txn implements store.Store.
func (m membersStore) Txn(ctx context.Context, txn store.Txn) (int64, error) {
	if slices.ContainsFunc(txn.Then, func(op store.Op) bool { return op.Key == usersKey }) && m.quotas.inUse() {
		txn.If, txn.Then = slices.Clone(txn.If), slices.Clone(txn.Then)
		if err := m.quotas.admitMembers(ctx, &txn); err != nil {
			return 0, err
		}
	}
	return m.Store.Txn(ctx, txn)
}

func (s *Service) admitMembers(ctx context.Context, txn *store.Txn) error {
	snap, err := s.current(ctx)
	if err != nil {
		return err
	}
	users, _ := snap.Get(usersKey)
	if !slices.Contains(txn.If, store.Cond{Key: usersKey, Revision: users.ModRevision}) {
		return store.ErrConflict
	}
	written := func(key string) []byte {
		if i := slices.IndexFunc(txn.Then, func(op store.Op) bool { return op.Key == key }); i >= 0 {
			return txn.Then[i].Value
		}
		kv, _ := snap.Get(key)
		return kv.Value
	}
	old, next := s.configIn(snap), readConfig(written(usersKey), written(poolsKey))
	var changed []string
	was := old.PoolsByGuest()
	for id, pool := range next.PoolsByGuest() {
		if was[id] != pool { // include the old pool, in which an operation may be about to grow the guest
			changed = slices.Concat(changed, next.LimitedPools(pool), next.LimitedPools(was[id]))
		}
	}
	if len(changed) == 0 {
		return nil
	}
	slices.Sort(changed)
	before, after := newUsageView(snap, old), newUsageView(snap, next)
	for _, name := range slices.Compact(changed) {
		if err := next.Pools[name].Limits.Check(name, total(before.members(name)),
			total(after.members(name))); err != nil {
			return err
		}
		before.serialize(txn, []string{name})
	}
	return nil
}
