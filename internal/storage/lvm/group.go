package lvm

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Volume names after "<storage>:", as in Proxmox VE, and their devices in the volume group vms:
//
//	vm-100-disk-0    /dev/vms/vm-100-disk-0
//	base-100-disk-0  /dev/vms/base-100-disk-0, read-only; its clones are snapshots of it
//
// Other logical volumes:
//
//	snap_vm-100-disk-0_one      the snapshot "one" of vm-100-disk-0, read-only
//	sauh-view-…                 a view, read-only
//	del-vm-100-disk-0-<random>  being zeroed before its removal
//	sauh-part-…                 being created
const (
	snapPrefix = "snap_"
	delPrefix  = "del-"
)

// volumeGroup is LVM's report of the volume group.
type volumeGroup struct {
	capacity        storage.Capacity
	extent          int64           // the unit of sizes, in bytes
	chunk           int64           // the thin pool's unit of allocation, in bytes
	metadataPercent float64         // how full the thin pool's metadata is, in percent
	zeroingOff      bool            // the thin pool does not zero newly allocated blocks
	volumes         []logicalVolume // the storage's volumes, including snapshots and temporary ones, oldest first
	names           map[string]bool // of all logical volumes in the volume group
}

// logicalVolume is a logical volume, as LVM reports it.
type logicalVolume struct {
	Name     string  `json:"lv_name"`
	UUID     string  `json:"lv_uuid"`
	Size     int64   `json:"lv_size,string"`
	Active   string  `json:"lv_active"`
	Mode     string  `json:"lv_permissions"`
	Flags    string  `json:"lv_attr"`
	Layout   string  `json:"lv_layout"`
	Pool     string  `json:"pool_lv"`
	Origin   string  `json:"origin"`
	Data     percent `json:"data_percent"`
	Metadata percent `json:"metadata_percent"`

	thinID int // its number in the thin pool, which increases with each new volume
}

const logicalFields = "lv_name,lv_uuid,lv_size,lv_active,lv_permissions,lv_attr,lv_layout,pool_lv,origin," +
	"data_percent,metadata_percent"

// percent is a number that LVM reports as "" if it does not apply.
type percent float64

func (p *percent) UnmarshalJSON(text []byte) error {
	text = bytes.Trim(text, `"`)
	if len(text) == 0 {
		return nil
	}
	return json.Unmarshal(text, (*float64)(p))
}

func (p percent) of(n int64) int64 { return int64(float64(n) * float64(p) / 100) }

func (v logicalVolume) active() bool   { return v.Active == "active" }
func (v logicalVolume) readOnly() bool { return strings.HasPrefix(v.Mode, "read-only") }

// openFlagIndex is the position in lv_attr that is 'o' while a process or the kernel has the volume open.
const openFlagIndex = 5

func (v logicalVolume) open() bool {
	return len(v.Flags) > openFlagIndex && v.Flags[openFlagIndex] == 'o'
}

func (v logicalVolume) used() int64 {
	if v.Pool == "" {
		return v.Size
	}
	return v.Data.of(v.Size)
}

// readGroup queries LVM for the volume group and its logical volumes.
func (d *Driver) readGroup(ctx context.Context) (volumeGroup, error) {
	if err := d.checkDeviceMapper(ctx); err != nil {
		return volumeGroup{}, err
	}
	var out bytes.Buffer
	err := storage.Run(ctx, nil, &out, "lvm", "fullreport", "--reportformat", "json", "--units", "b", "--nosuffix",
		"--configreport", "vg", "-o", "vg_size,vg_free,vg_extent_size,vg_tags", "--configreport", "lv",
		"-o", logicalFields,
		"--configreport", "pv", "-o", "pv_name", "--configreport", "pvseg", "-o", "pvseg_start",
		"--configreport", "seg", "-o", "lv_name,thin_id,chunk_size", d.cfg.Group)
	if err != nil {
		return volumeGroup{}, d.storageError(err)
	}
	var report struct {
		Report []struct {
			VG []struct {
				Size   int64  `json:"vg_size,string"`
				Free   int64  `json:"vg_free,string"`
				Extent int64  `json:"vg_extent_size,string"`
				Tags   string `json:"vg_tags"`
			}
			LV  []logicalVolume
			Seg []struct {
				Name  string  `json:"lv_name"`
				Thin  percent `json:"thin_id"`
				Chunk percent `json:"chunk_size"`
			}
		}
	}
	if err := json.Unmarshal(out.Bytes(), &report); err != nil || len(report.Report) != 1 ||
		len(report.Report[0].VG) != 1 {
		return volumeGroup{}, model.Errorf(storage.ErrUnavailable,
			"storage %s: cannot parse the output of `lvm fullreport`: %v", d.cfg.Name, err)
	}
	vg, all := report.Report[0].VG[0], report.Report[0].LV
	if err := d.claim(ctx, strings.Split(vg.Tags, ",")); err != nil {
		return volumeGroup{}, err
	}
	g := volumeGroup{
		extent: vg.Extent, capacity: storage.Capacity{Total: vg.Size, Used: vg.Size - vg.Free, Available: vg.Free},
		names: map[string]bool{},
	}
	thinIDs := map[string]int{}
	for _, s := range report.Report[0].Seg {
		if thinIDs[s.Name] = int(s.Thin); s.Name == d.cfg.ThinPool {
			g.chunk = int64(s.Chunk)
		}
	}
	for _, v := range all {
		g.names[v.Name], v.thinID = true, thinIDs[v.Name]
		if v.Pool == d.cfg.ThinPool {
			g.volumes = append(g.volumes, v)
		}
	}
	slices.SortStableFunc(g.volumes, func(a, b logicalVolume) int { return cmp.Compare(a.thinID, b.thinID) })
	if d.cfg.ThinPool == "" {
		return g, nil
	}
	i := slices.IndexFunc(all, func(v logicalVolume) bool { return v.Name == d.cfg.ThinPool })
	if i < 0 || !strings.Contains(all[i].Layout, "pool") {
		return g, storage.Unreachablef("storage %s is not available: volume group %s has no thin pool %s: "+
			"create it with `lvcreate --type thin-pool -l 95%%FREE -n %s %s`, or correct `thinpool` in storage.cfg",
			d.cfg.Name, d.cfg.Group, d.cfg.ThinPool, d.cfg.ThinPool, d.cfg.Group)
	}
	pool := all[i]
	g.zeroingOff = len(pool.Flags) > zeroFlagIndex && pool.Flags[zeroFlagIndex] != 'z'
	used := pool.Data.of(pool.Size)
	g.capacity, g.metadataPercent = storage.Capacity{
		Total: pool.Size, Used: used, Available: pool.Size - used,
	}, float64(pool.Metadata)
	return g, nil
}

