// Package storecache keeps a copy of the whole store (the cluster's etcd) in a node's memory, updated by one watch.
//
// The cache works without quorum and may be stale. A decision based on it must compare the revisions that it used in a
// transaction.
//
// Invariants: a snapshot is the store at exactly one revision, and never changes. A change copies a few hundred
// pointers, not the whole store. A value is decoded once per revision. A record that cannot be decoded is an error, and
// never looks like a missing key.
//
// Start reading at [Cache.Snapshot], then [Decode] and [List]. To keep the cost of a change independent of the size of
// the store, subscribe only to the keys that you read, and follow large key ranges with [Snapshot.Changes].
package storecache

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// reloadDelay is the pause between a failed watch and the next full list.
const reloadDelay = 200 * time.Millisecond

// Cache follows a store. It is safe for concurrent use.
type Cache struct {
	st      store.Store
	log     *slog.Logger
	onBatch func([]store.Event)
	loaded  chan struct{} // closed after the first list

	// current is written only by Run and read without a lock, so readers never delay Run.
	current atomic.Pointer[Snapshot]

	mu   sync.RWMutex
	subs map[*subscriber]bool // guarded by mu
}

// New returns an empty cache of st, which Run fills. onBatch, if not nil, sees each batch of changes before any reader
// does, and must not block.
func New(st store.Store, log *slog.Logger, onBatch func([]store.Event)) *Cache {
	if onBatch == nil {
		onBatch = func([]store.Event) {}
	}
	m := &Cache{st: st, log: log, onBatch: onBatch, loaded: make(chan struct{}), subs: map[*subscriber]bool{}}
	m.current.Store(&Snapshot{log: log})
	return m
}

// Loaded returns a channel that is closed after the first full list.
func (m *Cache) Loaded() <-chan struct{} { return m.loaded }

// Run updates the cache until ctx is done. After a failed watch, it lists the store again and passes the differences,
// including deletions, to onBatch.
func (m *Cache) Run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := m.follow(ctx); err != nil && ctx.Err() == nil {
			m.log.Warn("store watch ended, reloading", "err", err)
			wait.Sleep(ctx, reloadDelay)
		}
	}
}

func (m *Cache) follow(ctx context.Context) error {
	kvs, rev, err := m.st.List(ctx, "", store.Local)
	if err != nil {
		return err
	}
	m.replace(kvs, rev)
	for b := range m.st.Watch(ctx, "", rev+1) {
		if b.Err != nil {
			return b.Err
		}
		m.apply(b)
	}
	return errors.New("watch closed")
}

// replace installs a full list, and passes the differences to onBatch.
func (m *Cache) replace(kvs []store.KV, rev int64) {
	old := m.Snapshot()
	next := Snapshot{log: m.log, rev: rev, changed: rev, all: tableOf(kvs)}
	var events []store.Event
	for _, kv := range kvs {
		if was, _ := old.Get(kv.Key); was.ModRevision != kv.ModRevision {
			events = append(events, store.Event{KV: kv})
		}
	}
	for e := range old.all.from("") {
		if _, ok := next.Get(e.kv.Key); !ok {
			events = append(events, store.Event{Key: e.kv.Key, ModRevision: rev, Deleted: true})
		}
	}
	m.onBatch(events)
	m.current.Store(&next)
	select {
	case <-m.loaded:
	default:
		close(m.loaded)
	}
	m.notify(func(*subscriber) bool { return true })
}

func (m *Cache) apply(b store.Batch) {
	m.onBatch(b.Events)
	next := m.Snapshot() // Run is the only writer
	var changedKeys []string
	for _, e := range b.Events {
		if !isRoutine(next, e) {
			changedKeys = append(changedKeys, e.Key)
		}
		if e.Deleted {
			next.all = next.all.without(e.Key)
		} else {
			next.all = next.all.with(&entry{kv: e.KV})
		}
	}
	if next.rev = b.Revision; len(changedKeys) > 0 {
		next.changed = b.Revision
	}
	m.current.Store(&next)
	m.notify(func(s *subscriber) bool { return s.wants(next, changedKeys) })
}

// isRoutine reports whether an event is one that no subscriber is woken for: the store's own bookkeeping, which
// accompanies every write, measurements, task events and logs, the audit trail, and the lease renewals that every node
// sends each second.
func isRoutine(was Snapshot, e store.Event) bool {
	return hasPrefix(e.Key, model.AppliedPrefix, model.HALoadPrefix, model.TaskPrefix, audit.Prefix,
		audit.TaskLogPrefix) || isRenewal(was, e)
}

// isRenewal reports whether an event changes only the sequence number of a liveness record. Only onBatch sees such
// events.
func isRenewal(was Snapshot, e store.Event) bool {
	if e.Deleted || !strings.HasPrefix(e.Key, model.LivePrefix) {
		return false
	}
	old, err := Get[model.Live](was, e.Key)
	var live model.Live
	if err != nil || old.Revision == 0 || json.Unmarshal(e.Value, &live) != nil {
		return false
	}
	live.Seq = old.Value.Seq
	return live == old.Value
}

// Snapshot returns the current snapshot without copying or locking.
func (m *Cache) Snapshot() Snapshot { return *m.current.Load() }
