package nfs

import (
	"cmp"
	"context"
	"errors"
	"net"
	"path/filepath"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// again is how long to wait for another one that is mounting.
const again = 50 * time.Millisecond

// Activate mounts the export unless it is mounted, and asks the server whether it is there. It may be called at any time, at once from many
// goroutines and processes, and returns when ctx is over. All errors are storage.ErrAway and say what to do.
func (d *Driver) Activate(ctx context.Context) error {
	for {
		at, there, err := d.look()
		if err != nil {
			gone, busy := false, error(nil)
			if there {
				gone, busy = d.giveWay(ctx, at)
			}
			if gone {
				continue
			}
			return cmp.Or(busy, err)
		}
		address, err := d.address(ctx, at)
		if err != nil {
			return err
		}
		if err := d.system.Ping(ctx, net.JoinHostPort(address, d.options.port)); err != nil {
			return d.silent(err)
		}
		if there {
			return nil
		}
		err = d.left(ctx, func() error { return d.mount(ctx, address) })
		if !errors.Is(err, syscall.EXDEV) && !errors.Is(err, syscall.EWOULDBLOCK) {
			return d.refused(ctx, err)
		}
		select {
		case <-ctx.Done():
			return d.refused(ctx, ctx.Err())
		case <-time.After(again):
		}
	}
}

// look says what is mounted; anything but the export is an error.
func (d *Driver) look() (m mounted, there bool, err error) {
	table, err := d.system.Mounts()
	if err != nil {
		return m, false, storage.Away("storage %s: list mounts: %v", d.cfg.Name, err)
	}
	m, there = mountedOn(table, d.place())
	if there && !m.is(d.source) {
		return m, true, storage.Away("storage %s is not available: %s is mounted on %s instead of %s: unmount it, or change the storage's path", d.cfg.Name, m, d.cfg.Path, d.source)
	}
	return m, there, nil
}

// place is the mount point as the kernel knows it, without symbolic links. The last part is not looked at: behind it the server may be silent.
func (d *Driver) place() string {
	parent, err := filepath.EvalSymlinks(filepath.Dir(d.cfg.Path))
	if err != nil {
		return d.cfg.Path
	}
	return filepath.Join(parent, filepath.Base(d.cfg.Path))
}

// address is that which the mount uses, and before there is one what the server's name stands for: a mounted storage needs no name server.
func (d *Driver) address(ctx context.Context, m mounted) (string, error) {
	if a := m.address(); a != "" {
		return a, nil
	}
	a, err := d.system.Resolve(ctx, d.cfg.Server)
	if err != nil {
		return "", storage.Away("storage %s is not available: cannot resolve server name %s: %v; correct the name or use an IP address", d.cfg.Name, d.cfg.Server, err)
	}
	return a, nil
}

// left runs f and returns when ctx is over; f then goes on until the kernel gives up. There is one at most that mounts, however many call, since it
// holds the mount point.
func (d *Driver) left(ctx context.Context, f func() error) error {
	ended := make(chan error, 1)
	go func() { ended <- f() }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// mount tries the versions of NFS, the best first.
func (d *Driver) mount(ctx context.Context, address string) error {
	var err error
	for _, v := range d.options.versions {
		o := append([]sys.FileSystemOption{{Key: "source", Value: d.source}, {Key: "vers", Value: v}, {Key: "addr", Value: address}}, d.options.rest...)
		if err = d.system.Mount(ctx, d.cfg.Path, o, d.options.attributes); !errors.Is(err, syscall.EPROTONOSUPPORT) {
			if err == nil {
				d.note()
			}
			return err
		}
	}
	return err
}

// silent says why the server does not answer.
func (d *Driver) silent(err error) error {
	var old *tooOld
	why := "is not responding: " + err.Error() + "; check the server and the network"
	switch {
	case errors.As(err, &old):
		why = "cannot be used: " + old.Error() + "; enable NFSv4 on the server"
	case errors.Is(err, errNoNFS):
		why = "cannot be used: " + errNoNFS.Error() + "; correct the address or port"
	case errors.Is(err, syscall.ECONNREFUSED):
		why = "is reachable but does not serve NFS on port " + d.options.port + ": start its NFS server"
	case errors.Is(err, context.Canceled):
		return storage.Away("storage %s: the request was canceled while waiting for server %s", d.cfg.Name, d.cfg.Server)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, syscall.ETIMEDOUT):
		why = "is not responding: check the server and the network"
	}
	return storage.Away("storage %s is not available: server %s %s", d.cfg.Name, d.cfg.Server, why)
}

// refused says why the export was not mounted; nil stays nil.
func (d *Driver) refused(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	why := err.Error()
	var failed *sys.MountError
	switch {
	case ctx.Err() != nil:
		why = "the server responds, but the mount timed out: retry, and check the server's log"
	case errors.As(err, &failed) && (failed.Option != "" || errors.Is(err, syscall.EINVAL)):
		why = "the kernel rejected the mount options (" + failed.Error() + "): correct them"
	case errors.Is(err, syscall.ENODEV):
		why = "this node's kernel has no NFS client: boot a kernel that has one, such as Debian's " +
			"linux-image-amd64, or set `client qemu` for the storage in storage.cfg"
	case errors.Is(err, syscall.ENOENT):
		why = "the server does not export " + d.cfg.Export + " to this node: correct the path, or add it to the server's exports"
	case errors.Is(err, syscall.EACCES), errors.Is(err, syscall.EPERM):
		why = "the server denied this node access to " + d.cfg.Export + ": allow the node's address in the server's exports"
	case errors.Is(err, syscall.EPROTONOSUPPORT):
		why = "the server does not support the NFS version in the mount options: remove the vers option"
	case errors.Is(err, syscall.ELOOP), errors.Is(err, syscall.ENOTDIR):
		why = d.cfg.Path + " is not a directory: change the storage's path"
	}
	return storage.Away("storage %s is not available: %s: %s", d.cfg.Name, d.source, why)
}
