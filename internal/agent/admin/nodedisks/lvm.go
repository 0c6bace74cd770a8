package nodedisks

import (
	"context"
	"encoding/json"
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
)

// lvmReport returns the rows of pvs or lvs, with sizes in bytes.
func (d *Disks) lvmReport(ctx context.Context, command, columns string) ([]map[string]string, error) {
	out, err := d.query(ctx, "lvm", command, "--reportformat", "json", "--units", "b", "--nosuffix", "-o", columns)
	if err != nil {
		return nil, err
	}
	var parsed struct {
		Report []struct{ PV, LV []map[string]string }
	}
	if err := json.Unmarshal([]byte(out), &parsed); err != nil {
		return nil, fmt.Errorf("read the output of %s: %w", command, err)
	}
	var rows []map[string]string
	for _, r := range parsed.Report {
		rows = slices.Concat(rows, r.PV, r.LV)
	}
	return rows, nil
}

// VolumeGroups implements api.NodeDisks.
func (d *Disks) VolumeGroups(ctx context.Context) ([]api.VolumeGroup, error) {
	groups, err := d.listGroups(ctx)
	return groups, ignoreMissingProgram(err)
}

func (d *Disks) listGroups(ctx context.Context) ([]api.VolumeGroup, error) {
	rows, err := d.lvmReport(ctx, "pvs", "vg_name,vg_size,vg_free,lv_count,pv_name,pv_size,pv_free")
	var groups []api.VolumeGroup
	for _, row := range rows {
		if row["vg_name"] == "" {
			continue
		}
		value := func(column string) int64 { return int64(number(row[column])) }
		i := groupIndex(groups, row["vg_name"])
		if i < 0 {
			i, groups = len(groups), append(groups, api.VolumeGroup{
				Name: row["vg_name"], Size: value("vg_size"), Free: value("vg_free"), Volumes: value("lv_count"),
			})
		}
		groups[i].Devices = append(groups[i].Devices,
			api.PhysicalVolume{Name: row["pv_name"], Size: value("pv_size"), Free: value("pv_free")})
	}
	slices.SortFunc(groups, func(a, b api.VolumeGroup) int { return strings.Compare(a.Name, b.Name) })
	return groups, err
}

func groupIndex(groups []api.VolumeGroup, name string) int {
	return slices.IndexFunc(groups, func(g api.VolumeGroup) bool { return g.Name == name })
}

// ThinPools implements api.NodeDisks.
func (d *Disks) ThinPools(ctx context.Context) ([]api.ThinPool, error) {
	rows, err := d.lvmReport(ctx, "lvs",
		"vg_name,lv_name,segtype,lv_size,data_percent,lv_metadata_size,metadata_percent")
	var pools []api.ThinPool
	for _, row := range rows {
		if row["segtype"] != "thin-pool" {
			continue
		}
		size, metadata := number(row["lv_size"]), number(row["lv_metadata_size"])
		pools = append(pools, api.ThinPool{
			Name: row["lv_name"], Group: row["vg_name"], Size: int64(size), MetadataSize: int64(metadata),
			Used:         int64(size * number(row["data_percent"]) / 100),
			MetadataUsed: int64(metadata * number(row["metadata_percent"]) / 100),
		})
	}
	return pools, ignoreMissingProgram(err)
}

// planLVM creates a volume group and, for a thin pool, a pool of the same name that fills it.
func (d *Disks) planLVM(ctx context.Context, p api.NewDiskPool) (step, error) {
	groups, err := d.listGroups(ctx)
	if err != nil {
		return nil, err
	}
	if groupIndex(groups, p.Name) >= 0 {
		return nil, model.Invalidf("name", "node %s already has a volume group named %s", d.Node, p.Name)
	}
	if _, err := os.Lstat(filepath.Join("/dev", p.Name)); err == nil {
		return nil, model.Invalidf("name", "LVM needs the path /dev/%s, which exists: choose another name", p.Name)
	}
	// Without device-mapper, LVM creates a volume group in which no volume can be used.
	if _, err := d.query(ctx, "dmsetup", "version"); err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "LVM does not work on node %s because device-mapper is not "+
			"available: run `modprobe dm_mod` there, or use ZFS or a directory", d.Node)
	}
	return func(ctx context.Context, t *task.Task) error {
		if err := d.run(ctx, t, "lvm", "vgcreate", p.Name, p.Devices[0]); err != nil || p.Kind != api.PoolLVMThin {
			return err
		}
		err := d.run(ctx, t, "lvm", "lvcreate", "--yes", "--type", "thin-pool", "--extents", "100%FREE",
			"--name", p.Name,
			p.Name)
		if err != nil {
			err = errors.Join(err, d.run(ctx, t, "lvm", "vgremove", "--force", p.Name),
				d.run(ctx, t, "lvm", "pvremove", p.Devices[0]))
		}
		return err
	}, nil
}

