// Package lvm keeps guests' disks as logical volumes of a volume group, as Proxmox VE's storage types lvm and lvmthin do: "vms:vm-100-disk-0" is
// /dev/<group>/vm-100-disk-0.
//
// It drives the programs of LVM, makes neither volume groups nor thin pools, and does not decide who may write a volume. A volume group is one node's, since two that
// change it at once destroy it: the first that uses it writes its name there, and others are refused.
//
// Invariants: a volume has its final name only when it is whole; LVM is never killed while it changes something; no call waits longer than its context for a device
// that hangs. Start reading with [New], [Driver] and [Thin]; DESIGN.md has the reasons.
package lvm

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Config is one storage of the type lvm or lvmthin, as storage.cfg describes it.
type Config struct {
	Name  string // the storage's id
	Group string // the volume group
	// Node is whose volume group it is. One that another node has used is refused: it lies on a disk that both see. "" uses any.
	Node string
	// ThinPool is the thin pool in it that has the volumes. "" makes volumes that have all their space from the beginning, and no snapshots.
	ThinPool string
	// SafeRemove overwrites what a volume had with zeroes before its space is freed. It does not apply to a thin pool.
	SafeRemove bool
	// Content lists what may be kept here, "images" among it for disks. nil allows images.
	Content []string
	// ContentOf tells the volumes of containers from those of VMs. It may be nil.
	ContentOf storage.ContentOf
	// Reserved has the names that the driver does not choose for new volumes. It may be nil.
	Reserved storage.ReservedDisks
	// Waits, if there are any, keep a volume group that hangs from being asked again and again.
	Waits *storage.Waits
}

