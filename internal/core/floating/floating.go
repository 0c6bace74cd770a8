// Package floating decides which node holds the cluster address, the floating IP address of the web UI and the API. It
// has no I/O; agent/cluster/clusteraddress executes its decisions.
//
// Invariant: two nodes never have the address at once. The holder configures the address with a kernel lifetime that
// ends [Timing.Hold] after it sent a lease renewal. It does so only after a linearizable read, made after that renewal,
// has shown that it is still the holder. So the address also disappears when the agent hangs. Another node takes the
// address over in a transaction that compares the holder's liveness record, after it has seen no renewal for
// [Timing.TakeoverDelay]. It does not wait if the holder has released the address or is proven to be off.
//
// Start reading with [Decide].
package floating

import (
	"net/netip"
	"regexp"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

// Keys in the store.
const (
	Prefix    = "address/"
	ConfigKey = Prefix + "config" // Config
	// StatePrefix holds the runtime state.
	StatePrefix     = Prefix + "state/"
	HolderKey       = StatePrefix + "holder" // Holder
	CandidatePrefix = StatePrefix + "node/"  // + name: Candidate
)

// Config is the cluster address. The zero value means that there is none.
type Config struct {
	Address netip.Prefix `json:"address"`
	// Name is the DNS name of the address, or "".
	Name string `json:"name,omitempty"`
}

// Holder names the node that may have the address, if any.
type Holder struct {
	Node string `json:"node"`
}

// Rank says how suitable a node is. The address goes to a node with the lowest one.
type Rank int

// The ranks, best first.
const (
	Ready Rank = iota
	Drained
	// ClusterNetworkOnly means that the node receives heartbeats only in the cluster network. It still ranks above
	// [Unable], because the management network may have failed at the other nodes instead.
	ClusterNetworkOnly
	Unable
)

// Candidate is what a node reports about itself.
type Candidate struct {
	Rank   Rank   `json:"rank"`
	Reason string `json:"reason,omitempty"`
}

// Timing holds the lifetime of the address after a renewal, and how long other nodes wait before they take it over.
type Timing struct{ Hold, TakeoverDelay time.Duration }

// expirySlack covers the kernel, which checks the lifetimes of addresses once a second, and the drift of clocks.
const expirySlack = 1500 * time.Millisecond

// TimingOf derives the timing from a cluster's lease, such that the address moves before HA restarts a guest.
func TimingOf(p lease.Params) Timing {
	hold := max(p.Lease*2/5, 3*time.Second) // lifetimes are whole seconds, and must outlast a late renewal
	return Timing{Hold: hold, TakeoverDelay: hold + expirySlack}
}

// View is what a node knows.
type View struct {
	Self string
	Own  Rank
	// Others are the ranks of the other nodes that are online.
	Others []Rank
	Holder string
	// Owned means that this agent process wrote the holder record, and has not tried to release the address since.
	Owned bool
	// HolderLive is the holder's liveness record, and SinceRenewal how long this node has seen no renewal of it.
	HolderLive   model.Live
	SinceRenewal time.Duration
}

// Action is what a node does next.
type Action int

// The actions.
const (
	Wait Action = iota
	Take
	Hold
	Release
)

// Decide returns a node's next action.
func Decide(v View, t Timing) Action {
	suitable := v.Own != Unable
	for _, other := range v.Others {
		suitable = suitable && v.Own <= other
	}
	mine := v.Holder == v.Self
	// A fence that covers only some guests is a blocklist entry, so the node may still be running.
	off := v.HolderLive.Fenced && v.HolderLive.Covers == ""
	switch {
	case mine && !suitable:
		return Release
	case mine && v.Owned:
		return Hold
	case suitable && (mine || v.Holder == "" || off || v.SinceRenewal >= t.TakeoverDelay):
		return Take
	}
	return Wait
}

var dnsName = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

// ParseName returns a fully qualified DNS name in lower case. param names the parameter in the error.
func ParseName(param, text string) (string, error) {
	name := strings.TrimSuffix(strings.ToLower(text), ".")
	if !dnsName.MatchString(name) || len(name) > 253 {
		return "", model.Invalidf(param, "%q is not a full DNS name, such as cloud.example.com", text)
	}
	return name, nil
}

// ParseAddress reads an address, with or without its prefix length, and checks it against the management subnet and
// the nodes. It cannot tell whether another machine has the address.
func ParseAddress(text string, subnet netip.Prefix, nodes []model.Node) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(text)
	if addr, addrErr := netip.ParseAddr(text); addrErr == nil && addr.Zone() == "" {
		p, err = netip.PrefixFrom(addr, min(subnet.Bits(), addr.BitLen())), nil
	}
	addr := p.Addr()
	switch {
	case err != nil:
		return p, model.Invalidf("address", "%q is not an IP address; use an unused one in %s", text, subnet)
	case !subnet.Contains(addr):
		return p, model.Invalidf("address", "%s is outside the nodes' management subnet; use an unused address in %s",
			addr, subnet)
	case p.Bits() != subnet.Bits():
		return p, model.Invalidf("address", "the management subnet is %s; use %s/%d", subnet, addr, subnet.Bits())
	case addr == subnet.Addr() || addr.Is4() && !subnet.Contains(addr.Next()):
		return p, model.Invalidf("address", "%s is the network or broadcast address of %s; use another one",
			addr, subnet)
	}
	for _, n := range nodes {
		for _, own := range n.AllAddresses() {
			if other, _ := netip.ParseAddr(own); other == addr {
				return p, model.Invalidf("address", "%s belongs to node %s; use an unused address in %s",
					addr, n.Name, subnet)
			}
		}
		if mgmt, _ := netip.ParseAddr(n.Mgmt); !n.Witness && !subnet.Contains(mgmt) {
			return p, model.Invalidf("address", "node %s (%s) is outside %s; a cluster address needs one management "+
				"subnet for all nodes, so use a load balancer instead", n.Name, n.Mgmt, subnet)
		}
	}
	return p, nil
}

// CheckFree returns model.ErrExists if one of a node's addresses is the cluster address.
func (c Config) CheckFree(addresses ...string) error {
	for _, text := range addresses {
		if addr, err := netip.ParseAddr(text); err == nil && addr.Unmap() == c.Address.Addr() {
			return model.Errorf(model.ErrExists, "%s is the cluster address; give the node another address", addr)
		}
	}
	return nil
}
