package nodedisks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
)

// mountUnit takes the device, the mount point and the file system. The node boots even if the disk is missing, and the
// agent starts after the disk is mounted.
const mountUnit = `[Unit]
Before=sauh-agent.service

[Mount]
What=%s
Where=%s
Type=%s
Options=defaults,nofail

[Install]
WantedBy=multi-user.target
`

// mountPath returns a directory's mount point. Mount points and units are where Proxmox VE has them, so those of an
// earlier installation are listed too.

func (d *Disks) mountPath(name string) string { return filepath.Join(d.root, "mnt/pve", name) }

func (d *Disks) unitPath(name string) string {
	return filepath.Join(d.root, "etc/systemd/system", "mnt-pve-"+strings.ReplaceAll(name, "-", `\x2d`)+".mount")
}

func (d *Disks) hasSystemd() bool {
	_, err := os.Stat(filepath.Join(d.root, "run/systemd/system"))
	return err == nil
}

// Directories implements api.NodeDisks.
func (d *Disks) Directories(context.Context) ([]api.DiskDirectory, error) {
	files, _ := filepath.Glob(d.unitPath("*")) // the pattern is valid
	var all []api.DiskDirectory
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		unit := map[string]string{}
		for line := range strings.Lines(string(text)) {
			key, value, _ := strings.Cut(line, "=")
			unit[strings.TrimSpace(key)] = strings.TrimSpace(value)
		}
		all = append(all, api.DiskDirectory{
			Path: unit["Where"], Device: unit["What"], Type: unit["Type"], Options: unit["Options"], UnitFile: file,
		})
	}
	return all, nil
}

// planDirectory formats the whole device, without a partition table.
func (d *Disks) planDirectory(ctx context.Context, p api.NewDiskPool) (step, error) {
	path, filesystem := d.mountPath(p.Name), cmp.Or(p.Filesystem, "ext4")
	if filesystem != "ext4" && filesystem != "xfs" {
		return nil, model.Invalidf("filesystem", "unknown file system %q: use ext4 or xfs", filesystem)
	}
	mounted, err := sys.MountedOn(path)
	if err != nil {
		return nil, err
	}
	if _, err := os.Lstat(d.unitPath(p.Name)); err == nil || mounted.Type != "" {
		return nil, model.Invalidf("name", "node %s already has a file system at %s", d.Node, path)
	}
	if err := checkMountPoint(path); err != nil {
		return nil, err
	}
	if _, err := d.query(ctx, "mkfs."+filesystem, "-V"); err != nil {
		return nil, err
	}
	return func(ctx context.Context, t *task.Task) error {
		if err := d.run(ctx, t, "mkfs."+filesystem, "-q", p.Devices[0]); err != nil {
			return err
		}
		err := d.mount(ctx, t, p.Name, p.Devices[0], filesystem)
		if err != nil { // leave the disk as it was found
			_ = os.Remove(d.unitPath(p.Name)) // it may not have been written
			err = errors.Join(err, d.run(ctx, t, "wipefs", "--all", p.Devices[0]))
		}
		return err
	}, nil
}

func (d *Disks) mount(ctx context.Context, t *task.Task, name, device, filesystem string) error {
	path, unit, source := d.mountPath(name), d.unitPath(name), stableName(device)
	if d.hasSystemd() {
		uuid, err := d.query(ctx, "blkid", "--probe", "--match-tag", "UUID", "--output", "value", device)
		if err != nil {
			return err
		}
		source = "/dev/disk/by-uuid/" + strings.TrimSpace(uuid)
	}
	if err := errors.Join(os.MkdirAll(path, 0o755), os.MkdirAll(filepath.Dir(unit), 0o755)); err != nil {
		return err
	}
	if err := sys.WritePublicFile(unit, fmt.Appendf(nil, mountUnit, source, path, filesystem)); err != nil {
		return err
	}
	if d.hasSystemd() {
		return d.run(ctx, t, "systemctl", "enable", "--now", filepath.Base(unit))
	}
	t.Logf("systemd is not running: mounting directly; %s describes the mount for the next boot", unit)
	return d.run(ctx, t, "mount", "--no-canonicalize", "--types", filesystem, device, path)
}

// planDirectoryRemoval unmounts the file system. Its files stay on the disk unless that is wiped.
func (d *Disks) planDirectoryRemoval(ctx context.Context, r api.DiskPoolRemoval) (removal, error) {
	all, err := d.Directories(ctx)
	if err != nil {
		return removal{}, err
	}
	path, unit := d.mountPath(r.Name), d.unitPath(r.Name)
	i := slices.IndexFunc(all, func(x api.DiskDirectory) bool { return x.UnitFile == unit })
	if i < 0 {
		return removal{}, model.Errorf(model.ErrNotFound, "node %s has no directory %s", d.Node, path)
	}
	mounted, err := sys.MountedOn(path)
	if err != nil {
		return removal{}, err
	}
	if mounted.Type == "" && r.CleanupDisks {
		return removal{}, model.Invalidf("cleanup-disks",
			"%s is not mounted, so it cannot be checked for guest volumes: destroy it without wiping its disk", path)
	}
	files, err := d.guestFiles(path)
	if err != nil {
		return removal{}, err
	}
	return removal{
		destroy: func(ctx context.Context, t *task.Task) error {
			if mounted.Type != "" {
				if err := d.run(ctx, t, "umount", path); err != nil {
					return err
				}
			}
			if d.hasSystemd() {
				if err := d.run(ctx, t, "systemctl", "disable", filepath.Base(unit)); err != nil {
					return err
				}
			}
			_ = os.Remove(path) // it stays if files were hidden below the mount
			return os.Remove(unit)
		},
		devices: []string{resolve(all[i].Device)},
		holds:   func(s pveconf.Storage) bool { return directoryWithin(s, path) },
	}, refuseVolumes("directory "+path, files)
}

// directoryWithin reports whether a storage is a directory at or below one of the mount points.
func directoryWithin(s pveconf.Storage, mounts ...string) bool {
	return s.Type == "dir" && slices.ContainsFunc(mounts, func(m string) bool {
		return within(filepath.Clean(s.Path), m)
	})
}

// guestFiles returns the guest volumes in the mount points, and in the directory storages below them.
func (d *Disks) guestFiles(mounts ...string) ([]string, error) {
	set, err := d.Storages.Cached()
	if err != nil {
		return nil, err
	}
	dirs := slices.Clone(mounts)
	for _, s := range set.All {
		if directoryWithin(s, mounts...) && !slices.Contains(dirs, s.Path) {
			dirs = append(dirs, s.Path)
		}
	}
	var names []string
	for _, dir := range dirs {
		files, err := filepath.Glob(filepath.Join(dir, "images/[0-9]*/*"))
		if err != nil {
			return nil, err
		}
		for _, file := range files {
			names = append(names, filepath.Base(file))
		}
	}
	return names, nil
}
