package nodedisks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// A device counts as open if it stays open for this long: udev and disk listings open it for a moment.
const (
	openChecks   = 10
	openInterval = 100 * time.Millisecond
)

// resolve follows symbolic links, such as those in /dev/disk/by-id. A path that does not exist is returned as it is.
func resolve(path string) string {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return path
}

// stableName returns a name of the device that is the same after a reboot, or else its path.
func stableName(device string) string {
	names, _ := filepath.Glob("/dev/disk/by-id/*") // the pattern is valid
	if i := slices.IndexFunc(names, func(name string) bool { return resolve(name) == device }); i >= 0 {
		return names[i]
	}
	return device
}

// find returns a disk or partition of this node, and the disk that it is or belongs to. param is the request parameter
// that errors name.
func (d *Disks) find(ctx context.Context, param, path string) (dev, disk api.BlockDevice, err error) {
	disks, err := d.list(ctx)
	if err != nil {
		return dev, disk, err
	}
	target := resolve(path)
	for _, disk := range disks {
		for _, dev := range withPartitions(disk) {
			if dev.Path == target && filepath.IsAbs(path) {
				return dev, disk, nil
			}
		}
	}
	return dev, disk, model.Invalidf(param, "%q is not a disk of node %s: `sauh disk list --node %s` shows its disks",
		path, d.Node, d.Node)
}

func withPartitions(dev api.BlockDevice) []api.BlockDevice {
	return append([]api.BlockDevice{dev}, dev.Partitions...)
}

// idleDevice returns a device that nothing uses now. It may hold data.
func (d *Disks) idleDevice(ctx context.Context, param, path string) (api.BlockDevice, error) {
	dev, disk, err := d.find(ctx, param, path)
	if err != nil {
		return dev, err
	}
	scope := dev
	if slices.Contains([]string{hostinfo.UseBIOSBoot, hostinfo.UseZFSReserved, hostinfo.UseExtended}, dev.Use) {
		scope = disk // such a partition belongs with the other partitions, so check the whole disk
	}
	return dev, d.checkIdle(ctx, param, scope)
}

// emptyDevice returns an idle device that holds nothing, or only an empty partition table.
func (d *Disks) emptyDevice(ctx context.Context, param, path string) (api.BlockDevice, error) {
	dev, err := d.idleDevice(ctx, param, path)
	if err != nil {
		return dev, err
	}
	// The list comes from udev's database, which can be out of date.
	signatures, err := d.query(ctx, "wipefs", "--no-act", "--noheadings", "--output", "TYPE,USAGE", dev.Path)
	if err != nil {
		return dev, err
	}
	content := dev.Use
	for line := range strings.Lines(signatures) {
		// A partition table inside a partition belongs to a guest, and the kernel does not list its partitions.
		if content == "" && (dev.Parent != "" || !strings.Contains(line, "partition")) {
			content, _, _ = strings.Cut(line, " ")
		}
	}
	if content != "" {
		return dev, model.Invalidf(param, "%s is not empty (%s): choose another disk, or erase it with "+
			"`sauh disk wipe %s --node %s`", dev.Path, content, dev.Path, d.Node)
	}
	return dev, nil
}

// checkIdle refuses a device if it or one of its partitions is in use, even by something that is stopped.
func (d *Disks) checkIdle(ctx context.Context, param string, dev api.BlockDevice) error {
	owners, err := d.owners(ctx, dev)
	if err != nil {
		return fmt.Errorf("check whether %s is in use: %w", dev.Path, err)
	}
	if dev.Parent != "" { // a guest that has the whole disk opens neither the partition nor the disk exclusively
		reason := owners[dev.Parent]
		if reason == "" {
			if reason, err = staysOpen(ctx, dev.Parent, openerNow); err != nil {
				return fmt.Errorf("check whether %s is in use: %w", dev.Parent, err)
			}
		}
		if reason != "" {
			return model.Invalidf(param, "%s is on %s, which is in use: %s", dev.Path, dev.Parent, reason)
		}
	}
	// Partitions first: their reason is more precise than that of the disk.
	for _, part := range slices.Backward(withPartitions(dev)) {
		reason := owners[part.Path]
		if part.Mounted {
			reason = "it is mounted; unmount it first"
		}
		if reason == "" {
			if reason, err = openReason(ctx, part); err != nil {
				return fmt.Errorf("check whether %s is in use: %w", part.Path, err)
			}
		}
		if reason != "" {
			return model.Invalidf(param, "%s is in use: %s", part.Path, reason)
		}
	}
	return nil
}

