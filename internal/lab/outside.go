package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// OutsideAddress is the address of an [Outside].
const OutsideAddress = "192.0.2.1"

// outsideRouter is the lab's own address in that network, on the interface outsidePort.
const outsideRouter, outsidePort = "192.0.2.254", "outside"

// Outside is a network namespace that simulates the internet in a test. The nodes reach it by their default route.
// It has a route only to the management network, so it can reply to a guest in a private network only through NAT.
// Nothing connects it to the host's network.
type Outside struct{ namespace *os.File }

// AddOutside connects an [Outside] to the lab and gives the nodes a default route, also after a power cycle. A lab can
// have one. The caller closes it.
func (r *Lab) AddOutside(ctx context.Context) (*Outside, error) {
	namespace, err := newNetworkNamespace()
	if err != nil {
		return nil, fmt.Errorf("create the outside: %w", err)
	}
	o := &Outside{namespace}
	err = r.InNetwork(ctx, SupervisorName, func() error {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = outsidePort
		veth := netlink.NewVeth(attrs)
		veth.PeerName, veth.PeerNamespace = "eth0", netlink.NsFd(namespace.Fd())
		if err := netlink.LinkAdd(veth); err != nil {
			return err
		}
		return errors.Join(bringUp(outsidePort, outsideRouter), enableForwarding())
	})
	if err == nil {
		err = o.Do(func() error {
			if err := errors.Join(setUpLoopback(), bringUp("eth0", OutsideAddress)); err != nil {
				return err
			}
			mgmt := &net.IPNet{IP: net.ParseIP(MgmtAddress(0)), Mask: net.CIDRMask(24, 32)}
			return netlink.RouteAdd(&netlink.Route{Dst: mgmt, Gw: net.ParseIP(outsideRouter)})
		})
	}
	if err == nil {
		err = r.setUplink(ctx, &uplink{})
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("connect the outside: %w", err), o.Close())
	}
	return o, nil
}

// Do calls f in the namespace. The sockets that f opens and the programs that it starts stay there.
func (o *Outside) Do(f func() error) error { return sys.InNamespaces([]*os.File{o.namespace}, f) }

// Listen listens on a TCP port of OutsideAddress.
func (o *Outside) Listen(port int) (l net.Listener, err error) {
	err = o.Do(func() error {
		l, err = net.ListenTCP("tcp4", &net.TCPAddr{IP: net.ParseIP(OutsideAddress), Port: port})
		return err
	})
	return l, err
}

// Close removes the namespace once its sockets and programs have ended.
func (o *Outside) Close() error { return o.namespace.Close() }

func newNetworkNamespace() (namespace *os.File, err error) {
	err = sys.InNamespaces(nil, func() error { // provides a thread that is discarded afterwards
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		namespace, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	return namespace, err
}

func bringUp(name, address string) error {
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	if err != nil {
		return fmt.Errorf("set up %s: %w", name, err)
	}
	return addAddress(name, address)
}
