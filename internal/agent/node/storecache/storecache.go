// Package storecache is a node's copy of the whole store in memory, kept by one watch.
//
// It answers without a quorum and may be stale. It decides nothing, and it is no cache that may be
// trusted: whoever decides from it compares the revisions that it gives in a transaction.
//
// Invariants: a snapshot is the store at exactly one revision and never changes; a change costs a few hundred
// pointers, not a copy of everything; a value is decoded once a revision, however often it is asked for; a record that
// cannot be decoded is an error, never an absence.
//
// Start reading with [Mirror.Snapshot], then [Decode] and [List]. To keep the cost of a change independent of the size
// of the store, subscribe only to the keys that you read, and follow large key ranges with [Snapshot.Changes].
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
	"sauh.dev/sauh/internal/core/model"
)

// again is how long a watch that broke off rests before the store is listed anew.
const again = 200 * time.Millisecond

// Mirror follows a store. It is safe for concurrent use.
type Mirror struct {
	st      store.Store
	log     *slog.Logger
	onBatch func([]store.Event)
	loaded  chan struct{} // closed after the first list

	// now is changed by Run alone and read without a lock, so that no reader, however many there are, keeps it waiting.
	now atomic.Pointer[Snapshot]

	mu   sync.RWMutex
	subs map[*subscriber]bool // guarded by mu
}

// New makes the copy of st; Run fills it. onBatch, if not nil, sees each batch of changes before any reader does; it must not block.
func New(st store.Store, log *slog.Logger, onBatch func([]store.Event)) *Mirror {
	if onBatch == nil {
		onBatch = func([]store.Event) {}
	}
	m := &Mirror{st: st, log: log, onBatch: onBatch, loaded: make(chan struct{}), subs: map[*subscriber]bool{}}
	m.now.Store(&Snapshot{log: log})
	return m
}

// Loaded is closed once the store was read for the first time.
func (m *Mirror) Loaded() <-chan struct{} { return m.loaded }

// Run keeps the copy until ctx is done. After a watch that broke off it lists anew and tells onBatch what differs, deletions included.
func (m *Mirror) Run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := m.follow(ctx); err != nil && ctx.Err() == nil {
			m.log.Warn("store watch ended, reloading", "err", err)
			select {
			case <-ctx.Done():
			case <-time.After(again):
			}
		}
	}
}

func (m *Mirror) follow(ctx context.Context) error {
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

// replace takes a fresh list, and tells onBatch what differs.
func (m *Mirror) replace(kvs []store.KV, rev int64) {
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
			events = append(events, store.Event{KV: store.KV{Key: e.kv.Key, ModRevision: rev}, Deleted: true})
		}
	}
	m.onBatch(events)
	m.now.Store(&next)
	select {
	case <-m.loaded:
	default:
		close(m.loaded)
	}
	m.notify(func(*subscriber) bool { return true })
}

func (m *Mirror) apply(b store.Batch) {
	m.onBatch(b.Events)
	next := m.Snapshot() // nobody else writes it
	var announced []string
	for _, e := range b.Events {
		if !isRoutine(next, e) {
			announced = append(announced, e.Key)
		}
		if e.Deleted {
			next.all = next.all.without(e.Key)
		} else {
			next.all = next.all.with(&entry{kv: e.KV})
		}
	}
	if next.rev = b.Revision; len(announced) > 0 {
		next.changed = b.Revision
	}
	m.now.Store(&next)
	m.notify(func(s *subscriber) bool { return s.wants(next, announced) })
}

// isRoutine reports whether an event is one that no subscriber is woken for: the store's own bookkeeping, which
// accompanies every write, measurements, task events, and the lease renewals that every node sends each second.
func isRoutine(was Snapshot, e store.Event) bool {
	return hasPrefix(e.Key, model.AppliedPrefix, model.HALoadPrefix, model.TaskPrefix) || isRenewal(was, e)
}

// isRenewal: the event changes nothing in a liveness record but its number. Whoever counts renewals sees them in onBatch.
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

// Snapshot is the copy as it is now. It costs nothing.
func (m *Mirror) Snapshot() Snapshot { return *m.now.Load() }
