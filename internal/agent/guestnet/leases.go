package guestnet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// Leases returns all leases, by network and address.
func (s *Service) Leases() []sdn.Lease { return s.view().leases }

// AddressesOf returns the leases of a guest's NICs, in their order.
func (s *Service) AddressesOf(id model.VMID) []sdn.Lease { return s.view().addressesOf(id) }

// Reserve leases an address by hand, instead of any that the MAC address has in the network. Without a MAC address, it
// only keeps the address from being leased. Errors: model.ErrExists, model.ErrNotFound, model.ErrInvalid.
func (s *Service) Reserve(ctx context.Context, l sdn.Lease) error {
	if l.MAC != "" {
		mac, err := net.ParseMAC(l.MAC)
		if err != nil || len(mac) != 6 || mac[0]&1 != 0 {
			return model.Invalidf("mac", "%q is not a unicast MAC address; write it like BC:24:11:00:00:01", l.MAC)
		}
		l.MAC = strings.ToUpper(mac.String())
	}
	l.Manual, l.Node = true, ""
	return s.request(ctx, "reserve "+l.Address.String(), func(v view, c *changes) error {
		n, ok := v.applied.Network(l.Network)
		if !ok {
			return model.Errorf(model.ErrNotFound, "network '%s' does not exist or is not applied; see `sauh net list`", l.Network)
		}
		if err := n.CheckAddress(l.Address); err != nil {
			return err
		}
		if old, ok := v.byMAC[[2]string{l.Network, l.MAC}]; ok && l.MAC != "" {
			if old.Address != l.Address && s.inUse(v, old) {
				return errInUse(old)
			}
			l.VMID = old.VMID
			c.delete(old.Key())
		}
		if c.exists(l.Key()) {
			return v.errTaken(l.Key())
		}
		c.compare(sdn.AppliedKey)
		c.put(l.Key(), l)
		return nil
	})
}

// Release deletes a lease. If a NIC needs it, it only stops being a manual one. Errors: model.ErrNotFound, and
// model.ErrBusy for an automatic lease that is in use.
func (s *Service) Release(ctx context.Context, network string, address netip.Addr) error {
	return s.request(ctx, "release "+address.String(), func(v view, c *changes) error {
		at := slices.IndexFunc(v.leases, func(l sdn.Lease) bool { return l.Network == network && l.Address == address })
		if at < 0 {
			return model.Errorf(model.ErrNotFound, "%s is not leased in network %s; see `sauh net show %[2]s`", address, network)
		}
		switch l := v.leases[at]; {
		case !s.inUse(v, l):
			c.delete(l.Key())
		case l.Manual:
			l.Manual = false
			c.put(l.Key(), l)
		default:
			return errInUse(l)
		}
		return nil
	})
}

// inUse reports whether a node or a guest may be using the address. A guest keeps an address until it asks again.
func (s *Service) inUse(v view, l sdn.Lease) bool {
	g, exists := v.guests[l.VMID]
	holds := slices.ContainsFunc(g.nics, func(nic sdn.NIC) bool { return nic.Network == l.Network && nic.MAC == l.MAC })
	return l.Node != "" || exists && holds && (g.node != s.Node || s.Running(g.id))
}

func errInUse(l sdn.Lease) error {
	if l.Node != "" {
		return model.Errorf(model.ErrBusy, "node %s needs %s for port forwards; use another address", l.Node, l.Address)
	}
	return model.Errorf(model.ErrBusy, "guest %s may be using %s; stop it and repeat this on its node, or remove its NIC",
		l.VMID, l.Address)
}

func (v view) errTaken(key string) error {
	at := slices.IndexFunc(v.leases, func(l sdn.Lease) bool { return l.Key() == key })
	if at < 0 {
		return model.Errorf(model.ErrExists, "address %s is taken; use another one", strings.TrimPrefix(key, sdn.LeasePrefix))
	}
	l, owner := v.leases[at], "reserved"
	if l.VMID != 0 {
		owner = "leased to guest " + l.VMID.String()
	} else if l.Node != "" {
		owner = "leased to node " + l.Node
	}
	return model.Errorf(model.ErrExists, "address %s of network %s is %s; use another one, or DHCP", l.Address, l.Network, owner)
}

// leaseFor brings the leases of a guest of this node in line with its NICs. A NIC that cannot get an address does not
// keep the others from getting theirs.
func (s *Service) leaseFor(ctx context.Context, id model.VMID) error {
	var refused error
	err := s.change(ctx, "lease an address", func(v view, c *changes) error {
		if g := v.guests[id]; g.node == s.Node {
			refused = s.planLeases(v, g, c)
		}
		return nil
	})
	return errors.Join(err, refused)
}

func (s *Service) planLeases(v view, g guest, c *changes) (refused error) {
	for _, l := range v.leases {
		if l.VMID == g.id && !g.unsettled &&
			!slices.ContainsFunc(g.nics, func(nic sdn.NIC) bool { return nic.Network == l.Network && nic.MAC == l.MAC }) {
			release(l, c)
		}
	}
	for _, nic := range g.nics {
		if err := s.planLease(v, g, nic, c); err != nil && !nic.Down {
			refused = errors.Join(refused, fmt.Errorf("guest %s: %s: %w", g.id, nic.Key, err))
		}
	}
	if len(c.Then) > 0 {
		c.compare(sdn.AppliedKey, g.key)
	}
	return refused
}

// release ends a guest's use of a lease.
func release(l sdn.Lease, c *changes) {
	if l.VMID = 0; l.Manual {
		c.put(l.Key(), l)
	} else {
		c.delete(l.Key())
	}
}

