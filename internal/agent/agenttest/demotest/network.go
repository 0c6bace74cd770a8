package demotest

import (
	"context"
	"net/netip"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/agent/admin/nodenetwork"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/nettrial"
)

// network gives the node ifupdown2 with an empty interfaces file, on a machine where every change works.
func (n *Node) network() api.NodeNetwork {
	for _, name := range []string{"etc/network/interfaces", "usr/sbin/ifreload", "run/network/.lock"} {
		n.write(filepath.Join(n.Paths.State, name), "")
	}
	s := n.Member.Network
	s.Machine = machine{}
	s.Lease.Lease = time.Second // a network change is probed for a tenth of the lease
	s.LeaseRemaining = func(context.Context) (time.Duration, error) { return 0, nil }
	return network{s, n}
}

type network struct {
	api.NodeNetwork
	n *Node
}

// ApplyNetwork records the wait and uses the longest, so that a slow machine causes no rollback.
func (w network) ApplyNetwork(ctx context.Context, wait time.Duration) (string, error) {
	w.n.Record("Network.ApplyNetwork", "%v", wait)
	return w.NodeNetwork.ApplyNetwork(ctx, nettrial.MaxWait)
}

type machine struct{}

func (machine) Host(context.Context) (netconf.Host, error) {
	return netconf.Host{Links: map[string]string{"eno1": "eth", "eno2": "eth", "vmbr0": "bridge"}}, nil
}

func (machine) Reload(context.Context, *netconf.Config, *netconf.Config, netconf.Host) ([]string, error) {
	return nil, nil
}

func (machine) Check(context.Context, *netconf.Config) error   { return nil }
func (machine) Announce(netip.Addr)                            {}
func (machine) MTU(netip.Addr) int                             { return 1500 }
func (machine) Probe(context.Context, nodenetwork.Target) bool { return true }
