package remote

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/cluster/store"
)

// replica is the in-memory copy of the store (the cluster's etcd) that a node without a vote keeps.
type replica struct {
	mu      sync.Mutex
	data    map[string]store.KV
	keys    []string // of data, sorted
	history history  // its revision is the replica's, 0 while the replica is empty
	// fromVoter is set once the replica has been loaded from a voter. One that was read from disk could predate a
	// restore of the store, so a snapshot replaces it.
	fromVoter bool
	// reloads counts the snapshots that replaced a replica from disk. Each one ends the open watches.
	reloads int
	// lastEditRevision is the revision of the last change that is not routine; see isRoutine.
	lastEditRevision int64
}

func newReplica() *replica { return &replica{history: newHistory()} }

// position returns the replica's revision, and a channel that is closed when it changes.
func (r *replica) position() (int64, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.history.revision, r.history.advanced
}

// syncedPosition is like position, except that a replica from disk counts as empty.
func (r *replica) syncedPosition() (int64, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.fromVoter {
		return 0, r.history.advanced
	}
	return r.history.revision, r.history.advanced
}

// seed fills an empty replica with keys from disk.
func (r *replica) seed(kvs []store.KV, revision int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.history.revision == 0 {
		r.replace(kvs)
		r.history.reset(revision)
		r.history.add(nil, revision)
	}
}

func (r *replica) replace(kvs []store.KV) {
	r.data = make(map[string]store.KV, len(kvs))
	for _, kv := range kvs {
		if !isSlot(kv.Key) {
			r.data[kv.Key] = kv
		}
	}
	r.keys = slices.Sorted(maps.Keys(r.data))
}

// update applies a response. Responses may overlap and arrive in any order.
func (r *replica) update(resp *response) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.fromVoter && resp.Revision <= r.history.revision || !r.fromVoter && !resp.Full {
		return
	}
	if resp.Full {
		kvs := make([]store.KV, len(resp.Snapshot))
		for i, c := range resp.Snapshot {
			kvs[i] = c.event().KV
		}
		if !r.fromVoter && r.history.revision != 0 {
			r.reloads++
		}
		r.replace(kvs)
		r.history.reset(resp.Since)
		r.fromVoter, r.lastEditRevision = true, resp.Revision
	}
	var events []store.Event
	for _, c := range resp.Changes {
		if c.Mod > r.history.revision {
			events = append(events, c.event())
		}
	}
	if !resp.Full {
		for _, e := range events {
			r.apply(e)
		}
	}
	r.history.add(events, resp.Revision)
}

func (r *replica) apply(e store.Event) {
	if !isRoutine(e.Key) {
		r.lastEditRevision = e.ModRevision
	}
	i, exists := slices.BinarySearch(r.keys, e.Key)
	switch {
	case !e.Deleted:
		if r.data[e.Key] = e.KV; !exists {
			r.keys = slices.Insert(r.keys, i, e.Key)
		}
	case exists:
		delete(r.data, e.Key)
		r.keys = slices.Delete(r.keys, i, i+1)
	}
}

func (r *replica) lastEdit() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lastEditRevision
}

func (r *replica) get(key string) (store.KV, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	kv, ok := r.data[key]
	kv.Value = bytes.Clone(kv.Value)
	return kv, ok
}

func (r *replica) list(prefix string) ([]store.KV, int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var kvs []store.KV
	for i, _ := slices.BinarySearch(r.keys, prefix); i < len(r.keys) && strings.HasPrefix(r.keys[i], prefix); i++ {
		kv := r.data[r.keys[i]]
		kv.Value = bytes.Clone(kv.Value)
		kvs = append(kvs, kv)
	}
	return kvs, r.history.revision
}

// watch passes the changes under prefix to deliver until that fails or ctx is done. A watch of all keys also gets empty
// batches, because the deduplication keys (etcd.Attempt.Slot) that a transaction writes are not replicated but do raise
// the revision.
func (r *replica) watch(ctx context.Context, prefix string, from int64, deliver func(store.Batch) error) error {
	r.mu.Lock()
	loads := r.reloads
	r.mu.Unlock()
	for {
		r.mu.Lock()
		events, ok := r.history.after(from - 1)
		b, advanced := store.Batch{Revision: r.history.revision}, r.history.advanced
		ok = ok && loads == r.reloads
		r.mu.Unlock()
		if !ok {
			return store.ErrCompacted
		}
		for _, e := range events {
			if strings.HasPrefix(e.Key, prefix) {
				e.Value = bytes.Clone(e.Value)
				b.Events = append(b.Events, e)
			}
		}
		due := prefix == "" && b.Revision >= from
		from = max(from, b.Revision+1)
		if n := len(b.Events); n > 0 && prefix != "" {
			due, b.Revision = true, b.Events[n-1].ModRevision
		}
		if due {
			if err := deliver(b); err != nil {
				return err
			}
		}
		select {
		case <-advanced:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
