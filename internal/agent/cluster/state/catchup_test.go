package state_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/testutil"
)

func TestOnlyTheFirstReadOfTheLeaseWaitsForTheCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := mem.New().Open("n1")
		put := func(key string) {
			txn := store.Txn{If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, nil)}}
			testutil.Value(st.Txn(t.Context(), txn))(t)
		}
		put("live/n1")
		s := &state.AfterCatchUp{Store: st, Cache: storecache.New(st, slog.New(slog.DiscardHandler), nil)}
		if _, err := s.Get(t.Context(), "live/n1", store.Linearizable); !errors.Is(err, store.ErrNoQuorum) {
			t.Errorf("a read with an outdated cache: %v", err)
		}
		ctx, stop := context.WithCancel(t.Context())
		go s.Cache.Run(ctx)
		testutil.Value(s.Get(t.Context(), "live/n1", store.Linearizable))(t)
		stop()
		synctest.Wait()
		put("later")
		testutil.Value(s.Get(t.Context(), "live/n1", store.Linearizable))(t)
	})
}
