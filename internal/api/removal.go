package api

import (
	"context"
	"crypto/x509"

	"sauh.dev/sauh/internal/core/model"
)

// Removal removes lost nodes that still own guests, and manages the orphaned guests that this leaves.
type Removal interface {
	// PlanRemoval reports what the removal of a node would affect. It changes nothing.
	PlanRemoval(ctx context.Context, node string) (NodeRemoval, error)
	// ForceRemove starts a task that orphans an offline node's guests and removes the node. It can be repeated after an
	// interruption.
	ForceRemove(ctx context.Context, node string) (upid string, err error)
	// Orphans lists the orphaned guests by ID.
	Orphans(ctx context.Context) ([]OrphanedGuest, error)
	// RestoreOrphan starts a task that makes the responding node the owner of an orphaned guest.
	RestoreOrphan(ctx context.Context, id model.VMID, r RestoreOrphanRequest) (upid string, err error)
	// DiscardOrphan deletes an orphaned guest's configuration and settings. It deletes no volume.
	DiscardOrphan(ctx context.Context, id model.VMID) error
}

// NodeRemoval is what the removal of a node affects.
type NodeRemoval struct {
	Node   string          `json:"node"`
	Guests []OrphanedGuest `json:"guests"`
	// References are the settings that name the node. They are kept, and apply to a new node of the same name.
	References []NodeReference `json:"references"`
}

// NodeReference is a setting that names a node, and the command that changes it.
type NodeReference struct {
	What    string `json:"what"`
	Command string `json:"command"`
}

// OrphanedGuest is a guest whose node was removed, or is about to be.
type OrphanedGuest struct {
	VMID model.VMID `json:"vmid"`
	Name string     `json:"name,omitempty"`
	Node string     `json:"node"`         // its last owner
	At   int64      `json:"at,omitempty"` // when it was orphaned, in Unix seconds
	// Stopped is set if the guest is known not to be running on Node.
	Stopped bool `json:"stopped"`
	// LocalDisks and SharedDisks are its volumes that only Node had, and those that other nodes can reach.
	LocalDisks  []string `json:"local_disks"`
	SharedDisks []string `json:"shared_disks"`
	// Replicas are the nodes that have replicas of its local disks.
	Replicas []string `json:"replicas"`
}

// RestoreOrphanRequest holds the operator's confirmations for a restore.
type RestoreOrphanRequest struct {
	// AcceptLoss allows a restore without the disks that the node does not have, and from replicas.
	AcceptLoss bool
	// NodeIsOff confirms that the guest no longer runs on the removed machine.
	NodeIsOff bool
}

// NodeCertificates renews the responding node's certificate from the cluster's CA.
type NodeCertificates interface {
	// RenewCertificate returns the new certificate, which is already in use.
	RenewCertificate(ctx context.Context) (*x509.Certificate, error)
}
