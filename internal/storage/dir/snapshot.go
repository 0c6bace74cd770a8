package dir

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// A qcow2 image has internal snapshots, so a volume is one file that is listed, moved, locked and deleted as a unit.
// Deleting an intermediate snapshot needs no merge, and QEMU snapshots all disks atomically. Each snapshot of a raw
// image is a sibling file: a reflink if the file system supports that, or else a copy if the image is small, because
// the TPM state is raw on every storage.

// MaxCopied is the largest raw image that is copied when reflinks are unavailable. It is the size of a TPM state.
const MaxCopied = 4 * units.MiB

// SnapshotPath is the file of a raw image's snapshot.
func SnapshotPath(path, name string) string {
	return filepath.Join(filepath.Dir(path), storage.SnapshotFile(filepath.Base(path), name))
}

// SnapshotMaker implements storage.Snapshotter.
func (d *Driver) SnapshotMaker(ctx context.Context, volid string) (storage.Maker, error) {
	path, v, err := d.layout.PrepareSnapshot(volid)
	if err != nil {
		return 0, err
	}
	if v.Format == storage.QCOW2 {
		return storage.ByQEMU, nil
	}
	return d.call(ctx, "SnapshotMaker", func() (storage.Maker, error) {
		info, err := os.Stat(path)
		if err != nil {
			return 0, d.volumeError(volid, err)
		}
		if info.Size() <= MaxCopied {
			return storage.ByDriver, nil
		}
		if supported, err := testReflinks(filepath.Dir(path)); err != nil {
			return 0, d.storageError("create snapshot", err)
		} else if !supported {
			return 0, &storage.FormatError{
				VMID: v.VMID, Volume: volid,
				Why: "the file system of storage " + d.cfg.Name + " does not support reflinks",
			}
		}
		return storage.ByDriver, nil
	})
}

// testReflinks tests whether files in dir can share blocks. An error means that the test itself failed.
func testReflinks(dir string) (bool, error) {
	from, err := os.CreateTemp(dir, PartPrefix)
	if err != nil {
		return false, err
	}
	defer func() { from.Close(); _ = os.Remove(from.Name()) }()
	to, err := os.CreateTemp(dir, PartPrefix)
	if err != nil {
		return false, err
	}
	defer func() { to.Close(); _ = os.Remove(to.Name()) }()
	if _, err := from.Write(make([]byte, 4096)); err != nil {
		return false, err
	}
	err = sys.Reflink(to, from)
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EIO) {
		return false, err
	}
	return err == nil, nil
}

func namesOf(marks []storage.Mark) (names []string) {
	for _, m := range marks {
		names = append(names, m.Snapshot)
	}
	return names
}

func noSnapshot(volid, name string) error {
	return model.Errorf(storage.ErrNotFound, "volume %s has no snapshot %s", volid, name)
}

// Snapshots implements storage.Snapshotter.
func (d *Driver) Snapshots(ctx context.Context, volid string) ([]string, error) {
	path, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return nil, err
	}
	return d.call(ctx, "Snapshots", func() ([]string, error) {
		if _, err := os.Lstat(path); err != nil {
			return nil, d.volumeError(volid, err)
		}
		r, err := readReplica(path)
		if err != nil {
			return nil, d.volumeError(volid, err)
		}
		if r.isReplica() {
			return namesOf(r.syncPoints()), nil
		}
		return d.snapshotsOf(ctx, volid, path, v.Format)
	})
}

func (d *Driver) snapshotsOf(ctx context.Context, volid, path string, f storage.Format) ([]string, error) {
	if f != storage.QCOW2 {
		return rawSnapshots(path)
	}
	if err := d.checkChain(volid, path, f); err != nil {
		return nil, err
	}
	return d.layout.InternalSnapshots(path, path, func(out io.Writer, args ...string) error {
		if err := storage.QemuImg(ctx, out, args...); err != nil {
			return model.Errorf(storage.ErrUnavailable, "storage %s: %v", d.cfg.Name, err)
		}
		return nil
	})
}

// rawSnapshots lists the snapshots of a raw image, oldest first.
func rawSnapshots(path string) ([]string, error) {
	files, err := os.ReadDir(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	var names []string
	for _, f := range files {
		names = append(names, f.Name())
	}
	names = storage.SnapshotsAmong(names, filepath.Base(path))
	modTime := func(name string) int64 {
		info, err := os.Stat(SnapshotPath(path, name))
		if err != nil {
			return 0
		}
		return info.ModTime().UnixNano()
	}
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(modTime(a), modTime(b)) })
	return names, nil
}

// Snapshot implements storage.Snapshotter.
func (d *Driver) Snapshot(ctx context.Context, volid, name string) error {
	if err := CheckNewSnapshot(ctx, d, volid, name); err != nil {
		return err
	}
	path, v, _ := d.layout.Parse(volid)
	return d.callNoResult(ctx, "Snapshot", func() error {
		if v.Format == storage.QCOW2 {
			return d.changeSnapshot(ctx, "-c", name, path)
		}
		if clone, prepared := ctx.Value(preparedKey{path}).(*os.File); prepared {
			return d.storageError("create snapshot", finishSnapshot(clone, path, name))
		}
		return d.storageError("create snapshot", cloneFile(path, SnapshotPath(path, name)))
	})
}