// Driver implements storage.Driver for volumes that have all their space. They are zeroed when they are created or
// enlarged. It is safe for concurrent use, also with other drivers of the same volume group on this node.
type Driver struct {
	cfg    Config
	naming chan struct{} // is full while a volume gets its number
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

// lvmName is what LVM takes as the name of a group or a volume.
var lvmName = regexp.MustCompile(`^[a-zA-Z0-9+_.][a-zA-Z0-9+_.-]{0,126}$`)

// New returns a *Driver, or a Thin if there is a thin pool. It checks the configuration alone: a volume group that is not there now may be there later.
func New(cfg Config) (storage.Driver, error) {
	if err := storage.CheckID(cfg.Name); err != nil {
		return nil, err
	}
	if !lvmName.MatchString(cfg.Group) || strings.Trim(cfg.Group, ".") == "" {
		return nil, model.Invalidf("vgname", "%q is not a valid volume group name: use the name shown by `vgs`", cfg.Group)
	}
	if cfg.ThinPool != "" && !lvmName.MatchString(cfg.ThinPool) {
		return nil, model.Invalidf("thinpool", "%q is not a valid thin pool name: use the name shown by `lvs`, without the volume group", cfg.ThinPool)
	}
	d := &Driver{cfg: cfg, naming: make(chan struct{}, 1)}
	if cfg.ThinPool != "" {
		return Thin{d}, nil
	}
	return d, nil
}

// Features implements storage.Driver: a volume group belongs to one node, and what that node's kernel holds of writes dies with it.
func (d *Driver) Features() storage.Features { return storage.Features{} }

// Formats implements storage.Formatter.
func (d *Driver) Formats() []storage.Format { return []storage.Format{storage.Raw} }

// Pill implements storage.Driver; no other node could write it.
func (d *Driver) Pill(string) string { return "" }

// within is storage.Within for a device that may hang.
func within[T any](ctx context.Context, d *Driver, f func() (T, error)) (T, error) {
	return ask(ctx, d, nil, "", f)
}

// ask is within for a kind of question that is asked again and again: none is begun while waits know one that hangs.
func ask[T any](ctx context.Context, d *Driver, waits *storage.Waits, kind string, f func() (T, error)) (T, error) {
	if ctx.Err() != nil {
		var none T
		return none, storage.Away("storage %s: request canceled before it started: %v", d.cfg.Name, ctx.Err())
	}
	return storage.WithinOne(ctx, waits, "lvm "+d.cfg.Group+" "+kind, f, func(cause error) error {
		return storage.Away("storage %s is not responding: volume group %s: %v; check `dmesg` for hung disks", d.cfg.Name, d.cfg.Group, cause)
	})
}

// change is within for what has no result.
func (d *Driver) change(ctx context.Context, f func() error) error {
	_, err := within(ctx, d, func() (struct{}, error) { return struct{}{}, f() })
	return err
}

// Capacity implements storage.Driver: that of the volume group, or of the thin pool.
func (d *Driver) Capacity(ctx context.Context) (storage.Capacity, error) {
	return ask(ctx, d, d.cfg.Waits, "capacity", func() (storage.Capacity, error) {
		g, err := d.look(ctx)
		return g.capacity, err
	})
}

// List implements storage.Driver: in the order of guest and name.
func (d *Driver) List(ctx context.Context) ([]storage.Volume, error) {
	return ask(ctx, d, d.cfg.Waits, "list", func() ([]storage.Volume, error) {
		g, err := d.look(ctx)
		if err != nil {
			return nil, err
		}
		var volumes []storage.Volume
		for _, v := range g.volumes {
			if _, _, err := storage.SplitBlock(d.cfg.Name, d.id(v.Name)); err == nil {
				volumes = append(volumes, d.volume(v))
			}
		}
		slices.SortFunc(volumes, func(a, b storage.Volume) int { return cmp.Or(cmp.Compare(a.VMID, b.VMID), strings.Compare(a.ID, b.ID)) })
		return volumes, nil
	})
}

func (d *Driver) id(name string) string { return d.cfg.Name + ":" + name }

// volume is how the contract describes a logical volume whose name SplitBlock accepts.
func (d *Driver) volume(v logical) storage.Volume {
	out := storage.Volume{ID: d.id(v.Name), Format: storage.Raw, Size: v.Size, Used: v.used(), Content: storage.Images}
	_, out.VMID, _ = storage.SplitBlock(d.cfg.Name, out.ID)
	if storage.IsBase(v.Origin) {
		out.Parent = d.id(v.Origin)
	}
	return out
}

// File implements storage.Driver. It activates a volume that is not.
func (d *Driver) File(ctx context.Context, volid string) (string, storage.Format, error) {
	path, err := withVolume(ctx, d, volid, func(_ group, v logical) (string, error) { return d.activate(ctx, v) })
	if err != nil {
		return "", "", err
	}
	return path, storage.Raw, nil
}

// Identity implements storage.Identifier.
func (d *Driver) Identity(ctx context.Context, volid string) (string, error) {
	return withVolume(ctx, d, volid, func(_ group, v logical) (string, error) { return v.UUID, nil })
}

// withVolume runs f for a volume that is there.
func withVolume[T any](ctx context.Context, d *Driver, volid string, f func(group, logical) (T, error)) (T, error) {
	return withRest(ctx, d, volid, func(g group, v logical) (T, error) {
		if _, ok := g.find(v.Name); !ok {
			var none T
			return none, missing(volid)
		}
		return f(g, v)
	})
}

// withRest is withVolume also for what a rollback leaves that was cut short: the snapshots of a volume that is missing. Of that f learns the name alone.
func withRest[T any](ctx context.Context, d *Driver, volid string, f func(group, logical) (T, error)) (T, error) {
	var none T
	name, _, err := storage.SplitBlock(d.cfg.Name, volid)
	if err != nil {
		return none, err
	}
	return within(ctx, d, func() (T, error) {
		g, err := d.look(ctx)
		if err != nil {
			return none, err
		}
		v, ok := g.find(name)
		if !ok && len(g.snapshots(name)) == 0 {
			return none, missing(volid)
		}
		v.Name = name
		return f(g, v)
	})
}

func missing(volid string) error {
	return model.Errorf(storage.ErrNotFound, "volume %s does not exist", volid)
}

// CheckUnused implements storage.UseChecker.
func (d *Driver) CheckUnused(ctx context.Context, volid string) error {
	_, err := withVolume(ctx, d, volid, func(g group, v logical) (struct{}, error) {
		return struct{}{}, cmp.Or(d.unshared(g, v), d.unused(v))
	})
	return err
}

// unshared refuses a base that has clones. Those would not need it, but a template would lose a disk.
func (d *Driver) unshared(g group, v logical) error {
	for _, x := range g.volumes {
		if storage.IsBase(v.Name) && x.Origin == v.Name {
			return model.Errorf(storage.ErrInUse, "volume %s is the base of %s: delete its linked clones first", d.id(v.Name), d.id(x.Name))
		}
	}
	return nil
}

// Delete implements storage.Driver. With SafeRemove the volume is gone at once, and its space is free when it has been overwritten.
func (d *Driver) Delete(ctx context.Context, volid string) error {
	_, err := withRest(ctx, d, volid, func(g group, v logical) (struct{}, error) {
		var none struct{}
		if err := cmp.Or(d.unshared(g, v), d.unused(v)); err != nil {
			return none, err
		}
		if d.cfg.SafeRemove && d.cfg.ThinPool == "" {
			return none, d.removeSafely(ctx, v)
		}
		var doomed []string
		if _, there := g.find(v.Name); there {
			doomed = append(doomed, v.Name)
		}
		for _, s := range g.snapshots(v.Name) {
			doomed = append(doomed, s.Name)
		}
		return none, d.remove(ctx, doomed...)
	})
	return err
}
