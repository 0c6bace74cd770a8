package storecache

import "sauh.dev/sauh/internal/cluster/store"

// SnapshotOf returns a snapshot of keys that do not come from a running store, such as a backup. kvs are in key order.
func SnapshotOf(kvs []store.KV, revision int64) Snapshot {
	return Snapshot{rev: revision, changed: revision, all: tableOf(kvs)}
}
