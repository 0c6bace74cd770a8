package guestnet

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// maxForwards limits the port forwards of one guest, so that a user cannot take all ports, and one transaction can
// delete them all.
const maxForwards = 32

// Forwards returns all port forwards, by port.
func (s *Service) Forwards() []sdn.Forward {
	all := storecache.Values[sdn.Forward](s.Cache.Snapshot(), sdn.ForwardPrefix)
	slices.SortStableFunc(all, func(a, b sdn.Forward) int { return cmp.Compare(a.Port, b.Port) })
	return all
}

// AddForward stores a forward and returns it. Port 0 picks a free port, and Network "" the guest's first NIC in a
// routed network. A forward that the guest already has is returned as it is.
// Errors: model.ErrExists, model.ErrNotFound, model.ErrInvalid.
func (s *Service) AddForward(ctx context.Context, requested sdn.Forward) (f sdn.Forward, err error) {
	requested.Source = requested.Source.Masked()
	err = s.changeForUser(ctx, "add the port forward", func(v view, c *changes) error {
		f = requested
		if err := f.Check(v.applied); err != nil {
			return err
		}
		if _, err := (state.Guests{Cache: s.Cache}).Owner(f.VMID); err != nil {
			return err
		}
		g := v.guests[f.VMID]
		i := slices.IndexFunc(g.nics, func(nic sdn.NIC) bool { return f.Network == "" || nic.Network == f.Network })
		if i < 0 {
			return model.Invalidf("network", "guest %s has no NIC in %s; create a network with `sauh net create`, and "+
				"use it as the NIC's bridge", f.VMID, cmp.Or(f.Network, "a network")+" whose gateway is the cluster")
		}
		f.Network, f.NIC = g.nics[i].Network, g.nics[i].Key
		guestForwards := slices.DeleteFunc(s.Forwards(), func(o sdn.Forward) bool { return o.VMID != f.VMID })
		for _, old := range guestForwards {
			same := f
			if same.Port, same.NIC = cmp.Or(f.Port, old.Port), old.NIC; same == old {
				f = old
				return nil
			}
		}
		if len(guestForwards) >= maxForwards {
			return model.Invalidf("vmid", "guest %s has %d forwards, which is the limit; remove one",
				f.VMID, len(guestForwards))
		}
		if err := pickPort(v, c, &f); err != nil {
			return err
		}
		c.compare(sdn.AppliedKey, g.key)
		c.put(f.Key(), f)
		return nil
	})
	if err == nil {
		s.Apply(ctx) // the caller may connect to this node at once
	}
	return f, err
}

func pickPort(v view, c *changes, f *sdn.Forward) error {
	if f.Port != 0 {
		if c.exists(f.Key()) {
			return model.Errorf(model.ErrExists, "%s port %d is already forwarded; leave it out to get a free one",
				f.Protocol, f.Port)
		}
		return nil
	}
	// Beginning at the guest's ID gives a guest that is created again the same port.
	const ports = sdn.LastForwardPort - sdn.FirstForwardPort + 1
	for i := range ports {
		if f.Port = sdn.FirstForwardPort + (int(f.VMID)+i)%ports; !c.exists(f.Key()) && f.Check(v.applied) == nil {
			return nil
		}
	}
	return model.Errorf(model.ErrUnavailable, "all ports from %d to %d are forwarded; remove a forward",
		sdn.FirstForwardPort, sdn.LastForwardPort)
}

// planForwards makes a guest's forwards follow their NICs, and deletes those that can no longer reach it.
func (v view) planForwards(g guest, c *changes) {
	for _, f := range v.forwards {
		if f.VMID != g.id || g.unstable {
			continue
		}
		if next, ok := f.Follow(g.nics); !ok {
			c.delete(f.Key())
		} else if next != f {
			c.put(f.Key(), next)
		}
	}
}

// RemoveForward deletes a forward. Open connections continue. Errors: model.ErrNotFound.
func (s *Service) RemoveForward(ctx context.Context, protocol string, port int) error {
	key := sdn.Forward{Protocol: protocol, Port: port}.Key()
	return s.changeForUser(ctx, "remove the port forward", func(_ view, c *changes) error {
		if !c.exists(key) {
			return model.Errorf(model.ErrNotFound, "%s port %d is not forwarded; see `sauh net forward list`",
				protocol, port)
		}
		c.delete(key)
		return nil
	})
}

// RemoveForwards adds the deletion of a guest's forwards to txn, so that the next guest with its ID does not get them.
func RemoveForwards(ctx context.Context, st store.Store, id model.VMID, txn *store.Txn) error {
	kvs, _, err := st.List(ctx, sdn.ForwardPrefix, store.Linearizable)
	if err != nil {
		return state.WriteError("read the port forwards", err)
	}
	for _, kv := range kvs {
		var f sdn.Forward
		if json.Unmarshal(kv.Value, &f) == nil && f.VMID == id {
			txn.If = append(txn.If, store.Cond{Key: kv.Key, Revision: kv.ModRevision})
			txn.Then = append(txn.Then, store.Delete(kv.Key))
		}
	}
	return nil
}
