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
	// partPrefix starts the name of an image that is being made; the time of its beginning follows, in seconds since 1970.
	partPrefix = "sauh-part-"
	// partAge is when such an image is the rest of a node that died, if nobody watches it.
	partAge = 24 * time.Hour
	// clearing is how long an operation that failed may take to have its part removed.
	clearing = 3 * time.Second
	// sizeUnit is what sizes are rounded up to: a page, since QEMU refuses an image that is no multiple of what O_DIRECT wants.
	sizeUnit = 4 * units.KiB
)

// List returns the volumes by name. Images that are no guest's are passed over. Used is 0, as Ceph would have to look at each.
func (d *Driver) List(ctx context.Context) ([]storage.Volume, error) {
	var all []listed
	if err := d.ask(ctx, "", &all, "ls", "--long", d.place()); err != nil {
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

// place is the pool, with its namespace.
func (d *Driver) place() string { return strings.TrimSuffix(d.image("", "").spec(), "/") }

// wanted checks an allocation and fills it in.
func (d *Driver) wanted(a storage.Allocation) (storage.Allocation, error) {
	a.Name = strings.TrimSuffix(a.Name, ".raw")
	a.Format = cmp.Or(a.Format, storage.Raw)
	err := cmp.Or(storage.MayHold(d.cfg.Name, d.cfg.Content, d.cfg.ContentOf.For(a)), storage.CheckBlock(d.cfg.Name, a))
	if err == nil {
		a.Size = storage.RoundUp(a.Size, sizeUnit)
	}
	return a, err
}

// Allocate makes an empty volume. Images take room only as they are written, so one may be larger than the free space.
func (d *Driver) Allocate(ctx context.Context, a storage.Allocation) (storage.Volume, error) {
	a, err := d.wanted(a)
	if err == nil && a.Size == 0 {
		err = storage.BadSize(a.Size)
	}
	if err == nil {
		err = d.fits(ctx, a.ThinNeed())
	}
	if err != nil {
		return storage.Volume{}, err
	}
	name, err := d.take(ctx, a, func(name string) error { return d.create(ctx, name, a.Size) })
	if err != nil {
		return storage.Volume{}, d.translate(err)
	}
	v, _ := d.volume(listed{Image: name, Size: a.Size})
	return v, nil
}

func inBytes(size int64) string { return strconv.FormatInt(size, 10) + "B" }

// create makes an empty image, which fails if the name is taken, on every node alike. rbd is not stopped when ctx ends: nobody would know
// whether it has made the image.
func (d *Driver) create(ctx context.Context, name string, size int64) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	own, spec, done := context.WithoutCancel(ctx), d.image(name, "").spec(), make(chan error, 1)
	go func() { done <- d.change(own, d.cfg.Name+":"+name, "create", "--size", inBytes(size), spec) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	go func() {
		if <-done == nil {
			_, _ = d.rbd(own, "rm", "--no-progress", spec) // nobody hears of an error any more, and the volume is listed
		}
	}()
	return ctx.Err()
}

// part is the passing name of an image.
func (d *Driver) part() image {
	return d.image(fmt.Sprintf("%s%d-%s", partPrefix, time.Now().Unix(), rand.Text()), "")
}

// make lets fill make the image under a passing name and then gives it its own.
func (d *Driver) make(ctx context.Context, a storage.Allocation, fill func(part image) error) (storage.Volume, error) {
	part := d.part()
	err := ctx.Err()
	if err == nil {
		err = fill(part)
	}
	var made listed
	if err == nil {
		_, err = d.take(ctx, a, func(name string) error {
			made, err = d.rename(ctx, part.name, name)
			return err
		})
	}
	if err != nil {
		d.discard(context.WithoutCancel(ctx), part.name)
		return storage.Volume{}, d.translate(err)
	}
	v, _ := d.volume(made)
	return v, nil
}

// take gives a new volume its name by try, which returns ErrExists for one that is taken.
func (d *Driver) take(ctx context.Context, a storage.Allocation, try func(name string) error) (string, error) {
	if a.Name != "" {
		return a.Name, try(a.Name)
	}
	// This driver's own do not race one another, which would cost a program for each number that is lost.
	select {
	case d.naming <- struct{}{}:
		defer func() { <-d.naming }()
	case <-ctx.Done():
		return "", ctx.Err()
	}
	var taken []string
	if err := d.ask(ctx, "", &taken, "ls", d.place()); err != nil {
		return "", err
	}
	d.removeOldParts(ctx, taken)
	for n := range storage.MaxDisks {
		disk := fmt.Sprintf("-%s-disk-%d", a.VMID, n)
		if slices.Contains(taken, "vm"+disk) || slices.Contains(taken, "base"+disk) {
			continue
		}
		if err := storage.Naming(ctx, d.cfg.Name+":vm"+disk); err != nil {
			return "", err
		}
		if err := try("vm" + disk); !errors.Is(err, storage.ErrExists) {
			return "vm" + disk, err
		}
	}
	return "", model.Errorf(storage.ErrExists, "guest %s already has %d volumes on storage %s: delete unused volumes", a.VMID, storage.MaxDisks, d.cfg.Name)
}

// rename gives an image another name. Of two that want one name at once, rbd tells both that they have it: whose it is the image's id says.
func (d *Driver) rename(ctx context.Context, from, to string) (listed, error) {
	volid := d.cfg.Name + ":" + to
	old, err := d.info(ctx, from)
	if err == nil {
		err = d.change(ctx, volid, "rename", d.image(from, "").spec(), d.image(to, "").spec())
	}
	if err != nil {
		return listed{}, err
	}
	x, err := d.info(ctx, to)
	if err == nil && x.ID != old.ID {
		err = model.Errorf(storage.ErrExists, "volume %s already exists", volid)
	}
	return x, err
}

// removeOldParts clears up after nodes that died while they made an image.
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

// discard has Ceph's manager remove an image when nobody has it open any more: what a killed program had open counts as open for some seconds. If
// there is no manager, it is a rest for removeOldParts.
func (d *Driver) discard(ctx context.Context, name string) {
	_ = d.order(ctx, clearing, d.image(name, ""), "remove")
}

// order gives Ceph's manager a task, which it repeats until it is done.
func (d *Driver) order(ctx context.Context, limit time.Duration, of image, task ...string) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	_, err := d.ceph(ctx, append([]string{"rbd", "task", "add"}, append(task, of.spec())...)...)
	return err
}

// Import copies an image file of this node into a new volume. Size 0 takes the image's own. One that refers to another file is refused.
func (d *Driver) Import(ctx context.Context, a storage.Allocation, file string) (storage.Volume, error) {
	if _, err := d.wanted(a); err != nil {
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
	a, err := d.wanted(a)
	if err != nil {
		return storage.Volume{}, err
	}
	if from, ok := parseFile(src.File); ok && from.snapshot == "" { // qemu-img would not notice
		done, err := d.reading(ctx, from)
		if err != nil {
			return storage.Volume{}, err
		}
		defer done()
		if err := d.unused(ctx, from); err != nil {
			return storage.Volume{}, err
		}
	}
	if src.Size == 0 { // Import knows an image of Ceph by its name alone
		if src.Size, err = d.sizeOf(ctx, src); err != nil {
			return storage.Volume{}, err
		}
	}
	data, err := storage.DataOf(ctx, src)
	if err != nil {
		return storage.Volume{}, d.qemuImgError(stopped(ctx, "qemu-img", err))
	}
	if a.Size != 0 && a.Size < src.Size {
		return storage.Volume{}, model.Invalidf("size", "the image is %s, larger than the requested size of %s", units.FormatBytes(src.Size), units.FormatBytes(a.Size))
	}
	if err := d.fits(ctx, data); err != nil {
		return storage.Volume{}, err
	}
	a.Size = cmp.Or(a.Size, storage.RoundUp(src.Size, sizeUnit))
	files, err := d.cluster.files(ctx)
	if err != nil {
		return storage.Volume{}, err
	}
	return d.make(ctx, a, func(part image) error {
		option, progress := storage.ConvertProgress(ctx, src.Size)
		err := storage.Convert(ctx, progress, src, part.file(), files, option, "-O", "raw")
		if err := d.qemuImgError(stopped(ctx, "qemu-img", err)); err != nil || a.Size == src.Size {
			return err
		}
		return d.change(ctx, part.name, "resize", "--no-progress", "--size", inBytes(a.Size), part.spec())
	})
}

// sizeOf is how many bytes a guest sees of an image.
func (d *Driver) sizeOf(ctx context.Context, src storage.Source) (int64, error) {
	var out bytes.Buffer
	if err := d.qemuImgError(run(ctx, nil, &out, "qemu-img", "info", "--output=json", "-f", string(src.Format), src.File)); err != nil {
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

// qemuImgError says what an error of qemu-img means for the storage; nil stays nil.
func (d *Driver) qemuImgError(err error) error {
	var failed *storage.ToolError
	switch {
	case !errors.As(err, &failed):
		return d.translate(err)
	case failed.Locked():
		return model.Errorf(storage.ErrInUse, "an image that storage %s needs to read is in use by another process: stop that process first", d.cfg.Name)
	case failed.Says("No space left on device"):
		return model.Errorf(storage.ErrNoSpace, "storage %s is full: delete volumes, or add OSDs to Ceph", d.cfg.Name)
	}
	return d.unavailable(failed.Argv[0] + ": " + reason(failed))
}
