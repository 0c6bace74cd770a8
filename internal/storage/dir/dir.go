// Package dir stores guests' disks as raw (sparse) or qcow2 files in a directory, with Proxmox VE's layout:
// <path>/images/<vmid>/vm-<vmid>-disk-<n>.<format>.
//
// It does not mount anything and does not decide which node may write an image. It respects QEMU's image locks, which
// are a second line of defence behind HA fencing.
//
// Invariants:
//
//   - A volume gets its final name only when it is complete, so partial volumes are never visible, and concurrent
//     allocations by two nodes in a shared directory get different volumes.
//   - A failed operation leaves nothing behind.
//   - No volume name escapes the directory.
//   - No volume is created below the mount point of an unmounted file system.
//
// Start reading with [New] and [Driver.Allocate].
package dir

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// Config is one directory storage, as storage.cfg describes it.
type Config struct {
	Name string // the storage's ID
	Path string // absolute
	// Shared means that every node sees the same files in this directory.
	Shared bool
	// LateWrites means that writes may still reach the storage after their guest was frozen or killed; see
	// storage.Features.
	LateWrites bool
	// Content lists the allowed content types; disks need "images". nil allows images.
	Content []string
	// ContentOf distinguishes the volumes of containers from those of VMs. It may be nil.
	ContentOf storage.ContentOf
	// Reserved has the names that the driver does not choose for new volumes. It may be nil.
	Reserved storage.ReservedDisks
	// Mountpoint, if it is not empty, must be a mount point for the storage to be available. It is Proxmox VE's option
	// is_mountpoint: "yes" means Path itself. It replaces the checks of KnownMount and Fstab.
	Mountpoint string
	// KnownMount is the mount point that [Driver.MarkMount] has returned on any node, or "". The storage is unavailable
	// if the directory is neither on that mount nor contains the marker that MarkMount creates.
	KnownMount string
	// WasMounted means that this node has seen the directory on KnownMount, so no guest uses the files that the mount
	// would hide.
	WasMounted bool
	// PeerMount is the mount point on which another node has this non-shared storage, or "". This node may keep the
	// storage on its root file system instead, unless the path is below PeerMount and that is an empty directory.
	PeerMount string
	// RootPeers are the other nodes that have the directory on their root file system, as [Driver.MarkRoot] has
	// reported. A directory on the root file system is unavailable unless it has the marker of at least one of them.
	RootPeers []string
	// Fstab is the node's fstab file, or "". The storage is unavailable while its entry there is not mounted.
	Fstab string
	// BlockedCalls, if set, prevents repeated calls to a hung directory.
	BlockedCalls *storage.BlockedCalls
	// Create says which missing directories are created.
	Create Creation
	Options
}

// Driver implements storage.Driver. Its only state is its Config. It is safe for concurrent use, also with drivers of
// other nodes on the same directory.
type Driver struct {
	cfg    Config
	layout Layout
}

var (
	_ storage.Driver      = (*Driver)(nil)
	_ storage.UseChecker  = (*Driver)(nil)
	_ storage.Snapshotter = (*Driver)(nil)
	_ storage.Resizer     = (*Driver)(nil)
	_ storage.Cloner      = (*Driver)(nil)
	_ storage.Copier      = (*Driver)(nil)
	_ storage.Sender      = (*Driver)(nil)
	_ storage.FileStore   = (*Driver)(nil)
	_ storage.Probed      = (*Driver)(nil)
)

