package apitest

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
)

// sdnRole keeps the guest networks in memory, with the rules of core/sdn. It starts empty.
type sdnRole struct {
	f *Fake

	mu       sync.Mutex
	state    sdn.State
	leases   []sdn.Lease
	forwards []sdn.Forward
}

func (r *sdnRole) world() (w sdn.World) {
	r.f.Change(func() {
		for _, n := range r.f.Cluster.Nodes {
			w.Hosts = append(w.Hosts, n.Name)
		}
	})
	w.Leases = r.leases
	w.Interfaces = []sdn.Interface{
		{Node: "n1", Name: "vmbr0", Addresses: []netip.Prefix{netip.MustParsePrefix("192.0.2.11/24")}},
	}
	return w
}

// change keeps the state only if f succeeds.
func (r *sdnRole) change(method, object, token string, f func(*sdn.State) error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	next := r.state
	if err := next.CheckLock(token); err != nil {
		return err
	}
	if err := f(&next); err != nil {
		return err
	}
	if err := r.f.call("SDN."+method, "%s", object); err != nil {
		return err
	}
	r.state = next
	return nil
}

// SDNState implements api.SDN.
func (r *sdnRole) SDNState() (sdn.State, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state, nil
}

// SDNProblems implements api.SDN.
func (r *sdnRole) SDNProblems() ([]sdn.Problem, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	_, problems, err := sdn.Resolve(r.state.Pending, r.state.Applied, r.world())
	return problems, err
}

// EditSDN implements api.SDN.
func (r *sdnRole) EditSDN(_ context.Context, token string, k sdn.Kind, id string, edit func(*sdn.Files) error) error {
	return r.change("EditSDN", k.String()+" "+id, token, func(s *sdn.State) error {
		return s.Edit(r.world(), k, id, edit)
	})
}

// ApplySDN implements api.SDN.
func (r *sdnRole) ApplySDN(ctx context.Context, token string, unlock bool) (string, error) {
	err := r.change("ApplySDN", "", token, func(s *sdn.State) error {
		if unlock {
			s.Lock = ""
		}
		return s.Apply(r.world())
	})
	if err != nil {
		return "", err
	}
	return r.f.task(ctx, "reloadnetworkall", 0, false), nil
}

// RollBackSDN implements api.SDN.
func (r *sdnRole) RollBackSDN(_ context.Context, token string, unlock bool) error {
	return r.change("RollBackSDN", "", token, func(s *sdn.State) error {
		if s.Pending = s.Running; unlock {
			s.Lock = ""
		}
		return nil
	})
}

// LockSDN implements api.SDN. The token is always the same.
func (r *sdnRole) LockSDN(_ context.Context, allowPending bool) (string, error) {
	const token = "the-token"
	return token, r.change("LockSDN", "", "", func(s *sdn.State) error { return s.Acquire(token, allowPending) })
}

// UnlockSDN implements api.SDN.
func (r *sdnRole) UnlockSDN(_ context.Context, token string, force bool) error {
	if s, _ := r.SDNState(); force {
		token = s.Lock
	}
	return r.change("UnlockSDN", "", token, func(s *sdn.State) error { s.Lock = ""; return nil })
}

// Applied implements api.GuestNetworks.
func (r *sdnRole) Applied() sdn.Applied {
	s, _ := r.SDNState()
	return s.Applied
}

// Networks implements api.GuestNetworks. They are available on all their nodes.
func (r *sdnRole) Networks() (out []api.GuestNetwork) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.state.Applied.Networks {
		row := api.SummarizeNetwork(n)
		for _, node := range r.world().Hosts {
			if n.On(node) {
				row.Nodes = append(row.Nodes, api.NetworkNode{Node: node, Status: api.NetworkAvailable})
			}
		}
		out = append(out, row)
	}
	return out
}

