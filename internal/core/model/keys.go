package model

import "strings"

// Keys of the store. Configuration files stand under ConfigPrefix with the path
// that Proxmox VE gives them; everything else is JSON of the type named.
const (
	ConfigPrefix            = "config/"
	ClusterKey              = "cluster"             // Cluster
	NodePrefix              = "node/"               // + name: Node
	LivePrefix              = "live/"               // + name: Live
	ProtectedPrefix         = "protected/"          // + vmid: Protected
	IntentPrefix            = "intent/"             // + vmid: Intent
	TaskPrefix              = "task/"               // + name: which tasks of a node have just begun and ended, []TaskNews
	JoinPrefix              = "join/"               // + secret id: one-time join secrets
	ManagerKey              = "ha/manager"          // Manager
	HAStatusPrefix          = "ha/service/"         // + sid: what the manager and the worker last decided
	VMIDPrefix              = "vmid/"               // + vmid: taken by the guest that has the number, so that no two nodes create it at once; the node's name and the Identity
	HACommandPrefix         = "ha/command/"         // + sid: a person's command for one service, until it is acted on
	HARequestPrefix         = "ha/request/"         // + name: what a person wants of a node: maintenance, disarm
	HANodePrefix            = "ha/node/"            // + name: what a node says of its own orderly end
	HAHealthPrefix          = "ha/health/"          // + name: what a node lost: storages, the guests' network
	HALoadPrefix            = "ha/load/"            // + name: what a node measured that it and its guests use, core/load.Record
	HAIdlePrefix            = "ha/idle/"            // + name: which of its guests outside HA do not run
	HABridgesPrefix         = "ha/bridges/"         // + name: the bridges that exist on a node, core/ha.NodeBridges
	HAStartablePrefix       = "ha/startable/"       // + name: the HA guests of other nodes that a node could not start, core/ha.Rehearsals
	HACheckKey              = "ha/check"            // a number whose change asks all nodes to renew that record
	HAHistoryPrefix         = "ha/history/"         // + name: when a node was silent
	HAServedPrefix          = "ha/served/"          // + name: when Ceph was last told to serve a node again that it had refused, in Unix nanoseconds
	HAModeKey               = "ha/mode"             // whether HA is disarmed
	HARehearsals            = "ha/rehearsal/"       // + name: how the ways to fence a node were tried last, []core/fence.Rehearsal
	ReplicationPrefix       = "replication/"        // + id: how a replication job went last, ReplicationState
	FailoverPrefix          = "failover/"           // + vmid + "/" + the lost node: Failover
	LeftPrefix              = "left/"               // + vmid + "/" + the lost node: the configuration lines that a guest was recovered without
	BackupJobPrefix         = "backup-job/"         // the plans of backup jobs and the nodes' progress; see agent/backup/backupjobs
	StorageUsePrefix        = "storage-use/"        // + name: the storages on which a node's tasks are creating volumes
	BackupChangePrefix      = "backup/change/"      // + storage: written after a shared repository has changed; the writer's name
	BackupMaintenancePrefix = "backup/maintenance/" // + storage [+ "/" + name]: when it was last maintained, and the lock
	AppliedPrefix           = "applied/"            // the store's own: which transactions were committed
)

// Cluster is the record made by cluster create.
type Cluster struct {
	Name    string `json:"name"`
	UUID    string `json:"uuid"`
	Created int64  `json:"created"` // Unix seconds
	// HAProfile names the times of the lease; see core/lease. It is chosen when the cluster is made and never changed.
	HAProfile string `json:"ha_profile,omitempty"`
}

// Manager names the node whose agent decides about HA. It is a hint for
// efficiency: each of its decisions is a transaction that stands by itself.
type Manager struct {
	Node string `json:"node"`
	Term uint64 `json:"term"`
}

// GuestConfigPath is the path of a VM's file; it says which node owns the guest.
func GuestConfigPath(node string, id VMID) string { return VM.ConfigPath(node, id) }

// GuestConfigKey is the store key of a VM's file. Code for any kind of guest uses [GuestKind.ConfigKey].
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

// FailoverKey is the key of the record that a guest was taken from a lost node by its copies.
func FailoverKey(id VMID, lost string) string { return FailoverPrefix + id.String() + "/" + lost }

// LeftKey is where the lines stand that a guest left on a lost node.
func LeftKey(id VMID, lost string) string { return LeftPrefix + id.String() + "/" + lost }

// ParseFailoverKey is the inverse of FailoverKey; ok is false for other keys.
func ParseFailoverKey(key string) (id VMID, lost string, ok bool) {
	num, lost, found := strings.Cut(strings.TrimPrefix(key, FailoverPrefix), "/")
	id, err := ParseVMID(num)
	return id, lost, found && err == nil && strings.HasPrefix(key, FailoverPrefix)
}
