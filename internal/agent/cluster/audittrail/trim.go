package audittrail

import (
	"context"
	"fmt"
	"net/url"
	"path"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
)

const (
	// MaxBytes bounds the trail in a store of the default size.
	MaxBytes = 4 << 20
	// batchKeys bounds a transaction, so that it does not delay the lease renewals that follow it.
	batchKeys = 100
)

// LimitFor returns the size of the trail in a store with this quota; 0 is the default quota.
func LimitFor(quotaMiB int64) int {
	if quotaMiB == 0 {
		return MaxBytes
	}
	return int(min(MaxBytes, quotaMiB<<20/32))
}

// Group returns the part of a key that names a user. A token counts as its user.
func Group(user string) string {
	user, _, _ = strings.Cut(user, "!")
	return url.PathEscape(user)
}

// Trim deletes keys below prefix until they and their values have at most limit bytes. The keys have the form
// GROUP/NAME, and names sort by time. It always deletes the oldest key of the largest group, so that a user who writes
// a lot cannot push out the records of others.
func Trim(ctx context.Context, st store.Store, cache *storecache.Cache, prefix string, limit int) error {
	for {
		txn := excess(cache.Snapshot(), prefix, limit)
		if txn.Then == nil {
			return nil
		}
		revision, err := st.Txn(ctx, txn)
		if err == nil {
			err = cache.Await(ctx, revision)
		}
		if err != nil {
			return fmt.Errorf("trim %s: %w", prefix, err)
		}
	}
}

func sizeOf(kv store.KV) int { return len(kv.Key) + len(kv.Value) }

// excess returns the next deletions of [Trim].
func excess(snap storecache.Snapshot, prefix string, limit int) (txn store.Txn) {
	total := 0
	for kv := range snap.All(prefix) {
		total += sizeOf(kv)
	}
	if total <= limit {
		return txn
	}
	sizes, keys := map[string]int{}, map[string][]store.KV{}
	for kv := range snap.All(prefix) {
		group := path.Dir(kv.Key)
		sizes[group], keys[group] = sizes[group]+sizeOf(kv), append(keys[group], kv)
	}
	for total > limit-limit/100 && len(txn.Then) < batchKeys { // some more, so that not every write needs a deletion
		largest := ""
		for group, size := range sizes {
			if size > sizes[largest] {
				largest = group
			}
		}
		oldest := keys[largest][0]
		keys[largest], sizes[largest], total = keys[largest][1:], sizes[largest]-sizeOf(oldest), total-sizeOf(oldest)
		txn.If = append(txn.If, store.Cond{Key: oldest.Key, Revision: oldest.ModRevision})
		txn.Then = append(txn.Then, store.Delete(oldest.Key))
	}
	return txn
}
