package model

// ReplicationState is the result of a replication job's last run. It is in the store so that a replica can be assessed
// after the guest's node has failed.
type ReplicationState struct {
	Source string `json:"source"` // the guest's node at that time
	Target string `json:"target"` // the node with the replicas; differs from the job's target after that was changed
	// Try is when the last cycle began, and Sync the target's sync point. Both are Unix seconds, 0 for never.
	Try  int64 `json:"try"`
	Sync int64 `json:"sync,omitempty"`
	// Seconds and Bytes are the duration and network traffic of the last successful cycle.
	Seconds float64 `json:"seconds,omitempty"`
	Bytes   int64   `json:"bytes,omitempty"`
	// BootID and Clock give the time of Sync on the source's boot clock, in microseconds like Live.Seq. From them,
	// other nodes can tell how long the source ran after the sync without comparing clocks.
	BootID string `json:"boot_id,omitempty"`
	Clock  uint64 `json:"clock,omitempty"`
	// Volumes are the volumes that the target has as of Sync.
	Volumes []string `json:"volumes,omitempty"`
	// Keys are the configuration keys of Volumes at that time. After a migration, a volume name can refer to a
	// different disk.
	Keys []string `json:"keys,omitempty"`
	// Migrating is set from the last sync of a migration to Target until the job has reversed or the migration has
	// failed.
	Migrating bool `json:"migrating,omitempty"`
	// Failures counts consecutive failed cycles, and Error is the last failure.
	Failures int    `json:"failures,omitempty"`
	Error    string `json:"error,omitempty"`
	// Synchronous is zero for a scheduled job. A synchronous job stores no Sync.
	Synchronous SyncState `json:"synchronous,omitzero"`
}

// The statuses of a synchronous replica.
const (
	SyncStale   = "stale"   // it may lack acknowledged writes
	SyncSyncing = "syncing" // it receives new writes, and what it has missed
	SyncInSync  = "in-sync" // it has every acknowledged write
)

// SyncState is the state of a synchronous replica; see core/replica.
type SyncState struct {
	Status string `json:"status"`
	// Since is when the replica was last known to be in sync, in Unix seconds. It is 0 if it was never complete.
	Since int64 `json:"since,omitempty"`
	// Clean says that the guest is stopped and both copies are identical.
	Clean bool `json:"clean,omitempty"`
	// Partial says that a resync has begun after Since, so the replica mixes old and new blocks.
	Partial bool `json:"partial,omitempty"`
	// Paused says that replication has paused the guest, and will resume it.
	Paused bool `json:"paused,omitempty"`
	// Replicas holds the ID of each volume's replica. A recreated replica gets a new ID.
	Replicas map[string]string `json:"copies,omitempty"`
	// Former means that the target was the primary before, and may reuse the guest's old volumes there as replicas.
	// Snapshots maps the names of the guest's snapshots to their times, as of when it left that node.
	Former    bool             `json:"former,omitempty"`
	Snapshots map[string]int64 `json:"snapshots,omitempty"`
}

// Failover records that a guest was started from its replicas after its node failed. There is one per guest and failed
// node; see agent/protocol/snapsync/DESIGN.md.
type Failover struct {
	To      string   `json:"to"`      // the node with the replicas, which now owns the guest
	At      int64    `json:"at"`      // time of the decision, in Unix seconds
	Job     string   `json:"job"`     // the replication job
	Volumes []string `json:"volumes"` // the replicated disks
	// Sync is the replicas' sync point in Unix seconds. Lost is the maximum number of seconds for which the guest kept
	// writing after it.
	Sync int64   `json:"sync"`
	Lost float64 `json:"lost"`
	// Synchronous marks a synchronous job. No writes are lost unless Lost says so, and no disks are set aside.
	Synchronous bool `json:"synchronous,omitempty"`
	// Left holds the configuration lines, by key, that were left out because they apply only on the failed node.
	Left map[string]string `json:"left,omitempty"`
	// Snapshot is the snapshot that the guest started from. It is written before the first start from the replicas;
	// until then, the failed node's disks are the newest.
	Snapshot string `json:"snapshot,omitempty"`
	// Settled means that the failed node has returned and set its outdated disks aside under new names. Kept lists
	// them.
	Settled bool       `json:"settled,omitempty"`
	Kept    []KeptDisk `json:"kept,omitempty"`
}

// KeptDisk is a failed node's disk, including the writes made after the snapshot that its guest failed over to.
type KeptDisk struct {
	Volume string `json:"volume"`
	Of     string `json:"of"`    // its original name
	Bytes  int64  `json:"bytes"` // size of the changes since that snapshot as a ZFS stream; -1 if unknown
}
