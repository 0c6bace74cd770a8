package zfs

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// The driver's own snapshots.
const (
	baseSnap = "__base__" // the origin of a base's clones, named as in Proxmox VE
	sendSnap = "__send__" // exists while Send transfers the volume
)

func randomID() string { return rand.Text() }

// mutableDatasetName is datasetName for operations that are not allowed on a base.
func (d *Driver) mutableDatasetName(volid, param string) (string, error) {
	name, err := d.datasetName(volid)
	if err == nil && storage.IsBase(name) {
		err = model.Invalidf(param, "%s is a read-only template volume: clone it and change the clone", volid)
	}
	return name, err
}

// SnapshotMaker implements storage.Snapshotter.
func (d *Driver) SnapshotMaker(_ context.Context, volid string) (storage.Maker, error) {
	_, err := d.mutableDatasetName(volid, "snapname")
	return storage.ByDriver, err
}

// Snapshots implements storage.Snapshotter.
func (d *Driver) Snapshots(ctx context.Context, volid string) ([]string, error) {
	name, err := d.datasetName(volid)
	if err != nil {
		return nil, err
	}
	return d.call(ctx, func() ([]string, error) { return d.snapshots(ctx, name) })
}

// snapshots lists a volume's snapshots, oldest first, including those of other programs but not views or Send's
// temporary one.
func (d *Driver) snapshots(ctx context.Context, name string) ([]string, error) {
	if _, err := d.find(ctx, name); err != nil {
		return nil, err
	}
	return d.listSnapshots(ctx, name)
}

// listSnapshots is like snapshots, but also accepts an unfinished volume.
func (d *Driver) listSnapshots(ctx context.Context, name string) ([]string, error) {
	out, err := d.zfs(ctx, "list", "-H", "-r", "-d", "1", "-t", "snapshot", "-o", "name", d.fullName(name))
	if err != nil {
		return nil, err
	}
	var names []string
	for line := range strings.Lines(out) {
		if _, snap, ok := strings.Cut(strings.TrimSpace(line), "@"); ok && snap != sendSnap && !isView(snap) {
			names = append(names, snap)
		}
	}
	return names, nil
}

// Snapshot implements storage.Snapshotter.
func (d *Driver) Snapshot(ctx context.Context, volid, name string) error {
	volume, err := d.mutableDatasetName(volid, "snapname")
	if err != nil {
		return err
	}
	if err := storage.CheckSnapshot(name); err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		if err := d.flush(ctx, volume); err != nil {
			return err
		}
		err := d.snap(ctx, volume, name)
		if errors.Is(err, storage.ErrExists) {
			return model.Errorf(storage.ErrExists, "volume %s: snapshot %s already exists", volid, name)
		}
		return err
	})
}

func (d *Driver) snap(ctx context.Context, volume, name string) error {
	_, err := d.zfs(ctx, "snapshot", "-o", idProperty+"="+randomID(), d.fullName(volume)+"@"+name)
	return err
}

// flush writes the kernel's cached data for a volume back to ZFS.
func (d *Driver) flush(ctx context.Context, name string) error {
	x, err := d.find(ctx, name)
	if err != nil || x.keyUnavailable {
		return err
	}
	path, err := d.layoutOf(x).open(ctx, x)
	if err != nil {
		return err
	}
	f, err := sys.OpenDisk(ctx, path, os.O_RDONLY)
	if err != nil {
		return d.storageError(err)
	}
	defer f.Close()
	if x.isSubvolume() {
		return d.storageError(unix.Syncfs(int(f.Fd())))
	}
	return d.storageError(f.Sync())
}

// DeleteSnapshot implements storage.Snapshotter.
func (d *Driver) DeleteSnapshot(ctx context.Context, volid, name string) error {
	volume, err := d.mutableDatasetName(volid, "snapname")
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		have, err := d.snapshots(ctx, volume)
		if err != nil {
			return err
		}
		at := slices.Index(have, name)
		if at < 0 { // an existing snapshot may have any name
			return storage.CheckSnapshot(name)
		}
		return d.dropOrRetain(ctx, volume, have[at:])
	})
}

// dropSnapshot destroys a snapshot if it exists.
func (d *Driver) dropSnapshot(ctx context.Context, volume, name string) error {
	ctx, cancel := uninterruptible(ctx)
	defer cancel()
	_, err := d.zfs(ctx, "destroy", d.fullName(volume)+"@"+name)
	return ignoreNotFound(err)
}

// Rollback implements storage.Snapshotter. ZFS can only roll back to the newest snapshot.
func (d *Driver) Rollback(ctx context.Context, volid, name string) error {
	volume, err := d.mutableDatasetName(volid, "snapname")
	if err != nil {
		return err
	}
	if err := storage.CheckSnapshot(name); err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		have, err := d.snapshots(ctx, volume)
		if err != nil {
			return err
		}
		at := slices.Index(have, name)
		if at < 0 {
			return model.Errorf(storage.ErrNotFound, "volume %s has no snapshot %s", volid, name)
		}
		if later := have[at+1:]; len(later) > 0 {
			if err := d.checkDiscardAfter(ctx, volume, name); err != nil {
				return err
			}
			return model.Errorf(storage.ErrInUse,
				"volume %s can only be rolled back to its most recent snapshot: delete %s first",
				volid, strings.Join(later, ", "))
		}
		return d.rollBack(ctx, volume, name)
	})
}

// RollsBackToNewestOnly implements storage.NewestOnly.
func (d *Driver) RollsBackToNewestOnly() {}

// rollBack rolls a volume back and destroys its later snapshots.
func (d *Driver) rollBack(ctx context.Context, volume, snapshot string) error {
	if err := d.dropViews(ctx, volume); err != nil {
		return err
	}
	x, err := d.find(ctx, volume)
	if err != nil {
		return err
	}
	l := d.layoutOf(x)
	if err := l.detach(ctx, x); err != nil {
		return err
	}
	detached, cancel := uninterruptible(ctx)
	defer cancel()
	err = d.retryWhileBusy(detached, func() error {
		_, err := d.zfs(detached, "rollback", "-r", x.name+"@"+snapshot)
		return err
	})
	if err != nil {
		return err
	}
	return l.recordSize(detached, volume)
}

// Resize implements storage.Resizer. It works the same if QEMU has the volume open; QEMU is notified afterwards.
func (d *Driver) Resize(ctx context.Context, volid string, size int64, _ bool) error {
	name, err := d.mutableDatasetName(volid, "size")
	if err != nil {
		return err
	}
	if size <= 0 || size > storage.MaxSize {
		return storage.InvalidSizeError(size)
	}
	return d.callNoResult(ctx, func() error {
		x, err := d.find(ctx, name)
		if err != nil {
			return err
		}
		l := d.layoutOf(x)
		size := storage.RoundUp(size, l.unit())
		if size < x.volumeSize() {
			return model.Invalidf("size",
				"%s is already %s, and shrinking a disk is not supported: it would truncate the file system",
				volid, units.FormatBytes(x.volumeSize()))
		}
		if size == x.volumeSize() {
			return nil
		}
		if err := d.checkSpace(d.requiredSpace(l, size, size-x.size), x); err != nil && !x.isSubvolume() {
			return err
		}
		return l.grow(ctx, x, size)
	})
}
