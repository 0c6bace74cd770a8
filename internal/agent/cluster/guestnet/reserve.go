package guestnet

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// Reserve creates a manual IP address lease, which replaces any lease that the MAC address has in the network. Without
// a MAC address, it only keeps the address from being leased. Errors: model.ErrExists, model.ErrNotFound,
// model.ErrInvalid.
func (s *Service) Reserve(ctx context.Context, l sdn.Lease) error {
	if l.MAC != "" {
		mac, err := net.ParseMAC(l.MAC)
		if err != nil || len(mac) != 6 || mac[0]&1 != 0 {
			return model.Invalidf("mac", "%q is not a unicast MAC address; write it like BC:24:11:00:00:01", l.MAC)
		}
		l.MAC = strings.ToUpper(mac.String())
	}
	l.Manual, l.Node = true, ""
	return s.changeForUser(ctx, "reserve "+l.Address.String(), func(v view, c *changes) error {
		n, ok := v.applied.Network(l.Network)
		if !ok {
			return model.Errorf(model.ErrNotFound, "network '%s' does not exist or is not applied; see `sauh net list`",
				l.Network)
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

// Release deletes a lease. A manual lease that is in use becomes an automatic one instead. Errors: model.ErrNotFound,
// and model.ErrBusy for an automatic lease that is in use.
func (s *Service) Release(ctx context.Context, network string, address netip.Addr) error {
	return s.changeForUser(ctx, "release "+address.String(), func(v view, c *changes) error {
		i := slices.IndexFunc(v.leases, func(l sdn.Lease) bool { return l.Network == network && l.Address == address })
		if i < 0 {
			return model.Errorf(model.ErrNotFound, "%s is not leased in network %s; see `sauh net show %[2]s`",
				address, network)
		}
		switch l := v.leases[i]; {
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

// inUse reports whether a node or a guest may be using the address. A guest keeps an address until its next DHCP
// request.
func (s *Service) inUse(v view, l sdn.Lease) bool {
	g := v.guests[l.VMID]
	return l.Node != "" || g.usesLease(l) && (g.node != s.Node || s.Running(g.id))
}

func errInUse(l sdn.Lease) error {
	if l.Node != "" {
		return model.Errorf(model.ErrBusy, "node %s needs %s for port forwards; use another address", l.Node, l.Address)
	}
	return model.Errorf(model.ErrBusy,
		"guest %s may be using %s; stop it and repeat this on its node, or remove its NIC",
		l.VMID, l.Address)
}
