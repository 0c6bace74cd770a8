package state

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
)

// Transact writes what an action says, comparing what it says and nothing else.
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

// ReadForMove reads the guest's file that is to stand under another path; one that is not there any more is a conflict.
func ReadForMove(ctx context.Context, st store.Store, key string) ([]byte, error) {
	kv, err := st.Get(ctx, key, store.Linearizable)
	if errors.Is(err, store.ErrNotFound) {
		return nil, store.ErrConflict
	}
	return kv.Value, err
}
