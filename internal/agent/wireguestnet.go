package agent

import (
	"context"
	"net"
	"net/netip"
	"path/filepath"

	"sauh.dev/sauh/internal/agent/guestnet"
	"sauh.dev/sauh/internal/agent/nodeconfig"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/vnet"
)

func networkHost(p nodeconfig.Paths) *vnet.Host {
	return &vnet.Host{Dir: p.NetworkRun(), Cgroup: sys.Cgroup(filepath.Join(p.CgroupRoot, "sauh", "dnsmasq"))}
}

func (m *Member) newGuestNetworks(a *Agent) *guestnet.Service {
	return guestnet.New(guestnet.Deps{
		Node: m.Name, Log: m.Log.With("part", "guest networks"), Store: m.Store, Mirror: m.Mirror,
		Set:     networkHost(a.Opts.Paths).Set,
		Running: func(id model.VMID) bool { return m.Processes.Get(id) != nil },
		Resolve: func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip4", host)
		},
	})
}

// prepareNICs puts a guest's firewall rules and addresses in place. The filter first brings the mirror up to date.
func (m *Member) prepareNICs(ctx context.Context, id model.VMID) error {
	if err := m.Filter.Ready(ctx, id); err != nil {
		return err
	}
	return m.GuestNetworks.Ready(ctx, id)
}
