package nodedisks

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// maxName leaves space for volume names within the limits of LVM and ZFS.
const maxName = 48

// poolKind has what differs between the kinds of pool. Its functions check a request and return the work.
type poolKind struct {
	task    string // prefix of the task types
	create  func(context.Context, api.NewDiskPool) (step, error)
	destroy func(context.Context, api.DiskPoolRemoval) (removal, error)
	// storage has the options of the storage on a new pool.
	storage map[string]string
}

// removal is the plan to destroy a pool.
type removal struct {
	destroy step
	devices []string // the devices that are free afterwards
	// holds reports whether a storage is on the pool.
	holds func(pveconf.Storage) bool
	// skipped are members that must not be wiped.
	skipped []string
}

func (d *Disks) kindOf(k api.DiskPoolKind, name string) (poolKind, error) {
	if pveconf.ValidateStorageID(name) != nil || len(name) > maxName {
		return poolKind{}, model.Invalidf("name", "%q is not a valid name: use 2 to %d letters, digits, '-', "+
			"'_' or '.', starting with a letter and ending with a letter or digit", name, maxName)
	}
	switch k {
	case api.PoolZFS:
		return poolKind{"zfs", d.planZFS, d.planZFSRemoval, map[string]string{
			"type": "zfspool", "pool": name, "content": "images,rootdir",
		}}, nil
	case api.PoolLVM:
		return poolKind{"lvm", d.planLVM, d.planGroupRemoval, map[string]string{
			"type": "lvm", "vgname": name, "content": "images,rootdir",
		}}, nil
	case api.PoolLVMThin:
		return poolKind{"lvmthin", d.planLVM, d.planThinRemoval, map[string]string{
			"type": "lvmthin", "vgname": name, "thinpool": name, "content": "images,rootdir",
		}}, nil
	case api.PoolDirectory:
		return poolKind{"dir", d.planDirectory, d.planDirectoryRemoval, map[string]string{
			"type": "dir", "path": d.mountPath(name), "is_mountpoint": "1",
			"content": "images,rootdir,iso,vztmpl,import,snippets",
		}}, nil
	}
	return poolKind{}, model.Errorf(model.ErrInvalid, "unknown kind of pool %q", k)
}

// CreateDiskPool implements api.NodeDisks.
func (d *Disks) CreateDiskPool(ctx context.Context, request api.NewDiskPool) (string, error) {
	k, err := d.kindOf(request.Kind, request.Name)
	if err != nil {
		return "", err
	}
	return d.start(ctx, k.task+"create", request.Name, func(ctx context.Context) (_ step, err error) {
		p := request
		if p.Devices, err = d.emptyDevices(ctx, p); err != nil {
			return nil, err
		}
		if p.AddStorage {
			if err := d.checkStorage(ctx, p.Name, k.storage); err != nil {
				return nil, err
			}
		}
		create, err := k.create(ctx, p)
		return func(ctx context.Context, t *task.Task) error {
			defer d.watch(ctx, p.Devices...)()
			for _, device := range p.Devices { // ZFS and LVM refuse a disk with a partition table, even an empty one
				if err := d.run(ctx, t, "wipefs", "--all", device); err != nil {
					return err
				}
			}
			if err := cancelled(ctx); err != nil {
				return err
			}
			if err := create(ctx, t); err != nil {
				return err
			}
			if cause := cancelled(ctx); cause != nil {
				return d.undoCreation(ctx, t, k, p, cause)
			}
			if !p.AddStorage {
				return nil
			}
			if err := d.addStorage(ctx, t.Logf, p.Name, k.storage); err != nil {
				return fmt.Errorf("%s was created, but its storage was not: %w; add it with `sauh storage add`",
					p.Name, err)
			}
			return nil
		}, err
	})
}

