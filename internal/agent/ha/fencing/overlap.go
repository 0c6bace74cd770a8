package fencing

import (
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
)

// blocklisting is the liveness record (the store key that a node rewrites to renew its lease) of a blocklisted node,
// and when this agent first saw it.
type blocklisting struct {
	live model.Live
	seen time.Duration
}

// mayOverlap returns a predicate for the guests that may legitimately have two processes: they were recovered after
// their node was put on Ceph's blocklist, and the old process runs until that node's lease expires. Heartbeats omit
// them until then, so that only a longer overlap raises an alarm. A liveness record's Covers field is set if the
// fencing applies only to some of the node's guests, as a blocklist entry does.
func (b *Heartbeats) mayOverlap(snap storecache.Snapshot, now time.Duration) func(model.VMID) bool {
	// a record that cannot be decoded exempts no guest
	records, _ := storecache.List[model.Live](snap, model.LivePrefix)
	current := map[string]blocklisting{}
	b.mu.Lock()
	defer b.mu.Unlock()
	for node, r := range records {
		if node == b.Node || !r.Value.Fenced || r.Value.Covers == "" {
			continue
		}
		current[node] = blocklisting{r.Value, now}
		// The epoch rises each time the node is fenced, so an equal one means the same fencing.
		if known, ok := b.blocklisted[node]; ok && known.live.Epoch == r.Value.Epoch {
			current[node] = blocklisting{r.Value, known.seen}
		}
	}
	b.blocklisted = current
	return func(id model.VMID) bool {
		for _, c := range current {
			if now-c.seen < b.TakeoverDelay && c.live.Blocklists(id) {
				return true
			}
		}
		return false
	}
}
