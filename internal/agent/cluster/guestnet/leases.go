package guestnet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// Leases returns all IP address leases, sorted by network and address.
func (s *Service) Leases() []sdn.Lease { return s.view().leases }

// AddressesOf returns the leases of a guest's NICs, in their order.
func (s *Service) AddressesOf(id model.VMID) []sdn.Lease { return s.view().addressesOf(id) }

func (v view) errTaken(key string) error {
	i := slices.IndexFunc(v.leases, func(l sdn.Lease) bool { return l.Key() == key })
	if i < 0 {
		return model.Errorf(model.ErrExists, "address %s is taken; use another one",
			strings.TrimPrefix(key, sdn.LeasePrefix))
	}
	l, owner := v.leases[i], "reserved"
	if l.VMID != 0 {
		owner = "leased to another guest" // the guest is not named, because it may be another user's
	} else if l.Node != "" {
		owner = "leased to node " + l.Node
	}
	return model.Errorf(model.ErrExists, "address %s of network %s is %s; use another one, or DHCP",
		l.Address, l.Network, owner)
}

func (g guest) usesLease(l sdn.Lease) bool {
	return slices.ContainsFunc(g.nics, func(nic sdn.NIC) bool { return nic.Network == l.Network && nic.MAC == l.MAC })
}

// leaseFor brings the address leases and port forwards of a guest of this node in line with its NICs. A NIC that cannot
// get an address does not keep the others from getting theirs.
func (s *Service) leaseFor(ctx context.Context, id model.VMID) error {
	var leaseErr error
	err := s.change(ctx, "lease an address", func(v view, c *changes) error {
		if g := v.guests[id]; g.node == s.Node {
			leaseErr = s.planLeases(v, g, c)
		}
		return nil
	})
	return errors.Join(err, leaseErr)
}

func (s *Service) planLeases(v view, g guest, c *changes) (leaseErr error) {
	for _, l := range v.leases {
		// An unstable guest, whose configuration is unreadable or locked, keeps its leases.
		if l.VMID == g.id && !g.unstable && !g.usesLease(l) {
			release(l, c)
		}
	}
	for _, nic := range g.nics {
		if l, ok := v.leaseOf(nic); ok && l.VMID == g.id && model.KindOfKey(g.key) == model.VM && s.Running(g.id) {
			continue // cloud-init changes an address only at the next boot
		}
		if err := v.planLease(g, nic, c); err != nil && !nic.Down {
			leaseErr = errors.Join(leaseErr, fmt.Errorf("guest %s: %s: %w", g.id, nic.Key, err))
		}
	}
	v.planForwards(g, c)
	if len(c.Then) > 0 {
		c.compare(sdn.AppliedKey, g.key)
	}
	return leaseErr
}

// release ends a guest's use of a lease. A manual lease (a reservation) is kept.
func release(l sdn.Lease, c *changes) {
	if l.VMID = 0; l.Manual {
		c.put(l.Key(), l)
	} else {
		c.delete(l.Key())
	}
}

// ReleaseLeases adds the release of a guest's leases to txn, so that the next guest with its ID is not shown with them.
func ReleaseLeases(ctx context.Context, st store.Store, id model.VMID, txn *store.Txn) error {
	kvs, _, err := st.List(ctx, sdn.LeasePrefix, store.Linearizable)
	if err != nil {
		return state.WriteError("read the leases", err)
	}
	for _, kv := range kvs {
		var l sdn.Lease
		if json.Unmarshal(kv.Value, &l) != nil || l.VMID != id {
			continue
		}
		op := store.Delete(kv.Key)
		if l.VMID = 0; l.Manual {
			op = store.Put(kv.Key, state.MustJSON(l))
		}
		txn.If, txn.Then = append(txn.If, store.Cond{Key: kv.Key, Revision: kv.ModRevision}), append(txn.Then, op)
	}
	return nil
}

