package network

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// Announce tells the neighbors which MAC address an address of this machine has, by a gratuitous ARP request or an
// unsolicited neighbor advertisement. Otherwise they keep sending to the previous MAC address of an address that has
// moved to another interface, until their entry expires. It needs root.
func Announce(addr netip.Addr) error {
	if err := announce(addr); err != nil {
		return fmt.Errorf("announce %s: %w", addr, err)
	}
	return nil
}

func announce(addr netip.Addr) error {
	index, err := interfaceOf(addr)
	if err != nil {
		return err
	}
	link, err := net.InterfaceByIndex(int(index))
	if err != nil || len(link.HardwareAddr) != 6 { // no Ethernet, so no neighbor tables
		return err
	}
	if addr.Is6() {
		return advertise(link, addr)
	}
	return announceARP(link, addr)
}

func announceARP(link *net.Interface, addr netip.Addr) error {
	conn, err := listenARP(int32(link.Index))
	if err != nil {
		return err
	}
	frame := arpProbe(link.HardwareAddr, addr)
	copy(frame[28:32], addr.AsSlice()) // the sender's address
	_, err = conn.Write(frame)
	return errors.Join(err, conn.Close())
}

// advertise sends a neighbor advertisement to all nodes of the link (RFC 4861, section 7.2.6).
func advertise(link *net.Interface, addr netip.Addr) error {
	const advertisement, override, targetMAC, hopLimit = 136, 0x20, 2, 255
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_ICMPV6)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_HOPS, hopLimit); err != nil {
		return err
	}
	header := []byte{advertisement, 0, 0, 0, override, 0, 0, 0} // the kernel adds the checksum
	message := slices.Concat(header, addr.AsSlice(), []byte{targetMAC, 1}, link.HardwareAddr)
	to := unix.SockaddrInet6{Addr: netip.IPv6LinkLocalAllNodes().As16(), ZoneId: uint32(link.Index)}
	return unix.Sendto(fd, message, 0, &to)
}
