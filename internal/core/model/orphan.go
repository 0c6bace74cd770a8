package model

import (
	"encoding/json"
	"fmt"
	"strings"
)

// OrphanPrefix + vmid holds an [Orphan].
const OrphanPrefix = "orphan/"

// Orphan is the configuration of a guest whose node was removed from the cluster. No node owns it, so nothing can start
// it until it is restored onto a node.
//
// Everything else that is stored under the guest's ID stays where it is: the reservation of the ID, the firewall file,
// pool membership, permissions, the HA resource and rules, and replication jobs.
type Orphan struct {
	VMID VMID      `json:"vmid"`
	Kind GuestKind `json:"kind"`
	Node string    `json:"node"` // the last owner
	At   int64     `json:"at"`   // when the guest was orphaned, in Unix seconds
	// Identity is zero for a guest that has none yet.
	Identity Identity `json:"identity,omitzero"`
	// Config is the configuration file, unchanged.
	Config []byte `json:"config"`
	// Stopped is set only with proof that the guest can no longer write on Node: the node is powered off or shut down
	// in order, or the guest was registered with the guard (the node's self-fencing daemon) and the lease has expired.
	// Without it, a restore that could create a second writer requires the operator's confirmation.
	Stopped bool `json:"stopped,omitempty"`
	// Epoch is the epoch (fencing counter) at which Node was fenced. A restore writes it into the fence marker, the
	// file on shared storage that tells Node to kill its old guests. 0 writes none.
	Epoch uint64 `json:"epoch,omitempty"`
}

// OrphanKey is the store key of an orphaned guest.
func OrphanKey(id VMID) string { return OrphanPrefix + id.String() }

// KeyChange sets a key of the store, or deletes it if Value is nil. A key to delete need not exist.
type KeyChange struct {
	Key   string
	Value []byte
}

// Changes returns the writes that take the guest from its node and keep it as an orphan. Apply them atomically.
func (o Orphan) Changes() []KeyChange {
	record, _ := json.Marshal(o) // it has no field that can fail to encode
	id := o.VMID.String()
	return []KeyChange{
		{Key: OrphanKey(o.VMID), Value: record},
		{Key: VMIDPrefix + id, Value: o.Kind.IdentifiedRecord(o.Node, o.Identity)},
		{Key: o.Kind.ConfigKey(o.Node, o.VMID)},
		{Key: ProtectedPrefix + id},
		{Key: IntentPrefix + id},
		{Key: HAStatusPrefix + o.Kind.SID(o.VMID)},
		{Key: HACommandPrefix + o.Kind.SID(o.VMID)},
	}
}

// NodeStateKeys returns the keys of the state that the cluster keeps about a node, other than its membership and
// liveness records. They are deleted with the node, so that a later node of the same name does not inherit them.
func NodeStateKeys(node string) []string {
	keys := []string{
		TaskPrefix, HARequestPrefix, HANodePrefix, HAHealthPrefix, HALoadPrefix, HAIdlePrefix, HAHistoryPrefix,
		HAServedPrefix, HAFenceTestPrefix, HABridgesPrefix, HAStartablePrefix,
	}
	for i := range keys {
		keys[i] += node
	}
	return keys
}

// ParseOrphanKey is the inverse of OrphanKey; ok is false for other keys.
func ParseOrphanKey(key string) (id VMID, ok bool) {
	number, found := strings.CutPrefix(key, OrphanPrefix)
	id, err := ParseVMID(number)
	return id, found && err == nil
}

// OrphanedError is the [ErrNotFound] for the ID of an orphaned guest.
type OrphanedError VMID

func (e OrphanedError) Error() string {
	return fmt.Sprintf("guest %[1]d is orphaned because its node was removed; restore it with "+
		"`sauh vm orphan restore %[1]d --to NODE`, or free its ID with `sauh vm orphan discard %[1]d`", int(e))
}

// Is makes errors.Is(err, ErrNotFound) true.
func (OrphanedError) Is(target error) bool { return target == ErrNotFound }
