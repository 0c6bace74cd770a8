// Package lvm stores guests' disks as logical volumes, like Proxmox VE's storage types lvm and lvmthin:
// "vms:vm-100-disk-0" is /dev/<group>/vm-100-disk-0.
//
// It runs the LVM tools. It creates neither volume groups nor thin pools, and does not decide which node may write a
// volume. A volume group belongs to one node, because concurrent changes by two nodes corrupt it: the first user tags
// it, and other nodes are refused.
//
// Invariants: a volume gets its final name only when it is complete; LVM is never killed during a change; no call
// outlasts its context on a hung device. Start reading with [New], [Driver] and [Thin]; DESIGN.md has the reasons.
package lvm

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Config is one storage of the type lvm or lvmthin, as storage.cfg describes it.
type Config struct {
	Name  string // the storage's ID
	Group string // the volume group
	// Node is the owner of the volume group. A group that another node has used is on a shared disk, and is refused. ""
	// disables the check.
	Node string
	// ThinPool is the thin pool that holds the volumes. "" selects thick volumes, which have no snapshots.
	ThinPool string
	// SafeRemove zeroes a volume before its space is freed. It does not apply to a thin pool.
	SafeRemove bool
	// Content lists the allowed content types; disks need "images". nil allows images.
	Content []string
	// ContentOf distinguishes the volumes of containers from those of VMs. It may be nil.
	ContentOf storage.ContentOf
	// Reserved has the names that the driver does not choose for new volumes. It may be nil.
	Reserved storage.ReservedDisks
	// BlockedCalls, if set, prevents repeated queries to a hung volume group.
	BlockedCalls *storage.BlockedCalls
	// Attachments is shared by the node's drivers. If it is nil, Detach knows only this driver's callers.
	Attachments *storage.Attachments
	// Locks is shared by the node's drivers. If it is nil, the driver gets its own.
	Locks *storage.KeyedMutex
}

// Driver implements storage.Driver for thick volumes, which are zeroed when they are created or enlarged. It is safe
// for concurrent use, also with other drivers of the same volume group on this node.
type Driver struct {
	cfg       Config
	namingSem chan struct{} // semaphore, held while a volume gets its number
}

// Thin implements storage.Driver for volumes in a thin pool, which take space as they are written and have snapshots.
type Thin struct{ *Driver }

var (
	_ storage.UseChecker  = (*Driver)(nil)
	_ storage.Resizer     = (*Driver)(nil)
	_ storage.Copier      = (*Driver)(nil)
	_ storage.Sender      = (*Driver)(nil)
	_ storage.Formatter   = (*Driver)(nil)
	_ storage.Snapshotter = Thin{}
	_ storage.Cloner      = Thin{}
)

// lvmName matches valid names of volume groups and logical volumes.
var lvmName = regexp.MustCompile(`^[a-zA-Z0-9+_.][a-zA-Z0-9+_.-]{0,126}$`)

// New returns a *Driver, or a Thin if there is a thin pool. It only validates the configuration, because the volume
// group may become available later.
func New(cfg Config) (storage.Driver, error) {
	if err := storage.CheckID(cfg.Name); err != nil {
		return nil, err
	}
	if !lvmName.MatchString(cfg.Group) || strings.Trim(cfg.Group, ".") == "" {
		return nil, model.Invalidf("vgname", "%q is not a valid volume group name: use the name shown by `vgs`",
			cfg.Group)
	}
	if cfg.ThinPool != "" && !lvmName.MatchString(cfg.ThinPool) {
		return nil, model.Invalidf("thinpool",
			"%q is not a valid thin pool name: use the name shown by `lvs`, without the volume group", cfg.ThinPool)
	}
	cfg.Attachments = cmp.Or(cfg.Attachments, new(storage.Attachments))
	cfg.Locks = cmp.Or(cfg.Locks, new(storage.KeyedMutex))
	d := &Driver{cfg: cfg, namingSem: make(chan struct{}, 1)}
	if cfg.ThinPool != "" {
		return Thin{d}, nil
	}
	return d, nil
}

// Features implements storage.Driver. A volume group belongs to one node, so a delayed write cannot reach a disk that
// another node has taken over.
func (d *Driver) Features() storage.Features { return storage.Features{} }

