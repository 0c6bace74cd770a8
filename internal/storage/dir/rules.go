package dir

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// Normalize validates an allocation and fills in the format. The size may be 0.
func (l Layout) Normalize(a storage.Allocation) (storage.Allocation, error) {
	if err := storage.CheckContent(l.cfg.Name, l.cfg.Content, l.cfg.ContentOf.For(a)); err != nil {
		return a, err
	}
	if _, err := model.ParseVMID(a.VMID.String()); err != nil {
		return a, err
	}
	for _, f := range []storage.Format{storage.Raw, storage.QCOW2} {
		base, has := strings.CutSuffix(a.Name, "."+string(f))
		if !has {
			continue
		}
		if a.Format != "" && a.Format != f {
			return a, model.Invalidf("filename", "%q does not end in .%s, the requested format", a.Name, a.Format)
		}
		a.Name, a.Format = base, f
		break
	}
	a.Format = cmp.Or(a.Format, l.cfg.Format, storage.Raw)
	if a.Format != storage.Raw && a.Format != storage.QCOW2 {
		return a, model.Invalidf("format", "%q is not supported by storage %s: use raw or qcow2", a.Format, l.cfg.Name)
	}
	if a.Name != "" {
		prefix := "vm-" + a.VMID.String() + "-"
		if !strings.HasPrefix(a.Name, prefix) || !fileName.MatchString(a.Name+".raw") {
			return a, model.Invalidf("filename",
				"%q is not allowed: use %s followed by letters, digits, '.', '-' and '_', for example %sdisk-0",
				a.Name, prefix, prefix)
		}
	}
	if a.Size < 0 {
		return a, storage.InvalidSizeError(a.Size)
	}
	return a, nil
}

// PrepareAllocate is Normalize for an empty volume, and rounds its size up.
func (l Layout) PrepareAllocate(a storage.Allocation) (storage.Allocation, error) {
	a, err := l.Normalize(a)
	if err == nil && (a.Size <= 0 || a.Size > storage.MaxSize) {
		err = storage.InvalidSizeError(a.Size)
	}
	a.Size = storage.RoundUp(a.Size, sizeUnit)
	return a, err
}

// Volume is the new volume that a file in the guest's directory becomes, without its sizes.
func (l Layout) Volume(a storage.Allocation, path string) storage.Volume {
	id := l.cfg.Name + ":" + a.VMID.String() + "/" + filepath.Base(path)
	return storage.Volume{ID: id, VMID: a.VMID, Format: a.Format, Content: storage.Images}
}

// PrepareResize is ParseDisk for a volume that may be resized, and rounds the size up.
func (l Layout) PrepareResize(volid string, size int64) (path string, v storage.Volume, rounded int64, err error) {
	switch path, v, err = l.ParseDisk(volid); {
	case err != nil:
	case storage.IsBase(volid):
		err = model.Invalidf("size", "%s is a read-only template volume: clone it and resize the clone's disk", volid)
	case size > storage.MaxSize:
		err = storage.InvalidSizeError(size)
	}
	return path, v, storage.RoundUp(size, sizeUnit), err
}

// PrepareSnapshot is ParseDisk for a volume that may have snapshots.
func (l Layout) PrepareSnapshot(volid string) (path string, v storage.Volume, err error) {
	if path, v, err = l.ParseDisk(volid); err == nil && storage.IsBase(volid) {
		err = model.Invalidf("snapname", "%s is a read-only template volume and does not support snapshots", volid)
	}
	return path, v, err
}

// PrepareSend is ParseDisk for a volume that may leave the storage.
func (l Layout) PrepareSend(volid string) (path string, v storage.Volume, err error) {
	if path, v, err = l.ParseDisk(volid); err == nil && storage.IsBase(volid) {
		err = model.Invalidf("volid", "%s is a template volume and cannot be moved: its linked clones depend on it",
			volid)
	}
	return path, v, err
}

// PrepareMakeBase returns the path of a disk, and the path and volume that it has as a base.
func (l Layout) PrepareMakeBase(volid string) (from, to string, v storage.Volume, err error) {
	if from, v, err = l.ParseDisk(volid); err != nil {
		return "", "", v, err
	}
	dir, file := filepath.Split(from)
	base := "base-" + strings.TrimPrefix(strings.TrimPrefix(file, "base-"), "vm-")
	v.ID = strings.TrimSuffix(volid, file) + base
	return from, dir + base, v, nil
}

// PrepareClone is ParseDisk for the base of a linked clone, and Normalize for the clone.
func (l Layout) PrepareClone(volid string, a storage.Allocation) (string, storage.Volume, storage.Allocation, error) {
	path, v, err := l.ParseDisk(volid)
	switch a.Format = cmp.Or(a.Format, storage.QCOW2); {
	case err != nil:
	case !storage.IsBase(volid):
		err = model.Invalidf("full", "%s is not a template volume, so a linked clone is not possible: create a full "+
			"clone, or convert the guest to a template first", volid)
	case a.Format != storage.QCOW2:
		err = model.Invalidf("format", "a linked clone on storage %s must be qcow2: omit the format, or create a "+
			"full clone", l.cfg.Name)
	default:
		a, err = l.Normalize(a)
	}
	return path, v, a, err
}

