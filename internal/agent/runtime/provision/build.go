package provision

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ct/rootfs"
	"sauh.dev/sauh/internal/storage"
)

// Blueprint describes a new guest whose system disk comes from an image.
type Blueprint struct {
	api.CreateGuestRequest
	// Disk is the key of the system disk. A VM's system disk is at least as large as its image.
	Disk string
	// Template, if not nil, is a template guest whose only disk has the image's content. The system disk becomes a
	// linked clone of that disk.
	Template *pveconf.Guest
	// Prepare may change the files of a container. It may be nil.
	Prepare func(root *os.File) error
	// Created runs under the guest's lock, before the start. It may be nil.
	Created func(ctx context.Context) error
}

// CheckBuild returns the error that Build would, so that it can be reported before an image is downloaded. hasImage
// says whether r already refers to the image.
func (o *Provisioner) CheckBuild(ctx context.Context, r api.CreateGuestRequest, hasImage bool) error {
	plan, err := o.planBuild(ctx, r, hasImage)
	if err != nil {
		return err
	}
	release, err := o.Creator.reserveNew(ctx, r.VMID, plan)
	if err == nil {
		release()
	}
	return err
}

func (o *Provisioner) planBuild(ctx context.Context, r api.CreateGuestRequest, hasImage bool) (*newGuest, error) {
	r.Params = maps.Clone(r.Params)
	plan, err := o.Creator.planGuest(ctx, r)
	if invalid, ok := errors.AsType[*model.InvalidError](err); ok && invalid.Param == "ostemplate" && !hasImage {
		err = nil // the template is checked last, so all other checks have passed
	}
	if err == nil && r.HAManaged {
		err = o.checkHAManaged(ctx, r.VMID, plan)
	}
	return plan, err
}

// Build is like Create, but runs within the caller's task, and removes the guest again if a later step fails. undo
// removes the guest and the volumes that Build has created, and nothing else.
func (o *Provisioner) Build(
	ctx context.Context, b Blueprint, t *task.Task,
) (undo func(context.Context) error, err error) {
	id := b.VMID
	plan, err := o.planBuild(ctx, b.CreateGuestRequest, true)
	if err == nil {
		err = plan.adapt(ctx, b, t.Logf)
	}
	if err != nil {
		return nil, err
	}
	unlock, err := o.Tasks.Locks.TryLock(id, "create")
	if err != nil {
		return nil, err
	}
	defer unlock()
	defer o.Tasks.AwaitCache(ctx)
	release, err := o.Creator.reserveNew(ctx, id, plan)
	if err != nil {
		return nil, err
	}
	err = o.Creator.create(ctx, id, plan, t)
	if release(); err != nil {
		return nil, err
	}
	created, err := state.Read(context.WithoutCancel(ctx), o.Creator.Store, model.VMIDPrefix+id.String())
	if err != nil {
		return nil, fmt.Errorf("guest %s was created, but not started: %w", id, err)
	}
	discard := func(ctx context.Context) error {
		if err := o.discard(context.WithoutCancel(ctx), id, created.CreateRevision, plan, t.Logf); err != nil {
			return fmt.Errorf("guest %s could not be removed again: %w", id, err)
		}
		return nil
	}
	if err := o.bringUp(ctx, b, t); err != nil {
		return nil, errors.Join(err, discard(ctx))
	}
	return func(ctx context.Context) error {
		unlock, err := o.Tasks.Locks.TryLock(id, "destroy")
		if err != nil {
			return err
		}
		defer unlock()
		defer o.Tasks.AwaitCache(ctx)
		return discard(ctx)
	}, nil
}

func (o *Provisioner) bringUp(ctx context.Context, b Blueprint, t *task.Task) error {
	o.Tasks.AwaitCache(ctx)
	if b.Created != nil {
		if err := b.Created(ctx); err != nil {
			return err
		}
	}
	if b.Start {
		if err := o.Starter.Start(ctx, lifecycle.Request{ID: b.VMID, Log: t.Logf}); err != nil {
			return fmt.Errorf("start guest %s: %w", b.VMID, err)
		}
	}
	if !b.HAManaged {
		return nil
	}
	if err := o.addHAResource(ctx, b.VMID, b.Start, t); err != nil {
		// drop the remedy, because the guest is removed
		return fmt.Errorf("add the HA resource: %w", errors.Unwrap(err))
	}
	return nil
}

