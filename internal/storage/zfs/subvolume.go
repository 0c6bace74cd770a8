package zfs

import (
	"context"
	"errors"
	"os"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// subvolumes is the layout of Proxmox VE's container volumes: the dataset holds the container's files, and its size is
// its refquota, or 0 without one. The driver creates them only as clones and copies of existing ones.
type subvolumes struct{ *Driver }

// isSubvolume reports whether a file system without an image is a container's volume, or is about to become one.
func (x dataset) isSubvolume() bool {
	name := x.name[strings.LastIndex(x.name, "/")+1:]
	return !x.zvol && x.size == 0 &&
		(storage.IsSubvolume(":"+name) || storage.IsTempName(name) || strings.HasPrefix(name, viewClonePrefix))
}

// volumeSize returns the size of an image, or the limit of a subvolume.
func (x dataset) volumeSize() int64 {
	if x.isSubvolume() {
		return x.quota
	}
	return x.size
}

func (x dataset) format() storage.Format {
	if x.isSubvolume() {
		return storage.Subvolume
	}
	return storage.Raw
}

func (subvolumes) unit() int64 { return units.KiB }

func (subvolumes) create(context.Context, string, int64) error { return errors.ErrUnsupported }

// clone copies the properties of the origin, because a clone would inherit those of its parent. Without acltype, the
// files would lose their ACLs.
func (s subvolumes) clone(ctx context.Context, snapshot, name string) error {
	properties := "refquota,xattr"
	if openZFS, err := s.isOpenZFS(ctx); err != nil {
		return err
	} else if openZFS {
		properties += ",acltype"
	}
	origin, _, _ := strings.Cut(snapshot, "@")
	out, err := s.zfs(ctx, "get", "-Hp", "-o", "property,value", properties, s.fullName(origin))
	if err != nil {
		return err
	}
	args := []string{"clone"}
	for line := range strings.Lines(out) {
		// A view must be able to get a mount point even if its volume is full.
		property := strings.Join(strings.Fields(line), "=")
		if property != "refquota=0" &&
			(!strings.HasPrefix(property, "refquota=") || !strings.HasPrefix(name, viewClonePrefix)) {
			args = append(args, "-o", property)
		}
	}
	_, err = s.zfs(ctx, append(args, s.fullName(snapshot), s.fullName(name))...)
	return err
}

func (s subvolumes) open(ctx context.Context, x dataset) (string, error) {
	if err := s.checkKey(x); err != nil {
		return "", err
	}
	if _, err := os.Stat(x.mountpoint); !x.mounted || err != nil {
		return x.mountpoint, files(s).mount(ctx, x)
	}
	return x.mountpoint, nil
}

func (s subvolumes) grow(ctx context.Context, x dataset, size int64) error {
	if x.quota == 0 {
		return model.Invalidf("size", "%s:%s has no size limit, so it cannot grow; to limit it, run "+
			"`zfs set refquota=SIZE %s`", s.cfg.Name, s.nameOf(x), x.name)
	}
	return s.setQuota(ctx, x, size)
}

func (s subvolumes) setQuota(ctx context.Context, x dataset, size int64) error {
	value := "none"
	if size > 0 {
		value = strconv.FormatInt(size, 10)
	}
	_, err := s.zfs(ctx, "set", "refquota="+value, x.name)
	return err
}

func (s subvolumes) detach(ctx context.Context, x dataset) error {
	if !x.mounted {
		return nil
	}
	release, err := s.lock(ctx, s.nameOf(x))
	if err != nil {
		return err
	}
	release()
	return s.retryWhileBusy(ctx, func() error { return s.unmount(ctx, x) })
}

func (subvolumes) recordSize(context.Context, string) error { return nil }

// lockSubvolume is [Driver.lock] for the subvolume that is mounted at dir.
func (d *Driver) lockSubvolume(dir, name string) (release func(), err error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, d.storageError(err)
	}
	if err := storage.LockAsWriter(f); err != nil {
		f.Close()
		if errors.Is(err, storage.ErrInUse) {
			return nil, d.inUse(name)
		}
		return nil, d.storageError(err)
	}
	return func() { f.Close() }, nil
}

// checkNoChildren rejects a subvolume with datasets below it. Its container does not see them and its copies lack them,
// but its deletion would destroy them.
func (d *Driver) checkNoChildren(ctx context.Context, name string) error {
	if !storage.IsSubvolume(":" + name) {
		return nil
	}
	out, err := d.zfs(ctx, "list", "-H", "-r", "-d", "1", "-t", "filesystem,volume", "-o", "name", d.fullName(name))
	if names := strings.Split(strings.TrimSpace(out), "\n"); err == nil && len(names) > 1 {
		return model.Errorf(storage.ErrInUse, "volume %s:%s contains the dataset %s: move that elsewhere with "+
			"`zfs rename` first", d.cfg.Name, name, names[1])
	}
	return ignoreNotFound(err)
}
