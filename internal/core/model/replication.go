package model

// ReplicationState is how a replication job went last. Whoever decides whether a copy is good enough needs it when the guest's node is gone.
type ReplicationState struct {
	Source string `json:"source"` // the node that had the guest then
	Target string `json:"target"` // the node that has the copies; another one than the job's once that was changed
	// Try is when the last cycle began, Sync the moment whose content the target has. Unix seconds, 0 for never.
	Try  int64 `json:"try"`
	Sync int64 `json:"sync,omitempty"`
	// Seconds and Bytes are what the last cycle that succeeded took, on the wire.
	Seconds float64 `json:"seconds,omitempty"`
	Bytes   int64   `json:"bytes,omitempty"`
	// BootID and Clock are the moment of Sync by the source's own boot clock, in microseconds as Live.Seq: so others know how long the source
	// lived after it, whatever their clocks say.
	BootID string `json:"boot_id,omitempty"`
	Clock  uint64 `json:"clock,omitempty"`
	// Volumes are those that the target has as they were at Sync.
	Volumes []string `json:"volumes,omitempty"`
	// Keys are what the guest's file called each of Volumes then: a volume's name is another disk's once the guest has moved.
	Keys []string `json:"keys,omitempty"`
	// Migrating is set from the last sync of a migration to Target until the job has reversed or the migration has
	// failed.
	Migrating bool `json:"migrating,omitempty"`
	// Failures is how many cycles have failed one after the other, Error why the last one did.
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
	// Partial says that a resync has begun since then, so the replica mixes old and new blocks.
	Partial bool `json:"partial,omitempty"`
	// Paused says that replication has paused the guest, and will resume it.
	Paused bool `json:"paused,omitempty"`
	// Copies has the ID of each volume's replica. A replica that is recreated gets another one.
	Copies map[string]string `json:"copies,omitempty"`
	// Former allows the target to turn these volumes, which were the guest's own there, into replicas. Snapshots are
	// the times of the guest's snapshots when it left, by name.
	Former    bool             `json:"former,omitempty"`
	Snapshots map[string]int64 `json:"snapshots,omitempty"`
}

// Failover says that a guest went on from the copies of its disks on another node, because its own was lost. There is one for each node that a
// guest was lost with; see agent/protocol/snapsync/DESIGN.md.
type Failover struct {
	To      string   `json:"to"`      // the node that had the copies, and has the guest since
	At      int64    `json:"at"`      // when that was decided, Unix seconds
	Job     string   `json:"job"`     // whose copies they are
	Volumes []string `json:"volumes"` // the disks
	// Sync is the moment of the copies, Unix seconds, and Lost for how many seconds at most the guest wrote after it until its node fell silent.
	Sync int64   `json:"sync"`
	Lost float64 `json:"lost"`
	// Synchronous says that the job is. Nothing is lost then unless Lost says so, and nothing is set aside.
	Synchronous bool `json:"synchronous,omitempty"`
	// Left are the lines of the guest's file, by key, that it went on without: they hold on the lost node alone.
	Left map[string]string `json:"left,omitempty"`
	// Snapshot is what the guest went on from. It is written before the first start from the copies: until then the lost node's disks are the newest.
	Snapshot string `json:"snapshot,omitempty"`
	// Settled: the lost node is back and has set its disks aside. They are Kept.
	Settled bool       `json:"settled,omitempty"`
	Kept    []KeptDisk `json:"kept,omitempty"`
}

// KeptDisk is a disk as a lost node had it, with all that was written after the copy from which its guest went on.
type KeptDisk struct {
	Volume string `json:"volume"`
	Of     string `json:"of"`    // the name that it had
	Bytes  int64  `json:"bytes"` // what had changed since the copy, as ZFS sends it; -1 if nobody could tell
}
