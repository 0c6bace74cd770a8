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

// Direct is an NFS storage that is not mounted: QEMU and qemu-img open its images by QEMU's own client, and the rest is done by package nfs3. The files are those of
// package dir. It knows of nobody who has an image open; DESIGN.md says what follows. It has no state but its Config, and is safe for concurrent use.
type Direct struct {
	cfg    Config
	layout dir.Layout
}

var (
	_ storage.Driver      = (*Direct)(nil)
	_ storage.UseChecker  = (*Direct)(nil)
	_ storage.Snapshotter = (*Direct)(nil)
	_ storage.Resizer     = (*Direct)(nil)
	_ storage.Cloner      = (*Direct)(nil)
	_ storage.Copier      = (*Direct)(nil)
	_ storage.Sender      = (*Direct)(nil)
	_ storage.Keeper      = (*Direct)(nil)
	_ storage.Snippeter   = (*Direct)(nil)
	_ storage.Tried       = (*Direct)(nil)
	_ storage.Fileless    = (*Direct)(nil)
)

// The clients that Config.Client can name.
const (
	ByKernel = "kernel"
	ByQEMU   = "qemu"
)

// Open is the storage as this node can have it: mounted, or by QEMU's client where Config.Client says so or the node cannot mount it. knows asks the kernel for that.
func Open(cfg Config, knows func() bool) (storage.Driver, error) {
	d, err := New(cfg)
	if err != nil {
		return nil, err
	}
	if cfg.Client == ByKernel || cfg.Client == "" && d.mountable(knows) {
		return d, nil
	}
	return NewDirect(cfg)
}

// mountable: the kernel has a client, or somebody else has mounted the export, as for a container that may not.
func (d *Driver) mountable(knows func() bool) bool {
	_, there, err := d.look()
	return there && err == nil || knows()
}

// root stands for the export in what dir.Layout says.
const root = "/export"

// NewDirect checks the configuration. It asks no server.
func NewDirect(cfg Config) (*Direct, error) {
	if _, err := New(cfg); err != nil { // what is no NFS storage at all
		return nil, err
	}
	if cfg.Options != "" {
		return nil, model.Invalidf("options", "storage %s uses QEMU's built-in NFS client, which does not accept mount options: remove them, or "+
			"set `client kernel` if all nodes can mount the export", cfg.Name)
	}
	if ip := net.ParseIP(cfg.Server); ip == nil || ip.To4() == nil {
		return nil, model.Invalidf("server", "storage %s uses QEMU's built-in NFS client, and QEMU is not allowed to resolve host names: use the "+
			"IPv4 address of %s, or set `client kernel` if all nodes can mount the export", cfg.Name, cfg.Server)
	}
	layout, err := dir.NewLayout(dir.Config{
		Name: cfg.Name, Path: root, Shared: true, LateWrites: cfg.LateWrites, Content: cfg.Content, Options: cfg.Files,
		ContentOf: cfg.ContentOf,
	})
	return &Direct{cfg, layout}, err
}

// Features tells what the configuration declares.
func (d *Direct) Features() storage.Features {
	return storage.Features{Shared: true, LateWrites: d.cfg.LateWrites, UserSpace: true}
}

// Pill is "": no program of the node reads a file there.
func (d *Direct) Pill(string) string { return "" }

// HasNoFiles implements storage.Fileless.
func (d *Direct) HasNoFiles() {}

// greeting is how long a server may take to answer at all, however long its answer is waited for otherwise.
const greeting = 10 * time.Second

// open connects to the server.
func (d *Direct) open(ctx context.Context) (*nfs3.FS, error) {
	ctx, cancel := context.WithTimeout(ctx, greeting)
	defer cancel()
	f, err := nfs3.Dial(ctx, d.cfg.Server, d.cfg.Export)
	if err != nil {
		return nil, d.closed(err)
	}
	return f, nil
}

// with connects to the server for what f does there.
func (d *Direct) with(ctx context.Context, f func(*nfs3.FS) error) error {
	server, err := d.open(ctx)
	if err != nil {
		return err
	}
	defer server.Close()
	return f(server)
}

// closed says why the export cannot be had.
func (d *Direct) closed(err error) error {
	what, why := d.cfg.Server+":"+d.cfg.Export, err.Error()
	switch {
	case errors.Is(err, nfs3.ErrNoService):
		why = "the server does not offer NFSv3, which QEMU's built-in client requires: enable NFSv3, mountd and rpcbind on the server"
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
	return storage.Away("storage %s is not available: %s: %s", d.cfg.Name, what, why)
}

// explain says what an error means for a volume, or for the storage if volid is "". An error that says so already stays as it is, and nil stays nil.
func (d *Direct) explain(volid string, err error) error {
	var path *fs.PathError
	var broken *net.OpError
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, io.EOF),
		errors.Is(err, io.ErrUnexpectedEOF), errors.As(err, &broken):
		return storage.Away("storage %s is not responding: %v", d.cfg.Name, err)
	case !errors.As(err, &path):
		return err
	case errors.Is(err, fs.ErrNotExist) && volid != "":
		return model.Errorf(storage.ErrNotFound, "volume %s does not exist", volid)
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return d.layout.NoSpace(path.Err.Error())
	case errors.Is(err, syscall.EFBIG), errors.Is(err, syscall.EINVAL):
		return model.Invalidf("size", "the file system of storage %s does not support a file of this size: %v", d.cfg.Name, err)
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		return d.readOnly(err)
	}
	return storage.Away("storage %s: %v", d.cfg.Name, err)
}

func (d *Direct) readOnly(err error) error {
	return model.Errorf(storage.ErrUnavailable, "storage %s: the server denies write access to root: export the path read-write with no_root_squash (%v)", d.cfg.Name, err)
}

// Capacity returns the space of the file system behind the export.
func (d *Direct) Capacity(ctx context.Context) (c storage.Capacity, err error) {
	err = d.with(ctx, func(f *nfs3.FS) error {
		s, err := f.Space(ctx)
		c = storage.Capacity{Total: s.Total, Used: s.Total - s.Free, Available: s.Available}
		return d.explain("", err)
	})
	return c, err
}

// fits refuses what could never be filled; images are sparse, so it reserves nothing.
func (d *Direct) fits(ctx context.Context, size int64) error {
	c, err := d.Capacity(ctx)
	return cmp.Or(err, d.layout.Fits(size, c.Available))
}

// TryWriting implements storage.Tried: this node's QEMU has the client, and the server lets root write.
func (d *Direct) TryWriting(ctx context.Context) error {
	part := "/" + partName()
	if err := d.qemuImg(ctx, nil, "create", "-q", "-f", "raw", d.url(part), "4096"); err != nil {
		return err
	}
	return d.with(ctx, func(f *nfs3.FS) error { return d.explain("", f.Remove(ctx, part)) })
}
