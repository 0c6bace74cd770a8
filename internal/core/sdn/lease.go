package sdn

import (
	"net/netip"

	"sauh.dev/sauh/internal/core/model"
)

// Lease assigns an address to a guest's NIC, to a node, or by hand to a MAC address. It does not expire.
type Lease struct {
	Network string     `json:"network"`
	Address netip.Addr `json:"address"`
	MAC     string     `json:"mac,omitempty"` // in upper case
	VMID    model.VMID `json:"vmid,omitempty"`
	// Node is set for the address from which that node reaches guests on other nodes.
	Node string `json:"node,omitempty"`
	// Manual leases stay until they are deleted. The others end with their NIC or node.
	Manual bool `json:"manual,omitempty"`
}

// Key is the lease's key in the store.
func (l Lease) Key() string { return LeasePrefix + l.Network + "/" + l.Address.String() }
