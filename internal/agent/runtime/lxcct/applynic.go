package lxcct

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ct/rootfs"
	"sauh.dev/sauh/internal/host/network"
)

const needsDHCPClient = "the NIC would have no address until the container starts its DHCP client"

func (s *Service) planNIC(c *Container, want lxc.Spec, settings pveconf.Container, key string) (_ step, why string) {
	has := c.Spec()
	hasKey := func(n lxc.NIC) bool { return n.Key == key }
	old, had := find(has.NICs, hasKey)
	nic, wanted := find(want.NICs, hasKey)
	n, _ := find(settings.NICs, func(n pveconf.ContainerNIC) bool { return n.Key == key })
	kept := had && old.Name == nic.Name && old.MAC == nic.MAC
	mtu := func(n lxc.NIC) string { value, _, _ := strings.Cut(n.Setup, " "); return value }
	dhcp := func(n lxc.NIC) int { return strings.Count(n.Setup, "dhcp") }
	from := network.BridgeOf(old.Host)
	enters := from != n.Bridge && s.Runtime.Networks.Network(n.Bridge).Served()
	leaves := from != n.Bridge && s.Runtime.Networks.Network(from).Served()
	switch {
	case kept && n.IP == "dhcp" && n.Bridge != "" && leaves && !enters:
		return nil, needsDHCPClient
	case kept && old.Setup == nic.Setup && !enters:
		return func(ctx context.Context) error { return s.connect(ctx, c, nic, n) }, ""
	case !wanted:
		return func(context.Context) error {
			return errors.Join(c.RemoveNIC(key), c.writeNetwork(want, settings, leaves))
		}, ""
	case kept && mtu(old) != mtu(nic):
		return nil, "the MTU of a NIC is set at the start"
	case had && dhcp(nic) > 0 && (!kept || dhcp(old) != dhcp(nic)):
		return nil, needsDHCPClient
	}
	return func(ctx context.Context) error {
		err := c.WithRoot(func(root *os.File) error {
			system, err := rootfs.Detect(root)
			nic.HostManaged = n.HostManaged || lacksNetworkService(system, want, settings)
			return err
		})
		if err == nil && kept {
			if err = s.connect(ctx, c, nic, n); err == nil {
				err = c.SetNIC(nic)
			}
			if err == nil && enters && n.IP == "dhcp" {
				err = s.giveLease(c, n)
			}
		} else if err == nil {
			err = s.replaceNIC(ctx, c, nic, n)
		}
		if err != nil {
			return err
		}
		c.announce([]pveconf.ContainerNIC{n})
		return c.writeNetwork(want, settings, enters || leaves)
	}, ""
}

// prepareNIC checks that a NIC can be connected, before it is disconnected from its current bridge.
func (s *Service) prepareNIC(ctx context.Context, c *Container, n pveconf.ContainerNIC) error {
	if err := s.Runtime.checkBridge(ctx, n); err != nil {
		return err
	}
	return s.Runtime.PrepareNICs(ctx, c.Spec().VMID) // the rules are in place before the first packet
}

func (s *Service) connect(ctx context.Context, c *Container, nic lxc.NIC, n pveconf.ContainerNIC) error {
	if err := s.prepareNIC(ctx, c, n); err != nil {
		return err
	}
	if network.BridgeOf(nic.Host) != n.Bridge {
		if err := network.ConnectVeth(ctx, network.Veth{Port: network.Tap{Name: nic.Host}}); err != nil {
			return err
		}
	}
	connect := func() error { return network.ConnectVeth(ctx, vethOf(nic, n)) }
	return s.Runtime.Networks.Connect(ctx, c.Spec().VMID, n.Key, connect)
}

// replaceNIC gives the container a new veth pair, in place of the one that it may have for the key.
func (s *Service) replaceNIC(ctx context.Context, c *Container, nic lxc.NIC, n pveconf.ContainerNIC) error {
	if err := s.prepareNIC(ctx, c, n); err != nil {
		return err
	}
	if err := c.RemoveNIC(nic.Key); err != nil {
		return err
	}
	create := func() error { return network.CreateVeth(ctx, vethOf(nic, n)) }
	err := s.Runtime.Networks.Connect(ctx, c.Spec().VMID, n.Key, create)
	if err == nil {
		err = c.SetNIC(nic)
	}
	if err != nil {
		removeVeths(ctx, s.Runtime.Log, []lxc.NIC{nic})
	}
	return err
}

// giveLease sets a NIC's leased address in its new network directly, because many DHCP clients send a request only when
// their old lease expires. They then get this same address.
func (s *Service) giveLease(c *Container, n pveconf.ContainerNIC) error {
	for _, l := range s.Runtime.Networks.AddressesOf(c.Spec().VMID) {
		for _, subnet := range s.Runtime.Networks.Network(n.Bridge).Routed() {
			if l.Network != n.Bridge || l.MAC != n.MAC || !subnet.Prefix.Contains(l.Address) {
				continue
			}
			if !subnet.SNAT { // without SNAT, the DHCP server announces no gateway either
				subnet.Gateway = netip.Addr{}
			}
			return c.SetLease(n.Key, netip.PrefixFrom(l.Address, subnet.Prefix.Bits()), subnet.Gateway)
		}
	}
	return fmt.Errorf("the NIC has no address in network %s; see `sauh net show %[1]s`", n.Bridge)
}

// writeNetwork updates the network configuration and hostname in the container's file system, which it reads when it
// reboots. If resolver is set, it also updates the DNS servers.
func (c *Container) writeNetwork(want lxc.Spec, settings pveconf.Container, resolver bool) error {
	if want.Mounts[0].ReadOnly {
		return nil
	}
	own := settingsOf(want, settings)
	own.NetworkOnly, own.AlsoResolver = true, resolver
	return c.WithRoot(func(root *os.File) error { return rootfs.Configure(root, own) })
}
