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
	var dial net.Dialer
	if conn, err = dial.DialContext(ctx, "unix", l.Addr().String()); err != nil {
		socket.Close()
	}
	return socket, conn, err
}
