package api

import (
	"context"
	"net/netip"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// SDN edits the zones, VNets and subnets. Changes are pending until ApplySDN. While the configuration is locked, every
// change needs the lock's token.
type SDN interface {
	SDNState() (sdn.State, error)
	// SDNProblems reports why the pending changes cannot be applied, as far as this node knows without asking the
	// others.
	SDNProblems() ([]sdn.Problem, error)
	// EditSDN stages a change of the object id of kind k, or of a new one if id is "". It refuses a change
	// that could not be applied.
	EditSDN(ctx context.Context, token string, k sdn.Kind, id string, edit func(*sdn.Files) error) error
	// ApplySDN activates the pending changes, and starts a task that waits for the nodes.
	ApplySDN(ctx context.Context, token string, unlock bool) (upid string, err error)
	// RollBackSDN discards the pending changes.
	RollBackSDN(ctx context.Context, token string, unlock bool) error
	LockSDN(ctx context.Context, allowPending bool) (token string, err error)
	UnlockSDN(ctx context.Context, token string, force bool) error
}

// GuestNetworks manages the applied VNets.
type GuestNetworks interface {
	Applied() sdn.Applied
	// Networks are sorted by name.
	Networks() []GuestNetwork
	// CreateNetwork creates and applies a private network, without waiting for the nodes. Other pending changes stay
	// pending. Errors: model.ErrExists, model.ErrInvalid, and model.ErrBusy while the SDN lock is held.
	CreateNetwork(ctx context.Context, r NetworkRequest) (GuestNetwork, error)
	// DeleteNetwork removes a network and the permissions on it. Errors: model.ErrNotFound, model.ErrBusy.
	DeleteNetwork(ctx context.Context, name string) error
	// AwaitNetworks waits a few seconds for the online nodes to apply the last change.
	AwaitNetworks(ctx context.Context)
	// Addresses are sorted by network and address.
	Addresses() []NetworkAddress
	// ForwardNetwork returns the network through which a guest's ports are forwarded. name may be "".
	ForwardNetwork(id model.VMID, name string) (sdn.Network, error)
	// ForwardAddress returns where clients reach a forward: the option forward-address, or else the management address
	// of this node. If this node does not forward the port, it is that of the guest's node.
	ForwardAddress(f sdn.Forward) string
}

// NetworkRequest asks for a private network.
type NetworkRequest struct {
	Name string
	// Subnet is the zero value for a free /24.
	Subnet netip.Prefix
	NoNAT  bool
}

// GuestNetwork summarizes a VNet. Subnet and Gateway are those of its first subnet, preferring one that the nodes
// route.
type GuestNetwork struct {
	Name    string `json:"name"`
	Zone    string `json:"zone"`
	Type    string `json:"type"` // simple, vlan or vxlan
	Tag     int    `json:"tag,omitempty"`
	Subnet  string `json:"subnet,omitempty"`
	Gateway string `json:"gateway,omitempty"`
	// Routed networks have the nodes as their gateway, which port forwards need.
	Routed bool          `json:"routed"`
	DHCP   bool          `json:"dhcp"`
	NAT    bool          `json:"nat"`
	Domain string        `json:"domain,omitempty"`
	Nodes  []NetworkNode `json:"nodes"`
}

// ACLPath is where the permissions on the network are granted.
func (n GuestNetwork) ACLPath() string { return sdn.ACLPath(n.Zone, n.Name) }

// NetworkNode is the state of a network on one node.
type NetworkNode struct {
	Node    string `json:"node"`
	Status  string `json:"status"`
	Message string `json:"message,omitempty"`
}

// The states of a network on a node. The first three are those of Proxmox VE.
const (
	NetworkAvailable = "available"
	NetworkPending   = "pending"
	NetworkError     = "error"
	NetworkOffline   = "offline"
)

// SummarizeNetwork describes a network, without its nodes.
func SummarizeNetwork(n sdn.Network) GuestNetwork {
	routed := n.Routed()
	out := GuestNetwork{
		Name: n.Name, Zone: n.Zone, Type: string(n.Type), Tag: n.Tag, Routed: len(routed) > 0, Nodes: []NetworkNode{},
	}
	if all := append(routed, n.Subnets...); len(all) > 0 {
		out.Subnet, out.NAT = all[0].Prefix.String(), all[0].SNAT
		if all[0].Gateway.IsValid() {
			out.Gateway = all[0].Gateway.String()
		}
	}
	if out.DHCP = n.DHCP && out.Routed; out.DHCP {
		out.Domain = n.DNSDomain()
	}
	return out
}

// NetworkChanges are the pending changes of zones, VNets and subnets.
type NetworkChanges struct {
	Changes []NetworkChange `json:"changes"`
	// Problems prevent applying them.
	Problems []string `json:"problems,omitempty"`
	Locked   bool     `json:"locked,omitempty"`
}

// NetworkChange is one object with pending changes.
type NetworkChange struct {
	Kind  string `json:"kind"` // zone, vnet or subnet
	ID    string `json:"id"`
	State string `json:"state"` // new, changed or deleted
	// Settings are the options that change, as "key=value", or "key=" for one that is removed.
	Settings []string `json:"settings,omitempty"`
}

// NetworkAddress is an address in a guest network, as Proxmox VE's IPAM lists it.
type NetworkAddress struct {
	IP       string     `json:"ip"`
	Zone     string     `json:"zone"`
	VNet     string     `json:"vnet"`
	Subnet   string     `json:"subnet"`
	MAC      string     `json:"mac,omitempty"`
	VMID     model.VMID `json:"vmid,omitempty"`
	Hostname string     `json:"hostname,omitempty"`
	Gateway  int        `json:"gateway,omitempty"`
	// Node is set for a node's own address, and Reserved for one that was assigned by hand.
	Node     string `json:"node,omitempty"`
	Reserved bool   `json:"reserved,omitempty"`
}

// PortForward passes connections to Port of Address on to a guest.
type PortForward struct {
	Protocol  string     `json:"protocol"`
	Port      int        `json:"port"`
	VMID      model.VMID `json:"vmid"`
	GuestPort int        `json:"guest-port"`
	Network   string     `json:"network"`
	Source    string     `json:"source,omitempty"`
	Address   string     `json:"address"`
}

// NetworkLeases changes the addresses in guest networks by hand.
type NetworkLeases interface {
	// Reserve assigns an IP address to a MAC address, replacing its current lease. Errors: model.ErrExists.
	Reserve(ctx context.Context, l sdn.Lease) error
	// Release deletes a reservation. Errors: model.ErrNotFound, model.ErrBusy.
	Release(ctx context.Context, network string, address netip.Addr) error
}

// PortForwards are the forwards from the nodes' ports to guests.
type PortForwards interface {
	// Forwards are sorted by port.
	Forwards() []sdn.Forward
	// AddForward picks a port if f has none. If an equal forward already exists, it returns that one. Errors:
	// model.ErrExists, model.ErrInvalid.
	AddForward(ctx context.Context, f sdn.Forward) (sdn.Forward, error)
	RemoveForward(ctx context.Context, protocol string, port int) error
}

// ListAddresses returns the gateways and leases of each subnet, in the order of their addresses, without host names.
func ListAddresses(applied sdn.Applied, leases []sdn.Lease) (out []NetworkAddress) {
	leases = slices.SortedFunc(slices.Values(leases), func(a, b sdn.Lease) int { return a.Address.Compare(b.Address) })
	for _, n := range applied.Networks {
		for _, s := range n.Subnets {
			subnet := NetworkAddress{Zone: n.Zone, VNet: n.Name, Subnet: s.Prefix.String()}
			if a := subnet; s.Gateway.IsValid() {
				a.IP, a.Gateway = s.Gateway.String(), 1
				out = append(out, a)
			}
			for _, l := range leases {
				if a := subnet; l.Network == n.Name && s.Prefix.Contains(l.Address) {
					a.IP, a.MAC, a.VMID, a.Node, a.Reserved = l.Address.String(), l.MAC, l.VMID, l.Node, l.Manual
					out = append(out, a)
				}
			}
		}
	}
	return out
}
