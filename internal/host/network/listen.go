package network

import (
	"context"
	"errors"
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// ListenTCP listens on addr ("ip:port") even if no interface has the IP address yet. The listener accepts connections
// as soon as the address is assigned.
func ListenTCP(ctx context.Context, addr string) (net.Listener, error) {
	return listen(ctx, net.ListenConfig{}, addr)
}

// ListenFloating is [ListenTCP] without multipath TCP, which would tie clients to the node's other addresses.
func ListenFloating(ctx context.Context, addr string) (net.Listener, error) {
	var lc net.ListenConfig
	lc.SetMultipathTCP(false)
	return listen(ctx, lc, addr)
}

func listen(ctx context.Context, lc net.ListenConfig, addr string) (net.Listener, error) {
	ln, err := lc.Listen(ctx, "tcp", addr)
	if !errors.Is(err, unix.EADDRNOTAVAIL) {
		return ln, err
	}
	lc.Control = func(network, _ string, c syscall.RawConn) error {
		level, option := unix.SOL_IP, unix.IP_FREEBIND
		if network == "tcp6" {
			level, option = unix.SOL_IPV6, unix.IPV6_FREEBIND
		}
		var setErr error
		err := c.Control(func(fd uintptr) { setErr = unix.SetsockoptInt(int(fd), level, option, 1) })
		return errors.Join(err, setErr)
	}
	return lc.Listen(ctx, "tcp", addr)
}
