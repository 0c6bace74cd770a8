package guestnet

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/vnet"
	"sauh.dev/sauh/internal/vm/qemu"
)

// port is the host side of a NIC: its tap or veth device.
type port struct {
	name, key string
	// bridge is the configured one, and pendingBridge the one after pending changes. Either may be "".
	bridge, pendingBridge string
}

func portsOf(id model.VMID, now, next *pveconf.Guest) (out []port) {
	name := qemu.TapName
	if now.Kind() == model.CT {
		name = netconf.VethName
	}
	find := func(key string) *port {
		i := slices.IndexFunc(out, func(p port) bool { return p.key == key })
		if i < 0 {
			_, index, _ := pveconf.SplitIndex(key)
			i, out = len(out), append(out, port{name: name(id, index), key: key})
		}
		return &out[i]
	}
	for _, n := range now.Nets() {
		find(n.Key).bridge = n.Bridge
	}
	for _, n := range next.Nets() {
		find(n.Key).pendingBridge = n.Bridge
	}
	return out
}

// nicRef names a guest's NIC.
type nicRef struct {
	id  model.VMID
	key string
}

// Connect calls connect once a NIC of a running guest has the binding that its pending change requires. A binding is
// the anti-spoofing filter that limits a NIC to its own MAC and IP addresses. The caller has called [Service.Ready],
// holds the guest's lock, and has disconnected the NIC if it is on another bridge.
func (s *Service) Connect(ctx context.Context, id model.VMID, key string, connect func() error) error {
	s.connecting.Store(nicRef{id, key}, true)
	defer s.Apply(ctx) // if connect failed, this restores the NIC's former binding
	defer s.connecting.Delete(nicRef{id, key})
	if err := s.bind(ctx, id); err != nil {
		return err
	}
	return connect()
}

// bind applies the current network state to this node. It fails if a NIC of the guest needs a binding that could not be
// installed.
func (s *Service) bind(ctx context.Context, id model.VMID) error {
	s.Apply(ctx)
	v := s.view()
	s.applyMu.Lock()
	defer s.applyMu.Unlock()
	for _, nic := range v.guests[id].nics {
		if n, _ := v.applied.Network(nic.Network); n.BindsNICs() && s.bindErr != nil {
			return model.Errorf(model.ErrUnavailable, "guest %s cannot use network %s: %v", id, n.Name, s.bindErr)
		}
	}
	return nil
}

// bridgeOf returns the bridge that a port is on, or is about to join.
func (s *Service) bridgeOf(id model.VMID, p port) string {
	if p.pendingBridge == "" || p.pendingBridge == p.bridge {
		return p.bridge
	}
	if _, connecting := s.connecting.Load(nicRef{id, p.key}); connecting ||
		p.bridge == "" && s.BridgeOf(p.name) == "" ||
		s.BridgeOf(p.name) == p.pendingBridge {
		return p.pendingBridge
	}
	return p.bridge
}

// markBound records that a guest's NICs need bindings from now on. It is called before the guest starts, migrates here
// or changes a NIC.
func (s *Service) markBound(id model.VMID) error {
	if s.BoundDir == "" {
		return nil
	}
	if err := os.MkdirAll(s.BoundDir, 0o700); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(s.BoundDir, id.String()), nil, 0o600)
}

// predatesBinding reports whether a port was connected by Sauh 0.2.0, which had no bindings. The upgrade must not
// disconnect such a guest, because that release had no option to turn bindings off beforehand.
func (s *Service) predatesBinding(id model.VMID, p port) bool {
	_, err := os.Stat(filepath.Join(s.BoundDir, id.String()))
	return s.BoundDir != "" && errors.Is(err, fs.ErrNotExist) && s.BridgeOf(p.name) != ""
}

// bindings returns the NIC bindings of the guests that are on this node or may be migrating to it.
func (s *Service) bindings(v view) (out []vnet.Binding) {
	shared := map[string][]netip.Addr{} // by network, the addresses that are reserved for no particular NIC
	for _, l := range v.leases {
		if l.Manual && l.MAC == "" {
			shared[l.Network] = append(shared[l.Network], l.Address)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(v.guests)) {
		g := v.guests[id]
		// a key under IntentPrefix is the record of a migration in progress
		if _, migrating := v.Get(model.IntentPrefix + id.String()); len(g.nics) == 0 ||
			g.node != s.Node && !migrating && !s.Running(id) {
			continue
		}
		for _, p := range g.ports {
			if n, _ := v.applied.Network(s.bridgeOf(id, p)); n.BindsNICs() && (n.BindAll || !s.predatesBinding(id, p)) {
				b := v.sourcesOf(g, n)
				b.Port, b.Addresses = p.name, append(b.Addresses, shared[n.Name]...)
				out = append(out, b)
			}
		}
	}
	return out
}

// sourcesOf returns the source addresses that a guest may use in a network. These are the addresses of all its NICs
// there, because it may answer through any of them.
func (v view) sourcesOf(g guest, n sdn.Network) (b vnet.Binding) {
	for _, nic := range g.nics {
		if nic.Network != n.Name || v.checkMAC(g, nic) != nil {
			continue
		}
		b.MACs = append(b.MACs, nic.MAC)
		if l, ok := v.leaseOf(nic); ok {
			b.Addresses = append(b.Addresses, l.Address)
		}
		// outside the routed subnets, so no other guest can have leased it
		if nic.Static.IsValid() && !n.Routes(nic.Static) {
			b.Addresses = append(b.Addresses, nic.Static)
		}
	}
	return b
}

// checkMAC refuses a MAC address that a node or another guest has in the network. It does not name that guest, which
// may be another user's.
func (v view) checkMAC(g guest, nic sdn.NIC) error {
	n, _ := v.applied.Network(nic.Network)
	l, leased := v.leaseOf(nic)
	if leased && l.VMID != g.id && l.VMID != 0 ||
		slices.ContainsFunc(v.nodes, func(m model.Node) bool { return vnet.UsesMAC(m.Name, n, nic.MAC) }) {
		return model.Errorf(model.ErrExists, "MAC address %s is already in use in network %s; give the NIC another",
			nic.MAC, n.Name)
	}
	return nil
}
