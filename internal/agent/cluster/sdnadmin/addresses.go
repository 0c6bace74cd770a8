package sdnadmin

import (
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// Addresses implements api.GuestNetworks.
func (s *Service) Addresses() []api.NetworkAddress {
	list := api.ListAddresses(s.Applied(), storecache.Values[sdn.Lease](s.Cache.Snapshot(), sdn.LeasePrefix))
	for i, a := range list {
		if a.VMID == 0 {
			continue
		}
		if g, err := s.guest(a.VMID); err == nil {
			list[i].Hostname = g.Config.Name()
		}
	}
	return list
}

func (s *Service) guest(id model.VMID) (state.Guest, error) {
	return state.Guests{Cache: s.Cache}.Owner(id)
}

// ForwardNetwork implements api.GuestNetworks.
func (s *Service) ForwardNetwork(id model.VMID, name string) (sdn.Network, error) {
	g, err := s.guest(id)
	if err != nil {
		return sdn.Network{}, err
	}
	return s.Applied().ForwardNetwork(id, g.Config.Nets(), name)
}

// ForwardAddress implements api.GuestNetworks.
func (s *Service) ForwardAddress(f sdn.Forward) string {
	if address := state.DatacenterIn(s.Cache.Snapshot()).ForwardAddress(); address != "" {
		return address
	}
	roster, name := state.Roster{Cache: s.Cache}, s.Node
	n, _ := s.Applied().Network(f.Network)
	everywhere := n.Type != sdn.Simple &&
		!slices.ContainsFunc(roster.Hosts(), func(h model.Node) bool { return !n.On(h.Name) })
	if addr := state.ClusterAddressIn(s.Cache.Snapshot()).Address.Addr(); addr.Is4() && everywhere {
		return addr.String()
	}
	if n.Type == sdn.Simple || !n.On(name) || roster.IsWitness(name) {
		if g, err := s.guest(f.VMID); err == nil {
			name = g.Node
		}
	}
	node, _ := roster.Node(name) // a node that has left has no address
	return node.Mgmt
}
