package guestnet

import (
	"slices"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
)

// CheckEdit rejects a new or edited guest configuration if a new or changed NIC could not get its address. The guest
// would otherwise lose connectivity, or fail at its next start, which may be a recovery.
func (s *Service) CheckEdit(id model.VMID, next *pveconf.Guest) error {
	v := s.view()
	merged, err := pending.Merged(next)
	if err != nil || v.revision == 0 {
		return nil //nolint:nilerr // the edit has its own check of pending values
	}
	old, c := v.guests[id], changes{snap: v.Snapshot}
	if err := v.checkVLANs(old, merged); err != nil {
		return err
	}
	g := guest{id: id, nics: nicsOf(v.applied, merged)}
	for _, l := range v.leases {
		if l.VMID == id && !g.usesLease(l) {
			release(l, &c)
		}
	}
	for _, nic := range g.nics {
		changed := !slices.Contains(old.nics, nic)
		n, _ := v.applied.Network(nic.Network)
		if err := nic.Check(n); err != nil && changed {
			return err
		}
		if err := v.planLease(g, nic, &c); err != nil && !nic.Down && changed {
			return model.Invalidf(nic.Key, "%v", err)
		}
	}
	return nil
}

// checkVLANs refuses new tags and trunks in any network that is not VLAN-aware, whether or not it has routed subnets.
func (v view) checkVLANs(old guest, next *pveconf.Guest) error {
	for _, n := range next.Nets() {
		network, ok := v.applied.Network(n.Bridge)
		if !ok || slices.ContainsFunc(old.nets, func(o pveconf.Net) bool {
			return o.Key == n.Key && o.Bridge == n.Bridge && o.Tag == n.Tag && slices.Equal(o.Trunks, n.Trunks)
		}) {
			continue
		}
		if err := (sdn.NIC{Key: n.Key, Tagged: n.Tag > 0 || len(n.Trunks) > 0}).Check(network); err != nil {
			return err
		}
	}
	return nil
}

// CheckJoin refuses a node with an address that the members route to guests.
func CheckJoin(s storecache.Snapshot, node model.Node) error {
	applied, _ := storecache.Get[sdn.Applied](s, sdn.AppliedKey) // the store cache logs an unreadable record
	for _, n := range applied.Value.Networks {
		for _, subnet := range n.Routed() {
			if slices.ContainsFunc(parseAll(node.Addresses()...), subnet.Prefix.Contains) {
				return model.Errorf(model.ErrInvalid,
					"%s has an address in %s, a subnet of guest network %s; give it another",
					node.Name, subnet.Prefix, n.Name)
			}
		}
	}
	return nil
}
