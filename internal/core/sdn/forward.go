package sdn

import (
	"net/netip"
	"strconv"

	"sauh.dev/sauh/internal/core/model"
)

// Forwards without a chosen port get one from FirstForwardPort to LastForwardPort, below the kernel's ephemeral ports.
const (
	FirstForwardPort = 22000
	LastForwardPort  = 29999
)

// Forward passes connections to a port of every node on to a guest, wherever it runs. It ends with the guest.
type Forward struct {
	Protocol  string     `json:"protocol"` // tcp or udp
	Port      int        `json:"port"`
	VMID      model.VMID `json:"vmid"`
	GuestPort int        `json:"guest_port"`
	// Network selects the guest's NIC.
	Network string `json:"network"`
	// Source, if valid, limits the clients.
	Source netip.Prefix `json:"source,omitzero"`
}

// Key is the forward's key in the store.
func (f Forward) Key() string { return ForwardPrefix + f.Protocol + "/" + strconv.Itoa(f.Port) }
