// Package snoop learns a guest's IPv4 address from the ARP and DHCP frames on its tap device. It sends nothing.
//
// Only an address that the guest has itself used or requested counts, because its neighbors can send it any frame.
// Start reading at [Open].
package snoop

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"golang.org/x/sys/unix"
)

// Offsets in an Ethernet frame, and lengths of headers.
const (
	typeAt, ipAt, protocolAt   = 12, 14, 23
	arpSenderAt, arpSenderIPAt = 22, 28
	udpHeader, maxFrame        = 8, 2048
	// packetTypeAt is SKF_AD_OFF + SKF_AD_PKTTYPE of linux/filter.h.
	packetTypeAt = 0xfffff000 + 4
)

// filter keeps the guest's ARP frames, and all datagrams to the ports of DHCP.
func filter() []unix.SockFilter {
	const load, equals = unix.BPF_LD | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ
	return []unix.SockFilter{
		{Code: load | unix.BPF_H, K: typeAt},
		{Code: equals, K: unix.ETH_P_ARP, Jf: 2},
		{Code: load | unix.BPF_W, K: packetTypeAt},
		{Code: equals, K: unix.PACKET_OUTGOING, Jt: 8, Jf: 7},
		{Code: equals, K: unix.ETH_P_IP, Jf: 7},
		{Code: load | unix.BPF_B, K: protocolAt},
		{Code: equals, K: unix.IPPROTO_UDP, Jf: 5},
		{Code: unix.BPF_LDX | unix.BPF_B | unix.BPF_MSH, K: ipAt}, // the length of the IP header
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_IND, K: ipAt + 2},
		{Code: equals, K: dhcpv4.ServerPort, Jt: 1},
		{Code: equals, K: dhcpv4.ClientPort, Jf: 1},
		{Code: unix.BPF_RET, K: maxFrame},
		{Code: unix.BPF_RET},
	}
}

// Listener holds the frames that the kernel has queued since [Open]. It is not safe for concurrent use.
type Listener struct {
	fd  int
	mac net.HardwareAddr
	// xid and requested are those of the guest's last DHCPREQUEST.
	xid       dhcpv4.TransactionID
	requested netip.Addr
}

// Open starts to listen on the tap of the NIC that has the given MAC address. It needs root. The caller closes the
// listener.
func Open(tap, mac string) (*Listener, error) {
	hw, err := net.ParseMAC(mac)
	if err != nil {
		return nil, err
	}
	device, err := net.InterfaceByName(tap)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", tap, err)
	}
	// Without a protocol, the socket receives nothing until it has its filter and its device.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", tap, err)
	}
	program := filter()
	err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
	if err == nil { // a bridge port passes frames only to sockets for all protocols
		all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL}) // in network byte order
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: device.Index})
	}
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", tap, errors.Join(err, unix.Close(fd)))
	}
	return &Listener{fd: fd, mac: hw}, nil
}

// Close stops listening.
func (l *Listener) Close() { _ = unix.Close(l.fd) } // nothing was written

// maxBatch keeps a guest that floods its tap from holding up the caller.
const maxBatch = 1000

// Address returns the last address that the NIC has leased or used since the previous call, or the zero value. It does
// not block. An error means that the tap went down or was removed.
func (l *Listener) Address() (last netip.Addr, err error) {
	frame := make([]byte, maxFrame)
	for range maxBatch {
		n, from, err := unix.Recvfrom(l.fd, frame, 0)
		if errors.Is(err, unix.EAGAIN) {
			break
		} else if err != nil {
			return last, err
		}
		link, ok := from.(*unix.SockaddrLinklayer)
		if a := l.addressIn(frame[:n], ok && link.Pkttype != unix.PACKET_OUTGOING); a.IsGlobalUnicast() {
			last = a
		}
	}
	return last, nil
}

// addressIn returns the address that a frame of the filter shows the NIC to have, or the zero value.
func (l *Listener) addressIn(frame []byte, fromGuest bool) (a netip.Addr) {
	if len(frame) < arpSenderIPAt+net.IPv4len {
		return a
	}
	if binary.BigEndian.Uint16(frame[typeAt:]) == unix.ETH_P_ARP {
		if bytes.Equal(frame[arpSenderAt:arpSenderIPAt], l.mac) {
			a = netip.AddrFrom4([4]byte(frame[arpSenderIPAt:]))
		}
		return a
	}
	payload := frame[min(len(frame), ipAt+4*int(frame[ipAt]&0xf)+udpHeader):]
	m, err := dhcpv4.FromBytes(payload)
	if err != nil || !bytes.Equal(m.ClientHWAddr, l.mac) {
		return a
	}
	if fromGuest && m.MessageType() == dhcpv4.MessageTypeRequest {
		ip := m.RequestedIPAddress()
		if ip == nil { // a renewal
			ip = m.ClientIPAddr
		}
		l.xid = m.TransactionID
		l.requested, _ = netip.AddrFromSlice(ip.To4())
	}
	if m.MessageType() == dhcpv4.MessageTypeAck && m.TransactionID == l.xid &&
		m.YourIPAddr.Equal(l.requested.AsSlice()) {
		return l.requested
	}
	return a
}