var devicePath = regexp.MustCompile(`/dev/[^\s,]+`)

// owners maps each device to the pool, volume group, OSD, directory or guest that it belongs to. ZFS and LVM are
// queried only for a device with their signature, and must then succeed if they are installed.
func (d *Disks) owners(ctx context.Context, dev api.BlockDevice) (map[string]string, error) {
	owners := map[string]string{}
	setOwner := func(path, format string, args ...any) { owners[resolve(path)] = fmt.Sprintf(format, args...) }
	has := func(use string) bool {
		return slices.ContainsFunc(withPartitions(dev), func(p api.BlockDevice) bool { return p.Use == use })
	}
	if has("ZFS") {
		pools, err := d.zfsStatuses(ctx)
		if ignoreMissingProgram(err) != nil {
			return nil, err
		}
		for _, pool := range pools {
			for _, member := range leaves(pool.Children) {
				setOwner(member.Name, "it belongs to ZFS pool %s; destroy the pool first", pool.Name)
			}
		}
	}
	if has("LVM") {
		groups, err := d.VolumeGroups(ctx)
		if err != nil {
			return nil, err
		}
		for _, g := range groups {
			for _, pv := range g.Devices {
				setOwner(pv.Name, "it belongs to volume group %s; destroy the volume group first", g.Name)
			}
		}
	}
	links, _ := filepath.Glob(filepath.Join(d.root, "var/lib/ceph/osd/*/block*")) // the pattern is valid
	for _, link := range links {
		id := strings.TrimPrefix(filepath.Base(filepath.Dir(link)), "ceph-")
		setOwner(link, "it belongs to Ceph OSD %s; destroy the OSD first", id)
	}
	for _, g := range d.Storages.Files.List() {
		if g.Node == d.Node {
			for _, path := range devicePath.FindAllString(string(g.Raw), -1) {
				setOwner(path, "the configuration of guest %s refers to it; remove it from the guest first", g.ID)
			}
		}
	}
	directories, err := d.Directories(ctx)
	for _, dir := range directories {
		setOwner(dir.Device, "it holds the directory %s; destroy the directory first", dir.Path)
	}
	return owners, err
}

// openReason describes what has a device open, or returns "".
func openReason(ctx context.Context, dev api.BlockDevice) (string, error) {
	if dev.Use == hostinfo.UseExtended {
		return "", nil
	}
	return staysOpen(ctx, dev.Path, openReasonNow)
}

// staysOpen calls check repeatedly, and returns its reason only if every call finds the device open.
func staysOpen(ctx context.Context, path string, check func(string) (string, error)) (reason string, err error) {
	for range openChecks {
		if reason, err = check(path); reason == "" || err != nil {
			return "", err
		}
		if !wait.Sleep(ctx, openInterval) {
			return "", ctx.Err()
		}
	}
	return reason, nil
}

func openerNow(path string) (string, error) {
	process, err := sys.DiskOpener(path)
	if err != nil || process == "" {
		return "", err
	}
	return process + " has it open; stop that program first", nil
}

func openReasonNow(path string) (string, error) {
	if reason, err := openerNow(path); reason != "" || err != nil {
		return reason, err
	}
	f, err := sys.ClaimDisk(path, os.O_RDONLY)
	if errors.Is(err, sys.ErrDiskClaimed) {
		return "the kernel holds it for a file system, swap, a RAID array or a mapped device; `lsblk` shows which", nil
	} else if err != nil {
		return "", err
	}
	return "", f.Close()
}
