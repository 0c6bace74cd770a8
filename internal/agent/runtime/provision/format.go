package provision

import (
	"cmp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// FormatLike returns the format to request for a container volume that is added to conf or replaces one in it. That is
// [api.FormatAuto], so that snapshots stay possible, unless the volume of that key, or else the root volume, is a raw
// file.
func FormatLike(conf *pveconf.Guest, key string) string {
	mounts := conf.Container().Mounts
	for _, like := range []string{key, "rootfs"} {
		i := slices.IndexFunc(mounts, func(m pveconf.Mount) bool { return m.Key == like && !m.Bind() })
		if i >= 0 && strings.HasSuffix(mounts[i].Volume, "."+string(storage.Raw)) {
			return ""
		} else if i >= 0 {
			return api.FormatAuto
		}
	}
	return ""
}

// ContainerFormat resolves a value of [api.CreateGuestRequest.Format] for a storage; "" is the storage's default.
// The error is model.ErrInvalid.
func (c *Creator) ContainerFormat(name, requested string) (f storage.Format, err error) {
	if requested == "" {
		return "", nil
	}
	set, err := c.Storages.Cached()
	if err != nil {
		return "", err
	}
	drv, err := set.Driver(name)
	if err != nil {
		return "", err
	}
	if requested != api.FormatAuto {
		if f = storage.Format(requested); !holdsFormat(drv, f) {
			return "", model.Invalidf("format", "storage %s does not support format %s; omit the format", name, f)
		}
		return f, nil
	}
	chosen := slices.ContainsFunc(set.All, func(s pveconf.Storage) bool { return s.ID == name && s.Files.Format != "" })
	if chosen || !holdsFormat(drv, storage.QCOW2) {
		return "", nil
	}
	return storage.QCOW2, nil
}

// chooseFormats gives the new volumes of a container their formats.
func (c *Creator) chooseFormats(volumes []newVolume, requested string) (err error) {
	for i := range volumes {
		v := &volumes[i]
		if v.alloc.Format, err = c.ContainerFormat(v.storage, requested); err != nil {
			return err
		}
	}
	return nil
}

// chooseDiskFormat gives a VM's new disk the format that supports snapshots. conf has the VM's existing disks. If one
// of them is a raw file, the storage's default stays, as it does for a container; see FormatLike.
func (c *Creator) chooseDiskFormat(v *newVolume, conf *pveconf.Guest) error {
	if v.alloc.Format == storage.QCOW2 || slices.ContainsFunc(conf.Drives(), func(d pveconf.Disk) bool {
		return !d.CDROM && strings.HasSuffix(d.Volume, "."+string(storage.Raw))
	}) {
		return nil
	}
	format, err := c.ContainerFormat(v.storage, api.FormatAuto)
	v.alloc.Format = cmp.Or(format, v.alloc.Format)
	return err
}
