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

// It is asked as often as RFC 5227 does. An answer takes microseconds, and longer from a machine that is busy.
const (
	arpQuestions = 3
	arpWait      = 300 * time.Millisecond
)

// ethARP is the length of a frame with a question of ARP for IPv4.
const ethARP = 14 + 28

// Rival looks for another machine that has addr, an IPv4 address of this one, and returns its hardware address, nil if none says so
// within the second that it takes. It needs root.
func Rival(ctx context.Context, addr netip.Addr) (net.HardwareAddr, error) {
	hw, err := rival(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("check for duplicate address %s: %w", addr, err)
	}
	return hw, nil
}

func rival(ctx context.Context, addr netip.Addr) (net.HardwareAddr, error) {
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
		return nil, nil // a tunnel, say: there is no ARP
	}
	conn, err := listenARP(index)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	for range arpQuestions {
		if _, err := conn.Write(whoHas(own[i].HardwareAddr, addr)); err != nil {
			return nil, err
		}
		_ = conn.SetReadDeadline(time.Now().Add(arpWait)) // a socket has deadlines
		for frame := make([]byte, 256); ; {
			n, err := conn.Read(frame)
			if errors.Is(err, os.ErrDeadlineExceeded) {
				break
			}
			if err != nil {
				return nil, err
			}
			hw := bearer(frame[:n], addr)
			// A machine answers for its addresses on each of its interfaces, this one on its others, too.
			if hw != nil && !slices.ContainsFunc(own, func(x net.Interface) bool { return slices.Equal(x.HardwareAddr, hw) }) {
				return hw, nil
			}
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	return nil, nil
}

// listenARP opens a socket for whole frames of ARP on one interface.
func listenARP(index int32) (*os.File, error) {
	protocol := binary.NativeEndian.Uint16([]byte{unix.ETH_P_ARP >> 8, unix.ETH_P_ARP & 0xff}) // in the network's order
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, int(protocol))
	if err != nil {
		return nil, err
	}
	if err := unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: protocol, Ifindex: int(index)}); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "arp"), nil
}

// whoHas is the question for addr as one asks who does not have it yet: it changes nobody's table.
func whoHas(from net.HardwareAddr, addr netip.Addr) []byte {
	f := make([]byte, 0, ethARP)
	f = append(f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff)
	f = append(f, from...)
	f = append(f, 0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4, 0, 1) // ARP; Ethernet, IPv4, their lengths, a request
	f = append(f, from...)
	f = append(f, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0) // no address of the sender, and nobody known
	return append(f, addr.AsSlice()...)
}

// bearer is the hardware address of who says in an answer of ARP that it has addr, nil for any other frame.
func bearer(frame []byte, addr netip.Addr) net.HardwareAddr {
	if len(frame) < ethARP || frame[21] != 2 || !slices.Equal(frame[28:32], addr.AsSlice()) {
		return nil
	}
	return slices.Clone(frame[22:28])
}
