// Package vnet builds a node's part of the guest networks: bridges, tunnels, gateways, NAT, port forwards, DHCP, DNS
// and the bindings (anti-spoofing rules) of NICs. It reads no cluster state, and works in the network namespace of the
// calling thread. All that it builds outlives the process.
//
// Invariant: no bridge is created before the rules that isolate it are in force. Start with [Host.Set];
// docs/explanation/guest-networks.md describes the path of a packet.
package vnet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"

	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// Spec is the desired state of one node.
type Spec struct {
	Node     string
	Networks []Network
	Forwards []Forward
	Bindings []Binding
	// Blocked are the addresses that guests can never reach through NAT.
	Blocked []netip.Addr
	// Private are networks that guests reach only where a subnet allows it. The node's own are added to them.
	Private []netip.Prefix
	// Internal is an address of the node on which no port is forwarded.
	Internal netip.Addr
	// Floating is the cluster address (the API's floating IP address), on which ports are forwarded too, or the zero
	// value.
	Floating netip.Addr
}

// Network is one node's part of a network.
type Network struct {
	sdn.Network

	// Endpoints are the nodes' VXLAN endpoints, including this node's. Senders are all addresses from which those nodes
	// may send.
	Endpoints, Senders []netip.Addr
	// NodeAddresses has this node's address in each routed subnet of a VXLAN network, and OtherNodeAddresses has those
	// of the other nodes.
	NodeAddresses, OtherNodeAddresses []netip.Addr
	Guests                            []Guest
}

// Guest is an address that DHCP and DNS serve.
type Guest struct {
	Address netip.Addr
	MAC     string
	Name    string // a DNS name without the domain, or ""
}

// Forward is a port forward with its guest's address.
type Forward struct {
	sdn.Forward

	To netip.Addr
}

// Host is the kernel and the DHCP servers of a node. It is not safe for concurrent use.
type Host struct {
	// Dir holds the servers' files. It must be accessible to all users, and empty after a boot.
	Dir string
	// Cgroup, if set, takes the servers out of the caller's cgroup.
	Cgroup sys.Cgroup

	rules, handover, bindings network.Table
}

// Set applies spec to the node, and removes what earlier calls built that spec no longer has. It is idempotent. It
// returns the errors by network name; one network's error does not affect the others. If the bindings cannot be
// applied, each error is an [ErrNotBound].
func (h *Host) Set(ctx context.Context, spec Spec) map[string]error {
	if _, err := os.Stat(h.Dir); len(spec.Networks) == 0 && errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	problems := map[string]error{}
	if err := h.set(ctx, spec, problems); err != nil {
		for _, n := range spec.Networks {
			problems[n.Name] = err
		}
		if len(spec.Networks) == 0 {
			problems[""] = err
		}
	}
	return problems
}

func (h *Host) set(ctx context.Context, spec Spec, problems map[string]error) error {
	if err := h.bindings.Ensure(ctx, "bridge", bindingTable, bindingRules(spec.Bindings)); err != nil {
		return fmt.Errorf("%w: %w", ErrNotBound, err)
	}
	if err := publicDir(h.Dir); err != nil {
		return err
	}
	uplinks, err := network.AllInterfaces(ctx)
	if err != nil {
		return err
	}
	spec.Networks = withoutConflicts(spec.Networks, uplinks, problems)
	if err := errors.Join(h.removeServers(ctx, spec), removeLinks(spec)); err != nil {
		return err
	}
	routing, err := h.planRouting(spec, uplinks)
	if err != nil {
		return err
	}
	if err := h.rules.Ensure(ctx, "inet", table, ruleset(spec, uplinks, routing)); err != nil {
		return fmt.Errorf("apply the rules of guest networks: %w", err)
	}
	if err := startRouting(routing); err != nil {
		return err
	}
	raiseInotifyLimit(len(spec.Networks))
	for _, n := range spec.Networks {
		mtu, err := ensureLinks(ctx, spec.Node, n, uplinks)
		if err == nil && n.Served() {
			err = h.server(n.Name).ensure(ctx, n, mtu)
		}
		if err != nil {
			problems[n.Name] = err
		}
	}
	// The error is ignored: without nft_dup_ipv4, a guest only loses its outgoing connections when it migrates.
	_ = h.handover.Ensure(ctx, "ip", handoverTable, handoverRules(spec))
	if len(spec.Networks) == 0 {
		return os.RemoveAll(h.Dir)
	}
	return nil
}

// withoutConflicts omits what would disconnect an interface of the node: a network with the same name, and the gateway
// of a network with overlapping addresses. In the latter case the bridge is kept, because its guests would not be
// reconnected to a new one.
func withoutConflicts(networks []Network, uplinks []network.Interface, problems map[string]error) (out []Network) {
	for _, n := range networks {
		if slices.ContainsFunc(uplinks, func(i network.Interface) bool { return i.Name == n.Name }) {
			problems[n.Name] = fmt.Errorf("the node has another interface named %s; rename one of them", n.Name)
			continue
		}
		for _, s := range n.Routed() {
			for _, i := range uplinks {
				if slices.ContainsFunc(i.Addresses, s.Prefix.Overlaps) {
					problems[n.Name] = fmt.Errorf("subnet %s overlaps an address of interface %s; change one",
						s.Prefix, i.Name)
					n.Subnets, n.NodeAddresses = nil, nil
				}
			}
		}
		out = append(out, n)
	}
	return out
}

func publicDir(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755) // whatever the umask is
}
