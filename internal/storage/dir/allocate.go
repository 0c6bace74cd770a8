package dir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

const (
	// PartPrefix starts the name of a part file: the temporary file of an incomplete image.
	PartPrefix = ".sauh-part-"
	// PartAge is the age at which an unmodified part file counts as left by a dead node. Its creator writes
	// continuously.
	PartAge = time.Hour
	// abandonedAge is when a listing deletes such a file. A copy writes nothing while it reads zeroes, perhaps for
	// hours.
	abandonedAge = 24 * time.Hour
	// sizeUnit is the unit to which sizes are rounded up. QEMU rejects a raw image whose size is not a multiple of the
	// O_DIRECT alignment, which is at most a page.
	sizeUnit = 4 * units.KiB
)

// Allocate creates an empty volume. Unless it is preallocated, it may be larger than the free space. Errors: see
// storage.Driver.
func (d *Driver) Allocate(ctx context.Context, a storage.Allocation) (storage.Volume, error) {
	a, err := d.layout.PrepareAllocate(a)
	if err != nil {
		return storage.Volume{}, err
	}
	return d.call(ctx, "Allocate", func() (storage.Volume, error) {
		if err := d.checkSpace(d.requiredSpace(a.Size, a.MinFreeSpace())); err != nil {
			return storage.Volume{}, err
		}
		return d.createVolume(ctx, a, func(part string) error { return d.createImage(ctx, part, a) })
	})
}

// Import copies an image file of this node into a new volume. Size 0 takes the
// image's own; a larger one grows the volume. An image that refers to another file is refused.
func (d *Driver) Import(ctx context.Context, a storage.Allocation, file string) (storage.Volume, error) {
	a, err := d.layout.Normalize(a)
	if err != nil {
		return storage.Volume{}, err
	}
	return d.call(ctx, "Import", func() (storage.Volume, error) {
		src, err := storage.Inspect(ctx, file)
		if err != nil {
			return storage.Volume{}, err
		}
		if a.Size, err = CopySize("image "+file, src.Size, a.Size); err != nil {
			return storage.Volume{}, err
		}
		return d.createCopy(ctx, a, src)
	})
}

func (d *Driver) createCopy(ctx context.Context, a storage.Allocation, src storage.Source) (storage.Volume, error) {
	if err := d.checkSpace(d.requiredSpace(a.Size, src.Used)); err != nil {
		return storage.Volume{}, err
	}
	return d.createVolume(ctx, a, func(part string) error { return d.copyImage(ctx, part, a, src) })
}

// createVolume calls fill to create the image under a temporary name, and then gives it its final name.
func (d *Driver) createVolume(
	ctx context.Context, a storage.Allocation, fill func(part string) error,
) (v storage.Volume, err error) {
	dir := filepath.Join(d.layout.images(), a.VMID.String())
	part, err := createPartFile(dir)
	defer func() {
		if err != nil {
			_ = os.Remove(dir) // succeeds if it is empty, as it was before
		}
	}()
	if err != nil {
		return v, d.storageError("create volume", err)
	}
	defer func() { _ = os.Remove(part) }()
	if err := fill(part); err != nil {
		return v, err
	}
	if err := storage.SyncFile(ctx, part); err != nil {
		return v, d.storageError("create volume", err)
	}
	path, err := d.publish(ctx, a, dir, part)
	if err != nil {
		return v, err
	}
	v = d.layout.Volume(a, path)
	if err := errors.Join(syncFile(dir), d.statVolume(path, &v)); err != nil {
		return storage.Volume{}, errors.Join(d.storageError("create volume", err), os.Remove(path))
	}
	return v, nil
}

// createPartFile creates the temporary file for a new image.
func createPartFile(dir string) (path string, err error) {
	// A concurrent deletion of the guest's last volume can remove the directory.
	for range 10 {
		if err = os.MkdirAll(dir, 0o755); err != nil {
			return "", err
		}
		removeOldParts(dir)
		var f *os.File
		if f, err = os.CreateTemp(dir, PartPrefix); err == nil {
			return f.Name(), f.Close()
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return "", err
		}
	}
	return "", err
}

// publish gives the finished image its name. Unlike a rename, a link fails if the name is taken, on every node and file
// system.
func (d *Driver) publish(ctx context.Context, a storage.Allocation, dir, part string) (string, error) {
	if ctx.Err() != nil {
		return "", d.unavailable(ctx.Err())
	}
	if a.Name != "" {
		path := filepath.Join(dir, a.Name+"."+string(a.Format))
		err := linkNew(part, path)
		if errors.Is(err, fs.ErrExist) {
			return "", storage.VolumeExistsError(d.layout.Volume(a, path).ID)
		}
		return path, d.storageError("create volume", err)
	}
	for n := range storage.MaxDisks {
		disk := fmt.Sprintf("disk-%d", n)
		if !diskNameFree(dir, a.VMID.String(), disk) || d.cfg.Reserved.Has(a.VMID, n) {
			continue
		}
		path := filepath.Join(dir, fmt.Sprintf("vm-%s-%s.%s", a.VMID, disk, a.Format))
		if err := storage.RecordNewName(ctx, d.layout.Volume(a, path).ID); err != nil {
			return "", err
		}
		err := linkNew(part, path)
		if errors.Is(err, fs.ErrExist) {
			continue
		}
		return path, d.storageError("create volume", err)
	}
	return "", model.Errorf(storage.ErrExists, "guest %s already has %d volumes on storage %s: delete unused volumes",
		a.VMID, storage.MaxDisks, d.cfg.Name)
}

