package api

import "context"

// AddressChange asks for new addresses of a node. An empty one is not changed, except that a node with a single
// network uses Mgmt for both.
type AddressChange struct {
	Mgmt, Cluster string
	// KeepOld promises that the old addresses stay assigned, so that a Ceph monitor can keep using one.
	KeepOld bool
}

// AddressResult has the addresses of a node after a change.
type AddressResult struct {
	Mgmt    string `json:"mgmt"`
	Cluster string `json:"cluster"`
	// LocalOnly is set if only the responding node knows the addresses, because it has no quorum.
	LocalOnly bool `json:"local_only,omitempty"`
}

// NodeAddresses changes the addresses of cluster members.
type NodeAddresses interface {
	// ChangeAddresses switches this node to addresses that are already assigned to its interfaces. After it has
	// returned, the agent (the per-node daemon) restarts and updates the node's record.
	ChangeAddresses(ctx context.Context, r AddressChange) (AddressResult, error)
	// RecordMove stores the new addresses of an unreachable node: on this node, and in the cluster if it has quorum.
	RecordMove(ctx context.Context, node string, r AddressChange) (AddressResult, error)
}

// States of a node's copy of the configuration store (the cluster's etcd).
const (
	StoreOK              = "ok"
	StoreResynchronizing = "resynchronizing" // it was damaged, and has not been replaced yet
	StoreNoSpace         = "no-space"        // its etcd member is stopped until the disk has space
	StoreFull            = "full"            // the quota is reached, and writes are refused
)

// StoreStatus describes a node's copy of the configuration store.
type StoreStatus struct {
	State string `json:"state"`
	// Problem explains a state other than StoreOK.
	Problem string `json:"problem,omitempty"`
	// The sizes of the database are 0 on a node that runs no etcd member.
	SizeBytes  int64 `json:"size"`
	InUseBytes int64 `json:"in_use"`
	QuotaBytes int64 `json:"quota"`
}