// Formats implements storage.Formatter.
func (d *Driver) Formats() []storage.Format { return []storage.Format{storage.Raw} }

// FenceMarkerPath implements storage.Driver. There is no fence marker (the file that tells a node to fence itself),
// because no other node could write it.
func (d *Driver) FenceMarkerPath(string) string { return "" }

// call runs f under storage.CallOrAbandon, because a device may hang.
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
	return storage.CallUnlessHung(ctx, blocked, "lvm "+d.cfg.Group+" "+kind, f, func(cause error) error {
		return storage.Unreachablef("storage %s is not responding: volume group %s: %v; check `dmesg` for hung disks",
			d.cfg.Name, d.cfg.Group, cause)
	})
}

// callNoResult is [Driver.call] for an operation that returns only an error.
func (d *Driver) callNoResult(ctx context.Context, f func() error) error {
	_, err := d.call(ctx, func() (struct{}, error) { return struct{}{}, f() })
	return err
}

// Capacity implements storage.Driver. It reports the thin pool if there is one, or else the volume group.
func (d *Driver) Capacity(ctx context.Context) (storage.Capacity, error) {
	return d.query(ctx, d.cfg.BlockedCalls, "capacity", func() (storage.Capacity, error) {
		g, err := d.readGroup(ctx)
		return g.capacity, err
	})
}

// List implements storage.Driver. The volumes are sorted by guest and name.
func (d *Driver) List(ctx context.Context) ([]storage.Volume, error) {
	return d.query(ctx, d.cfg.BlockedCalls, "list", func() ([]storage.Volume, error) {
		g, err := d.readGroup(ctx)
		if err != nil {
			return nil, err
		}
		var volumes []storage.Volume
		for _, v := range g.volumes {
			if _, _, err := storage.SplitBlock(d.cfg.Name, d.id(v.Name)); err == nil {
				volumes = append(volumes, d.volume(v))
			}
		}
		slices.SortFunc(volumes, func(a, b storage.Volume) int {
			return cmp.Or(cmp.Compare(a.VMID, b.VMID), strings.Compare(a.ID, b.ID))
		})
		return volumes, nil
	})
}

func (d *Driver) id(name string) string { return d.cfg.Name + ":" + name }

// volume converts a logical volume whose name SplitBlock accepts.
func (d *Driver) volume(v logicalVolume) storage.Volume {
	out := storage.Volume{ID: d.id(v.Name), Format: storage.Raw, Size: v.Size, Used: v.used(), Content: storage.Images}
	_, out.VMID, _ = storage.SplitBlock(d.cfg.Name, out.ID)
	if storage.IsBase(v.Origin) {
		out.Parent = d.id(v.Origin)
	}
	return out
}

// Lookup implements storage.Driver.
func (d *Driver) Lookup(ctx context.Context, volid string) (storage.Format, error) {
	if _, err := d.describe(ctx, volid); err != nil {
		return "", err
	}
	return storage.Raw, nil
}

// Attach implements storage.Driver. It activates the volume if necessary.
func (d *Driver) Attach(ctx context.Context, volid string) (storage.Attachment, error) {
	return d.withVolume(ctx, volid, func(_ volumeGroup, v logicalVolume) (storage.Attachment, error) {
		path, err := d.activate(ctx, v)
		return storage.Attachment{Kind: storage.KindDevice, Path: path, Format: storage.Raw}, err
	})
}

// Detach implements storage.Driver. It deactivates the volume.
func (d *Driver) Detach(ctx context.Context, volid string, idleSince time.Time) error {
	err := d.callNoResult(ctx, func() error {
		return d.storageError(d.cfg.Attachments.Detach(ctx, volid, idleSince, func() error {
			v, err := d.describe(ctx, volid)
			switch {
			case err != nil || !v.active():
				return err
			case v.open(): // LVM refuses that too, but only after it has retried for seconds
				return d.inUse(v.Name)
			}
			return d.lvm(ctx, "lvchange", "--activate", "n", d.fullName(v.Name))
		}))
	})
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	return err
}

// Detach implements storage.Driver. A thin volume stays active, as in Proxmox VE, because LVM does not report how much
// space an inactive one takes.
func (Thin) Detach(context.Context, string, time.Time) error { return nil }