// CheckGrowth refuses to shrink a volume.
func CheckGrowth(volid string, size, requested int64) error {
	if requested >= size {
		return nil
	}
	return model.Invalidf("size", "%s is already %s, and shrinking a disk is not supported: it would truncate the "+
		"file system", volid, units.FormatBytes(size))
}

// CheckCopySize rejects a nonzero requested size that is too small for a copy or clone of source.
func CheckCopySize(source string, size, requested int64) error {
	if requested == 0 || requested >= size {
		return nil
	}
	return model.Invalidf("size", "%s is %s, larger than the requested size of %s", source, units.FormatBytes(size),
		units.FormatBytes(requested))
}

// CopySize returns the size of a copy of source, with the errors of CheckCopySize.
func CopySize(source string, size, requested int64) (int64, error) {
	if requested > storage.MaxSize {
		return 0, storage.InvalidSizeError(requested)
	}
	return storage.RoundUp(cmp.Or(requested, size), sizeUnit), CheckCopySize(source, size, requested)
}

// CheckSpace returns ErrNoSpace if size exceeds the available space.
func (l Layout) CheckSpace(size, available int64) error {
	if size > available {
		return l.NoSpace(units.FormatBytes(size) + " required, " + units.FormatBytes(available) + " available")
	}
	return nil
}

// NoSpace is the storage's ErrNoSpace.
func (l Layout) NoSpace(detail string) error {
	return model.Errorf(storage.ErrNoSpace,
		"not enough free space on storage %s: %s; delete volumes or use another storage", l.cfg.Name, detail)
}

// CheckNoSnapshots refuses to turn a volume with these snapshots into a base.
func CheckNoSnapshots(volid string, snapshots []string) error {
	if len(snapshots) == 0 {
		return nil
	}
	return model.Invalidf("template", "%s has snapshots (%s): delete them first", volid, strings.Join(snapshots, ", "))
}

// FindSnapshot returns ErrNotFound unless a volume has the snapshot.
func FindSnapshot(ctx context.Context, d storage.Snapshotter, volid, name string) error {
	have, err := d.Snapshots(ctx, volid)
	if err == nil && !slices.Contains(have, name) {
		return noSnapshot(volid, name)
	}
	return err
}

// CheckNewSnapshot returns an error if a volume cannot get a snapshot with that name.
func CheckNewSnapshot(ctx context.Context, d storage.Snapshotter, volid, name string) error {
	have, err := d.Snapshots(ctx, volid)
	if err = cmp.Or(storage.CheckSnapshot(name), err); err != nil {
		return err
	}
	if slices.Contains(have, name) {
		return model.Errorf(storage.ErrExists, "volume %s: snapshot %s already exists", volid, name)
	}
	_, err = d.SnapshotMaker(ctx, volid)
	return err
}

// InternalSnapshots lists the internal snapshots of a qcow2 file; name is used in errors. It also works while QEMU has
// the file open, because QEMU's snapshot entries on disk are always complete.
func (l Layout) InternalSnapshots(
	file, name string, qemuImg func(io.Writer, ...string) error,
) (all []string, err error) {
	var out bytes.Buffer
	if err := qemuImg(&out, "info", "-U", "-f", "qcow2", "--output=json", file); err != nil {
		return nil, err
	}
	var info struct{ Snapshots []struct{ Name string } }
	if err := json.Unmarshal(out.Bytes(), &info); err != nil {
		return nil, model.Errorf(storage.ErrUnavailable, "storage %s: parse qemu-img output for %s: %v",
			l.cfg.Name, name, err)
	}
	for _, s := range info.Snapshots {
		all = append(all, s.Name)
	}
	return all, nil
}

// ImgArgs are the arguments of qemu-img's commands create and resize.
func ImgArgs(command string, f storage.Format, file string, size int64, options ...string) []string {
	return append(append([]string{command, "-q", "-f", string(f)}, options...), file, strconv.FormatInt(size, 10))
}

// ImgError converts the failure of a qemu-img command to a storage error.
func (l Layout) ImgError(command string, err error) error {
	switch failed, ran := errors.AsType[*storage.ToolError](err); {
	case ran && failed.StderrContains("No space left on device"):
		return l.NoSpace("qemu-img " + command + " ran out of space")
	case ran && failed.Locked():
		return model.Errorf(storage.ErrInUse, "an image that storage %s needs to read is in use by another process: "+
			"stop that process first", l.cfg.Name)
	case ran && failed.StderrContains("too large"):
		return model.Invalidf("size", "%s", failed.Stderr)
	}
	return model.Errorf(storage.ErrUnavailable, "storage %s: %v", l.cfg.Name, err)
}