// discard removes a guest that Build has created at the given revision. Unlike destroy, it keeps what existed for the
// ID beforehand: permissions, firewall rules, backup jobs and volumes. The caller holds the guest's lock.
func (o *Provisioner) discard(
	ctx context.Context, id model.VMID, revision int64, plan *newGuest, logf guest.Logf,
) error {
	c, what, number := o.Creator, "remove guest "+id.String(), model.VMIDPrefix+id.String()
	if kv, err := state.Read(ctx, c.Store, number); err != nil || kv.CreateRevision != revision {
		return err // nil if it was already destroyed
	}
	if _, _, err := c.checkDestroyable(ctx, id, api.DestroyRequest{Force: true}); err != nil {
		return err
	}
	if p := c.Processes.Get(id); p != nil {
		if err := errors.Join(p.StopNow(ctx), p.WaitCleaned(ctx)); err != nil {
			return err
		}
	}
	var conf *pveconf.Guest
	keys := []string{plan.Config.Kind().ConfigKey(c.Node, id), number, state.UserCfgKey}
	err := state.EditKeys(ctx, c.Store, what, keys, func(old [][]byte) (_ [][]byte, err error) {
		if len(old[0]) == 0 {
			return nil, state.NoGuest(id)
		}
		users := old[2]
		if config, _ := access.Parse(users); config.RemoveFromPool(plan.pool, []model.VMID{id}, nil) == nil {
			users = config.Print()
		}
		conf, err = pveconf.ParseAt(keys[0], old[0])
		return [][]byte{nil, nil, users}, err
	})
	if err != nil {
		return err
	}
	o.Forget(id)
	var errs []error
	for _, d := range conf.Disks() {
		if plan.creates(d) && state.OwnsVolume(id, d.Volume) {
			logf("deleting volume %s", d.Volume)
			errs = append(errs, c.Volumes.Delete(ctx, d.Volume))
		}
	}
	return errors.Join(errs...)
}

// adapt changes the plan of an ordinary creation so that the system disk comes from b's image.
func (g *newGuest) adapt(ctx context.Context, b Blueprint, logf guest.Logf) error {
	i := slices.IndexFunc(g.volumes, func(v newVolume) bool { return v.key == b.Disk })
	if i < 0 {
		return model.Invalidf(b.Disk, "the image needs a new volume")
	}
	v, least := &g.volumes[i], int64(0)
	if b.Template != nil {
		base := b.Template.Disks()[0]
		v.base, v.baseSize, least = base.Volume, base.Size, base.Size
		v.file, v.guestDisk, v.alloc.Format = "", "", ""
	} else if v.file != "" {
		image, err := storage.Inspect(ctx, v.file)
		if err != nil {
			return err
		}
		least = image.Size
	}
	if v.alloc.Size != 0 && v.alloc.Size < least {
		logf("NOTE: the disk has the size of the image, %s, because it cannot be smaller", units.FormatBytes(least))
	}
	v.alloc.Size = storage.RoundUp(max(v.alloc.Size, least), units.MiB)
	if b.Container == nil {
		return nil
	}
	fill := g.fill
	if b.Template != nil {
		fill = g.personalize(b)
	}
	g.fill = func(ctx context.Context, root *os.File, logf guest.Logf) error {
		if err := fill(ctx, root, logf); err != nil || b.Prepare == nil {
			return err
		}
		return b.Prepare(root)
	}
	return nil
}

// personalize gives the clone of a container template its own identity and credentials.
func (g *newGuest) personalize(b Blueprint) fillFunc {
	return func(_ context.Context, root *os.File, _ guest.Logf) error {
		system := b.Template.Container()
		err := errors.Join(setDefault(g.Config, "arch", system.Arch), setDefault(g.Config, "ostype", system.OSType))
		if err != nil {
			return err
		}
		if err := lxcct.Validate(b.VMID, g.Config); err != nil {
			return err
		}
		return rootfs.Initialize(root, rootfs.Secrets{
			OSType: system.OSType, Password: b.Container.Password, SSHKeys: b.Container.SSHKeys,
		})
	}
}

// finishClone is like finishNew, for a container whose only volume is a linked clone.
func (c *Creator) finishClone(ctx context.Context, plan *newGuest, root lxc.TreeVolume, logf guest.Logf) error {
	if v := plan.volumes[0]; v.alloc.Size > v.baseSize {
		if err := lxc.Grow(ctx, c.RunDir, root.Image); err != nil {
			return err
		}
	}
	return lxc.EditTree(ctx, c.RunDir, []lxc.TreeVolume{root}, func(dir *os.File) error {
		return plan.fill(ctx, dir, logf)
	})
}

func cloneBase(ctx context.Context, drv storage.Driver, v newVolume) (storage.Volume, error) {
	cloner, ok := drv.(storage.Cloner)
	if !ok {
		return storage.Volume{}, model.Invalidf(v.key, "storage %s has no linked clones", v.storage)
	}
	return cloner.Clone(ctx, v.base, v.alloc)
}

// CanLink reports whether new guests on a storage should be clones of a template. Linked clones on a local storage
// could be neither migrated nor replicated, unlike the reflinks that a container gets of a raw template. On a file
// storage linked clones are qcow2 images, so they are not used if the storage's format is raw.
func (c *Creator) CanLink(ctx context.Context, name string, kind model.GuestKind) bool {
	set, err := c.Storages.Cached()
	if err != nil {
		return false
	}
	drv, _ := set.Driver(name) // nil after an error
	if !c.Storages.Shared(name) {
		ctx, cancel := context.WithTimeout(ctx, set.Timeout())
		defer cancel()
		return kind == model.CT && disks.PrefersRaw(ctx, drv)
	}
	if _, ok := drv.(storage.Cloner); !ok || !holdsFormat(drv, storage.QCOW2) {
		return ok
	}
	return !slices.ContainsFunc(set.All, func(s pveconf.Storage) bool {
		return s.ID == name && s.Files.Format == string(storage.Raw)
	})
}
