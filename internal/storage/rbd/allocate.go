package rbd

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

const (
	// partPrefix starts the name of an incomplete image. Its creation time in Unix seconds follows.
	partPrefix = "sauh-part-"
	// partAge is the age at which such an image, if it has no watchers, counts as left by a dead node.
	partAge = 24 * time.Hour
	// cleanupTimeout bounds the request to remove the incomplete image of a failed operation.
	cleanupTimeout = 3 * time.Second
	// sizeUnit is the unit to which sizes are rounded up: a page, because QEMU rejects an image whose size is not a
	// multiple of the O_DIRECT alignment.
	sizeUnit = 4 * units.KiB
)

// List returns the volumes sorted by name, and skips images that belong to no guest. Used is 0, because Ceph would have
// to scan each image.
func (d *Driver) List(ctx context.Context) ([]storage.Volume, error) {
	var all []imageInfo
	if err := d.query(ctx, "", &all, "ls", "--long", d.poolSpec()); err != nil {
		return nil, err
	}
	var volumes []storage.Volume
	for _, x := range all {
		if v, ok := d.volume(x); ok {
			volumes = append(volumes, v)
		}
	}
	return volumes, nil
}

// poolSpec returns the pool with its namespace.
func (d *Driver) poolSpec() string { return strings.TrimSuffix(d.image("", "").spec(), "/") }

// normalize validates an allocation and fills in its defaults.
func (d *Driver) normalize(a storage.Allocation) (storage.Allocation, error) {
	a.Name = strings.TrimSuffix(a.Name, ".raw")
	a.Format = cmp.Or(a.Format, storage.Raw)
	err := cmp.Or(storage.CheckContent(d.cfg.Name, d.cfg.Content, d.cfg.ContentOf.For(a)),
		storage.CheckBlock(d.cfg.Name, a))
	if err == nil {
		a.Size = storage.RoundUp(a.Size, sizeUnit)
	}
	return a, err
}

// Allocate creates an empty volume. Images are thin, so it may be larger than the free space.
func (d *Driver) Allocate(ctx context.Context, a storage.Allocation) (storage.Volume, error) {
	a, err := d.normalize(a)
	if err == nil && a.Size == 0 {
		err = storage.InvalidSizeError(a.Size)
	}
	if err == nil {
		err = d.checkSpace(ctx, a.MinFreeSpace())
	}
	if err != nil {
		return storage.Volume{}, err
	}
	name, err := d.chooseName(ctx, a, func(name string) error { return d.create(ctx, name, a.Size) })
	if err != nil {
		return storage.Volume{}, d.storageError(err)
	}
	v, _ := d.volume(imageInfo{Image: name, Size: a.Size})
	return v, nil
}

func inBytes(size int64) string { return strconv.FormatInt(size, 10) + "B" }

// create creates an empty image, and fails if the name is taken, on every node. rbd is not killed when ctx ends,
// because it would then be unknown whether the image exists.
func (d *Driver) create(ctx context.Context, name string, size int64) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	detachedCtx, spec, done := context.WithoutCancel(ctx), d.image(name, "").spec(), make(chan error, 1)
	go func() { done <- d.runRBD(detachedCtx, d.cfg.Name+":"+name, "create", "--size", inBytes(size), spec) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	go func() {
		if <-done == nil {
			// the caller is gone; if this fails, the volume appears in listings
			_, _ = d.rbd(detachedCtx, "rm", "--no-progress", spec)
		}
	}()
	return ctx.Err()
}

// tempImage returns an image with a new temporary name.
func (d *Driver) tempImage() image {
	return d.image(fmt.Sprintf("%s%d-%s", partPrefix, time.Now().Unix(), rand.Text()), "")
}

// createVolume calls fill to create the image under a temporary name, and then gives it its final name.
func (d *Driver) createVolume(
	ctx context.Context, a storage.Allocation, fill func(part image) error,
) (storage.Volume, error) {
	part := d.tempImage()
	err := ctx.Err()
	if err == nil {
		err = fill(part)
	}
	var made imageInfo
	if err == nil {
		_, err = d.chooseName(ctx, a, func(name string) error {
			made, err = d.rename(ctx, part.name, name)
			return err
		})
	}
	if err != nil {
		d.discard(context.WithoutCancel(ctx), part.name)
		return storage.Volume{}, d.storageError(err)
	}
	v, _ := d.volume(made)
	return v, nil
}

// chooseName picks the name of a new volume by calling try, which returns ErrExists if the name is taken.
func (d *Driver) chooseName(ctx context.Context, a storage.Allocation, try func(name string) error) (string, error) {
	if a.Name != "" {
		return a.Name, try(a.Name)
	}
	// Serialize this driver's allocations, because each lost race for a number costs an rbd command.
	select {
	case d.namingSem <- struct{}{}:
		defer func() { <-d.namingSem }()
	case <-ctx.Done():
		return "", ctx.Err()
	}
	var taken []string
	if err := d.query(ctx, "", &taken, "ls", d.poolSpec()); err != nil {
		return "", err
	}
	d.removeOldParts(ctx, taken)
	for n := range storage.MaxDisks {
		disk := fmt.Sprintf("-%s-disk-%d", a.VMID, n)
		if slices.Contains(taken, "vm"+disk) || slices.Contains(taken, "base"+disk) {
			continue
		}
		if err := storage.RecordNewName(ctx, d.cfg.Name+":vm"+disk); err != nil {
			return "", err
		}
		if err := try("vm" + disk); !errors.Is(err, storage.ErrExists) {
			return "vm" + disk, err
		}
	}
	return "", model.Errorf(storage.ErrExists, "guest %s already has %d volumes on storage %s: delete unused volumes",
		a.VMID, storage.MaxDisks, d.cfg.Name)
}

