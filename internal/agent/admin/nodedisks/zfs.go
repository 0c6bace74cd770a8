package nodedisks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	defaultAshift = 12 // 4 KiB sectors
	maxFuseAshift = 13
)

// reservedPoolName matches the names that zpool rejects, because they look like vdevs.
var reservedPoolName = regexp.MustCompile(`^(mirror|raidz|draid|spare|log$|c[0-9])`)

func (d *Disks) planZFS(ctx context.Context, p api.NewDiskPool) (step, error) {
	if reservedPoolName.MatchString(p.Name) {
		return nil, model.Invalidf("name", "ZFS reserves the name %s: choose another", p.Name)
	}
	layout, err := vdevs(p)
	if err != nil {
		return nil, err
	}
	pools, fuse, err := d.listZFS(ctx)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(pools, func(x api.ZFSPool) bool { return x.Name == p.Name }) {
		return nil, model.Invalidf("name", "node %s already has a ZFS pool named %s", d.Node, p.Name)
	}
	if err := checkMountPoint(filepath.Join(d.root, p.Name)); err != nil {
		return nil, err
	}
	if fuse {
		if err := checkFuseOptions(p); err != nil {
			return nil, err
		}
	}
	argv := append([]string{
		"zpool", "create", "-o", "ashift=" + strconv.Itoa(cmp.Or(p.Ashift, defaultAshift)),
		"-O", "compression=" + cmp.Or(p.Compression, "on"), p.Name,
	}, layout...)
	return func(ctx context.Context, t *task.Task) error { return d.run(ctx, t, argv...) }, nil
}

// checkMountPoint refuses a name whose mount point would hide files.
func checkMountPoint(path string) error {
	entries, err := os.ReadDir(path)
	if len(entries) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
		return model.Invalidf("name", "the mount point %s exists and is not an empty directory: choose another name",
			path)
	}
	return nil
}

func checkFuseOptions(p api.NewDiskPool) error {
	switch {
	case p.Compression == "lz4" || p.Compression == "zstd":
		return model.Invalidf("compression", "zfs-fuse does not support %s: use on, off, gzip, lzjb or zle",
			p.Compression)
	case p.Ashift > maxFuseAshift:
		return model.Invalidf("ashift", "zfs-fuse supports at most %d", maxFuseAshift)
	case strings.HasPrefix(p.RAIDLevel, "draid"):
		return model.Invalidf("raidlevel", "zfs-fuse does not support dRAID: use RAIDZ")
	}
	return nil
}

// vdevs returns the arguments of `zpool create` that describe the layout.
func vdevs(p api.NewDiskPool) ([]string, error) {
	n := len(p.Devices)
	minDisks, known := map[string]int{
		"single": 1, "mirror": 2, "raid10": 4, "raidz": 3, "raidz2": 4, "raidz3": 5, "draid": 3, "draid2": 4,
		"draid3": 5,
	}[p.RAIDLevel]
	switch {
	case !known:
		return nil, model.Invalidf("raidlevel", "unknown RAID level %q", p.RAIDLevel)
	case p.RAIDLevel == "single" && n != 1:
		return nil, model.Invalidf("devices", "RAID level single takes exactly one disk, not %d", n)
	case n < minDisks:
		return nil, model.Invalidf("devices", "RAID level %s needs at least %d disks, not %d", p.RAIDLevel, minDisks, n)
	case p.RAIDLevel == "raid10" && n%2 != 0:
		return nil, model.Invalidf("devices", "RAID level raid10 needs an even number of disks, not %d", n)
	}
	group, size := p.RAIDLevel, n
	if p.RAIDLevel == "raid10" {
		group, size = "mirror", 2
	}
	if p.DRAID != "" {
		suffix, err := draidSuffix(p, minDisks-2)
		if err != nil {
			return nil, err
		}
		group += suffix
	}
	var args []string
	for devices := range slices.Chunk(p.Devices, size) {
		if group != "single" {
			args = append(args, group)
		}
		for _, device := range devices {
			args = append(args, stableName(device))
		}
	}
	return args, nil
}

