package disks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// Size is the requested size of a disk: Bytes, or an increase by Bytes if More is set.
type Size struct {
	Bytes int64
	More  bool
	// SkipLock resizes the disk of a locked guest.
	SkipLock bool
}

// ParseSize parses "20G" or "+4G". A number without a unit is in bytes, as in Proxmox VE.
func ParseSize(text string) (Size, error) {
	number, more := strings.CutPrefix(text, "+")
	n, err := units.ParseBytes(number)
	if err != nil || n < 0 || n == 0 && !more {
		return Size{}, model.Invalidf("size",
			"%q is not a valid disk size; use 20G for an absolute size or +4G for an increase", text)
	}
	return Size{Bytes: n, More: more}, nil
}

// findDisk finds a disk by its key in a guest's configuration.
func findDisk(conf *pveconf.Guest, key string) (disk, error) {
	all := disksOf(conf)
	if i := slices.IndexFunc(all, func(d disk) bool { return d.key == key }); i >= 0 {
		return all[i], nil
	}
	drives := conf.Disks()
	i := slices.IndexFunc(drives, func(d pveconf.Disk) bool { return d.Key == key })
	switch {
	case i < 0:
		return disk{}, model.Invalidf("disk", "disk '%s' does not exist", key)
	case drives[i].CloudInit():
		return disk{}, model.Invalidf("disk", "%s is a cloud-init drive, which is regenerated at each start; "+
			"to use another storage, set %s=STORAGE:cloudinit", key, key)
	case drives[i].CDROM:
		return disk{}, model.Invalidf("disk", "%s is a CD drive, and its image is not owned by the guest; "+
			"to change the image, set %s=STORAGE:iso/NAME.iso,media=cdrom", key, key)
	}
	return disk{}, model.Invalidf("disk",
		"%s is the host path %s, not a storage volume; manage it directly on the node", key, drives[i].Volume)
}

// volumeSize returns a volume's size according to its storage.
func (s *Service) volumeSize(ctx context.Context, volume string) (int64, error) {
	src, err := s.inspectVolume(ctx, volume)
	return src.Size, err
}

// inspectVolume describes a volume. Only the sizes remain valid.
func (s *Service) inspectVolume(ctx context.Context, volume string) (now storage.Source, err error) {
	err = s.withCapability(volume, "be inspected", func(c storage.Copier) error {
		ctx, cancel := context.WithTimeout(ctx, queryTimeout)
		defer cancel()
		src, release, err := c.Source(ctx, volume, "")
		if err == nil {
			now = src
			release()
		}
		return err
	})
	return now, err
}

// CheckResize validates a resize, and returns the volume and its new size.
func (s *Service) CheckResize(
	ctx context.Context, id model.VMID, key string, want Size,
) (volume string, size int64, err error) {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return "", 0, err
	}
	if err := checkUnlocked(conf); err != nil && !want.SkipLock {
		return "", 0, err
	} else if err != nil && NeedsReconcile(conf, false) {
		return "", 0, fmt.Errorf("%w by an interrupted operation, which skiplock cannot skip; run `%s unlock %s` first",
			err, conf.Kind().Command(), id)
	}
	d, err := findDisk(conf, key)
	if err != nil {
		return "", 0, err
	}
	if conf.Kind() == model.CT { // growing the file system would damage it while another guest has it mounted
		if err := s.checkExclusive(id, d); err != nil {
			return "", 0, err
		}
	}
	now, err := s.volumeSize(ctx, d.volume)
	if err != nil {
		return "", 0, err
	}
	size = want.Bytes
	if want.More {
		size += now
	}
	if storage.RoundUp(size, sizeUnit) < now {
		return "", 0, model.Invalidf("size", "%s is already %s; shrinking disks is not supported because it would "+
			"truncate the file system; give a larger size with its unit, or an increase such as +4G", key,
			units.FormatBytes(now))
	}
	return d.volume, size, s.checkQuota(ctx, resizeQuota(id, conf, key, size))
}

