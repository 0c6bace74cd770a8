package remote

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// feedBackfill is how many past revisions a feed starts with, so that clients of another voter can continue here
// without a snapshot.
const feedBackfill = 2048

// feed watches a voting etcd member's store on behalf of all its clients, the nodes without a vote. It starts with the
// first client's request.
type feed struct {
	st store.Store

	mu      sync.Mutex
	history history
	// urgentRevision is that of the last change that clients should see at once. urgentChanged is closed when it rises.
	urgentRevision int64
	urgentChanged  chan struct{}
}

func newFeed(st store.Store) *feed {
	return &feed{st: st, history: newHistory(), urgentChanged: make(chan struct{})}
}

// isRoutine reports whether a key changes all the time, so that its changes are delivered in batches.
func isRoutine(key string) bool {
	return isSlot(key) || strings.HasPrefix(key, model.LivePrefix) || strings.HasPrefix(key, model.HALoadPrefix)
}

// revisionOf returns the revision of a store.
func revisionOf(ctx context.Context, st store.Store, r store.Read) (int64, error) {
	_, revision, err := st.List(ctx, model.AppliedPrefix+"/", r) // an empty listing, since no node has an empty name
	return revision, err
}

func (f *feed) run(ctx context.Context) {
	backfill := int64(feedBackfill)
	for ctx.Err() == nil {
		err := f.follow(ctx, backfill)
		if errors.Is(err, store.ErrClosed) {
			return
		}
		if backfill > 0 && errors.Is(err, store.ErrCompacted) {
			backfill /= 8
			continue
		}
		wait.Sleep(ctx, retryPause)
	}
}

func (f *feed) follow(ctx context.Context, backfill int64) error {
	now, err := revisionOf(ctx, f.st, store.Local)
	if err != nil {
		return err
	}
	since := max(now-backfill, 1)
	f.mu.Lock()
	f.history.reset(since)
	f.history.add(nil, since)
	f.mu.Unlock()
	for b := range f.st.Watch(ctx, "", since+1) {
		if b.Err != nil {
			return b.Err
		}
		f.add(b)
	}
	return store.ErrClosed
}

func (f *feed) add(b store.Batch) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.history.add(b.Events, b.Revision)
	if slices.ContainsFunc(b.Events, func(e store.Event) bool { return !isRoutine(e.Key) }) {
		f.urgentRevision = b.Revision
		close(f.urgentChanged)
		f.urgentChanged = make(chan struct{})
	}
}

// waitForRevision waits until the feed has revision, and reports whether that happened before ctx was done.
func (f *feed) waitForRevision(ctx context.Context, revision int64) bool {
	return await(ctx, revision, func() (int64, <-chan struct{}) {
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.history.revision, f.history.advanced
	})
}

// waitForUrgent waits for a change after revision that is not routine, for at most limit.
func (f *feed) waitForUrgent(ctx context.Context, revision int64, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	await(ctx, revision+1, func() (int64, <-chan struct{}) {
		f.mu.Lock()
		defer f.mu.Unlock()
		return f.urgentRevision, f.urgentChanged
	})
}

// covers reports whether a replica at revision can be updated without a snapshot.
func (f *feed) covers(revision int64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return revision > 0 && revision >= f.history.since
}

// addChanges adds the changes after revision to out, if the feed has them all.
func (f *feed) addChanges(revision int64, out *response) {
	f.mu.Lock()
	events, ok := f.history.after(revision)
	last := f.history.revision
	f.mu.Unlock()
	if !ok || revision == 0 {
		return
	}
	out.Revision = last
	for _, e := range events {
		out.Changes = append(out.Changes, changeOf(e))
	}
}

// snapshot adds all keys and the recent changes to out.
func (f *feed) snapshot(ctx context.Context, out *response) error {
	kvs, revision, err := f.st.List(ctx, "", store.Linearizable)
	if err != nil {
		return err
	}
	if !f.waitForRevision(ctx, revision) {
		return store.ErrNoQuorum
	}
	for _, kv := range kvs {
		if !isSlot(kv.Key) {
			out.Snapshot = append(out.Snapshot, changeOf(store.Event{KV: kv}))
		}
	}
	f.mu.Lock()
	events, since, last := f.history.events, f.history.since, f.history.revision
	f.mu.Unlock()
	if last < revision { // the feed has started over, and its history has a gap
		return store.ErrNoQuorum
	}
	out.Full, out.Revision, out.Since = true, revision, min(since, revision)
	for _, e := range events {
		if e.ModRevision <= revision {
			out.Changes = append(out.Changes, changeOf(e))
		}
	}
	return nil
}
