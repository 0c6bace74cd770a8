package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// GuestAddresses are the network addresses of one guest.
type GuestAddresses struct {
	VMID model.VMID `json:"vmid"`
	MACs []string   `json:"macs"`
	// IPs come from the cloud-init options and from the neighbor table of the guest's node.
	IPs []string `json:"ips"`
	// Conflicts are the configured IP and MAC addresses that another running guest has on the same network.
	Conflicts []string `json:"conflicts,omitempty"`
	// Reported come from the guest agent. The server adds them to IPs for users who may query that agent.
	Reported []string `json:"-"`
}

// AddressBook lists the MAC and IP addresses of all guests of the cluster.
type AddressBook interface {
	// GuestAddresses returns a row for each guest, by ID. Callers must not modify the lists in the rows.
	GuestAddresses(ctx context.Context) []GuestAddresses
}

// GuestFeature reports whether a guest's disks support an operation.
type GuestFeature struct {
	// Reason is why they do not; "" if they do.
	Reason string
	// Nodes can reach all of the disks.
	Nodes []string
}

// GuestFeatures checks what the disks of this node's guests support. Locks and other transient states are ignored.
type GuestFeatures interface {
	// Feature checks "snapshot", "clone" (a linked clone) or "copy" (a full clone), for a snapshot if that is not "".
	Feature(ctx context.Context, id model.VMID, feature, snapshot string) (GuestFeature, error)
}

// TaskFunc is the work of a task. logf is safe for concurrent use.
type TaskFunc func(ctx context.Context, logf func(format string, args ...any)) error

// TaskRunner starts tasks that belong to no single guest.
type TaskRunner interface {
	// RunTask runs f as a task of the user of ctx, and returns the task's ID.
	RunTask(ctx context.Context, typ string, f TaskFunc) (upid string, err error)
}