// rename renames an image. If two renames race for one name, rbd reports success to both, so rename compares image IDs
// to find out whether it has won.
func (d *Driver) rename(ctx context.Context, from, to string) (imageInfo, error) {
	volid := d.cfg.Name + ":" + to
	old, err := d.info(ctx, from)
	if err == nil {
		err = d.runRBD(ctx, volid, "rename", d.image(from, "").spec(), d.image(to, "").spec())
	}
	if err != nil {
		return imageInfo{}, err
	}
	x, err := d.info(ctx, to)
	if err == nil && x.ID != old.ID {
		err = model.Errorf(storage.ErrExists, "volume %s already exists", volid)
	}
	return x, err
}

// removeOldParts removes the incomplete images of dead nodes.
func (d *Driver) removeOldParts(ctx context.Context, names []string) {
	for _, name := range names {
		text, is := strings.CutPrefix(name, partPrefix)
		begun, _, _ := strings.Cut(text, "-")
		seconds, err := strconv.ParseInt(begun, 10, 64)
		if is && err == nil && time.Since(time.Unix(seconds, 0)) > partAge {
			d.discard(ctx, name)
		}
	}
}

// discard asks the Ceph manager to remove an image once it is closed; a killed program's watch lingers for some
// seconds. Without a manager, the image is left for removeOldParts.
func (d *Driver) discard(ctx context.Context, name string) {
	_ = d.addManagerTask(ctx, cleanupTimeout, d.image(name, ""), "remove")
}

// addManagerTask gives the Ceph manager a task, which it retries until it succeeds.
func (d *Driver) addManagerTask(ctx context.Context, limit time.Duration, of image, task ...string) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_, err := d.ceph(ctx, append([]string{"rbd", "task", "add"}, append(task, of.spec())...)...)
	return err
}

// Import copies an image file of this node into a new volume. Size 0 means the image's size. An image that refers to
// another file is rejected.
func (d *Driver) Import(ctx context.Context, a storage.Allocation, file string) (storage.Volume, error) {
	if _, err := d.normalize(a); err != nil {
		return storage.Volume{}, err
	}
	if _, ok := parseFile(file); ok {
		return d.Copy(ctx, a, storage.Source{File: file, Format: storage.Raw})
	}
	src, err := storage.Inspect(ctx, file)
	if err != nil {
		return storage.Volume{}, err
	}
	return d.Copy(ctx, a, src)
}

// Copy implements storage.Copier.
func (d *Driver) Copy(ctx context.Context, a storage.Allocation, src storage.Source) (storage.Volume, error) {
	a, err := d.normalize(a)
	if err != nil {
		return storage.Volume{}, err
	}
	if from, ok := parseFile(src.File); ok && from.snapshot == "" { // qemu-img would not notice a writer
		done, err := d.lockForReading(ctx, from)
		if err != nil {
			return storage.Volume{}, err
		}
		defer done()
		if err := d.checkUnwatched(ctx, from); err != nil {
			return storage.Volume{}, err
		}
	}
	if src.Size == 0 { // Import passes an RBD image only by name
		if src.Size, err = d.sizeOf(ctx, src); err != nil {
			return storage.Volume{}, err
		}
	}
	data, err := storage.DataSize(ctx, src)
	if err != nil {
		return storage.Volume{}, d.qemuImgError(interrupted(ctx, "qemu-img", err))
	}
	if a.Size != 0 && a.Size < src.Size {
		return storage.Volume{}, model.Invalidf("size", "the image is %s, larger than the requested size of %s",
			units.FormatBytes(src.Size), units.FormatBytes(a.Size))
	}
	if err := d.checkSpace(ctx, data); err != nil {
		return storage.Volume{}, err
	}
	a.Size = cmp.Or(a.Size, storage.RoundUp(src.Size, sizeUnit))
	files, err := d.cluster.files(ctx)
	if err != nil {
		return storage.Volume{}, err
	}
	return d.createVolume(ctx, a, func(part image) error {
		option, progress := storage.ConvertProgress(ctx, src.Size)
		err := storage.Convert(ctx, progress, src, part.file(), files, option, "-O", "raw")
		if err := d.qemuImgError(interrupted(ctx, "qemu-img", err)); err != nil || a.Size == src.Size {
			return err
		}
		return d.runRBD(ctx, part.name, "resize", "--no-progress", "--size", inBytes(a.Size), part.spec())
	})
}

// sizeOf returns an image's virtual size in bytes.
func (d *Driver) sizeOf(ctx context.Context, src storage.Source) (int64, error) {
	var out bytes.Buffer
	if err := d.qemuImgError(run(ctx, nil, &out, "qemu-img", "info", "--output=json", "-f", string(src.Format),
		src.File)); err != nil {
		return 0, err
	}
	var info struct {
		Size int64 `json:"virtual-size"`
	}
	if err := json.Unmarshal(out.Bytes(), &info); err != nil {
		return 0, d.unavailable("parse the output of `qemu-img info`: " + err.Error())
	}
	return info.Size, nil
}

// qemuImgError converts a qemu-img error to a storage error; nil stays nil.
func (d *Driver) qemuImgError(err error) error {
	var failed *storage.ToolError
	switch {
	case !errors.As(err, &failed):
		return d.storageError(err)
	case failed.Locked():
		return model.Errorf(storage.ErrInUse,
			"an image that storage %s needs to read is in use by another process: stop that process first", d.cfg.Name)
	case failed.StderrContains("No space left on device"):
		return model.Errorf(storage.ErrNoSpace, "storage %s is full: delete volumes, or add OSDs to Ceph", d.cfg.Name)
	}
	return d.unavailable(failed.Argv[0] + ": " + reason(failed))
}