// group returns the devices of a volume group and its logical volumes, each with its thin pool or "".
func (d *Disks) group(ctx context.Context, name string) (devices []string, volumes []logicalVolume, err error) {
	groups, err := d.listGroups(ctx)
	if err != nil {
		return nil, nil, err
	}
	i := groupIndex(groups, name)
	if i < 0 {
		return nil, nil, model.Errorf(model.ErrNotFound, "node %s has no volume group %s", d.Node, name)
	}
	for _, pv := range groups[i].Devices {
		devices = append(devices, pv.Name)
	}
	rows, err := d.lvmReport(ctx, "lvs", "vg_name,lv_name,pool_lv,lv_attr")
	for _, row := range rows {
		if row["vg_name"] == name {
			volumes = append(volumes, logicalVolume{
				row["lv_name"], row["pool_lv"], strings.HasPrefix(row["lv_attr"], "t"),
			})
		}
	}
	return devices, volumes, err
}

type logicalVolume struct {
	name, pool string
	isThinPool bool
}

// planGroupRemoval refuses a group with any logical volume, whether a guest's or the system's.
func (d *Disks) planGroupRemoval(ctx context.Context, r api.DiskPoolRemoval) (removal, error) {
	devices, volumes, err := d.group(ctx, r.Name)
	if err != nil {
		return removal{}, err
	}
	var names []string
	for _, v := range volumes {
		names = append(names, v.name)
	}
	return removal{
		destroy: func(ctx context.Context, t *task.Task) error { return d.run(ctx, t, "lvm", "vgremove", r.Name) },
		devices: devices,
		holds:   func(s pveconf.Storage) bool { return s.Group == r.Name },
	}, refuseVolumes("volume group "+r.Name, names)
}

// planThinRemoval also removes the volume group if its disks are to be wiped and it holds nothing else.
func (d *Disks) planThinRemoval(ctx context.Context, r api.DiskPoolRemoval) (removal, error) {
	devices, volumes, err := d.group(ctx, r.Group)
	if err != nil {
		return removal{}, err
	}
	full := r.Group + "/" + r.Name
	if !slices.ContainsFunc(volumes, func(v logicalVolume) bool { return v.name == r.Name && v.isThinPool }) {
		return removal{}, model.Errorf(model.ErrNotFound, "node %s has no thin pool %s", d.Node, full)
	}
	var inPool []string
	for _, v := range volumes {
		if v.pool == r.Name {
			inPool = append(inPool, v.name)
		}
	}
	withGroup := r.CleanupDisks && len(volumes) == 1
	var freed []string
	if withGroup {
		freed = devices
	}
	return removal{
		destroy: func(ctx context.Context, t *task.Task) error {
			defer d.watch(ctx, devices...)() // with issue_discards, LVM discards the pool's extents
			if err := d.run(ctx, t, "lvm", "lvremove", "--yes", full); err != nil || !r.CleanupDisks {
				return err
			}
			if !withGroup {
				t.Logf("NOTE: the disks were not wiped, because volume group %s holds other volumes", r.Group)
				return nil
			}
			return d.run(ctx, t, "lvm", "vgremove", r.Group)
		},
		devices: freed,
		holds:   func(s pveconf.Storage) bool { return s.Group == r.Group && (withGroup || s.ThinPool == r.Name) },
	}, refuseVolumes("thin pool "+full, inPool)
}
