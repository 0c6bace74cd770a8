package nfs

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"github.com/moby/sys/mountinfo"

	"sauh.dev/sauh/internal/host/sys"
)

// system is what this package uses of this node; the tests have another.
type system interface {
	// Mounts returns the mount table. It touches no mount, so it does not block on an unresponsive server.
	Mounts() ([]*mountinfo.Info, error)
	// Resolve gives a server's address.
	Resolve(ctx context.Context, server string) (string, error)
	// Ping asks the NFS server at an address, "10.0.0.9:2049", whether it is there.
	Ping(ctx context.Context, address string) error
	// Mount waits for a server as long as the kernel does, and mounts nothing once ctx is over. unix.EXDEV: something is mounted there;
	// unix.EWOULDBLOCK: another one is about to.
	Mount(ctx context.Context, path string, o []sys.FileSystemOption, attributes int) error
	// Unmount writes out what the kernel has, and waits for that. unix.EBUSY: something there is open.
	Unmount(path string) error
}

type kernel struct{}

func (kernel) Mounts() ([]*mountinfo.Info, error) {
	return mountinfo.GetMounts(nil)
}

func (kernel) Resolve(ctx context.Context, server string) (string, error) {
	if net.ParseIP(server) != nil {
		return server, nil
	}
	all, err := net.DefaultResolver.LookupHost(ctx, server)
	if err != nil {
		return "", err
	}
	return all[0], nil
}

func (kernel) Ping(ctx context.Context, address string) error { return ping(ctx, address) }

func (kernel) Mount(ctx context.Context, path string, o []sys.FileSystemOption, attributes int) error {
	if err := makeMountPoint(path); err != nil {
		return err
	}
	at, err := sys.HoldMountPoint(path)
	if err != nil {
		return err
	}
	defer at.Close()
	mount, err := sys.CreateMount("nfs4", o, attributes)
	if err != nil {
		return err
	}
	defer mount.Close()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return sys.AttachMount(mount, at)
}

// makeMountPoint does not look at what is there, as os.MkdirAll would.
func makeMountPoint(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
