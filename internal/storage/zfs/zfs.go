// Package zfs stores guests' disks in a ZFS pool, like Proxmox VE's storage type zfspool: POOL/vm-<vmid>-disk-<n>.
//
// With OpenZFS, a disk is a zvol. zfs-fuse has no zvols, so there a disk is the file disk.raw in its own dataset. A
// container's volume from Proxmox VE, POOL/subvol-<vmid>-disk-<n>, is a dataset with the container's files. The
// package does not create or import pools, and does not decide which node may write a volume.
//
// Invariants: a volume gets its final name only when it is complete; a failed operation leaves nothing behind; only
// [Driver.ReceiveInto] writes a replica, until [Driver.Promote]. Start reading with [New] and [Driver.Allocate].
package zfs

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Config is one storage of the type zfspool, as storage.cfg describes it.
type Config struct {
	Name string // the storage's ID
	Node string // the name of this node, for messages
	Pool string // "tank", or a dataset in it, "tank/vms"
	// Blocksize is the block size of new zvols, such as "16k"; "" is the ZFS default.
	Blocksize string
	// Sparse zvols reserve no space. zfs-fuse volumes are always sparse.
	Sparse bool
	// Content lists the allowed content types; disks need "images". nil allows images.
	Content []string
	// ContentOf distinguishes the volumes of containers from those of VMs. It may be nil.
	ContentOf storage.ContentOf
	// Reserved has the names that the driver does not choose for new volumes. It may be nil.
	Reserved storage.ReservedDisks
	// BlockedCalls, if set, prevents repeated queries to a hung pool.
	BlockedCalls *storage.BlockedCalls
	// Locks serializes mounts and unmounts. All drivers on a node share it; if it is nil, the driver gets its own.
	Locks *storage.KeyedMutex
}

// Driver implements storage.Driver. It is safe for concurrent use.
type Driver struct {
	cfg     Config
	run     runner
	devices string // the directory of udev's zvol links

	mu     sync.Mutex
	layout layout // nil until it is detected; guarded by mu
}

var (
	_ storage.Driver      = (*Driver)(nil)
	_ storage.UseChecker  = (*Driver)(nil)
	_ storage.Snapshotter = (*Driver)(nil)
	_ storage.Resizer     = (*Driver)(nil)
	_ storage.Cloner      = (*Driver)(nil)
	_ storage.Copier      = (*Driver)(nil)
	_ storage.Sender      = (*Driver)(nil)
	_ storage.Formatter   = (*Driver)(nil)
)

var (
	poolName  = regexp.MustCompile(`^[a-zA-Z][a-zA-Z0-9_.:-]*(/[a-zA-Z0-9][a-zA-Z0-9_.:-]*)*$`)
	blocksize = regexp.MustCompile(`^[1-9][0-9]{0,6}[kKmM]?$`)
)

// New validates the configuration. It does not access the pool, which may become available later.
func New(cfg Config) (*Driver, error) {
	if err := storage.CheckID(cfg.Name); err != nil {
		return nil, err
	}
	if !poolName.MatchString(cfg.Pool) {
		return nil, model.Invalidf("pool", "%q is not a valid ZFS pool or dataset name: use the name shown by "+
			"`zfs list`, for example tank or tank/vms", cfg.Pool)
	}
	if cfg.Blocksize != "" && !blocksize.MatchString(cfg.Blocksize) {
		return nil, model.Invalidf("blocksize", "%q is not a valid block size: use a power of two, for example 16k",
			cfg.Blocksize)
	}
	if cfg.Locks == nil {
		cfg.Locks = &storage.KeyedMutex{}
	}
	return &Driver{cfg: cfg, run: storage.Run, devices: "/dev/zvol"}, nil
}

// Features implements storage.Driver. A pool belongs to one node, so a delayed write cannot reach a disk that another
// node has taken over.
func (d *Driver) Features() storage.Features { return storage.Features{} }

// Formats implements storage.Formatter.
func (d *Driver) Formats() []storage.Format { return []storage.Format{storage.Raw} }

// FenceMarkerPath implements storage.Driver. There is no fence marker (the file that tells a node to fence itself),
// because no other node could write it.
func (d *Driver) FenceMarkerPath(string) string { return "" }

// call runs f under storage.CallOrAbandon, because the pool may hang.
func (d *Driver) call[T any](ctx context.Context, f func() (T, error)) (T, error) {
	return d.query(ctx, nil, "", f)
}

// query is like call, but for a frequently repeated query, which is not started while an earlier one of its kind is
// hung.
func (d *Driver) query[T any](
	ctx context.Context, blocked *storage.BlockedCalls, kind string, f func() (T, error),
) (T, error) {
	if ctx.Err() != nil {
		var none T
		return none, storage.Unreachablef("storage %s: request canceled before it started: %v", d.cfg.Name, ctx.Err())
	}
	return storage.CallUnlessHung(ctx, blocked, "zfs "+d.cfg.Pool+" "+kind, f, func(cause error) error {
		return storage.Unreachablef("storage %s is not responding: pool %s: %v; check `zpool status`",
			d.cfg.Name, d.cfg.Pool, cause)
	})
}