// ownerTag starts the tag that names the node that owns the volume group.
const ownerTag = "sauh.node="

// claim rejects another node's volume group, and tags an unowned one as this node's.
func (d *Driver) claim(ctx context.Context, tags []string) error {
	if d.cfg.Node == "" {
		return nil
	}
	for _, t := range tags {
		if owner, ok := strings.CutPrefix(t, ownerTag); ok && owner != d.cfg.Node {
			return storage.Unreachablef("storage %s is not available: volume group %s belongs to node %s, "+
				"and using it from two nodes would corrupt it: use a separate volume group on this node, or, "+
				"if %s will never use it again, run `vgchange --deltag %s %s`",
				d.cfg.Name, d.cfg.Group, owner, owner, t, d.cfg.Group)
		} else if ok {
			return nil
		}
	}
	return d.lvm(ctx, "vgchange", "--addtag", ownerTag+d.cfg.Node, d.cfg.Group)
}

// find returns a logical volume of the storage by its name.
func (g volumeGroup) find(name string) (logicalVolume, bool) {
	i := slices.IndexFunc(g.volumes, func(v logicalVolume) bool { return v.Name == name })
	if i < 0 {
		return logicalVolume{}, false
	}
	return g.volumes[i], true
}

// snapshots returns a volume's snapshots, oldest first.
func (g volumeGroup) snapshots(volume string) []logicalVolume {
	var out []logicalVolume
	for _, v := range g.volumes {
		if snapshotOf(v.Name, volume) != "" {
			out = append(out, v)
		}
	}
	return out
}

func snapName(volume, snapshot string) string { return snapPrefix + volume + "_" + snapshot }

// snapshotOf returns the snapshot name in a logical volume's name, or "" if that is not a snapshot of volume.
func snapshotOf(name, volume string) string {
	snapshot, ok := strings.CutPrefix(name, snapName(volume, ""))
	if !ok || storage.CheckSnapshot(snapshot) != nil {
		return ""
	}
	return snapshot
}

// isTaken reports whether a name is unavailable for a new volume. Bases and leftover snapshots also occupy their disk
// number.
func (g volumeGroup) isTaken(name string) bool {
	disk := strings.TrimPrefix(name, "vm-")
	return g.names["vm-"+disk] || g.names["base-"+disk] || len(g.snapshots(name)) > 0
}

func (d *Driver) path(name string) string { return filepath.Join("/dev", d.cfg.Group, name) }

// activate activates a volume and returns its device path.
func (d *Driver) activate(ctx context.Context, v logicalVolume) (string, error) {
	if !v.active() {
		if err := d.lvm(ctx, "lvchange", "--activate", "y", "--ignoreactivationskip", d.fullName(v.Name)); err != nil {
			return "", err
		}
	}
	path := d.path(v.Name)
	if _, err := os.Stat(path); err != nil {
		return "", model.Errorf(storage.ErrUnavailable, "volume %s has no device node: %v; run `vgmknodes %s`",
			d.id(v.Name), err, d.cfg.Group)
	}
	return path, nil
}

// lock locks QEMU out of a volume until f is closed. It returns ErrInUse if a process or the kernel has the volume
// open.
func (d *Driver) lock(v logicalVolume) (f *os.File, err error) {
	f, err = os.OpenFile(d.path(v.Name), os.O_RDWR|syscall.O_EXCL, 0)
	if errors.Is(err, syscall.EBUSY) {
		return nil, d.inUse(v.Name)
	} else if err != nil {
		return nil, d.storageError(err)
	}
	if err := storage.LockImage(f); err != nil {
		f.Close()
		if errors.Is(err, storage.ErrInUse) {
			return nil, d.inUse(v.Name)
		}
		return nil, d.storageError(err)
	}
	return f, nil
}

// checkUnused returns ErrInUse for a volume that QEMU or the kernel has open. Read-only volumes are not locked, but LVM
// refuses to remove an open volume.
func (d *Driver) checkUnused(v logicalVolume) error {
	if !v.active() || v.readOnly() {
		return nil
	}
	f, err := d.lock(v)
	if err == nil {
		f.Close()
	}
	return err
}

func (d *Driver) inUse(name string) error {
	return model.Errorf(storage.ErrInUse, "volume %s is in use: stop the guest or the program that has it open",
		d.id(name))
}
