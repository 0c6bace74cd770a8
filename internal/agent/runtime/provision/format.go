package provision

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// FormatLike returns the format to request for a container volume that is added to conf or replaces one in it. That is
// [api.FormatAuto], so that snapshots stay possible, unless the volume of that key, or else the root volume, is a raw
// file on a storage where that is not the automatic choice.
func (c *Creator) FormatLike(conf *pveconf.Guest, key string) string {
	mounts := conf.Container().Mounts
	for _, like := range []string{key, "rootfs"} {
		i := slices.IndexFunc(mounts, func(m pveconf.Mount) bool { return m.Key == like && !m.Bind() })
		if i < 0 {
			continue
		}
		name, _ := state.VolumeStorage(mounts[i].Volume)
		if strings.HasSuffix(mounts[i].Volume, "."+string(storage.Raw)) && !c.mountsDirectly(name) {
			return ""
		}
		return api.FormatAuto
	}
	return ""
}

// mountsDirectly reports whether the kernel can mount raw container volumes of a storage, which then have snapshots.
func (c *Creator) mountsDirectly(name string) bool {
	set, _ := c.Storages.Cached() // without storages, there is no driver
	drv, _ := set.Driver(name)
	ctx, cancel := context.WithTimeout(context.Background(), set.Timeout())
	defer cancel()
	return disks.PrefersRaw(ctx, drv)
}

// ContainerFormat resolves a value of [api.CreateGuestRequest.Format] for a storage; "" is the storage's default.
// The error is model.ErrInvalid.
func (c *Creator) ContainerFormat(name, requested string) (storage.Format, error) {
	f, err := c.resolveFormat(name, requested)
	if requested == api.FormatAuto && f == storage.QCOW2 && c.mountsDirectly(name) {
		return storage.Raw, nil
	}
	return f, err
}

// resolveFormat is ContainerFormat for any kind of guest.
func (c *Creator) resolveFormat(name, requested string) (f storage.Format, err error) {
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
	format, err := c.resolveFormat(v.storage, api.FormatAuto)
	v.alloc.Format = cmp.Or(format, v.alloc.Format)
	return err
}
