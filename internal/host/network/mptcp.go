package network

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// ErrNoMultipath means that the kernel has no multipath TCP. Connections work, each over one network only.
var ErrNoMultipath = errors.New("this kernel does not support multipath TCP")

var errMultipathDisabled = errors.New("multipath TCP is disabled; run `sysctl -w net.mptcp.enabled=1`, remove any " +
	"setting in /etc/sysctl.conf or /etc/sysctl.d that disables it, and restart the agent")

var errNoInterface = errors.New("no interface on this node has this address")

// From linux/mptcp_pm.h (family "mptcp_pm", version 1).
const (
	mptcpFamily  = "mptcp_pm"
	mptcpVersion = 1

	cmdAddAddr   = 1
	cmdDelAddr   = 2
	cmdGetAddr   = 3
	cmdSetLimits = 5
	cmdGetLimits = 6

	attrAddr        = 1 // nested
	attrRcvAddAddrs = 2
	attrSubflows    = 3

	addrFamily  = 1
	addrID      = 2
	addrIPv4    = 3
	addrIPv6    = 4
	addrFlags   = 6
	addrIfIndex = 7

	flagSignal  = 1 << 0
	flagSubflow = 1 << 1
	// flagImplicit marks an endpoint that the kernel created because a connection arrived on an address without one.
	flagImplicit = 1 << 4
)

// maxPaths bounds the additional subflows and the accepted announcements per connection. Two addresses on each side
// form four pairs; the kernel allows up to 8.
const maxPaths = 4

// endpointFlags makes a server announce its other address. That is enough for the client to open the second path, and
// each node is the server of some connections and the client of others.
const endpointFlags = flagSignal

// endpoint is one local address that the kernel uses for multipath.
type endpoint struct {
	id      uint8
	addr    netip.Addr
	flags   uint32
	ifIndex int32
}

// EnableMultipath registers the node's addresses, one per network, as multipath TCP endpoints, so that every MPTCP
// connection between two such nodes has a path over each network. Other endpoints are kept. It is idempotent.
// KeepMultipath does the same and also follows the links. It fails with ErrNoMultipath, or if no interface has an
// address.
func EnableMultipath(ctx context.Context, addrs []netip.Addr) error {
	family, err := openMultipath(ctx)
	if err != nil {
		return err
	}
	if err := family.ensureLimits(); err != nil {
		return fmt.Errorf("set multipath limits: %w", err)
	}
	preferFastSwitchover()
	have, err := family.endpoints()
	if err != nil {
		return fmt.Errorf("list multipath endpoints: %w", err)
	}
	var errs []error // an absent address must not keep the other one from being used
	for _, a := range addrs {
		if err := family.ensure(have, a.Unmap()); err != nil {
			errs = append(errs, fmt.Errorf("add multipath endpoint %s: %w", a, err))
		}
	}
	return errors.Join(errs...)
}

// CheckMultipath returns an error if this network namespace cannot create multipath TCP sockets. Endpoints do not show
// this: the kernel accepts them even while multipath TCP is disabled.
func CheckMultipath() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, unix.IPPROTO_MPTCP)
	switch {
	case err == nil:
		return unix.Close(fd)
	case errors.Is(err, unix.ENOPROTOOPT):
		return errMultipathDisabled
	case errors.Is(err, unix.EPROTONOSUPPORT):
		return ErrNoMultipath
	}
	return fmt.Errorf("create a multipath TCP socket: %w", err)
}

// multipath is the kernel's path manager as a generic netlink family.
type multipath struct{ id uint16 }

func openMultipath(ctx context.Context) (multipath, error) {
	if err := ctx.Err(); err != nil {
		return multipath{}, err
	}
	req := nl.NewNetlinkRequest(nl.GENL_ID_CTRL, 0)
	req.AddData(genlHeader{nl.GENL_CTRL_CMD_GETFAMILY, nl.GENL_CTRL_VERSION})
	req.AddData(nl.NewRtAttr(nl.GENL_CTRL_ATTR_FAMILY_NAME, nl.ZeroTerminated(mptcpFamily)))
	msgs, err := req.Execute(unix.NETLINK_GENERIC, 0)
	if errors.Is(err, unix.ENOENT) {
		return multipath{}, ErrNoMultipath
	}
	if err != nil {
		return multipath{}, fmt.Errorf("query kernel multipath TCP support: %w", err)
	}
	for _, msg := range msgs {
		attrs, err := nl.ParseRouteAttr(msg[nl.SizeofGenlmsg:])
		if err != nil {
			return multipath{}, fmt.Errorf("query kernel multipath TCP support: %w", err)
		}
		for _, a := range attrs {
			if a.Attr.Type == nl.GENL_CTRL_ATTR_FAMILY_ID {
				return multipath{id: nl.NativeEndian().Uint16(a.Value)}, nil
			}
		}
	}
	return multipath{}, ErrNoMultipath
}

// genlHeader is struct genlmsghdr: command, version and two reserved bytes. The library's nl.Genlmsg lacks the reserved
// bytes, and sends whatever follows it in memory.
type genlHeader [nl.SizeofGenlmsg]byte

// Len implements nl.NetlinkRequestData.
func (h genlHeader) Len() int { return len(h) }

