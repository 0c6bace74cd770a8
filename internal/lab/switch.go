package lab

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/host/sys"
)

// switches are the two bridges in the lab's network namespace. Each is named after its network and has one port per
// node, such as "n1-mgmt" and "n1-cluster".
type switches struct {
	reaper *sys.Reaper

	mu    sync.Mutex
	drops map[Drop]bool
	// byPort is set if the kernel has no nftables for bridges, so the rules are attached to the ports.
	byPort bool
}

func newSwitches(r *sys.Reaper) *switches {
	return &switches{reaper: r, drops: map[Drop]bool{}}
}

func portName(node string, n Network) string { return node + "-" + string(n) }

// hardwareAddress returns a locally administered MAC address derived from the network and node numbers, so that it is
// the same after each boot.
func hardwareAddress(n Network, index int) net.HardwareAddr {
	number := byte(1)
	if n == Cluster {
		number = 2
	}
	return net.HardwareAddr{0x02, 0x5a, 0x00, number, 0x00, byte(index)}
}

// supervisorIndex is the host number of the lab's own end of a network.
const supervisorIndex = 254

func (s *switches) setUp() error {
	// Disable IPv6, so that the supervisor sends no neighbour discovery traffic.
	if err := setSysctls([][2]string{
		{"net/ipv6/conf/default/disable_ipv6", "1"},
		{"net/bridge/bridge-nf-call-iptables", "0"},
		{"net/bridge/bridge-nf-call-ip6tables", "0"},
		{"net/bridge/bridge-nf-call-arptables", "0"},
	}); err != nil {
		return err
	}
	if err := setUpLoopback(); err != nil {
		return err
	}
	for _, n := range []Network{Mgmt, Cluster} {
		if err := addBridge(string(n), hardwareAddress(n, supervisorIndex)); err != nil {
			return err
		}
	}
	return addAddress(string(Mgmt), SupervisorAddress)
}

// plug creates a node's two NICs, eth0 and eth1, in the network namespace of pid, and their switch ports.
func (s *switches) plug(node string, index, pid int) error {
	for nic, n := range []Network{Mgmt, Cluster} {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = portName(node, n)
		veth := netlink.NewVeth(attrs)
		veth.PeerName = fmt.Sprintf("eth%d", nic)
		veth.PeerHardwareAddr = hardwareAddress(n, index)
		veth.PeerNamespace = netlink.NsPid(pid)
		if err := netlink.LinkAdd(veth); err != nil {
			return fmt.Errorf("create port %s: %w", attrs.Name, err)
		}
		bridge, err := netlink.LinkByName(string(n))
		if err != nil {
			return fmt.Errorf("find switch %s: %w", n, err)
		}
		if err := netlink.LinkSetMaster(veth, bridge); err != nil {
			return fmt.Errorf("attach %s to switch %s: %w", attrs.Name, n, err)
		}
	}
	return s.restorePortRules()
}

// unplug removes a node's ports, and with them its NICs. It ignores missing ports.
func (s *switches) unplug(node string) error {
	s.mu.Lock() // apply must not name a port that is being removed
	defer s.mu.Unlock()
	for _, n := range []Network{Mgmt, Cluster} {
		link, err := netlink.LinkByName(portName(node, n))
		if errors.As(err, &netlink.LinkNotFoundError{}) {
			continue
		}
		if err == nil {
			err = netlink.LinkDel(link)
		}
		if err != nil && !errors.Is(err, syscall.ENODEV) { // the kernel removes them too, with the node's namespace
			return fmt.Errorf("remove port %s: %w", portName(node, n), err)
		}
	}
	return nil
}

// setPort brings a port up or down. It ignores a missing port.
func (s *switches) setPort(node string, n Network, up bool) error {
	link, err := netlink.LinkByName(portName(node, n))
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil
	}
	if err == nil && up {
		err = netlink.LinkSetUp(link)
	} else if err == nil {
		err = netlink.LinkSetDown(link)
	}
	if err != nil && !errors.Is(err, syscall.ENODEV) {
		return fmt.Errorf("set link state of port %s: %w", portName(node, n), err)
	}
	return nil
}

// The following functions are used by the supervisor and by nodes, each in its own network namespace.

func setUpLoopback() error {
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo)
	}
	if err != nil {
		return fmt.Errorf("set up lo: %w", err)
	}
	return nil
}

// addBridge creates a bridge without spanning tree, so that its ports forward immediately.
func addBridge(name string, mac net.HardwareAddr) error {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.HardwareAddr = name, mac
	snooping := false // without an IGMP querier, snooping would expire multicast groups
	bridge := &netlink.Bridge{LinkAttrs: attrs, MulticastSnooping: &snooping}
	if err := netlink.LinkAdd(bridge); err != nil {
		return fmt.Errorf("create bridge %s: %w", name, err)
	}
	for file, value := range map[string]string{"stp_state": "0", "forward_delay": "0"} {
		if err := os.WriteFile(filepath.Join("/sys/class/net", name, "bridge", file), []byte(value), 0); err != nil {
			return fmt.Errorf("set up bridge %s: %w", name, err)
		}
	}
	if err := netlink.LinkSetUp(bridge); err != nil {
		return fmt.Errorf("set up bridge %s: %w", name, err)
	}
	return nil
}

// addAddress gives an interface an address of a /24.
func addAddress(name, address string) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", name, err)
	}
	addr := &netlink.Addr{IPNet: &net.IPNet{IP: net.ParseIP(address).To4(), Mask: net.CIDRMask(24, 32)}}
	if err := netlink.AddrAdd(link, addr); err != nil {
		return fmt.Errorf("configure %s with address %s: %w", name, address, err)
	}
	return nil
}

// setSysctls writes each value to its path below /proc/sys. It skips settings that this kernel lacks.
func setSysctls(pairs [][2]string) error {
	for _, p := range pairs {
		err := os.WriteFile(filepath.Join("/proc/sys", p[0]), []byte(p[1]), 0)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("set %s: %w", p[0], err)
		}
	}
	return nil
}
