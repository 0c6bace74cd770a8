package network

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/host/sys"
)

// Veth is the pair of interfaces behind a container's NIC.
type Veth struct {
	// Port describes the node's end. Without a bridge, it stays down. MultiQueue and Owner do not apply.
	Port Tap
	// Peer is the name of the other end until it moves into the container.
	Peer string
	// Down disconnects the NIC.
	Down bool
}

// CreateVeth creates the pair, replacing an old one, and connects it. Errors as [EnsureTap].
func CreateVeth(ctx context.Context, v Veth) error {
	if err := errors.Join(checkName("veth", v.Port.Name), checkName("veth", v.Peer)); err != nil {
		return err
	}
	if err := RemoveVeth(ctx, v.Port.Name); err != nil {
		return err
	}
	attrs := netlink.NewLinkAttrs()
	// The MAC address is high because a bridge adopts the lowest address of its ports.
	attrs.Name, attrs.MTU, attrs.HardwareAddr = v.Port.Name, v.Port.MTU, randomHardwareAddr(0xfe)
	pair := netlink.NewVeth(attrs)
	pair.PeerName = v.Peer
	if err := netlink.LinkAdd(pair); err != nil {
		return fmt.Errorf("create veth %s: %w", v.Port.Name, err)
	}
	// The port needs no address of its own. The file is missing on a node without IPv6.
	_ = os.WriteFile(filepath.Join("/proc/sys/net/ipv6/conf", v.Port.Name, "disable_ipv6"), []byte("1"), 0)
	return ConnectVeth(ctx, v)
}

// ConnectVeth gives an existing pair the bridge, VLANs, rate and link state of v. It is never up outside its VLAN.
func ConnectVeth(ctx context.Context, v Veth) error {
	if err := connectVeth(ctx, v); err != nil {
		return fmt.Errorf("connect veth %s: %w", v.Port.Name, err)
	}
	return nil
}

func connectVeth(ctx context.Context, v Veth) error {
	port, err := mustFind(ctx, v.Port.Name)
	if err != nil {
		return err
	}
	if v.Down || v.Port.Bridge == "" {
		if err := netlink.LinkSetDown(port); err != nil {
			return err
		}
	}
	if v.Port.Bridge == "" {
		return netlink.LinkSetNoMaster(port)
	}
	if ok, err := BridgeExists(ctx, v.Port.Bridge); err != nil {
		return err
	} else if !ok {
		return model.Errorf(model.ErrNotFound, "bridge %s does not exist on this node", v.Port.Bridge)
	}
	bridge, err := mustFind(ctx, v.Port.Bridge)
	if err != nil {
		return err
	}
	if err := join(port, bridge, v.Port); err != nil || v.Down {
		return err
	}
	return netlink.LinkSetUp(port)
}

// RemoveVeth deletes a pair by the name of one end. One that does not exist is no error.
func RemoveVeth(ctx context.Context, name string) error {
	link, err := find(ctx, name)
	if err != nil || link == nil {
		return err
	}
	if link.Type() != "veth" {
		return model.Invalidf("veth", "%s is a %s, not a veth: rename it", name, link.Type())
	}
	if err := netlink.LinkDel(link); err != nil && !isGone(err) {
		return fmt.Errorf("remove veth %s: %w", name, err)
	}
	return nil
}

// AnnounceFrom sends an ARP request from an interface in another network namespace, from which switches learn where
// its MAC address is. It is a gratuitous one for addr, or has no addresses if addr is not IPv4.
func AnnounceFrom(namespace *os.File, name string, addr netip.Addr) error {
	if !addr.Is4() {
		addr = netip.IPv4Unspecified()
	}
	return sys.InNamespaces([]*os.File{namespace}, func() error {
		link, err := net.InterfaceByName(name)
		if err != nil || len(link.HardwareAddr) != 6 {
			return err
		}
		return announceARP(link, addr)
	})
}

// isContainerNIC reports whether l is either end of a [Veth].
func isContainerNIC(l netlink.Link) bool {
	return l.Type() == "veth" && netconf.IsTap(strings.Replace(l.Attrs().Name, "peer", "veth", 1))
}

// PeerName returns the name of a [Veth]'s other end, given that of its port.
func PeerName(port string) string { return "peer" + strings.TrimPrefix(port, "veth") }
