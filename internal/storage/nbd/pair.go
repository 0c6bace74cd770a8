package nbd

import (
	"cmp"
	"context"
	"net"
	"os"
	"path/filepath"
)

// Pair returns a listening socket to hand to a server, and a connection that is waiting to be accepted on it. The
// socket is unlinked, so no other process can connect. The caller closes its copy of the socket once the server has it,
// so that the server's exit is noticed.
func Pair(ctx context.Context) (socket *os.File, conn net.Conn, err error) {
	socket, conns, err := Listen(ctx, "", 1)
	if err != nil {
		return nil, nil, err
	}
	return socket, conns[0], nil
}

// Listen is Pair with n connections. If path is not "", the socket replaces that file and keeps the name, so that this
// user can connect again.
func Listen(ctx context.Context, path string, n int) (socket *os.File, conns []*net.UnixConn, err error) {
	parent := ""
	if path != "" {
		parent = filepath.Dir(path)
	}
	place, err := os.MkdirTemp(parent, "nbd")
	if err != nil {
		return nil, nil, err
	}
	defer os.RemoveAll(place) //nolint:errcheck // at worst an empty directory stays
	name := filepath.Join(place, "s")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: name, Net: "unix"})
	if err != nil {
		return nil, nil, err
	}
	defer l.Close() //nolint:errcheck // the socket has a copy
	if path != "" {
		if err := cmp.Or(os.Chmod(name, 0o600), os.Rename(name, path)); err != nil {
			return nil, nil, err
		}
		name = path
	}
	if socket, err = l.File(); err != nil {
		return nil, nil, err
	}
	if conns, err = Dial(ctx, name, n); err != nil {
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
				_ = c.Close()
			}
			return nil, err
		}
		conns = append(conns, conn)
	}
	return conns, nil
}
