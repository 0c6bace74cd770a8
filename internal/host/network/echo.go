package network

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The ICMP echo message types (RFC 792, 4443) and the length of their header.
const (
	echoRequest4, echoReply4 = 8, 0
	echoRequest6, echoReply6 = 128, 129
	icmpHeader               = 8
)

// Echo pings another machine with one IP packet of size bytes that must not be fragmented, and returns the round-trip
// time. The error wraps context.DeadlineExceeded if no reply arrives before ctx's deadline, and unix.EMSGSIZE if the
// packet exceeds the local MTU. It needs root.
func Echo(ctx context.Context, from, to netip.Addr, size int) (time.Duration, error) {
	took, err := echo(ctx, from, to, size)
	if err != nil {
		return 0, fmt.Errorf("ping with %d bytes to %s: %w", size, to, err)
	}
	return took, nil
}

func echo(ctx context.Context, from, to netip.Addr, size int) (time.Duration, error) {
	network, request, reply, header := "ip4:icmp", byte(echoRequest4), byte(echoReply4), 20
	level, option, noFragment := unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE
	if to.Is6() {
		network, request, reply, header = "ip6:ipv6-icmp", echoRequest6, echoReply6, 40
		level, option, noFragment = unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE
	}
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var set error
		err := c.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), level, option, noFragment) })
		return errors.Join(err, set)
	}}
	conn, err := lc.ListenPacket(ctx, network, from.String())
	if err != nil {
		return 0, err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	msg := make([]byte, max(size-header, icmpHeader))
	msg[0] = request
	binary.BigEndian.PutUint32(msg[4:], rand.Uint32()) // identifier and sequence number, to match the reply
	if to.Is4() {
		binary.BigEndian.PutUint16(msg[2:], checksum(msg)) // the kernel does it for IPv6
	}
	began := time.Now()
	if _, err := conn.WriteTo(msg, &net.IPAddr{IP: to.AsSlice(), Zone: to.Zone()}); err != nil {
		return 0, err
	}
	for answer := make([]byte, len(msg)+header); ; {
		n, _, err := conn.ReadFrom(answer)
		switch {
		case ctx.Err() != nil:
			return 0, ctx.Err()
		case err != nil:
			return 0, err
		case n == len(msg) && answer[0] == reply && [4]byte(answer[4:8]) == [4]byte(msg[4:8]):
			return time.Since(began), nil
		}
	}
}

// checksum computes the Internet checksum (RFC 1071).
func checksum(b []byte) uint16 {
	sum := uint32(0)
	for i, c := range b {
		sum += uint32(c) << (8 * (1 - i%2))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}
