package remote

import (
	"context"
	"sort"
	"strings"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// The bounds of the history from which watches can start. With 32 idle nodes, it covers four minutes.
const (
	HistoryEvents = 8192
	historyBytes  = 8 << 20
)

// history is the recent changes of the store, without those of the slot keys by which etcd.Writer deduplicates
// transactions. Its owner provides the locking.
type history struct {
	events   []store.Event // all changes after since, in order
	bytes    int
	since    int64
	revision int64
	advanced chan struct{} // closed and replaced when revision rises
}

func newHistory() history { return history{advanced: make(chan struct{})} }

func isSlot(key string) bool { return strings.HasPrefix(key, model.AppliedPrefix) }

// reset forgets everything up to since.
func (h *history) reset(since int64) {
	h.events, h.bytes, h.since, h.revision = nil, 0, since, since
}

// add appends the changes that lead to revision, and drops the oldest revisions beyond the bounds.
func (h *history) add(events []store.Event, revision int64) {
	for _, e := range events {
		if !isSlot(e.Key) {
			h.events, h.bytes = append(h.events, e), h.bytes+len(e.Value)
		}
	}
	for len(h.events) > HistoryEvents || h.bytes > historyBytes {
		h.since = h.events[0].ModRevision
		for len(h.events) > 0 && h.events[0].ModRevision == h.since {
			h.events, h.bytes = h.events[1:], h.bytes-len(h.events[0].Value)
		}
	}
	h.revision = revision
	close(h.advanced)
	h.advanced = make(chan struct{})
}

// after returns the changes after revision; ok is false if some of them were dropped. The caller must not modify them.
func (h *history) after(revision int64) (events []store.Event, ok bool) {
	i := sort.Search(len(h.events), func(i int) bool { return h.events[i].ModRevision > revision })
	return h.events[i:], revision >= h.since
}

// await returns once position reports revision or a later one. It reports whether that happened before ctx was done.
func await(ctx context.Context, revision int64, position func() (int64, <-chan struct{})) bool {
	for {
		now, advanced := position()
		if now >= revision {
			return true
		}
		select {
		case <-advanced:
		case <-ctx.Done():
			return false
		}
	}
}