func (v view) planLease(g guest, nic sdn.NIC, c *changes) error {
	n, _ := v.applied.Network(nic.Network)
	if err := v.checkMAC(g, nic); err != nil {
		return err
	}
	old, hasLease := v.leaseOf(nic)
	switch {
	case hasLease && old.VMID == 0 && nic.Fits(n, old):
		old.VMID = g.id
		c.put(old.Key(), old)
		return nil
	case hasLease && nic.Fits(n, old):
		return nil
	}
	next := sdn.Lease{Network: n.Name, Address: nic.Static, MAC: nic.MAC, VMID: g.id}
	switch {
	case n.Routes(nic.Static):
		if err := n.CheckAddress(next.Address); err != nil {
			return err
		}
		if c.exists(next.Key()) {
			return v.errTaken(next.Key())
		}
	case nic.Static.IsValid() || !n.DHCP:
		next.Address = netip.Addr{} // the guest manages this address itself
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
	if hasLease {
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

// reconcileLeases allocates the leases of this node and its guests, and deletes records whose owner no longer exists.
func (s *Service) reconcileLeases(ctx context.Context) error {
	v := s.view()
	if v.revision == 0 {
		return nil
	}
	err := s.change(ctx, "release addresses", func(v view, c *changes) error {
		v.deleteStaleRecords(c)
		return nil
	})
	if err != nil {
		return err
	}
	var noAddressErr error
	err = s.change(ctx, "lease the node's addresses", func(v view, c *changes) error {
		noAddressErr = s.planNodeLeases(v, c)
		return nil
	})
	if err != nil {
		return err
	}
	errs := []error{noAddressErr}
	for _, id := range slices.Sorted(maps.Keys(v.guests)) {
		if g := v.guests[id]; g.node == s.Node && !g.unstable {
			c := changes{snap: v.Snapshot}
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

// planNodeLeases leases this node an address in each routed subnet of its VXLAN networks.
func (s *Service) planNodeLeases(v view, c *changes) (noAddressErr error) {
	for _, n := range v.applied.Networks {
		if n.Type != sdn.VXLAN || !v.hostsNetwork(n, s.Node) {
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
				noAddressErr = fmt.Errorf(
					"subnet %s has no free address for this node, which forwards ports only to its own guests",
					subnet.Prefix,
				)
				continue
			}
			l := sdn.Lease{Network: n.Name, Address: address, Node: s.Node}
			c.compare(sdn.AppliedKey)
			c.put(l.Key(), l)
			if len(c.Then) >= maxBatch {
				return noAddressErr
			}
		}
	}
	return noAddressErr
}

// hostsNetwork reports whether node is a cluster member that can run guests, and on which the network is configured.
func (v view) hostsNetwork(n sdn.Network, node string) bool {
	return n.On(node) && slices.ContainsFunc(v.nodes, func(m model.Node) bool { return m.Name == node && !m.Witness })
}

// maxBatch keeps a transaction within the store's limit on operations. Committing one batch triggers the next round.
const maxBatch = 200

// deleteStaleRecords deletes the leases, forwards and statuses of networks, guests and nodes that no longer exist.
func (v view) deleteStaleRecords(c *changes) {
	guestDeleted := func(id model.VMID) bool {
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
		case len(c.Then) >= maxBatch:
			return
		case !ok, n.CheckAddress(l.Address) != nil,
			l.Node != "" && (!v.hostsNetwork(n, l.Node) || n.Type != sdn.VXLAN || len(n.Routed()) == 0):
			c.delete(l.Key())
		case l.VMID != 0 && guestDeleted(l.VMID):
			release(l, c)
		}
	}
	for _, f := range v.forwards {
		if _, ok := v.applied.Network(f.Network); len(c.Then) < maxBatch && (!ok || guestDeleted(f.VMID)) {
			c.delete(f.Key())
		}
	}
	for kv := range v.All(sdn.StatusPrefix) {
		if len(c.Then) < maxBatch && !c.exists(model.NodePrefix+strings.TrimPrefix(kv.Key, sdn.StatusPrefix)) {
			c.delete(kv.Key)
		}
	}
}