// Serialize implements nl.NetlinkRequestData.
func (h genlHeader) Serialize() []byte { return h[:] }

func (m multipath) request(cmd uint8, flags int) *nl.NetlinkRequest {
	req := nl.NewNetlinkRequest(int(m.id), flags)
	req.AddData(genlHeader{cmd, mptcpVersion})
	return req
}

func (m multipath) ensureLimits() error {
	msgs, err := m.request(cmdGetLimits, 0).Execute(unix.NETLINK_GENERIC, 0)
	if err != nil {
		return err
	}
	accept, subflows := uint32(0), uint32(0)
	for _, msg := range msgs {
		attrs, err := nl.ParseRouteAttr(msg[nl.SizeofGenlmsg:])
		if err != nil {
			return err
		}
		for _, a := range attrs {
			switch a.Attr.Type {
			case attrRcvAddAddrs:
				accept = nl.NativeEndian().Uint32(a.Value)
			case attrSubflows:
				subflows = nl.NativeEndian().Uint32(a.Value)
			}
		}
	}
	if accept >= maxPaths && subflows >= maxPaths {
		return nil
	}
	req := m.request(cmdSetLimits, unix.NLM_F_ACK)
	req.AddData(nl.NewRtAttr(attrRcvAddAddrs, nl.Uint32Attr(max(accept, maxPaths))))
	req.AddData(nl.NewRtAttr(attrSubflows, nl.Uint32Attr(max(subflows, maxPaths))))
	_, err = req.Execute(unix.NETLINK_GENERIC, 0)
	return err
}

func (m multipath) endpoints() ([]endpoint, error) {
	msgs, err := m.request(cmdGetAddr, unix.NLM_F_DUMP).Execute(unix.NETLINK_GENERIC, 0)
	if err != nil {
		return nil, err
	}
	var out []endpoint
	for _, msg := range msgs {
		attrs, err := nl.ParseRouteAttr(msg[nl.SizeofGenlmsg:])
		if err != nil {
			return nil, err
		}
		for _, a := range attrs {
			if a.Attr.Type&nl.NLA_TYPE_MASK != attrAddr {
				continue
			}
			e, err := parseEndpoint(a.Value)
			if err != nil {
				return nil, err
			}
			out = append(out, e)
		}
	}
	return out, nil
}

func parseEndpoint(b []byte) (endpoint, error) {
	attrs, err := nl.ParseRouteAttr(b)
	if err != nil {
		return endpoint{}, err
	}
	var e endpoint
	for _, a := range attrs {
		switch a.Attr.Type {
		case addrID:
			e.id = a.Value[0]
		case addrIPv4, addrIPv6:
			e.addr, _ = netip.AddrFromSlice(a.Value)
		case addrFlags:
			e.flags = nl.NativeEndian().Uint32(a.Value)
		case addrIfIndex:
			e.ifIndex = int32(nl.NativeEndian().Uint32(a.Value))
		}
	}
	return e, nil
}

// ensure adds the endpoint for addr, replacing one that has another interface or other flags.
func (m multipath) ensure(have []endpoint, addr netip.Addr) error {
	index, err := interfaceOf(addr)
	if err != nil {
		return err
	}
	for _, e := range have {
		if e.addr != addr {
			continue
		}
		if e.flags&endpointFlags == endpointFlags && (e.ifIndex == 0 || e.ifIndex == index) {
			return nil
		}
		if e.flags&flagImplicit != 0 {
			break // the kernel replaces it; deleting it would close its existing subflows
		}
		if err := m.send(cmdDelAddr, e); err != nil {
			return err
		}
	}
	return m.send(cmdAddAddr, endpoint{addr: addr, flags: endpointFlags, ifIndex: index})
}

func (m multipath) send(cmd uint8, e endpoint) error {
	family, attr := uint16(unix.AF_INET), addrIPv4
	if e.addr.Is6() {
		family, attr = unix.AF_INET6, addrIPv6
	}
	nested := nl.NewRtAttr(attrAddr|unix.NLA_F_NESTED, nil)
	nested.AddRtAttr(addrFamily, nl.Uint16Attr(family))
	nested.AddRtAttr(attr, e.addr.AsSlice())
	if cmd == cmdDelAddr {
		nested.AddRtAttr(addrID, []byte{e.id})
	}
	if cmd == cmdAddAddr {
		nested.AddRtAttr(addrFlags, nl.Uint32Attr(e.flags))
		nested.AddRtAttr(addrIfIndex, nl.Uint32Attr(uint32(e.ifIndex)))
	}
	req := m.request(cmd, unix.NLM_F_ACK)
	req.AddData(nested)
	_, err := req.Execute(unix.NETLINK_GENERIC, 0)
	return err
}

// interfaceOf finds the interface that has addr.
func interfaceOf(addr netip.Addr) (int32, error) {
	family := unix.AF_INET
	if addr.Is6() {
		family = unix.AF_INET6
	}
	addrs, err := netlink.AddrList(nil, family)
	if err != nil {
		return 0, err
	}
	for _, a := range addrs {
		if got, ok := netip.AddrFromSlice(a.IP); ok && got.Unmap() == addr {
			return int32(a.LinkIndex), nil
		}
	}
	return 0, fmt.Errorf("%s: %w", addr, errNoInterface)
}