// New validates the configuration. It does not access the directory, which may become available later.
func New(cfg Config) (*Driver, error) {
	if err := storage.CheckID(cfg.Name); err != nil {
		return nil, err
	}
	if !filepath.IsAbs(cfg.Path) || filepath.Clean(cfg.Path) != cfg.Path || cfg.Path == "/" ||
		strings.ContainsAny(cfg.Path, "\n\x00") {
		return nil, model.Invalidf("path",
			"%q is not a valid directory path: use an absolute path without '.', '..' or a trailing '/'", cfg.Path)
	}
	if cfg.Mountpoint == "yes" || cfg.Mountpoint == "1" {
		cfg.Mountpoint = cfg.Path
	}
	if cfg.Mountpoint == "no" || cfg.Mountpoint == "0" {
		cfg.Mountpoint = ""
	}
	if cfg.Mountpoint != "" && !filepath.IsAbs(cfg.Mountpoint) {
		return nil, model.Invalidf("is_mountpoint", "%q is not valid: use yes, no or an absolute path", cfg.Mountpoint)
	}
	return &Driver{cfg, Layout{cfg}}, nil
}

// Features implements storage.Driver.
func (d *Driver) Features() storage.Features {
	return storage.Features{Shared: d.cfg.Shared, LateWrites: d.cfg.LateWrites}
}

// FenceMarkerPath returns <path>/.sauh/fence/<node>, the file that tells a node to fence itself, or "" if the storage
// is not shared. The first writer creates the directory. node may be longer than a node name, but has the same
// character set.
func (d *Driver) FenceMarkerPath(node string) string {
	if !d.cfg.Shared || node == "" || strings.Trim(node, "abcdefghijklmnopqrstuvwxyz0123456789-") != "" {
		return ""
	}
	return filepath.Join(d.cfg.Path, ".sauh", "fence", node)
}

// Capacity returns the space of the file system that holds the directory.
func (d *Driver) Capacity(ctx context.Context) (storage.Capacity, error) {
	return d.call(ctx, "Capacity", func() (storage.Capacity, error) {
		s, err := sys.StatFS(d.cfg.Path)
		if err != nil {
			return storage.Capacity{}, d.unavailable(err)
		}
		return storage.Capacity{Total: s.Total, Used: s.Total - s.Free, Available: s.Available}, nil
	})
}

// streamOp is the kind of an operation that may block on the other end of a stream. Such a call is not tracked in
// BlockedCalls, because its blocking does not show that the storage hangs.
const streamOp = ""

// call checks that the storage is available and runs f under storage.CallUnlessHung. kind is the method's name, or
// streamOp.
func (d *Driver) call[T any](ctx context.Context, kind string, f func() (T, error)) (T, error) {
	blocked := d.cfg.BlockedCalls
	if kind == streamOp {
		blocked = nil
	}
	return storage.CallUnlessHung(ctx, blocked, d.cfg.Path+" "+kind, func() (T, error) {
		return d.callIfAvailable(kind, f)
	}, func(cause error) error {
		return storage.Unreachablef("storage %s is not responding: %s: %v", d.cfg.Name, d.cfg.Path, cause)
	})
}

// check returns an error unless the directory is available.
func (d *Driver) check() error {
	if err := d.checkMounted(); err != nil {
		return err
	}
	if err := d.createDirsOnFirstUse(); err != nil {
		return d.unavailable(err)
	}
	info, err := os.Stat(d.cfg.Path)
	if err != nil {
		return d.unavailable(err)
	}
	if !info.IsDir() {
		return storage.Unreachablef("storage %s is not available: %s is not a directory", d.cfg.Name, d.cfg.Path)
	}
	return nil
}

func (d *Driver) unavailable(err error) error {
	return storage.Unreachablef("storage %s is not available: %v", d.cfg.Name, err)
}

// Lookup implements storage.Driver.
func (d *Driver) Lookup(ctx context.Context, volid string) (storage.Format, error) {
	a, err := d.Attach(ctx, volid) // which acquires nothing
	return a.Format, err
}

// Attach implements storage.Driver. It checks which other files the image refers to.
func (d *Driver) Attach(ctx context.Context, volid string) (storage.Attachment, error) {
	path, v, err := d.layout.ParseOpenable(volid)
	if err != nil {
		return storage.Attachment{}, err
	}
	_, err = d.call(ctx, "Attach", func() (struct{}, error) {
		if r, err := readReplica(path); err == nil && r.exists && r.isReplica() {
			return struct{}{}, model.Errorf(storage.ErrUnavailable, "volume %s is a replica of a disk on another "+
				"node: run `sauh vm failover` to fail over its guest to this node", volid)
		}
		return struct{}{}, d.checkChain(volid, path, v.Format)
	})
	if err != nil {
		return storage.Attachment{}, err
	}
	return storage.Attachment{Kind: storage.KindFile, Path: path, Format: v.Format}, nil
}

