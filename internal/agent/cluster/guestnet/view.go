package guestnet

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
)

// view holds the guest networks, with their nodes, guests, IP address leases and port forwards, at one store revision.
type view struct {
	storecache.Snapshot

	applied  sdn.Applied
	revision int64 // of applied
	err      error // why applied cannot be read
	nodes    []model.Node
	guests   map[model.VMID]guest
	leases   []sdn.Lease // by network and address
	forwards []sdn.Forward
	byMAC    map[[2]string]sdn.Lease
}

// guest holds the network-related parts of a guest's configuration.
type guest struct {
	id        model.VMID
	key, node string
	name      string // its DNS name, or ""
	nics      []sdn.NIC
	ports     []port
	// nets are all of its NICs, current and pending, on any bridge.
	nets []pveconf.Net
	// unstable is set if the configuration is unreadable, or locked because it may be being replaced. The guest's
	// leases then stay unchanged.
	unstable bool
}

func (s *Service) view() view {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := view{Snapshot: s.Cache.Snapshot(), guests: map[model.VMID]guest{}, byMAC: map[[2]string]sdn.Lease{}}
	applied, err := storecache.Get[sdn.Applied](v.Snapshot, sdn.AppliedKey)
	if v.applied, v.revision, v.err = applied.Value, applied.Revision, err; err != nil || v.revision == 0 {
		return v
	}
	if s.indexed != v.revision {
		s.indexed = v.revision
		s.guests = state.GuestIndex[guest]{Derive: func(g state.Guest) (guest, bool) {
			return guestOf(applied.Value, g), true
		}}
	}
	guests, _ := s.guests.At(v.Snapshot)
	for _, g := range guests {
		v.guests[g.id] = g
	}
	v.nodes = storecache.Values[model.Node](v.Snapshot, model.NodePrefix)
	v.forwards = storecache.Values[sdn.Forward](v.Snapshot, sdn.ForwardPrefix)
	v.leases = storecache.Values[sdn.Lease](v.Snapshot, sdn.LeasePrefix)
	slices.SortFunc(v.leases, func(a, b sdn.Lease) int {
		return cmp.Or(cmp.Compare(a.Network, b.Network), a.Address.Compare(b.Address))
	})
	for _, l := range v.leases {
		v.byMAC[[2]string{l.Network, l.MAC}] = l
	}
	return v
}

// leaseOf returns the lease of a NIC's MAC address, which may be another guest's.
func (v view) leaseOf(nic sdn.NIC) (sdn.Lease, bool) {
	l, ok := v.byMAC[[2]string{nic.Network, nic.MAC}]
	return l, ok
}

// addressesOf returns a guest's leases in the order of its NICs.
func (v view) addressesOf(id model.VMID) (out []sdn.Lease) {
	for _, nic := range v.guests[id].nics {
		if l, ok := v.leaseOf(nic); ok && (l.VMID == id || l.VMID == 0) {
			out = append(out, l)
		}
	}
	return out
}

var dnsLabel = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

func guestOf(applied sdn.Applied, g state.Guest) guest {
	out := guest{id: g.ID, key: g.Key(), node: g.Node, unstable: g.Err != nil || g.Config.Lock() != ""}
	if label, _, _ := strings.Cut(strings.ToLower(g.Config.Name()), "."); dnsLabel.MatchString(label) {
		out.name = label
	}
	next, err := pending.Merged(g.Config)
	if err != nil {
		next = g.Config
	}
	out.nets = slices.Concat(g.Config.Nets(), next.Nets())
	if g.Config.Template() {
		return out
	}
	out.nics, out.ports = nicsOf(applied, g.Config), portsOf(g.ID, g.Config, next)
	for _, nic := range nicsOf(applied, next) { // add the NICs that are pending or being hot-plugged
		if !slices.ContainsFunc(out.nics, func(has sdn.NIC) bool {
			return has.Network == nic.Network && has.MAC == nic.MAC
		}) {
			out.nics = append(out.nics, nic)
		}
	}
	return out
}

func nicsOf(applied sdn.Applied, conf *pveconf.Guest) (out []sdn.NIC) {
	for _, n := range conf.Nets() {
		if network, ok := applied.Network(n.Bridge); !ok || len(network.Routed()) == 0 || n.MAC == "" {
			continue
		}
		out = append(out, sdn.NIC{
			Key: n.Key, Network: n.Bridge, MAC: n.MAC, Down: n.LinkDown, Static: conf.StaticAddress(n.Key),
			Tagged: n.Tag > 0 || len(n.Trunks) > 0,
		})
	}
	return out
}