// linkNew links an image under an unused name. It first removes the state files of a deleted replica with that name.
func linkNew(part, path string) error {
	if !exists(path) {
		if err := removeStateFiles(path); err != nil {
			return err
		}
	}
	return os.Link(part, path)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// removeOldParts removes the part files of nodes that died while creating a volume.
func removeOldParts(dir string) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return // the next step meets the same error and reports it
	}
	for _, e := range entries {
		removeOldPart(dir, e, PartAge)
	}
}

// removeOldPart deletes a directory entry if it is an incomplete file that has not been written for that long.
func removeOldPart(dir string, e fs.DirEntry, age time.Duration) {
	if !strings.HasPrefix(e.Name(), PartPrefix) {
		return
	}
	if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > age {
		_ = os.Remove(filepath.Join(dir, e.Name())) // another node may be faster
	}
}

// RemoveParts implements storage.PartRemover.
func (d *Driver) RemoveParts(ctx context.Context, id model.VMID) error {
	return d.callNoResult(ctx, "RemoveParts", func() error {
		dir := filepath.Join(d.layout.images(), id.String())
		entries, err := os.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		for _, e := range entries {
			if strings.HasPrefix(e.Name(), PartPrefix) {
				err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
			}
		}
		_ = os.Remove(dir) // succeeds if it is empty
		return d.storageError("delete partial copies", err)
	})
}

// storageError converts a file system error to a storage error; nil stays nil.
func (d *Driver) storageError(what string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return d.layout.NoSpace(err.Error())
	case errors.Is(err, syscall.EFBIG), errors.Is(err, syscall.EINVAL):
		return model.Invalidf("size", "the file system of storage %s does not support a file of this size: %v",
			d.cfg.Name, err)
	}
	return model.Errorf(storage.ErrUnavailable, "storage %s: %s: %v", d.cfg.Name, what, err)
}

func (d *Driver) createImage(ctx context.Context, part string, a storage.Allocation) error {
	mode := d.preallocation(a.Format)
	// the mirror job writes every block, and a migration cannot wait for preallocation
	if mode == "full" && a.Mirrored {
		mode = "falloc"
	}
	if a.Format == storage.Raw && mode == "off" {
		if a.Mirrored && !punchesHoles(part) {
			if err := d.checkSpace(a.Size); err != nil {
				return storage.ExplainMirrorNoSpace(err)
			}
		}
		return d.storageError("create volume", os.Truncate(part, a.Size))
	}
	if mode != "off" {
		defer reportGrowth(ctx, part, a.Size)()
	}
	return d.qemuImg(ctx, ImgArgs("create", a.Format, part, a.Size, "-o", "preallocation="+mode)...)
}

func (d *Driver) copyImage(ctx context.Context, part string, a storage.Allocation, src storage.Source) error {
	option, progress := storage.ConvertProgress(ctx, src.Size)
	if err := d.imgError(ctx, "convert", storage.Convert(ctx, progress, src, part, []string{part}, option,
		"-O", string(a.Format),
		"-o", "preallocation="+d.preallocation(a.Format))); err != nil {
		_ = os.Truncate(part, 0) // Landlock keeps the file's space for a moment after its removal
		return err
	}
	if a.Size == src.Size {
		return nil
	}
	return d.resizeImage(ctx, part, a.Format, a.Size)
}

// qemuImg runs qemu-img and discards its output.
func (d *Driver) qemuImg(ctx context.Context, args ...string) error {
	return d.imgError(ctx, args[0], storage.QemuImg(ctx, nil, args...))
}

// imgError converts a qemu-img error to a storage error; nil stays nil.
func (d *Driver) imgError(ctx context.Context, command string, err error) error {
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return model.Errorf(storage.ErrUnavailable, "storage %s: qemu-img %s was interrupted: %v",
			d.cfg.Name, command, ctx.Err())
	}
	return d.layout.ImgError(command, err)
}

// syncFile makes the content of a file or directory durable.
func syncFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Sync()
}

// punchesHoles reports whether the file system of an empty file can deallocate ranges. NFS before 4.2 cannot.
func punchesHoles(empty string) bool {
	f, err := os.OpenFile(empty, os.O_WRONLY, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, sizeUnit) == nil
}