// callNoResult is [Driver.call] for an operation that returns only an error.
func (d *Driver) callNoResult(ctx context.Context, f func() error) error {
	_, err := d.call(ctx, func() (struct{}, error) { return struct{}{}, f() })
	return err
}

// uninterruptible returns the context for an operation whose outcome must be known. It ignores the caller's
// cancellation, and ends only on a stall.
func uninterruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	return storage.WithStallTimeout(context.WithoutCancel(ctx), storage.StallTimeout)
}

// Capacity implements storage.Driver. Snapshots and reservations count as used.
func (d *Driver) Capacity(ctx context.Context) (storage.Capacity, error) {
	return d.query(ctx, d.cfg.BlockedCalls, "capacity", func() (storage.Capacity, error) {
		p, err := d.pool(ctx)
		if err != nil {
			return storage.Capacity{}, err
		}
		return storage.Capacity{Total: p.used + p.available, Used: p.used, Available: p.available}, nil
	})
}

// List implements storage.Driver. The volumes are sorted by guest and name.
func (d *Driver) List(ctx context.Context) ([]storage.Volume, error) {
	return d.query(ctx, d.cfg.BlockedCalls, "list", func() ([]storage.Volume, error) {
		all, err := d.listDatasets(ctx)
		if err != nil {
			return nil, err
		}
		var volumes []storage.Volume
		for _, x := range all {
			if _, err := d.datasetName(d.cfg.Name + ":" + d.nameOf(x)); err == nil && x.isVolume() {
				volumes = append(volumes, d.volume(x))
			}
		}
		slices.SortFunc(volumes, func(a, b storage.Volume) int {
			return cmp.Or(cmp.Compare(a.VMID, b.VMID), strings.Compare(a.ID, b.ID))
		})
		return volumes, nil
	})
}

// Lookup implements storage.Driver.
func (d *Driver) Lookup(ctx context.Context, volid string) (storage.Format, error) {
	name, err := d.datasetName(volid)
	if err != nil {
		return "", err
	}
	return d.query(ctx, d.cfg.BlockedCalls, "lookup", func() (storage.Format, error) {
		x, err := d.find(ctx, name)
		if err != nil {
			return "", err
		}
		return x.format(), d.checkKey(x)
	})
}

// Attach implements storage.Driver. It mounts a file system if necessary.
func (d *Driver) Attach(ctx context.Context, volid string) (storage.Attachment, error) {
	name, err := d.datasetName(volid)
	if err != nil {
		return storage.Attachment{}, err
	}
	return d.query(ctx, d.cfg.BlockedCalls, "attach", func() (storage.Attachment, error) { return d.attach(ctx, name) })
}

func (d *Driver) attach(ctx context.Context, name string) (a storage.Attachment, err error) {
	x, err := d.find(ctx, name)
	if err != nil {
		return a, err
	}
	a = storage.Attachment{Kind: storage.KindFile, Format: x.format()}
	if x.zvol {
		a.Kind = storage.KindDevice
	} else if x.isSubvolume() {
		a.Kind = storage.KindDirectory
	}
	a.Path, err = d.layoutOf(x).open(ctx, x)
	return a, err
}

// Detach implements storage.Driver. A zvol has its device as long as it exists. A dataset of zfs-fuse stays mounted,
// because an unmount blocks all ZFS commands of the node; see unmount.go.
func (d *Driver) Detach(context.Context, string, time.Time) error { return nil }

// open makes a volume accessible and returns its path.
func (d *Driver) open(ctx context.Context, name string) (string, error) {
	x, err := d.find(ctx, name)
	if err != nil {
		return "", err
	}
	return d.layoutOf(x).open(ctx, x)
}

// Identity implements storage.Identifier.
func (d *Driver) Identity(ctx context.Context, volid string) (string, error) {
	name, err := d.datasetName(volid)
	if err != nil {
		return "", err
	}
	return d.query(ctx, d.cfg.BlockedCalls, "identity", func() (string, error) {
		x, err := d.find(ctx, name)
		if err != nil {
			return "", err
		}
		out, err := d.zfs(ctx, "get", "-Hp", "-o", "name,property,value", "guid", x.name)
		_, guid, _ := strings.Cut(out, "\tguid\t")
		return strings.Trim(guid, "-\n"), err
	})
}

// CheckUnused implements storage.UseChecker.
func (d *Driver) CheckUnused(ctx context.Context, volid string) error {
	name, err := d.datasetName(volid)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		if err := cmp.Or(d.checkNoClones(ctx, name), d.checkNoChildren(ctx, name)); err != nil {
			return err
		}
		release, err := d.lock(ctx, name)
		if err == nil {
			release()
		}
		return err
	})
}

// Delete implements storage.Driver.
func (d *Driver) Delete(ctx context.Context, volid string) error {
	name, err := d.datasetName(volid)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		if err := cmp.Or(d.checkNoClones(ctx, name), d.checkNoChildren(ctx, name)); err != nil {
			return err
		}
		if err := d.dropViews(ctx, name); err != nil {
			return err
		}
		return d.destroy(ctx, name)
	})
}
