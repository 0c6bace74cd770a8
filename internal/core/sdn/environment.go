package sdn

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Environment is what a configuration is checked against: the cluster's nodes, and the networks, addresses and port
// forwards that guests use.
type Environment struct {
	// Hosts are the nodes that run guests.
	Hosts      []string
	Interfaces []Interface
	NICs       []Attachment
	Leases     []Lease
	Forwards   []Forward
}

// Interface is a network interface of a node. Name is "" if only its addresses are known. If Node is "", it stands for
// the other machines that the nodes depend on, such as storage servers.
type Interface struct {
	Node, Name string
	Addresses  []netip.Prefix
}

// Attachment is a guest's NIC on a bridge or network, including one that is added at the guest's next start.
type Attachment struct {
	VMID          model.VMID
	Node, Network string
	// Static is its configured IPv4 address, if any.
	Static netip.Addr
}

// overlap finds a network of a node that overlaps p, except those that the node has because of applied.
func (w Environment) overlap(p netip.Prefix, applied Applied) (_ Interface, network netip.Prefix, found bool) {
	for _, i := range w.Interfaces {
		for _, a := range i.Addresses {
			ours := slices.ContainsFunc(applied.Networks, func(n Network) bool {
				return slices.ContainsFunc(n.Routed(), func(s Subnet) bool { return s.Prefix.Contains(a.Addr()) })
			})
			if !ours && a.Overlaps(p) {
				return i, a.Masked(), true
			}
		}
	}
	return Interface{}, netip.Prefix{}, false
}

// inUse reports what the change from old to next would take away from guests.
func (w Environment) inUse(old, next Applied) (out []Problem) {
	for _, was := range old.Networks {
		report := func(key, format string, users []string) {
			if len(users) > 0 {
				text := fmt.Sprintf(format, was.Name, listUsers(users))
				out = append(out, Problem{Kind: VNetKind, ID: was.Name, Key: key, Text: text, InUse: true})
			}
		}
		n, stays := next.Network(was.Name)
		report("nodes", "network %s is in use by %s; first remove those NICs, or connect them to another network",
			w.guestsOn(was.Name, func(a Attachment) bool { return was.On(a.Node) && (!stays || !n.On(a.Node)) }))
		report("subnet",
			"the change leaves addresses in network %s without a subnet, or gives them to the gateway: %s; "+
				"first remove those NICs or reservations, or change their addresses", w.stranded(was, n))
		if len(n.Routed()) == 0 {
			report("gateway", "port forwards need the nodes to be the gateway of network %s; first remove those of %s",
				w.forwarded(was.Name))
		}
	}
	return out
}

func (w Environment) guestsOn(network string, matches func(Attachment) bool) (users []string) {
	for _, a := range w.NICs {
		if a.Network == network && matches(a) {
			users = append(users, "guest "+a.VMID.String())
		}
	}
	return slices.Compact(users)
}

// stranded lists the addresses in use that are valid in the old network was, but not in its replacement n.
func (w Environment) stranded(was, n Network) (users []string) {
	lost := func(a netip.Addr) bool { return was.CheckAddress(a) == nil && n.CheckAddress(a) != nil }
	for _, a := range w.NICs {
		if a.Network == was.Name && lost(a.Static) {
			users = append(users, fmt.Sprintf("%s (guest %s)", a.Static, a.VMID))
		}
	}
	for _, l := range w.Leases {
		switch {
		case l.Network != was.Name || !lost(l.Address):
		case w.attached(l.VMID, l.Network):
			users = append(users, fmt.Sprintf("%s (guest %s)", l.Address, l.VMID))
		case l.Manual:
			users = append(users, fmt.Sprintf("%s (reserved)", l.Address))
		}
	}
	slices.Sort(users)
	return slices.Compact(users)
}

// attached distinguishes leases and forwards that are in use from those that the nodes have yet to delete.
func (w Environment) attached(id model.VMID, network string) bool {
	return slices.ContainsFunc(w.NICs, func(a Attachment) bool { return a.VMID == id && a.Network == network })
}

func (w Environment) forwarded(network string) (users []string) {
	return w.guestsOn(network, func(a Attachment) bool {
		return slices.ContainsFunc(w.Forwards, func(f Forward) bool { return f.VMID == a.VMID && f.Network == network })
	})
}

// maxListed keeps an error within the length of a status line.
const maxListed = 10

func listUsers(users []string) string {
	if len(users) > maxListed {
		return fmt.Sprintf("%s and %d more", strings.Join(users[:maxListed], ", "), len(users)-maxListed)
	}
	return strings.Join(users, ", ")
}

// ForwardNetwork returns the first routed network among a guest's NICs, which must have the name unless that is "".
func (a Applied) ForwardNetwork(id model.VMID, nics []pveconf.Net, name string) (Network, error) {
	for _, nic := range nics {
		if n, _ := a.Network(nic.Bridge); len(n.Routed()) > 0 && (name == "" || name == n.Name) {
			return n, nil
		}
	}
	where := "a network whose gateway is the cluster"
	if name != "" {
		where = "network " + name + ", or the cluster is not its gateway"
	}
	return Network{}, model.Invalidf("network",
		"guest %s has no NIC in %s; create a network with 'sauh net create', and use it as the NIC's bridge", id, where)
}
