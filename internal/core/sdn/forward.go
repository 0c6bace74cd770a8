package sdn

import (
	"net/netip"
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/core/model"
)

// Forwards without a chosen port get one from FirstForwardPort to LastForwardPort, below the kernel's ephemeral ports.
const (
	FirstForwardPort = 22000
	LastForwardPort  = 29999
)

// Forward is a port forward: it passes connections to a port of any node on to a guest, wherever that runs. It is
// deleted with the guest's NIC.
type Forward struct {
	Protocol  string     `json:"protocol"` // tcp or udp
	Port      int        `json:"port"`
	VMID      model.VMID `json:"vmid"`
	GuestPort int        `json:"guest_port"`
	// Network selects the guest's NIC.
	Network string `json:"network"`
	// NIC is the key of that NIC, which the forward follows to another network. The guest's node fills it in.
	NIC string `json:"nic,omitempty"`
	// Source, if valid, limits the clients.
	Source netip.Prefix `json:"source,omitzero"`
}

// Key is the forward's key in the store (the cluster's etcd).
func (f Forward) Key() string { return ForwardPrefix + f.Protocol + "/" + strconv.Itoa(f.Port) }

// Follow returns the forward updated with the current network of its NIC, looked up in nics. ok is false if that NIC
// was removed, or is in no routed network.
func (f Forward) Follow(nics []NIC) (_ Forward, ok bool) {
	for _, matches := range []func(NIC) bool{
		func(nic NIC) bool { return nic.Key == f.NIC && nic.Network == f.Network },
		func(nic NIC) bool { return nic.Key == f.NIC },
		func(nic NIC) bool { return nic.Network == f.Network },
	} {
		if i := slices.IndexFunc(nics, matches); i >= 0 {
			f.NIC, f.Network = nics[i].Key, nics[i].Network
			return f, true
		}
	}
	return f, false
}

// Check refuses a forward that is malformed or would take a port from the nodes. Port may be 0.
func (f Forward) Check(a Applied) error {
	switch {
	case f.Protocol != "tcp" && f.Protocol != "udp":
		return model.Invalidf("protocol", "%q is not supported; use tcp or udp", f.Protocol)
	case f.GuestPort < 1 || f.GuestPort > 65535:
		return model.Invalidf("guest-port", "%d is not a port; use 1 to 65535", f.GuestPort)
	case f.Source.IsValid() && !f.Source.Addr().Is4():
		return model.Invalidf("source", "%s is not an IPv4 network; only IPv4 is forwarded", f.Source)
	case f.Port < 0 || f.Port > 65535:
		return model.Invalidf("port", "%d is not a port; leave it out to get a free one", f.Port)
	}
	if use := reservedFor(f.Port, a); use != "" {
		return model.Invalidf("port", "the nodes use port %d for %s; leave it out to get a free one", f.Port, use)
	}
	return nil
}

func reservedFor(port int, a Applied) string {
	switch {
	case port == 22:
		return "SSH"
	case port == 3128, port == 8006:
		return "the API and consoles"
	case port == 2380, port == 8007:
		return "the cluster"
	case port == 111, port == 2049, port == 3300, port == 6789, port >= 6800 && port <= 7568:
		return "storage"
	case port >= 32768:
		return "migrations and outgoing connections"
	case port == VXLANPort,
		port != 0 && slices.ContainsFunc(a.Networks, func(n Network) bool { return n.Port == port }):
		return "tunnels"
	}
	return ""
}