// CreateNetwork implements api.GuestNetworks.
func (r *sdnRole) CreateNetwork(_ context.Context, req api.NetworkRequest) (api.GuestNetwork, error) {
	err := r.change("CreateNetwork", req.Name, "", func(s *sdn.State) error {
		return s.CreatePrivate(r.world(), req.Name, req.Subnet, !req.NoNAT)
	})
	if err != nil {
		return api.GuestNetwork{}, err
	}
	all := r.Networks()
	return all[slices.IndexFunc(all, func(n api.GuestNetwork) bool { return n.Name == req.Name })], nil
}

// DeleteNetwork implements api.GuestNetworks.
func (r *sdnRole) DeleteNetwork(_ context.Context, name string) error {
	return r.change("DeleteNetwork", name, "", func(s *sdn.State) error { return s.DeleteNetwork(r.world(), name) })
}

// AwaitNetworks implements api.GuestNetworks.
func (r *sdnRole) AwaitNetworks(context.Context) {}

// Addresses implements api.GuestNetworks.
func (r *sdnRole) Addresses() []api.NetworkAddress {
	r.mu.Lock()
	defer r.mu.Unlock()
	return api.ListAddresses(r.state.Applied, r.leases)
}

// ForwardNetwork implements api.GuestNetworks.
func (r *sdnRole) ForwardNetwork(id model.VMID, name string) (sdn.Network, error) {
	conf, err := guestsRole{r.f}.Config(context.Background(), id)
	if err != nil {
		return sdn.Network{}, err
	}
	values := slices.Sorted(maps.Values(conf.Values))
	for _, row := range conf.Rows { // the fake keeps edits only as pending ones
		values = append(values, row.Pending)
	}
	var nics []pveconf.Net
	for _, value := range values {
		if _, bridge, ok := strings.Cut(value, "bridge="); ok {
			bridge, _, _ = strings.Cut(bridge, ",")
			nics = append(nics, pveconf.Net{Bridge: bridge})
		}
	}
	return r.Applied().ForwardNetwork(id, nics, name)
}

// ForwardAddress implements api.GuestNetworks.
func (r *sdnRole) ForwardAddress(sdn.Forward) string { return "192.0.2.11" }

// Reserve implements api.NetworkLeases.
func (r *sdnRole) Reserve(_ context.Context, l sdn.Lease) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	n, _ := r.state.Applied.Network(l.Network)
	if err := n.CheckAddress(l.Address); err != nil {
		return err
	}
	l.Manual = true
	r.leases = append(r.leases, l)
	return r.f.call("Leases.Reserve", "%s %s %s", l.Network, l.Address, l.MAC)
}

// Release implements api.NetworkLeases.
func (r *sdnRole) Release(_ context.Context, network string, address netip.Addr) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.leases = slices.DeleteFunc(r.leases, func(l sdn.Lease) bool {
		return l.Network == network && l.Address == address
	})
	return r.f.call("Leases.Release", "%s %s", network, address)
}

// Forwards implements api.PortForwards.
func (r *sdnRole) Forwards() []sdn.Forward {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.forwards)
}

// AddForward implements api.PortForwards.
func (r *sdnRole) AddForward(_ context.Context, f sdn.Forward) (sdn.Forward, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := f.Check(r.state.Applied); err != nil {
		return f, err
	}
	f.Port = cmp.Or(f.Port, sdn.FirstForwardPort+len(r.forwards))
	r.forwards = append(r.forwards, f)
	return f, r.f.call("Forwards.AddForward", "%s/%d %s:%d", f.Protocol, f.Port, f.VMID, f.GuestPort)
}

// RemoveForward implements api.PortForwards.
func (r *sdnRole) RemoveForward(_ context.Context, protocol string, port int) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.forwards = slices.DeleteFunc(r.forwards, func(f sdn.Forward) bool {
		return f.Protocol == protocol && f.Port == port
	})
	return r.f.call("Forwards.RemoveForward", "%s/%d", protocol, port)
}