// preparedKey is the context key of the unnamed clone of an image.
type preparedKey struct{ path string }

// PrepareSnapshot implements storage.SnapshotPreparer. A reflink takes time for each extent, and updating one only for
// those that have changed.
func (d *Driver) PrepareSnapshot(ctx context.Context, volid string) (context.Context, func()) {
	path, v, err := d.layout.ParseDisk(volid)
	if err != nil || v.Format != storage.Raw {
		return ctx, func() {}
	}
	clone, err := d.call(ctx, "PrepareSnapshot", func() (*os.File, error) {
		if !reflink.Supported(filepath.Dir(path)) {
			return nil, errors.ErrUnsupported
		}
		return reflink.Clone(path)
	})
	if err != nil {
		return ctx, func() {}
	}
	return context.WithValue(ctx, preparedKey{path}, clone), func() { clone.Close() }
}

func finishSnapshot(clone *os.File, path, name string) error {
	if _, err := reflink.Update(clone, path); err != nil {
		return err
	}
	if err := reflink.Link(clone, path, SnapshotPath(path, name)); err != nil {
		return err
	}
	return syncFile(filepath.Dir(path))
}

// DeleteSnapshot implements storage.Snapshotter.
func (d *Driver) DeleteSnapshot(ctx context.Context, volid, name string) error {
	have, err := d.Snapshots(ctx, volid)
	if err = cmp.Or(storage.CheckSnapshot(name), err); err != nil || !slices.Contains(have, name) {
		return err
	}
	path, v, _ := d.layout.Parse(volid)
	return d.callNoResult(ctx, "DeleteSnapshot", func() error {
		r, err := readReplica(path)
		if err != nil {
			return d.volumeError(volid, err)
		}
		if r.isReplica() {
			return d.deleteSyncPoint(ctx, volid, r, v.Format, name)
		}
		if v.Format == storage.QCOW2 {
			return d.changeSnapshot(ctx, "-d", name, path)
		}
		if err := os.Remove(SnapshotPath(path, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return d.volumeError(volid, err)
		}
		return nil
	})
}

// Rollback implements storage.Snapshotter.
func (d *Driver) Rollback(ctx context.Context, volid, name string) error {
	if err := cmp.Or(storage.CheckSnapshot(name), FindSnapshot(ctx, d, volid, name)); err != nil {
		return err
	}
	path, v, _ := d.layout.Parse(volid)
	return d.callNoResult(ctx, "Rollback", func() error {
		if v.Format == storage.QCOW2 {
			return d.changeSnapshot(ctx, "-a", name, path)
		}
		f, err := d.lock(volid, path)
		if err != nil {
			return err
		}
		defer f.Close()
		return d.storageError("roll back", cloneFile(SnapshotPath(path, name), path))
	})
}

// changeSnapshot runs `qemu-img snapshot` with an option that creates, deletes or applies one.
func (d *Driver) changeSnapshot(ctx context.Context, option, name, path string) error {
	image, err := json.Marshal(map[string]any{
		"driver": "qcow2", "file": map[string]string{"driver": "file", "filename": path},
		"l2-cache-size": storage.L2CacheSize, "refcount-cache-size": storage.RefcountCacheSize,
	})
	if err != nil {
		return err
	}
	return d.qemuImg(ctx, "snapshot", "-q", option, name, "json:"+string(image))
}

// callNoResult is [Driver.call] for an operation that returns only an error.
func (d *Driver) callNoResult(ctx context.Context, kind string, f func() error) error {
	_, err := d.call(ctx, kind, func() (struct{}, error) { return struct{}{}, f() })
	return err
}

// cloneFile atomically creates or replaces the file to with the content of from.
func cloneFile(from, to string) error {
	src, err := os.Open(from)
	if err != nil {
		return err
	}
	defer src.Close()
	dst, err := os.CreateTemp(filepath.Dir(to), PartPrefix)
	if err != nil {
		return err
	}
	defer func() { dst.Close(); _ = os.Remove(dst.Name()) }()
	info, err := src.Stat()
	if err != nil {
		return err
	}
	err = sys.Reflink(dst, src)
	if err != nil && info.Size() <= MaxCopied {
		_, err = io.Copy(dst, src)
	}
	if err := errors.Join(err, dst.Chmod(info.Mode().Perm()), sys.SameOwner(dst, info), dst.Sync()); err != nil {
		return err
	}
	if err := os.Rename(dst.Name(), to); err != nil {
		return err
	}
	return syncFile(filepath.Dir(to))
}

// removeSnapshots removes the snapshot files of a raw image.
func removeSnapshots(path string) error {
	names, err := rawSnapshots(path)
	for _, name := range names {
		err = errors.Join(err, os.Remove(SnapshotPath(path, name)))
	}
	return err
}
