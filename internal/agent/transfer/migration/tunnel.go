package migration

import (
	"context"
	"fmt"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/tunnel"
)

// Connect implements qemumigrate.QEMU.
func (q migratingVM) Connect(ctx context.Context, name, key string, addresses []string) error {
	return q.tunnel(ctx, name, tunnel.Config{Key: []byte(key), Addresses: addresses}, nil)
}

// Accept implements qemumigrate.QEMU.
func (q migratingVM) Accept(ctx context.Context, name, key string, hosts []string) ([]string, error) {
	var addresses []string
	var listeners []*os.File
	defer func() { sys.CloseAll(listeners) }()
	for _, host := range hosts {
		f, address, err := listenOn(ctx, net.ListenConfig{}, host)
		if err != nil {
			return nil, fmt.Errorf("listen for memory migration: %w", err)
		}
		addresses, listeners = append(addresses, address), append(listeners, f)
	}
	return addresses, q.tunnel(ctx, name, tunnel.Config{Key: []byte(key)}, listeners)
}

// listenOn returns a socket that listens on a free port of host, and its address.
func listenOn(ctx context.Context, lc net.ListenConfig, host string) (*os.File, string, error) {
	l, err := lc.Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return nil, "", err
	}
	defer l.Close()
	f, err := l.(*net.TCPListener).File()
	return f, l.Addr().String(), err
}

// tunnel starts this side of the post-copy tunnel. That is a separate process, because the guest needs it even if the
// agent (the per-node daemon) exits.
func (q migratingVM) tunnel(ctx context.Context, name string, o tunnel.Config, listeners []*os.File) error {
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("create socket for memory migration: %w", err)
	}
	theirs, local := os.NewFile(uintptr(ends[0]), name), os.NewFile(uintptr(ends[1]), name)
	defer theirs.Close()
	defer local.Close()
	files, err := tunnel.Files(o, local, listeners)
	if err != nil {
		return err
	}
	defer files[0].Close()
	if _, err := q.RunHelper(files, "agent", "tunnel"); err != nil {
		return err
	}
	return q.GiveSocket(ctx, theirs, name)
}