// sizeUnit is the alignment that the size of a raw image needs for direct I/O, which is at most a page.
const sizeUnit = 4 * units.KiB

// Resize enlarges a disk, and for a container also its file system. A running guest sees the new size at once. The
// configuration gets the requested size in whole KiB; the volume may be slightly larger.
func (s *Service) Resize(ctx context.Context, id model.VMID, key string, want Size, logf Logf) error {
	volume, size, err := s.CheckResize(ctx, id, key, want)
	if err != nil {
		return err
	}
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	h, err := s.holderOf(id)
	if err != nil {
		return err
	}
	unreserve, err := s.reserve(ctx, resizeQuota(id, conf, key, size))
	if err != nil {
		return err
	}
	defer unreserve()
	if conf.Kind() == model.CT {
		err = s.growContainer(ctx, id, h, volume, storage.RoundUp(size, sizeUnit), logf)
	} else {
		err = s.grow(ctx, vmOf(h), volume, storage.RoundUp(size, sizeUnit), logf)
	}
	if err != nil {
		return err
	}
	logf("resized %s (%s) to %s", key, volume, units.FormatBytes(size))
	return s.Files.Edit(context.WithoutCancel(ctx), id, "record the size of "+key, func(conf *pveconf.Guest) error {
		record := func(conf *pveconf.Guest, key string) error {
			return setOption(conf, key, "size", units.FormatSize(storage.RoundUp(size, units.KiB)))
		}
		return errors.Join(record(conf, key), editPending(conf, volume, record))
	})
}

// editPending calls f for each pending disk that uses a volume.
func editPending(conf *pveconf.Guest, volume string, f func(next *pveconf.Guest, key string) error) error {
	p, err := conf.Pending()
	if err != nil {
		return err
	}
	for _, d := range disksOf(p.Set) {
		if d.volume != volume {
			continue
		}
		if err := f(p.Set, d.key); err != nil {
			return err
		}
	}
	conf.SetPending(p)
	return nil
}

// grow enlarges a volume, and resizes it in the guest's process p if that has it open. p may be nil.
func (s *Service) grow(ctx context.Context, p Process, volume string, size int64, logf Logf) error {
	node := ""
	if p != nil {
		if (machine{p}).isTruncated(volume) {
			return model.Errorf(model.ErrBusy, "the guest was migrated with a disk that is smaller than its volume "+
				"%s, and QEMU cannot resize it; stop and start the guest first", volume)
		}
		node = machine{p}.nodeOf(volume)
	}
	if err := s.growVolume(ctx, volume, size, node != ""); err != nil || node == "" {
		return err
	}
	return runToCompletion(ctx, "the resize", logf, func(ctx context.Context) error {
		return machine{p}.imageServer().doLong(ctx, "block_resize", map[string]any{"node-name": node, "size": size})
	})
}

// growVolume is the storage's part of a resize.
func (s *Service) growVolume(ctx context.Context, volume string, size int64, open bool) error {
	storage.Phase(ctx, model.PhaseAllocate)
	return storage.RunWithStallTimeout(ctx, func(ctx context.Context) error {
		return s.withCapability(volume, "grow", func(r storage.Resizer) error {
			return r.Resize(ctx, volume, size, open)
		})
	})
}

// setOption changes one option of a disk's value.
func setOption(conf *pveconf.Guest, key, name, value string) error {
	text, _ := conf.Get(key)
	d, err := pveconf.ParseDisk(key, text)
	if err != nil {
		return err
	}
	return conf.Set(key, printDisk(key, d.Props.Set(name, value)))
}

// volumeOption is the option of a disk's value that names its volume.
func volumeOption(key string) string {
	if pveconf.IsMountKey(key) {
		return "volume"
	}
	return "file"
}

func printDisk(key string, props pveconf.Props) string {
	if pveconf.IsMountKey(key) {
		return pveconf.KeysOf(model.CT).Print(key, props)
	}
	return props.Print(pveconf.DiskFormat())
}

