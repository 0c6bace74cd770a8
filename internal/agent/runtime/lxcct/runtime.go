package lxcct

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/guestnet"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// RuntimeDeps are the dependencies of [Runtime].
type RuntimeDeps struct {
	Node  string
	Paths nodeconfig.Paths
	Log   *slog.Logger
	// PrepareNICs returns when a guest's firewall rules and addresses are in place.
	PrepareNICs func(context.Context, model.VMID) error
	Networks    *guestnet.Service
	// Storage returns the driver of a storage.
	Storage func(name string) (storage.Driver, error)
}

// Runtime runs LXC containers.
type Runtime struct {
	RuntimeDeps

	// BridgeExists and CheckHost query the host during planning. Tests without a guest network or LXC replace them.
	BridgeExists func(ctx context.Context, name string) (bool, error)
	CheckHost    func(lxc.Spec) error
}

// NewRuntime returns a new [Runtime]. It starts nothing.
func NewRuntime(d RuntimeDeps) *Runtime {
	return &Runtime{RuntimeDeps: d, BridgeExists: network.BridgeExists, CheckHost: lxc.CheckHost}
}

var _ guest.Runtime = (*Runtime)(nil)

// Kind implements guest.Runtime.
func (r *Runtime) Kind() model.GuestKind { return model.CT }

// Ready implements guest.Runtime.
func (r *Runtime) Ready(context.Context) error { return nil }

// List implements guest.Runtime.
func (r *Runtime) List() ([]model.VMID, error) { return lxc.List(r.Paths.LXCRun()) }

// Adopt implements guest.Runtime.
func (r *Runtime) Adopt(ctx context.Context, id model.VMID) (*guest.Process, error) {
	p, leftover, err := lxc.Adopt(ctx, r.Paths.LXCRun(), id)
	if err != nil {
		removeVeths(ctx, r.Log, leftover)
		return nil, err
	}
	return newContainer(p, r).Entry, nil
}

// Validate returns an error if no node could start a container with this configuration.
func Validate(id model.VMID, conf *pveconf.Guest) error {
	_, err := specOf(id, conf, "/")
	return err
}

// CheckNode returns an error if this node could not start the container, ignoring its volumes. It creates nothing.
func (r *Runtime) CheckNode(ctx context.Context, id model.VMID, conf *pveconf.Guest) error {
	_, err := r.spec(ctx, id, conf)
	return err
}

func (r *Runtime) spec(ctx context.Context, id model.VMID, conf *pveconf.Guest) (lxc.Spec, error) {
	s, err := specOf(id, conf, r.Paths.LXCRun())
	if err != nil {
		return s, err
	}
	for _, n := range conf.Container().NICs {
		if err := r.checkBridge(ctx, n); err != nil {
			return s, err
		}
	}
	return s, r.CheckHost(s)
}

func (r *Runtime) checkBridge(ctx context.Context, n pveconf.ContainerNIC) error {
	if n.Bridge == "" {
		return nil
	}
	if ok, err := r.BridgeExists(ctx, n.Bridge); err != nil || !ok {
		return model.Errorf(model.ErrNotFound, "%s: bridge '%s' does not exist on node %s", n.Key, n.Bridge, r.Node)
	}
	if most := network.MTU(n.Bridge); most > 0 && n.MTU > most {
		return model.Invalidf(n.Key, "MTU %d exceeds the MTU %d of bridge %s; lower it", n.MTU, most, n.Bridge)
	}
	return nil
}

// Plan implements guest.Runtime.
func (r *Runtime) Plan(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set, from *pveconf.SavedMemory,
) (guest.Plan, error) {
	if conf.Template() {
		return nil, model.Invalidf("template", "guest %s is a template and cannot be started; clone it with "+
			"`sauh ct clone %[1]s NEWID`", id)
	}
	if from != nil {
		return nil, model.Errorf(model.ErrInvalid, "a container cannot start from saved memory")
	}
	s, err := r.spec(ctx, id, conf)
	if err == nil {
		err = resolveVolumes(ctx, s, set)
	}
	if err != nil {
		return nil, err
	}
	return plan{rt: r, spec: s, settings: r.settings(conf)}, nil
}

// settings returns a container's options. A container without a DNS server of its own gets that of its private network.
func (r *Runtime) settings(conf *pveconf.Guest) pveconf.Container {
	c := conf.Container()
	if server, domain, ok := r.Networks.Resolver(conf); ok && len(c.Nameservers) == 0 {
		if c.Nameservers = []string{server.String()}; len(c.SearchDomains) == 0 {
			c.SearchDomains = []string{domain}
		}
	}
	return c
}

// plan is a container that is ready to start.
type plan struct {
	rt       *Runtime
	spec     lxc.Spec
	settings pveconf.Container
	paused   bool
}

// Paused implements guest.Pausable.
func (p plan) Paused() guest.Plan {
	p.paused = true
	return p
}

func (p plan) MemoryMiB() int64 { return p.spec.Limits.MemoryMiB }

func (p plan) Notes() []string { return nil }

// Check does nothing, because planning has already checked the volumes, directories and devices.
func (p plan) Check() error { return nil }

func (p plan) Start(ctx context.Context, group sys.Cgroup, logf guest.Logf) (_ *guest.Process, err error) {
	defer func() {
		if err != nil {
			removeVeths(context.WithoutCancel(ctx), p.rt.Log, p.spec.NICs)
		}
	}()
	if len(p.spec.NICs) > 0 { // the rules are in place before the first packet
		if err := p.rt.PrepareNICs(ctx, p.spec.VMID); err != nil {
			return nil, err
		}
	}
	for i, n := range p.spec.NICs {
		if err := network.CreateVeth(ctx, vethOf(n, p.settings.NICs[i])); err != nil {
			return nil, fmt.Errorf("%s: %w", n.Key, err)
		}
	}
	process, err := lxc.Start(ctx, p.spec, string(group), lxc.StartOptions{
		Logf: logf, Prepare: func(root *os.File, s *lxc.Spec) error { return prepare(root, s, p.settings, logf) },
		Paused: p.paused,
	})
	if err != nil {
		return nil, err
	}
	c := newContainer(process, p.rt)
	c.announce(p.settings.NICs)
	return c.Entry, nil
}

// announce advertises the container's NICs to the switches in the background. It repeats the announcement, because a
// new bridge port may drop the first frames.
func (c *Container) announce(nics []pveconf.ContainerNIC) {
	c.background.Go(func() {
		for _, delay := range []time.Duration{0, 50, 150, 300, 500} {
			select {
			case <-c.closed:
				return
			case <-time.After(delay * time.Millisecond):
			}
			ns, err := c.NetworkNamespace()
			if err != nil {
				return // the container has stopped
			}
			for _, n := range nics {
				address, _ := netip.ParsePrefix(n.IP)                // zero for DHCP
				_ = network.AnnounceFrom(ns, n.Name, address.Addr()) // the NIC may be down
			}
			ns.Close()
		}
	})
}

func removeVeths(ctx context.Context, log *slog.Logger, nics []lxc.NIC) {
	for _, n := range nics {
		if err := network.RemoveVeth(ctx, n.Host); err != nil {
			log.Warn("cannot remove veth device", "veth", n.Host, "err", err)
		}
	}
}