// undoCreation destroys the pool that a cancelled task has just created, and leaves its disks unused.
func (d *Disks) undoCreation(ctx context.Context, t *task.Task, k poolKind, p api.NewDiskPool, cause error) error {
	plan, err := k.destroy(ctx, api.DiskPoolRemoval{Kind: p.Kind, Name: p.Name, Group: p.Name, CleanupDisks: true})
	if err == nil {
		err = plan.destroy(ctx, t)
	}
	for _, device := range plan.devices {
		if err == nil {
			err = d.wipeMember(ctx, t, device)
		}
	}
	if err != nil {
		return fmt.Errorf("%w; %s was already created and cannot be removed completely: %w", cause, p.Name, err)
	}
	return fmt.Errorf("%w; %s was removed again", cause, p.Name)
}

// emptyDevices returns the device nodes for a new pool.
func (d *Disks) emptyDevices(ctx context.Context, p api.NewDiskPool) ([]string, error) {
	param := "devices"
	if p.Kind != api.PoolZFS {
		if param = "device"; len(p.Devices) != 1 {
			return nil, model.Invalidf(param, "specify exactly one disk")
		}
	}
	var paths []string
	for _, path := range p.Devices {
		dev, err := d.emptyDevice(ctx, param, path)
		if err != nil {
			return nil, err
		}
		if slices.Contains(paths, dev.Path) {
			return nil, model.Invalidf(param, "%s is specified twice", dev.Path)
		}
		paths = append(paths, dev.Path)
	}
	return paths, nil
}

// DestroyDiskPool implements api.NodeDisks.
func (d *Disks) DestroyDiskPool(ctx context.Context, r api.DiskPoolRemoval) (string, error) {
	k, err := d.kindOf(r.Kind, r.Name)
	if err != nil {
		return "", err
	}
	return d.start(ctx, k.task+"remove", r.Name, func(ctx context.Context) (step, error) {
		plan, err := k.destroy(ctx, r)
		return func(ctx context.Context, t *task.Task) error {
			defer d.watch(ctx, plan.devices...)()
			if err := plan.destroy(ctx, t); err != nil {
				return err
			}
			var errs []error
			if r.CleanupConfig {
				errs = append(errs, d.removeStorages(ctx, t.Logf, plan.holds))
			}
			if r.CleanupDisks {
				for _, device := range plan.skipped {
					t.Logf("NOTE: %s was not online and was not wiped", device)
				}
				for _, device := range plan.devices {
					if cause := cancelled(ctx); cause != nil {
						errs = append(errs, fmt.Errorf("%s was not wiped: %w", device, cause))
						continue
					}
					errs = append(errs, d.wipeMember(ctx, t, device))
				}
			}
			if err := errors.Join(errs...); err != nil {
				return fmt.Errorf("%s was destroyed, but the cleanup failed: %w", r.Name, err)
			}
			return nil
		}, err
	})
}

// wipeMember wipes a former member of a pool. If it is the only partition of its disk, apart from the one that OpenZFS
// reserves, the whole disk is wiped.
func (d *Disks) wipeMember(ctx context.Context, t *task.Task, path string) error {
	dev, disk, err := d.find(ctx, "", path)
	if errors.Is(err, model.ErrInvalid) {
		t.Logf("NOTE: %s is not a disk of this node and was not wiped", path)
		return nil
	} else if err != nil {
		return err
	}
	shared := slices.ContainsFunc(disk.Partitions, func(p api.BlockDevice) bool {
		return p.Path != dev.Path && p.Use != hostinfo.UseZFSReserved
	})
	if !shared {
		dev = disk
	}
	if err := d.checkIdle(ctx, "", dev); err != nil {
		return err
	}
	return d.wipe(ctx, t, dev)
}

// guestVolume matches the path of a guest's disk, template disk or container in a pool.
var guestVolume = regexp.MustCompile(`(^|/)(vm|base|subvol|basevol)-\d+-`)

// refuseVolumes returns the error for a pool that still holds volumes, or nil if there are none.
func refuseVolumes(pool string, volumes []string) error {
	const shown = 3
	if len(volumes) == 0 {
		return nil
	}
	list := strings.Join(volumes[:min(shown, len(volumes))], ", ")
	if len(volumes) > shown {
		list += fmt.Sprintf(" and %d more", len(volumes)-shown)
	}
	return model.Errorf(model.ErrBusy, "%s still holds volumes (%s): move or delete them first", pool, list)
}
