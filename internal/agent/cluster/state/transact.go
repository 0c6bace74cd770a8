package state

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
)

// Transact commits ops under exactly the comparisons that an HA action specifies.
func Transact(ctx context.Context, st store.Store, compares []ha.Compare, ops ...store.Op) (int64, error) {
	return st.Txn(ctx, Comparing(compares, ops...))
}

// Comparing returns the transaction of [Transact], for a caller that adds to it.
func Comparing(compares []ha.Compare, ops ...store.Op) store.Txn {
	t := store.Txn{Then: ops}
	for _, c := range compares {
		t.If = append(t.If, store.Cond{Key: c.Key, Revision: c.Revision})
	}
	return t
}

// ReadForMove reads a guest configuration that is about to move to another node's path. A missing file is reported as
// store.ErrConflict.
func ReadForMove(ctx context.Context, st store.Store, key string) ([]byte, error) {
	kv, err := st.Get(ctx, key, store.Linearizable)
	if errors.Is(err, store.ErrNotFound) {
		return nil, store.ErrConflict
	}
	return kv.Value, err
}
