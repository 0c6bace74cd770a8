package storecache

import (
	"context"
	"fmt"
	"slices"
	"strings"
)

type subscriber struct {
	changed chan struct{}
	// relevant selects the keys that wake it. If it is nil, every revision does, including routine ones.
	relevant Filter
}

func (s *subscriber) wants(now Snapshot, keys []string) bool {
	return s.relevant == nil || slices.ContainsFunc(keys, func(key string) bool { return s.relevant(now, key) })
}

func hasPrefix(key string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(key, p) })
}

// Subscribe returns a channel that receives a value after a key with one of the prefixes has changed (any key, if there
// is no prefix), and a function that ends the subscription. Notifications are coalesced. Lease renewals, load
// measurements and task events wake no subscriber, and a reload of the store wakes all.
func (m *Cache) Subscribe(prefixes ...string) (changed <-chan struct{}, stop func()) {
	return m.SubscribeFunc(Prefixes(prefixes...))
}

// Filter selects the keys whose changes wake a subscriber. It receives the snapshot after the change. It runs in the
// cache's update loop, so it must do no more than look up a few keys.
type Filter func(s Snapshot, key string) bool

// Prefixes selects the keys with one of the prefixes, or all keys if there is none.
func Prefixes(prefixes ...string) Filter {
	return func(_ Snapshot, key string) bool { return len(prefixes) == 0 || hasPrefix(key, prefixes...) }
}

// SubscribeFunc is [Cache.Subscribe] for the keys that relevant selects.
func (m *Cache) SubscribeFunc(relevant Filter) (changed <-chan struct{}, stop func()) {
	s := &subscriber{changed: make(chan struct{}, 1), relevant: relevant}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.subs[s] = true
	return s.changed, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.subs, s)
	}
}

func (m *Cache) notify(wake func(*subscriber) bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for s := range m.subs {
		if !wake(s) {
			continue
		}
		select {
		case s.changed <- struct{}{}:
		default:
		}
	}
}

// Await blocks until the cache has reached revision, or ctx is done.
func (m *Cache) Await(ctx context.Context, revision int64) error {
	if m.Snapshot().Revision() >= revision {
		return nil
	}
	changed, stop := m.SubscribeFunc(nil)
	defer stop()
	for m.Snapshot().Revision() < revision {
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("wait for store revision %d: %w", revision, ctx.Err())
		}
	}
	return nil
}
