package model

import "strings"

// Store keys. Configuration files are stored under ConfigPrefix with their Proxmox VE paths. Other values are JSON of
// the named type.
const (
	ConfigPrefix    = "config/"
	ClusterKey      = "cluster"    // Cluster
	NodePrefix      = "node/"      // + name: Node
	LivePrefix      = "live/"      // + name: Live, the node's lease
	ProtectedPrefix = "protected/" // + vmid: Protected, which node may run an HA-managed guest
	IntentPrefix    = "intent/"    // + vmid: Intent, a migration in progress
	// + name: []TaskEvent, the node's recently started and finished tasks
	TaskPrefix     = "task/"
	JoinPrefix     = "join/"       // + secret id: one-time join secrets
	ManagerKey     = "ha/manager"  // Manager
	HAStatusPrefix = "ha/service/" // + sid: the service status
	// + vmid: the creating node's name and the Identity; reserves the ID against concurrent creation
	VMIDPrefix      = "vmid/"
	HACommandPrefix = "ha/command/" // + sid: a pending user command for the service
	HARequestPrefix = "ha/request/" // + name: the user's request for the node: maintenance, disarm
	HANodePrefix    = "ha/node/"    // + name: the node's report on its graceful shutdown
	// + name: the storages and guest networks that have failed on the node
	HAHealthPrefix  = "ha/health/"
	HALoadPrefix    = "ha/load/"    // + name: core/load.Record
	HAIdlePrefix    = "ha/idle/"    // + name: the node's stopped guests that are not HA-managed
	HABridgesPrefix = "ha/bridges/" // + name: the bridges that exist on a node, core/ha.NodeBridges
	// + name: core/ha.StartChecks, other nodes' HA guests that the node could not start
	HAStartablePrefix = "ha/startable/"
	HACheckKey        = "ha/check"    // a number; changing it makes all nodes refresh that record
	HAHistoryPrefix   = "ha/history/" // + name: when the node was unresponsive
	// + name: when the node was last removed from Ceph's blocklist, in Unix nanoseconds
	HAServedPrefix    = "ha/served/"
	HAModeKey         = "ha/mode"       // whether HA is disarmed
	HAFenceTestPrefix = "ha/rehearsal/" // + name: []core/fence.TestResult
	ReplicationPrefix = "replication/"  // + id: ReplicationState
	FailoverPrefix    = "failover/"     // + vmid + "/" + the lost node: Failover
	// + vmid + "/" + the lost node: the configuration lines that a guest was recovered without
	LeftBehindPrefix = "left/"
	// the plans of backup jobs and the nodes' progress; see agent/backup/backupjobs
	BackupJobPrefix  = "backup-job/"
	StorageUsePrefix = "storage-use/" // + name: the storages on which a node's tasks are creating volumes
	// + storage: written after a shared repository has changed; the writer's name
	BackupChangePrefix = "backup/change/"
	// + storage [+ "/" + name]: when it was last maintained, and the lock
	BackupMaintenancePrefix = "backup/maintenance/"
	AppliedPrefix           = "applied/" // internal to the store: committed transactions
)

// Cluster is the record written by `sauh cluster create`.
type Cluster struct {
	Name    string `json:"name"`
	UUID    string `json:"uuid"`
	Created int64  `json:"created"` // Unix seconds
	// HAProfile names the lease timings; see core/lease. It is fixed when the cluster is created.
	HAProfile string `json:"ha_profile,omitempty"`
}

// Manager names the node that runs the active HA manager. It only avoids duplicate work: each decision is a transaction
// that is safe on its own.
type Manager struct {
	Node string `json:"node"`
	Term uint64 `json:"term"`
}

// GuestConfigPath is the path of a VM's configuration. The node in it owns the guest.
func GuestConfigPath(node string, id VMID) string { return VM.ConfigPath(node, id) }

// GuestConfigKey is the store key of a VM's configuration. Code for any kind of guest uses [GuestKind.ConfigKey].
func GuestConfigKey(node string, id VMID) string { return VM.ConfigKey(node, id) }

// ParseGuestConfigKey is the inverse of [GuestKind.ConfigKey] for all kinds; ok is false for other keys.
func ParseGuestConfigKey(key string) (node string, id VMID, ok bool) {
	rest, found := strings.CutPrefix(key, ConfigPrefix+"nodes/")
	if !found {
		return "", 0, false
	}
	node, rest, found = strings.Cut(rest, "/"+string(KindOfKey(key))+"/")
	num, conf := strings.CutSuffix(rest, ".conf")
	if !found || !conf {
		return "", 0, false
	}
	id, err := ParseVMID(num)
	return node, id, err == nil
}

// FailoverKey is the store key of a guest's [Failover] from a lost node.
func FailoverKey(id VMID, lost string) string { return FailoverPrefix + id.String() + "/" + lost }

// LeftBehindKey is the store key of the configuration lines that were dropped when a guest was recovered from a lost
// node.
func LeftBehindKey(id VMID, lost string) string { return LeftBehindPrefix + id.String() + "/" + lost }

// ParseFailoverKey is the inverse of FailoverKey; ok is false for other keys.
func ParseFailoverKey(key string) (id VMID, lost string, ok bool) {
	num, lost, found := strings.Cut(strings.TrimPrefix(key, FailoverPrefix), "/")
	id, err := ParseVMID(num)
	return id, lost, found && err == nil && strings.HasPrefix(key, FailoverPrefix)
}
