package nfs

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"net"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// Direct is an NFS storage that is not mounted. QEMU and qemu-img open its images with QEMU's built-in client, and
// package nfs3 does the rest. The layout is that of package dir. Direct cannot detect that an image is open; DESIGN.md
// describes the consequences. Its only state is its Config, and it is safe for concurrent use.
type Direct struct {
	cfg    Config
	layout dir.Layout
}

var (
	_ storage.Driver       = (*Direct)(nil)
	_ storage.UseChecker   = (*Direct)(nil)
	_ storage.Snapshotter  = (*Direct)(nil)
	_ storage.Resizer      = (*Direct)(nil)
	_ storage.Cloner       = (*Direct)(nil)
	_ storage.Copier       = (*Direct)(nil)
	_ storage.Sender       = (*Direct)(nil)
	_ storage.FileStore    = (*Direct)(nil)
	_ storage.SnippetStore = (*Direct)(nil)
	_ storage.WriteChecker = (*Direct)(nil)
	_ storage.Fileless     = (*Direct)(nil)
)

// The clients that Config.Client can name.
const (
	ByKernel = "kernel"
	ByQEMU   = "qemu"
)

// Open returns a driver that mounts the export, or one that uses QEMU's client if Config.Client selects that or the
// node cannot mount. kernelHasNFS reports whether the kernel has an NFS client.
func Open(cfg Config, kernelHasNFS func() bool) (storage.Driver, error) {
	d, err := New(cfg)
	if err != nil {
		return nil, err
	}
	if cfg.Client == ByKernel || cfg.Client == "" && d.mountable(kernelHasNFS) {
		return d, nil
	}
	return NewDirect(cfg)
}

// mountable reports whether the kernel has an NFS client, or the export is already mounted, as in a container that may
// not mount.
func (d *Driver) mountable(kernelHasNFS func() bool) bool {
	_, isMounted, err := d.currentMount()
	return isMounted && err == nil || kernelHasNFS()
}

// root is the placeholder for the export in the paths of dir.Layout.
const root = "/export"

// NewDirect validates the configuration. It does not contact the server.
func NewDirect(cfg Config) (*Direct, error) {
	if _, err := New(cfg); err != nil { // the checks common to both clients
		return nil, err
	}
	if cfg.Options != "" {
		return nil, model.Invalidf("options", "storage %s uses QEMU's built-in NFS client, which does not accept "+
			"mount options: remove them, or set `client kernel` if all nodes can mount the export", cfg.Name)
	}
	if ip := net.ParseIP(cfg.Server); ip == nil || ip.To4() == nil {
		return nil, model.Invalidf("server", "storage %s uses QEMU's built-in NFS client, and QEMU is not allowed to "+
			"resolve host names: use the IPv4 address of %s, or set `client kernel` if all nodes can mount the export",
			cfg.Name, cfg.Server)
	}
	layout, err := dir.NewLayout(dir.Config{
		Name: cfg.Name, Path: root, Shared: true, LateWrites: cfg.LateWrites, Content: cfg.Content, Options: cfg.Files,
		ContentOf: cfg.ContentOf,
	})
	return &Direct{cfg, layout}, err
}

// Features implements storage.Driver.
func (d *Direct) Features() storage.Features {
	return storage.Features{Shared: true, LateWrites: d.cfg.LateWrites, UserSpace: true}
}

// FenceMarkerPath returns "". There is no fence marker (the file that tells a node to fence itself), because the node's
// programs cannot open files on the export.
func (d *Direct) FenceMarkerPath(string) string { return "" }

// HasNoFiles implements storage.Fileless.
func (d *Direct) HasNoFiles() {}

// dialTimeout bounds the connection setup, however long the caller's deadline is.
const dialTimeout = 10 * time.Second

// open connects to the server.
func (d *Direct) open(ctx context.Context) (*nfs3.FS, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	f, err := nfs3.Dial(ctx, d.cfg.Server, d.cfg.Export)
	if err != nil {
		return nil, d.dialError(err)
	}
	return f, nil
}