// Identity implements storage.Identifier.
func (d *Driver) Identity(ctx context.Context, volid string) (string, error) {
	v, err := d.describe(ctx, volid)
	return v.UUID, err
}

// describe returns LVM's report of a volume. Unlike withVolume, it does not count as a use.
func (d *Driver) describe(ctx context.Context, volid string) (logicalVolume, error) {
	name, _, err := storage.SplitBlock(d.cfg.Name, volid)
	if err != nil {
		return logicalVolume{}, err
	}
	return d.call(ctx, func() (logicalVolume, error) {
		g, err := d.readGroup(ctx)
		v, ok := g.find(name)
		if err == nil && !ok {
			err = noVolume(volid)
		}
		return v, err
	})
}

// withVolume calls f if the volume exists. The volume is not detached meanwhile.
func (d *Driver) withVolume[T any](
	ctx context.Context, volid string, f func(volumeGroup, logicalVolume) (T, error),
) (T, error) {
	return d.withVolumeOrSnapshots(ctx, volid, func(g volumeGroup, v logicalVolume) (T, error) {
		if _, ok := g.find(v.Name); !ok {
			var none T
			return none, noVolume(volid)
		}
		return f(g, v)
	})
}

// withVolumeOrSnapshots is withVolume, but also calls f if only the volume's snapshots exist, as after an interrupted
// rollback. Only the name of f's volume is set in that case.
func (d *Driver) withVolumeOrSnapshots[T any](
	ctx context.Context, volid string, f func(volumeGroup, logicalVolume) (T, error),
) (T, error) {
	var none T
	name, _, err := storage.SplitBlock(d.cfg.Name, volid)
	if err != nil {
		return none, err
	}
	return d.call(ctx, func() (T, error) {
		release, err := d.cfg.Attachments.Hold(ctx, volid)
		if err != nil {
			return none, d.storageError(err)
		}
		defer release()
		g, err := d.readGroup(ctx)
		if err != nil {
			return none, err
		}
		v, ok := g.find(name)
		if !ok && len(g.snapshots(name)) == 0 {
			return none, noVolume(volid)
		}
		v.Name = name
		return f(g, v)
	})
}

func noVolume(volid string) error {
	return model.Errorf(storage.ErrNotFound, "volume %s does not exist", volid)
}

// CheckUnused implements storage.UseChecker.
func (d *Driver) CheckUnused(ctx context.Context, volid string) error {
	_, err := d.withVolume(ctx, volid, func(g volumeGroup, v logicalVolume) (struct{}, error) {
		return struct{}{}, cmp.Or(d.checkNoClones(g, v), d.checkUnused(v))
	})
	return err
}

// checkNoClones rejects a base that has clones. The clones do not need it, but a template would lose a disk.
func (d *Driver) checkNoClones(g volumeGroup, v logicalVolume) error {
	for _, x := range g.volumes {
		if storage.IsBase(v.Name) && x.Origin == v.Name && !strings.HasPrefix(x.Name, viewPrefix) {
			return model.Errorf(storage.ErrInUse, "volume %s is the base of %s: delete its linked clones first",
				d.id(v.Name), d.id(x.Name))
		}
	}
	return nil
}

// Delete implements storage.Driver. With SafeRemove, the volume disappears immediately, and its space is freed once it
// has been zeroed.
func (d *Driver) Delete(ctx context.Context, volid string) error {
	_, err := d.withVolumeOrSnapshots(ctx, volid, func(g volumeGroup, v logicalVolume) (struct{}, error) {
		var none struct{}
		if err := cmp.Or(d.checkNoClones(g, v), d.checkUnused(v)); err != nil {
			return none, err
		}
		if d.cfg.SafeRemove && d.cfg.ThinPool == "" {
			return none, d.removeSafely(ctx, v)
		}
		if err := d.dropViews(ctx, g, v.Name); err != nil {
			return none, err
		}
		var toRemove []string
		if _, found := g.find(v.Name); found {
			toRemove = append(toRemove, v.Name)
		}
		for _, s := range g.snapshots(v.Name) {
			toRemove = append(toRemove, s.Name)
		}
		return none, d.remove(ctx, toRemove...)
	})
	return err
}
