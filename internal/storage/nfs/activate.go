package nfs

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/mount"
)

// mountRetryInterval is how long to wait for a concurrent mount.
const mountRetryInterval = 50 * time.Millisecond

// Activate mounts the export if necessary, and pings the server. It is safe to call concurrently from many goroutines
// and processes, and returns when ctx ends. Every error is storage.ErrUnreachable and includes a remedy.
func (d *Driver) Activate(ctx context.Context) error {
	for {
		at, isMounted, err := d.currentMount()
		if err != nil {
			if !isMounted {
				return err
			}
			switch vacated, unmountErr := d.records().Vacate(ctx, d.mountPoint()); {
			case unmountErr != nil:
				return storage.Unreachablef("storage %s is not available: %v", d.cfg.Name, unmountErr)
			case !vacated:
				return err
			}
			continue
		}
		address, err := d.address(ctx, at)
		if err != nil {
			return err
		}
		if err := d.system.Ping(ctx, net.JoinHostPort(address, d.options.port)); err != nil {
			return d.pingError(err)
		}
		if isMounted {
			return nil
		}
		err = d.runDetached(ctx, func() error { return d.mount(ctx, address) })
		if !errors.Is(err, syscall.EXDEV) && !errors.Is(err, syscall.EWOULDBLOCK) {
			return d.mountError(ctx, err)
		}
		if !wait.Sleep(ctx, mountRetryInterval) {
			return d.mountError(ctx, ctx.Err())
		}
	}
}

// Mount implements mount.Mounter.
func (d *Driver) Mount() mount.Mount { return mount.Mount{Path: d.mountPoint(), Source: d.source} }

func (d *Driver) records() mount.Records {
	return mount.Records{Dir: d.cfg.RecordDir, Kernel: d.system, BlockedCalls: d.cfg.BlockedCalls}
}

// currentMount returns what is mounted on the mount point. Anything but the export is an error.
func (d *Driver) currentMount() (m mountEntry, isMounted bool, err error) {
	table, err := d.system.Mounts()
	if err != nil {
		return m, false, storage.Unreachablef("storage %s: list mounts: %v", d.cfg.Name, err)
	}
	m, isMounted = mountedOn(table, d.mountPoint())
	if isMounted && !m.is(d.source) {
		return m, true,
			storage.Unreachablef("storage %s is not available: %s is mounted on %s instead of %s: unmount it, "+
				"or change the storage's path", d.cfg.Name, m, d.cfg.Path, d.source)
	}
	return m, isMounted, nil
}

// mountPoint returns the mount point as the kernel lists it, with symbolic links resolved. It does not access the last
// element, which could block on an unresponsive server.
func (d *Driver) mountPoint() string {
	parent, err := filepath.EvalSymlinks(filepath.Dir(d.cfg.Path))
	if err != nil {
		return d.cfg.Path
	}
	return filepath.Join(parent, filepath.Base(d.cfg.Path))
}

// address returns the address that the mount uses, and resolves the server's name only if there is no mount. A mounted
// storage thus needs no DNS.
func (d *Driver) address(ctx context.Context, m mountEntry) (string, error) {
	if a := m.address(); a != "" {
		return a, nil
	}
	a, err := d.system.Resolve(ctx, d.cfg.Server)
	if err != nil {
		return "",
			storage.Unreachablef(
				"storage %s is not available: cannot resolve server name %s: %v; correct the name or use an IP address",
				d.cfg.Name, d.cfg.Server, err,
			)
	}
	return a, nil
}

// runDetached runs f, but returns when ctx ends; f then continues until the kernel gives up. At most one mount is in
// progress regardless of the number of callers, because it locks the mount point.
func (d *Driver) runDetached(ctx context.Context, f func() error) error {
	ended := make(chan error, 1)
	go func() { ended <- f() }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// mount tries the NFS versions, newest first.
func (d *Driver) mount(ctx context.Context, address string) error {
	var err error
	for _, v := range d.options.versions {
		o := append([]sys.FileSystemOption{
			{Key: "source", Value: d.source}, {Key: "vers", Value: v}, {Key: "addr", Value: address},
		}, d.options.rest...)
		if err = d.system.Mount(ctx, d.cfg.Path, o, d.options.attributes); !errors.Is(err, syscall.EPROTONOSUPPORT) {
			if err == nil {
				d.records().Add(d.Mount())
			}
			return err
		}
	}
	return err
}

// pingError explains why the server did not respond.
func (d *Driver) pingError(err error) error {
	var old *versionTooOldError
	why := "is not responding: " + err.Error() + "; check the server and the network"
	switch {
	case errors.As(err, &old):
		why = "cannot be used: " + old.Error() + "; enable NFSv4 on the server"
	case errors.Is(err, errNoNFS):
		why = "cannot be used: " + errNoNFS.Error() + "; correct the address or port"
	case errors.Is(err, syscall.ECONNREFUSED):
		why = "is reachable but does not serve NFS on port " + d.options.port + ": start its NFS server"
	case errors.Is(err, context.Canceled):
		return storage.Unreachablef("storage %s: the request was canceled while waiting for server %s",
			d.cfg.Name, d.cfg.Server)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, syscall.ETIMEDOUT):
		why = "is not responding: check the server and the network"
	}
	return storage.Unreachablef("storage %s is not available: server %s %s", d.cfg.Name, d.cfg.Server, why)
}

// mountError explains why the mount failed; nil stays nil.
func (d *Driver) mountError(ctx context.Context, err error) error {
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
		why = "the server does not export " + d.cfg.Export +
			" to this node: correct the path, or add it to the server's exports"
	case errors.Is(err, syscall.EACCES), errors.Is(err, syscall.EPERM):
		why = "the server denied this node access to " + d.cfg.Export +
			": allow the node's address in the server's exports"
	case errors.Is(err, syscall.EPROTONOSUPPORT):
		why = "the server does not support the NFS version in the mount options: remove the vers option"
	case errors.Is(err, syscall.ELOOP), errors.Is(err, syscall.ENOTDIR):
		why = d.cfg.Path + " is not a directory: change the storage's path"
	}
	return storage.Unreachablef("storage %s is not available: %s: %s", d.cfg.Name, d.source, why)
}