// Detach implements storage.Driver. There is nothing to release.
func (d *Driver) Detach(context.Context, string, time.Time) error { return nil }

// volumeError names the volume in an error about its file; nil stays nil.
func (d *Driver) volumeError(volid string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrNotExist):
		return model.Errorf(storage.ErrNotFound, "volume %s does not exist", volid)
	case storage.IsUnreachable(err):
		return storage.Unreachablef("volume %s: %v", volid, err)
	}
	return model.Errorf(storage.ErrUnavailable, "volume %s: %v", volid, err)
}

// Delete removes a volume. It holds the image lock, so QEMU cannot open the image meanwhile.
func (d *Driver) Delete(ctx context.Context, volid string) error {
	path, v, err := d.layout.Parse(volid)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, "Delete", func() error { return d.remove(ctx, volid, path, v.Content) })
}

// CheckUnused briefly takes the image lock, and looks for clones of a base.
func (d *Driver) CheckUnused(ctx context.Context, volid string) error {
	path, _, err := d.layout.Parse(volid)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, "CheckUnused", func() error {
		f, err := d.lockUnused(ctx, volid, path)
		if err != nil {
			return err
		}
		return f.Close()
	})
}

// lock opens an image and locks out QEMU until the file is closed.
func (d *Driver) lock(volid, path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return nil, d.volumeError(volid, err)
	}
	err = storage.LockImage(f)
	if err == nil {
		return f, nil
	}
	f.Close()
	if errors.Is(err, storage.ErrInUse) {
		return nil, model.Errorf(storage.ErrInUse,
			"volume %s is in use: stop the guest or the program that has it open", volid)
	}
	return nil, d.volumeError(volid, err)
}

// lockUnused is lock for a volume without linked clones. Running clones hold the lock of their base, so they are
// reported in preference to the lock.
func (d *Driver) lockUnused(ctx context.Context, volid, path string) (*os.File, error) {
	f, err := d.lock(volid, path)
	if err != nil && !errors.Is(err, storage.ErrInUse) {
		return nil, err
	}
	if clonesErr := d.checkNoClones(ctx, volid, path); clonesErr != nil {
		if f != nil {
			f.Close()
		}
		return nil, clonesErr
	}
	return f, err
}

func (d *Driver) remove(ctx context.Context, volid, path, content string) error {
	f, err := d.lockUnused(ctx, volid, path)
	if err != nil {
		return err
	}
	defer f.Close()
	if ctx.Err() != nil {
		return d.unavailable(ctx.Err())
	}
	if content == storage.Images { // an uploaded ISO image may be named like a snapshot
		if err := removeSnapshots(path); err != nil {
			return d.volumeError(volid, err)
		}
	}
	if err := errors.Join(os.Remove(path), removeStateFiles(path)); err != nil {
		return d.volumeError(volid, err)
	}
	if content != storage.Images {
		return nil
	}
	// Remove the guest's directory with its last volume. ENOTEMPTY means that it has others.
	if err := os.Remove(filepath.Dir(path)); err != nil && !errors.Is(err, syscall.ENOTEMPTY) &&
		!errors.Is(err, fs.ErrNotExist) {
		return d.volumeError(volid, err)
	}
	return nil
}

// checkSpace returns ErrNoSpace unless size bytes are free. It reserves nothing.
func (d *Driver) checkSpace(size int64) error {
	s, err := sys.StatFS(d.cfg.Path)
	if err != nil {
		return d.unavailable(err)
	}
	return d.layout.CheckSpace(size, s.Available)
}