func (s *Service) planLease(v view, g guest, nic sdn.NIC, c *changes) error {
	n, _ := v.applied.Network(nic.Network)
	old, has := v.leaseOf(nic)
	switch {
	case has && old.VMID != g.id && old.VMID != 0:
		return model.Errorf(model.ErrExists, "guest %s has the same MAC address in network %s; give one of them another",
			old.VMID, n.Name)
	case has && old.VMID == 0 && nic.Fits(n, old):
		old.VMID = g.id
		c.put(old.Key(), old)
		return nil
	case has && nic.Fits(n, old), has && model.KindOfKey(g.key) == model.VM && s.Running(g.id):
		return nil // cloud-init changes an address only at the next boot
	}
	next := sdn.Lease{Network: n.Name, Address: nic.Static, MAC: nic.MAC, VMID: g.id}
	routed := slices.ContainsFunc(n.Routed(), func(s sdn.Subnet) bool { return s.Prefix.Contains(nic.Static) })
	switch {
	case routed:
		if err := n.CheckAddress(next.Address); err != nil {
			return err
		}
		if c.exists(next.Key()) {
			return v.errTaken(next.Key())
		}
	case nic.Static.IsValid() || !n.DHCP:
		next.Address = netip.Addr{} // it is the guest's own matter
	default:
		for _, subnet := range n.Routed() {
			if !next.Address.IsValid() {
				next.Address, _ = subnet.Pick(nic.MAC, c.leased(n.Name))
			}
		}
		if !next.Address.IsValid() {
			return model.Errorf(model.ErrUnavailable,
				"network %s has no free address; remove guests from it, or use another network", n.Name)
		}
	}
	if has {
		c.delete(old.Key())
	}
	if next.Address.IsValid() {
		c.put(next.Key(), next)
	}
	return nil
}

func (c *changes) leased(network string) func(netip.Addr) bool {
	return func(a netip.Addr) bool { return c.exists(sdn.Lease{Network: network, Address: a}.Key()) }
}

// tend takes the leases of this node and its guests, and deletes what has lost its owner.
func (s *Service) tend(ctx context.Context) error {
	v := s.view()
	if v.revision == 0 {
		return nil
	}
	err := s.change(ctx, "release addresses", func(v view, c *changes) error {
		v.sweep(c)
		return nil
	})
	if err != nil {
		return err
	}
	var full error
	err = s.change(ctx, "lease the node's addresses", func(v view, c *changes) error {
		full = s.planOwn(v, c)
		return nil
	})
	if err != nil {
		return err
	}
	errs := []error{full}
	for _, id := range slices.Sorted(maps.Keys(v.guests)) {
		if g := v.guests[id]; g.node == s.Node && !g.unsettled {
			c := changes{seen: v.Snapshot}
			err := s.planLeases(v, g, &c)
			if len(c.Then) > 0 {
				err = s.leaseFor(ctx, id)
			}
			if errs = append(errs, err); errors.Is(err, model.ErrNoQuorum) {
				break
			}
		}
	}
	return errors.Join(errs...)
}

// planOwn leases this node an address in each routed subnet of its tunnels.
func (s *Service) planOwn(v view, c *changes) (full error) {
	for _, n := range v.applied.Networks {
		if n.Type != sdn.VXLAN || !v.has(n, s.Node) {
			continue
		}
		for _, subnet := range n.Routed() {
			own := func(l sdn.Lease) bool {
				return l.Network == n.Name && l.Node == s.Node && subnet.Prefix.Contains(l.Address)
			}
			if slices.ContainsFunc(v.leases, own) {
				continue
			}
			address, ok := subnet.PickLast(c.leased(n.Name))
			if !ok {
				full = fmt.Errorf("subnet %s has no free address for this node, which forwards ports only to its own guests", subnet.Prefix)
				continue
			}
			l := sdn.Lease{Network: n.Name, Address: address, Node: s.Node}
			c.compare(sdn.AppliedKey)
			c.put(l.Key(), l)
			if len(c.Then) >= batch {
				return full
			}
		}
	}
	return full
}

// has reports whether a node is a member that has the network.
func (v view) has(n sdn.Network, node string) bool {
	return n.On(node) && slices.ContainsFunc(v.nodes, func(m model.Node) bool { return m.Name == node && !m.Witness })
}

// batch keeps a transaction within the store's limit on operations. Its changes cause the next round.
const batch = 200

// sweep deletes the leases, forwards and statuses of networks, guests and nodes that no longer exist.
func (v view) sweep(c *changes) {
	gone := func(id model.VMID) bool {
		if _, exists := v.guests[id]; exists || c.exists(model.VMIDPrefix+id.String()) {
			return false
		}
		c.compare(model.VMIDPrefix + id.String())
		return true
	}
	c.compare(sdn.AppliedKey)
	for _, l := range v.leases {
		n, ok := v.applied.Network(l.Network)
		switch {
		case len(c.Then) >= batch:
			return
		case !ok, n.CheckAddress(l.Address) != nil,
			l.Node != "" && (!v.has(n, l.Node) || n.Type != sdn.VXLAN || len(n.Routed()) == 0):
			c.delete(l.Key())
		case l.VMID != 0 && gone(l.VMID):
			release(l, c)
		}
	}
	for _, f := range records[sdn.Forward](v.Snapshot, sdn.ForwardPrefix) {
		if _, ok := v.applied.Network(f.Network); len(c.Then) < batch && (!ok || gone(f.VMID)) {
			c.delete(f.Key())
		}
	}
	for kv := range v.All(sdn.StatusPrefix) {
		if len(c.Then) < batch && !c.exists(model.NodePrefix+strings.TrimPrefix(kv.Key, sdn.StatusPrefix)) {
			c.delete(kv.Key)
		}
	}
}