// withVolume replaces a disk's volume and size, and drops the options that describe the old volume.
func withVolume(conf *pveconf.Guest, key string, v storage.Volume) error {
	text, _ := conf.Get(key)
	d, err := pveconf.ParseDisk(key, text)
	if err != nil {
		return err
	}
	props := d.Props.Without("format", "import-from").Set(volumeOption(key), v.ID).Set("size", units.FormatSize(v.Size))
	return conf.Set(key, printDisk(key, props))
}

// CheckTemplate returns an error if a guest cannot be converted to a template.
func (s *Service) CheckTemplate(ctx context.Context, id model.VMID) error {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	if err := checkUnlocked(conf); err != nil {
		return err
	}
	h, err := s.holderOf(id)
	if err != nil {
		return err
	}
	kind := conf.Kind()
	if h != nil {
		return model.Errorf(model.ErrBusy,
			"you can't convert a %s to template if %[1]s is running; stop guest %s first",
			kind.Noun(), id)
	}
	if err := checkOnlyVolumes(id, conf); err != nil && kind == model.CT { // such a template could never be cloned
		return err
	}
	if snaps, err := conf.Snapshots(); err != nil || len(snaps) > 0 {
		return errors.Join(err, model.Errorf(model.ErrInvalid, "unable to create template, because %s contains "+
			"snapshots: delete them first with `%s snapshots delete`", kind.Noun(), kind.Command()))
	}
	for _, d := range disksOf(conf) {
		if err := s.checkExclusive(id, d); err != nil {
			return err
		}
		if err := s.withCapability(d.volume, "be converted to base volumes",
			func(storage.Cloner) error { return nil }); err != nil {
			return err
		}
		if err := s.checkNoForeignSnapshots(ctx, id, d.volume); err != nil {
			return err
		}
		if err := s.checkNotOpen(ctx, d.volume); err != nil {
			return err
		}
	}
	return nil
}

// checkNotOpen refuses a volume that another program has open, which could not become a base.
func (s *Service) checkNotOpen(ctx context.Context, volume string) error {
	drv, err := s.Storage(storageOf(volume))
	checker, ok := drv.(storage.UseChecker)
	if !ok || storage.IsBase(volume) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if err := checker.CheckUnused(ctx, volume); errors.Is(err, storage.ErrInUse) {
		return err
	}
	return nil
}

// Template converts a guest to a template, which can never start again. Its disks, or only the one named, become
// read-only base volumes that clones share. It is idempotent, so an interrupted conversion can be repeated.
func (s *Service) Template(ctx context.Context, id model.VMID, only string, logf Logf) error {
	if err := s.CheckTemplate(ctx, id); err != nil {
		return err
	}
	var all []disk
	err := s.Files.Edit(ctx, id, "set the template flag", func(conf *pveconf.Guest) (err error) {
		if all = disksOf(conf); only != "" {
			d, err := findDisk(conf, only)
			if err != nil {
				return err
			}
			all = []disk{d}
		}
		return conf.Set("template", "1") // first, so that the guest cannot start any more
	})
	if err != nil {
		return err
	}
	for _, d := range all {
		if err := s.makeBase(ctx, id, d, logf); err != nil {
			return fmt.Errorf("%s: %w", d.key, err)
		}
	}
	return nil
}

func (s *Service) makeBase(ctx context.Context, id model.VMID, d disk, logf Logf) error {
	ctx, cancel := storage.WithStallTimeout(context.WithoutCancel(ctx), storage.StallTimeout)
	defer cancel()
	var base storage.Volume
	err := s.withCapability(d.volume, "be converted to base volumes", func(c storage.Cloner) (err error) {
		base, err = c.MakeBase(ctx, d.volume)
		return err
	})
	if err != nil || base.ID == d.volume {
		return err
	}
	logf("converted %s to %s", d.volume, base.ID)
	return s.Files.Edit(ctx, id, "record the base volume of "+d.key, func(conf *pveconf.Guest) error {
		return setOption(conf, d.key, volumeOption(d.key), base.ID)
	})
}
