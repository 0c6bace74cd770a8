package nbd

import (
	"context"
	"net"
	"os"
	"path/filepath"
)

// Pair makes a socket that a server can be handed to listen on, and a connection that waits there to be accepted. Nobody else can connect: the socket has no name
// any more. The caller closes its own copy of the socket as soon as the server has it, so that a server that ends is noticed.
func Pair(ctx context.Context) (socket *os.File, conn net.Conn, err error) {
	socket, conns, err := Listen(ctx, 1)
	if err != nil {
		return nil, nil, err
	}
	return socket, conns[0], nil
}

// Listen is Pair with n connections.
func Listen(ctx context.Context, n int) (socket *os.File, conns []*net.UnixConn, err error) {
	place, err := os.MkdirTemp("", "sauh-nbd-")
	if err != nil {
		return nil, nil, err
	}
	defer os.RemoveAll(place) //nolint:errcheck // at worst an empty directory stays
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(place, "s"), Net: "unix"})
	if err != nil {
		return nil, nil, err
	}
	defer l.Close() //nolint:errcheck // the socket has a copy
	if socket, err = l.File(); err != nil {
		return nil, nil, err
	}
	if conns, err = Dial(ctx, l.Addr().String(), n); err != nil {
		socket.Close()
		return nil, nil, err
	}
	return socket, conns, nil
}

// Dial returns n connections to a unix socket, before the handshake.
func Dial(ctx context.Context, path string, n int) (conns []*net.UnixConn, err error) {
	for range n {
		conn, err := new(net.Dialer).DialUnix(ctx, "unix", nil, &net.UnixAddr{Name: path, Net: "unix"})
		if err != nil {
			for _, c := range conns {
				c.Close()
			}
			return nil, err
		}
		conns = append(conns, conn)
	}
	return conns, nil
}
