package network

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

// Listen listens on a TCP address. Like all listeners of this package, it frees the port when it is closed, so use them
// for every fixed port. A plain listener does not while a child process shares its socket between fork and exec, which
// can take seconds on a cold disk.
func Listen(ctx context.Context, addr string) (net.Listener, error) {
	return open(ctx, net.ListenConfig{}, addr)
}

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
	ln, err := open(ctx, lc, addr)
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
	return open(ctx, lc, addr)
}

func open(ctx context.Context, lc net.ListenConfig, addr string) (net.Listener, error) {
	ln, err := lc.Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	return &listener{TCPListener: ln.(*net.TCPListener)}, nil
}

// listener shuts its socket down before it closes it, which stops the listening for every copy of the descriptor.
type listener struct {
	*net.TCPListener
	closed atomic.Bool
}

func (l *listener) Accept() (net.Conn, error) {
	c, err := l.TCPListener.Accept()
	if err != nil && l.closed.Load() { // EINVAL between the shutdown and the close
		return nil, net.ErrClosed
	}
	return c, err
}

func (l *listener) Close() error {
	l.closed.Store(true)
	if raw, err := l.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.Shutdown(int(fd), unix.SHUT_RDWR) }) // fails if already closed
	}
	return l.TCPListener.Close()
}
