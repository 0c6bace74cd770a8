package network

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// The number of probes follows RFC 5227. A reply takes microseconds, or longer from a busy machine.
const (
	arpProbes = 3
	arpWait   = 300 * time.Millisecond
)

// ethARP is the length of an Ethernet frame with an ARP request for IPv4.
const ethARP = 14 + 28

// FindDuplicate probes for another machine that has addr, a local IPv4 address. It returns that machine's MAC address,
// or nil if none replies within about a second. It needs root.
func FindDuplicate(ctx context.Context, addr netip.Addr) (net.HardwareAddr, error) {
	hw, err := findDuplicate(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("check for duplicate address %s: %w", addr, err)
	}
	return hw, nil
}

func findDuplicate(ctx context.Context, addr netip.Addr) (net.HardwareAddr, error) {
	index, err := interfaceOf(addr)
	if err != nil {
		return nil, err
	}
	own, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(own, func(x net.Interface) bool { return x.Index == int(index) })
	if i < 0 || len(own[i].HardwareAddr) != 6 {
		return nil, nil // no ARP, as on a tunnel
	}
	conn, err := listenARP(index)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	for range arpProbes {
		if _, err := conn.Write(arpProbe(own[i].HardwareAddr, addr)); err != nil {
			return nil, err
		}
		_ = conn.SetReadDeadline(time.Now().Add(arpWait)) // never fails on a socket
		for frame := make([]byte, 256); ; {
			n, err := conn.Read(frame)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break
			}
			if err != nil {
				return nil, err
			}
			hw := replySender(frame[:n], addr)
			// Linux replies for its addresses on every interface, so ignore this machine's other ones.
			if hw != nil && !slices.ContainsFunc(own, func(x net.Interface) bool {
				return slices.Equal(x.HardwareAddr, hw)
			}) {
				return hw, nil
			}
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	return nil, nil
}

// listenARP opens a raw socket for ARP frames on one interface.
func listenARP(index int32) (*os.File, error) {
	protocol := binary.NativeEndian.Uint16([]byte{unix.ETH_P_ARP >> 8, unix.ETH_P_ARP & 0xff}) // in network byte order
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, int(protocol))
	if err != nil {
		return nil, err
	}
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: protocol, Ifindex: int(index)}); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "arp"), nil
}

// arpProbe builds an ARP request for addr without a sender address, so that it changes no neighbor table.
func arpProbe(from net.HardwareAddr, addr netip.Addr) []byte {
	f := make([]byte, 0, ethARP)
	f = append(f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff)
	f = append(f, from...)
	f = append(f, 0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4, 0, 1) // ARP; Ethernet, IPv4, their lengths, a request
	f = append(f, from...)
	f = append(f, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0) // no sender IP address, and no target MAC address
	return append(f, addr.AsSlice()...)
}

// replySender returns the sender's MAC address if frame is an ARP reply for addr, and nil otherwise.
func replySender(frame []byte, addr netip.Addr) net.HardwareAddr {
	if len(frame) < ethARP || frame[21] != 2 || !slices.Equal(frame[28:32], addr.AsSlice()) {
		return nil
	}
	return slices.Clone(frame[22:28])
}
