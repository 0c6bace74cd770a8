package nfs

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage/mount"
)

// system abstracts the node's kernel and network, for tests.
type system interface {
	mount.Kernel
	// Resolve returns a server's address.
	Resolve(ctx context.Context, server string) (string, error)
	// Ping checks that the NFS server at an address such as "10.0.0.9:2049" responds.
	Ping(ctx context.Context, address string) error
	// Mount blocks for as long as the kernel waits for the server, and mounts nothing once ctx has ended. It returns
	// unix.EXDEV if something is mounted there, and unix.EWOULDBLOCK if another mount is in progress.
	Mount(ctx context.Context, path string, o []sys.FileSystemOption, attributes int) error
}

type kernel struct{ mount.Host }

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
	created, err := sys.CreateMount("nfs4", o, attributes)
	if err != nil {
		return err
	}
	defer created.Close()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return sys.AttachMount(created, at)
}

// makeMountPoint, unlike os.MkdirAll, does not stat an existing path, which could block.
func makeMountPoint(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(path, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}