// withConn calls f with a new connection to the server.
func (d *Direct) withConn(ctx context.Context, f func(*nfs3.FS) error) error {
	server, err := d.open(ctx)
	if err != nil {
		return err
	}
	defer server.Close()
	return f(server)
}

// dialError explains why the export is unavailable.
func (d *Direct) dialError(err error) error {
	what, why := d.cfg.Server+":"+d.cfg.Export, err.Error()
	switch {
	case errors.Is(err, nfs3.ErrNoService):
		why = "the server does not offer NFSv3, which QEMU's built-in client requires: enable NFSv3, " +
			"mountd and rpcbind on the server"
	case errors.Is(err, fs.ErrNotExist):
		why = "the server exports no such path to this node: correct the path, or add it to the server's exports"
	case errors.Is(err, fs.ErrPermission):
		why = "the server denied this node access to the export: check the path, and allow the node's address and " +
			"source ports above 1023 (export option `insecure` on Linux)"
	case errors.Is(err, syscall.ECONNREFUSED):
		why = "the server is reachable, but its rpcbind or NFS service is stopped: start both"
	case errors.Is(err, context.DeadlineExceeded):
		why = "the server is not responding: check the server and the network"
	}
	return storage.Unreachablef("storage %s is not available: %s: %s", d.cfg.Name, what, why)
}

// storageError converts an error to one about a volume, or about the storage if volid is "". It returns nil and already
// converted errors unchanged.
func (d *Direct) storageError(volid string, err error) error {
	var path *fs.PathError
	var broken *net.OpError
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, io.EOF),
		errors.Is(err, io.ErrUnexpectedEOF), errors.As(err, &broken):
		return storage.Unreachablef("storage %s is not responding: %v", d.cfg.Name, err)
	case !errors.As(err, &path):
		return err
	case errors.Is(err, fs.ErrNotExist) && volid != "":
		return model.Errorf(storage.ErrNotFound, "volume %s does not exist", volid)
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return d.layout.NoSpace(path.Err.Error())
	case errors.Is(err, syscall.EFBIG), errors.Is(err, syscall.EINVAL):
		return model.Invalidf("size", "the file system of storage %s does not support a file of this size: %v",
			d.cfg.Name, err)
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		return d.readOnlyError(err)
	}
	return storage.Unreachablef("storage %s: %v", d.cfg.Name, err)
}

func (d *Direct) readOnlyError(err error) error {
	return model.Errorf(storage.ErrUnavailable,
		"storage %s: the server denies write access to root: export the path read-write with no_root_squash (%v)",
		d.cfg.Name, err)
}

// Capacity returns the space of the file system behind the export.
func (d *Direct) Capacity(ctx context.Context) (c storage.Capacity, err error) {
	err = d.withConn(ctx, func(f *nfs3.FS) error {
		s, err := f.Space(ctx)
		c = storage.Capacity{Total: s.Total, Used: s.Total - s.Free, Available: s.Available}
		return d.storageError("", err)
	})
	return c, err
}

// checkSpace rejects a size that exceeds the free space. Images are sparse, so it reserves nothing.
func (d *Direct) checkSpace(ctx context.Context, size int64) error {
	c, err := d.Capacity(ctx)
	return cmp.Or(err, d.layout.CheckSpace(size, c.Available))
}

// CheckWritable implements storage.WriteChecker. It verifies that QEMU has the NFS client, and that the server lets
// root write.
func (d *Direct) CheckWritable(ctx context.Context) error {
	part := "/" + partName()
	if err := d.qemuImg(ctx, nil, "create", "-q", "-f", "raw", d.url(part), "4096"); err != nil {
		return err
	}
	return d.withConn(ctx, func(f *nfs3.FS) error { return d.storageError("", f.Remove(ctx, part)) })
}
