package state

import (
	"context"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
)

// catchUpTimeout bounds one wait for the store cache, because the cache stops before the lease renewal does when the
// agent exits.
const catchUpTimeout = 5 * time.Second

// AfterCatchUp is a store whose first Get succeeds only when the store cache is up to date. An agent can start with an
// outdated local copy of the configuration. It must not acquire its lease, the permission to run HA-managed guests,
// until the cache is current, because the HA worker would then stop guests based on that copy.
type AfterCatchUp struct {
	store.Store
	Cache *storecache.Cache

	caughtUp atomic.Bool
}

// Get implements store.Store.
func (s *AfterCatchUp) Get(ctx context.Context, key string, r store.Read) (store.KV, error) {
	if !s.caughtUp.Load() {
		bounded, cancel := context.WithTimeout(ctx, catchUpTimeout)
		defer cancel()
		if AwaitCached(bounded, s.Store, s.Cache, key) != nil {
			return store.KV{}, store.ErrNoQuorum
		}
		s.caughtUp.Store(true)
	}
	return s.Store.Get(ctx, key, r)
}
