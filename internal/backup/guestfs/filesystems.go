package guestfs

import (
	"context"
	"errors"
	"io"
	"path"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

// fileSystem is a device in the appliance (libguestfs's helper VM) that may hold files.
type fileSystem struct {
	// name is its directory in the backup's root, and kind is blkid's type, or "".
	name, device, kind string
}

// findFileSystems does not use list-filesystems, which omits encrypted devices, and mounts every btrfs.
func findFileSystems(ctx context.Context, a *appliance, disks []backup.DiskReader) ([]fileSystem, error) {
	var diskDevices, devices []string
	for _, command := range []string{"list-devices", "list-partitions", "list-md-devices", "lvs", "list-ldm-volumes"} {
		out, err := a.text(ctx, command)
		if err != nil {
			return nil, err
		}
		if devices = append(devices, strings.Fields(out)...); diskDevices == nil {
			diskDevices = devices
		}
	}
	if len(diskDevices) != len(disks) {
		return nil, model.Errorf(model.ErrUnavailable, "the appliance has found %d of %d disks; retry",
			len(diskDevices),
			len(disks))
	}
	var all []fileSystem
	for _, device := range devices {
		kind, err := a.text(ctx, "vfs-type", device)
		if err != nil && !errors.As(err, new(commandError)) {
			return nil, err
		}
		f := fileSystem{name: deviceName(device, diskDevices, disks), device: device, kind: strings.TrimSpace(kind)}
		partitioned := slices.ContainsFunc(devices, func(other string) bool { return partition(device, other) != "" })
		// The content of LVM's and RAID's members is listed as volumes.
		member := strings.HasSuffix(f.kind, "_member") && f.kind != "zfs_member"
		if !member && f.kind != "swap" && !(partitioned && slices.Contains(diskDevices, device)) {
			all = append(all, f)
		}
	}
	slices.SortStableFunc(all, func(a, b fileSystem) int { return strings.Compare(a.name, b.name) })
	return all, nil
}

// partition returns the number of device on disk, or "".
func partition(disk, device string) string {
	if number, ok := strings.CutPrefix(device, disk); ok && strings.Trim(number, "0123456789") == "" {
		return number
	}
	return ""
}

// deviceName returns "scsi0", "scsi0-part1", "lvm-GROUP-VOLUME" or "md0". diskDevices has the device of each disk.
func deviceName(device string, diskDevices []string, disks []backup.DiskReader) string {
	for i, d := range disks {
		key := strings.ReplaceAll(strings.TrimPrefix(d.Device, "drive-"), "/", "_")
		if device == diskDevices[i] {
			return key
		}
		if number := partition(diskDevices[i], device); number != "" {
			return key + "-part" + number
		}
	}
	group, volume, isLVM := strings.Cut(strings.TrimPrefix(device, "/dev/"), "/")
	if isLVM && group != "mapper" && !strings.Contains(volume, "/") {
		double := strings.NewReplacer("-", "--") // as in /dev/mapper, so that names are unique
		return "lvm-" + double.Replace(group) + "-" + double.Replace(volume)
	}
	return path.Base(device)
}

// mount makes f the appliance's only mounted file system.
func (f fileSystem) mount(ctx context.Context, a *appliance) error {
	const remedy = "restore the backup to a new guest with `sauh backup restore`"
	options := "ro" // it still replays the journal
	switch f.kind {
	case "crypto_LUKS", "BitLocker":
		return model.Errorf(model.ErrInvalid,
			"%q is encrypted with %s, so its files cannot be read; %s, and unlock it there",
			f.name, strings.TrimPrefix(f.kind, "crypto_"), remedy)
	case "":
		return model.Errorf(model.ErrInvalid,
			"%q has no known file system, so it is empty, encrypted or damaged; if it should have files, %s",
			f.name, remedy)
	case "zfs_member":
		return model.Errorf(model.ErrInvalid, "%q is part of a ZFS pool, whose files cannot be read; %s",
			f.name, remedy)
	case "btrfs":
		options += ",subvolid=5" // the top level, which contains all subvolumes
	}
	if err := a.run(ctx, io.Discard, "umount-all"); err != nil {
		return err
	}
	err := a.run(ctx, io.Discard, "mount-options", options, f.device, "/")
	if errors.As(err, new(commandError)) {
		return model.Errorf(model.ErrInvalid, "the %q file system on %q is damaged or not supported (%v); %s",
			f.kind, f.name, err, remedy)
	}
	return err
}