// draidSuffix turns "data=4,spares=1" into ":4d:1s".
func draidSuffix(p api.NewDiskPool, parity int) (string, error) {
	if !strings.HasPrefix(p.RAIDLevel, "draid") {
		return "", model.Invalidf("draid-config", "applies only to the RAID levels draid, draid2 and draid3")
	}
	values := map[string]int{}
	for option := range strings.SplitSeq(p.DRAID, ",") {
		key, text, _ := strings.Cut(option, "=")
		value, err := strconv.ParseUint(text, 10, 8)
		if err != nil || key != "data" && key != "spares" || key == "data" && value == 0 {
			return "", model.Invalidf("draid-config", "invalid option %q: use the form data=4,spares=1", option)
		}
		values[key] = int(value)
	}
	if values["data"] == 0 {
		return "", model.Invalidf("draid-config", "data is required: use the form data=4,spares=1")
	}
	if need := values["data"] + values["spares"] + parity; len(p.Devices) < need {
		return "", model.Invalidf("devices", "this dRAID layout needs at least %d disks, not %d", need, len(p.Devices))
	}
	return fmt.Sprintf(":%dd:%ds", values["data"], values["spares"]), nil
}

func (d *Disks) planZFSRemoval(ctx context.Context, r api.DiskPoolRemoval) (removal, error) {
	status, err := d.ZFSStatus(ctx, r.Name)
	if err != nil {
		return removal{}, err
	}
	if root, err := sys.MountedOn("/"); err != nil {
		return removal{}, err
	} else if root.Type == "zfs" && within(root.Source, r.Name) {
		return removal{}, model.Errorf(model.ErrBusy, "ZFS pool %s holds the root file system of node %s",
			r.Name, d.Node)
	}
	datasets, err := d.query(ctx, "zfs", "list", "-H", "-r", "-t", "filesystem,volume", "-o", "name,mountpoint,mounted",
		r.Name)
	if err != nil {
		return removal{}, err
	}
	set, err := d.Storages.Cached()
	if err != nil {
		return removal{}, err
	}
	var volumes, mounts []string
	for line := range strings.Lines(datasets) {
		name, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		mount, mounted, _ := strings.Cut(rest, "\t")
		hidesStorage := func(s pveconf.Storage) bool { return mounted == "no" && directoryWithin(s, mount) }
		switch {
		case guestVolume.MatchString(strings.TrimPrefix(name, r.Name)):
			volumes = append(volumes, name)
		case mount == "legacy" || slices.ContainsFunc(set.All, hidesStorage):
			return removal{}, model.Errorf(model.ErrBusy, "dataset %s cannot be checked for guest volumes, because "+
				"ZFS has not mounted it: give it a mount point and mount it, or remove it with `zfs destroy`", name)
		case filepath.IsAbs(mount):
			mounts = append(mounts, mount)
		}
	}
	files, err := d.guestFiles(mounts...)
	if err != nil {
		return removal{}, err
	}
	plan := removal{
		destroy: func(ctx context.Context, t *task.Task) error { return d.destroyZFSPool(ctx, t, r.Name) },
		holds: func(s pveconf.Storage) bool {
			return s.Type == "zfspool" && within(s.Pool, r.Name) || directoryWithin(s, mounts...)
		},
	}
	for _, member := range leaves(status.Children) {
		// The name of a missing or faulted member may belong to another disk by now.
		if member.State == "ONLINE" || member.State == "AVAIL" {
			plan.devices = append(plan.devices, resolve(member.Name))
		} else {
			plan.skipped = append(plan.skipped, member.Name)
		}
	}
	return plan, refuseVolumes("ZFS pool "+r.Name, append(volumes, files...))
}

// within reports whether a path or dataset is parent or lies below it.
func within(name, parent string) bool { return name == parent || strings.HasPrefix(name, parent+"/") }

// ZFSDatasets implements api.NodeDisks.
func (d *Disks) ZFSDatasets(ctx context.Context) ([]string, error) {
	out, err := d.query(ctx, "zfs", "list", "-H", "-t", "filesystem", "-o", "name")
	var names []string
	for line := range strings.Lines(out) {
		name := strings.TrimSuffix(line, "\n")
		if _, below, _ := strings.Cut(name, "/"); !guestVolume.MatchString(below) && !strings.Contains(name, " ") {
			names = append(names, name)
		}
	}
	return names, ignoreMissingProgram(err)
}

// destroyZFSPool retries for a few seconds while the pool is busy: udev inspects a zvol after each close, and zfs-fuse
// releases a dataset only after its unmount has returned.
func (d *Disks) destroyZFSPool(ctx context.Context, t *task.Task, name string) error {
	const attempts, interval = 10, 500 * time.Millisecond
	for attempt := 1; ; attempt++ {
		err := d.run(ctx, t, "zpool", "destroy", name)
		if err == nil || !strings.Contains(err.Error(), "is busy") || attempt == attempts {
			return err
		}
		wait.Sleep(ctx, interval)
	}
}
