package provision

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/quotas"
	"sauh.dev/sauh/internal/agent/cluster/snippets"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// CreatorDeps are the dependencies of [Creator].
type CreatorDeps struct {
	Node      string
	Log       *slog.Logger
	Store     store.Store
	Host      *hostinfo.Host
	Storages  *storages.Service
	Volumes   *guest.Volumes
	Processes *guest.Table
	Quotas    *quotas.Service
	Snippets  *snippets.Service
	// RunDir holds the runtime files of a container's volume while it is filled.
	RunDir string
	// DestroyDir holds a record of each destroy task that has not finished.
	DestroyDir string
	// NewVolumesDir holds a record for each guest with new volumes that its configuration does not name yet.
	NewVolumesDir string
	// Datacenter returns the cluster's current options.
	Datacenter func() pveconf.Datacenter
	// CheckAddresses refuses a configuration whose NICs cannot have their addresses in a guest network.
	CheckAddresses func(model.VMID, *pveconf.Guest) error
}

// Creator creates and destroys guests and their volumes.
type Creator struct{ CreatorDeps }

// NewCreator returns a new [Creator]. It starts nothing.
func NewCreator(d CreatorDeps) *Creator {
	return &Creator{CreatorDeps: d}
}

// newGuest is a configuration and the volumes to create for it.
type newGuest struct {
	Config  *pveconf.Guest
	volumes []newVolume
	pool    string // "" for none
	// fill writes the files of a container.
	fill fillFunc
}

type newVolume struct {
	key       string // "virtio0"
	storage   string
	file      string // image to copy, "" for an empty volume
	guestDisk string // the ID of file if it is a guest's volume
	base      string // the base volume of a linked clone, "" for none
	baseSize  int64
	alloc     storage.Allocation
	props     pveconf.Props
	warning   string // for the task log
}

// planGuest validates the parameters of a new guest and lists the volumes to create.
func (c *Creator) planGuest(ctx context.Context, r api.CreateGuestRequest) (*newGuest, error) {
	plan, err := plannerOf(kindOf(r)).planNew(ctx, c, r)
	if err == nil {
		err = c.CheckAddresses(r.VMID, plan.Config)
	}
	return plan, err
}

func kindOf(r api.CreateGuestRequest) model.GuestKind {
	if r.Container != nil {
		return model.CT
	}
	return model.VM
}

// withVolumes returns the configuration with placeholders for the volumes that are still to be created.
func (g *newGuest) withVolumes() *pveconf.Guest {
	conf := g.Config.Clone()
	for _, v := range g.volumes {
		_ = conf.Set(v.key, v.placeholder()) // create reports an invalid value
	}
	return conf
}

// placeholder is the disk's value with a made-up volume, which differs from those of other keys.
func (v newVolume) placeholder() string {
	name := cmp.Or(v.alloc.Name, "vm-"+v.alloc.VMID.String()+"-new-"+v.key)
	return v.value(storage.Volume{ID: v.storage + ":" + name})
}

// maxGiB is the size at which the byte count overflows an int64.
const maxGiB = 1 << 33

// planDisk plans a disk, which is an existing volume or <storage>:<GiB>[,format=…][,import-from=FILE]. old is the VM's
// current configuration.
func (c *Creator) planDisk(
	ctx context.Context, plan *newGuest, id model.VMID, old *pveconf.Guest, key, value string,
) error {
	disk, err := pveconf.ParseDisk(key, value)
	if err != nil {
		return err
	}
	name, isVolume := state.VolumeStorage(disk.Volume)
	if !isVolume && disk.ImportFrom != "" {
		return model.Invalidf(key, "an image must be imported into a new volume; use STORAGE:0,import-from=%s",
			disk.ImportFrom)
	}
	if !isVolume {
		return plan.Config.Set(key, value)
	}
	drv, err := c.Storages.Driver(name)
	if err != nil {
		return model.Invalidf(key, "%v", err)
	}
	if err := qemu.CheckStorage(key, name, drv); err != nil {
		return err
	}
	size := strings.TrimPrefix(disk.Volume, name+":")
	if size == "cloudinit" {
		v := newVolume{
			key: key, storage: name, props: disk.Props.Set("media", "cdrom"),
			alloc: qemuvm.CloudInitVolume(id, storage.Format(disk.Format)),
		}
		if f := v.alloc.Format; f != "" && !holdsFormat(drv, f) {
			v.alloc.Format = ""
			v.warning = fmt.Sprintf("storage %s does not support format %s; using its default format", name, f)
		}
		plan.volumes = append(plan.volumes, v)
		return nil
	}
	if _, err := intendedBytes(size); err == nil && strings.Trim(size, "0123456789.") != "" {
		return model.Invalidf(key, "the size of a new volume must be a number of GiB; %s", sizeRemedy(name, size))
	}
	gib, err := strconv.ParseFloat(size, 64)
	if err != nil { // the name of a volume
		ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
		defer cancel()
		if _, err := drv.Lookup(ctx, disk.Volume); err != nil {
			return model.Invalidf(key, "%v", err)
		}
		return plan.Config.Set(key, c.withSize(ctx, withEFIType(ctx, drv, disk)))
	}
	fixedSize := key == "efidisk0" || key == "tpmstate0"
	if gib < 0 || gib >= maxGiB || math.IsNaN(gib) || gib == 0 && disk.ImportFrom == "" && !fixedSize {
		return model.Invalidf(key, "a new volume requires a size; use %s:4 for 4 GiB, or %s:0,import-from=FILE",
			name, name)
	}
	if disk.CDROM {
		return model.Invalidf(key, "a CD drive requires an existing image (%s:iso/NAME.iso) or none", name)
	}
	file, err := c.Storages.ImageFile(ctx, disk.ImportFrom)
	if err != nil {
		return model.Invalidf(key, "%v", err)
	}
	v := newVolume{key: key, storage: name, file: file, props: disk.Props}
	if isGuestDisk(disk.ImportFrom) {
		v.guestDisk = disk.ImportFrom
	}
	v.alloc = storage.Allocation{VMID: id, Format: importedAs(drv, disk), Size: int64(gib * (1 << 30))}
	if f := v.alloc.Format; (disk.ImportFrom != "" || fixedSize) && f != "" && !holdsFormat(drv, f) {
		v.alloc.Format = ""
		v.warning = fmt.Sprintf("storage %s does not support format %s; using its default format", name, f)
	}
	// Fixed-size volumes keep the default format, and so do copies of guest disks.
	if disk.Format == "" && !fixedSize && v.guestDisk == "" {
		if err := c.chooseDiskFormat(&v, old); err != nil {
			return err
		}
	}
	if key == "efidisk0" && v.file == "" {
		v.alloc.Size = 0                                // use the template's size, regardless of the request
		if _, named := v.props.Get("efitype"); !named { // a line without it means 2m, which is obsolete
			v.props = v.props.Set("efitype", "4m")
		}
		if v.file, err = firmwareVariables(v.props.Print(pveconf.DiskFormat())); err != nil {
			return err
		}
	}
	if key == "tpmstate0" && v.file == "" {
		v.alloc.Size = qemu.TPMStateSize // regardless of the request
		if v.alloc.Format == storage.QCOW2 {
			v.warning = "TPM state is always raw; format=qcow2 has no effect"
		}
		v.alloc.Format = storage.Raw
	}
	// swtpm shrinks its file, but a block volume cannot grow
	if key == "tpmstate0" && v.file != "" && v.alloc.Size == 0 {
		if info, err := os.Stat(v.file); err == nil && info.Mode().IsRegular() && info.Size() < qemu.TPMStateSize {
			v.alloc.Size = qemu.TPMStateSize
		}
	}
	plan.volumes = append(plan.volumes, v)
	return nil
}

// withSize returns the value of an existing disk or CD with its size, which clients of Proxmox VE expect. The size is
// omitted if the storage does not report it.
func (c *Creator) withSize(ctx context.Context, disk pveconf.Disk) string {
	return c.sized(ctx, disk).Print(pveconf.DiskFormat())
}

// sized returns the disk's options with the size that its storage reports.
func (c *Creator) sized(ctx context.Context, disk pveconf.Disk) pveconf.Props {
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	props := disk.Props
	name, _ := state.VolumeStorage(disk.Volume)
	if drv, err := c.Storages.Driver(name); err == nil {
		if from, ok := drv.(storage.Copier); ok {
			if src, release, err := from.Source(ctx, disk.Volume, ""); err == nil {
				release()
				props = props.Set("size", units.FormatSize(src.Size))
			}
		}
	}
	return props
}

// importedAs returns the format of a new disk on drv, or "" for the storage's default. As in Proxmox VE, an image
// imported from a storage keeps its format by default, and one imported from a host path does not.
func importedAs(drv storage.Driver, d pveconf.Disk) storage.Format {
	if d.Key == "tpmstate0" && d.Format == "" {
		return storage.Raw
	}
	if _, kept := state.VolumeStorage(d.ImportFrom); kept && d.Format == "" {
		return storage.FormatOn(drv, storage.FormatOf(d.ImportFrom, ""))
	}
	return storage.Format(d.Format)
}

func holdsFormat(drv storage.Driver, f storage.Format) bool {
	return (f == storage.Raw || f == storage.QCOW2) && storage.FormatOn(drv, f) == f
}

// firmwareVariables returns the template file for a new efidisk0.
func firmwareVariables(value string) (string, error) {
	d, err := pveconf.ParseEFIDisk(value)
	if err != nil {
		return "", err
	}
	file := qemu.VariablesTemplate(d)
	if _, err := os.Stat(file); err != nil && d.Type != "4m" {
		return "", model.Invalidf("efidisk0",
			"%s does not exist on this node, and ovmf ships it only up to Debian 12; use efitype=4m", file)
	} else if err != nil {
		return "", model.Errorf(model.ErrUnavailable,
			"efidisk0: %s does not exist on this node; install the ovmf package", file)
	}
	return file, nil
}

// value returns the configuration value for the created volume. As in Proxmox VE, an empty volume is listed with the
// requested size, rounded up to KiB, because clients compare the two. The actual volume may be slightly larger.
func (v newVolume) value(vol storage.Volume) string {
	size := vol.Size
	if v.file == "" {
		size = storage.RoundUp(v.alloc.Size, units.KiB)
	}
	if pveconf.IsMountKey(v.key) {
		return pveconf.KeysOf(model.CT).Print(v.key, v.props.Set("volume", vol.ID).Set("size", units.FormatSize(size)))
	}
	return v.props.Without("import-from", "format").Set("file", vol.ID).Set("size",
		units.FormatSize(size)).Print(pveconf.DiskFormat())
}

func (c *Creator) create(ctx context.Context, id model.VMID, plan *newGuest, t *task.Task) (err error) {
	for _, key := range pveconf.Unsupported(plan.Config) {
		t.Logf("NOTE: %s", pveconf.NoEffectNote(key))
	}
	for _, unmet := range pveconf.Unmet(plan.withVolumes()) {
		t.Logf("NOTE: %s", unmet.Warning())
	}
	batch, err := c.beginVolumes(ctx, id, nil, plan.Config, plan.volumes)
	if err != nil {
		return err
	}
	defer func() { batch.end(ctx, err) }()
	for _, v := range plan.volumes {
		vol, err := batch.create(ctx, v, t.Logf)
		if err != nil {
			return fmt.Errorf("%s: %w", v.key, err)
		}
		t.Logf("%s: created volume %s (%d bytes)", v.key, vol.ID, vol.Size)
		if err := plan.Config.Set(v.key, v.value(vol)); err != nil {
			return err
		}
	}
	if err := plannerOf(plan.Config.Kind()).finishNew(ctx, c, plan, batch.created, t.Logf); err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx) // a cancellation now would leave the commit's outcome unknown
	g := state.NewGuest{Node: c.Node, ID: id, Kind: plan.Config.Kind(), File: plan.Config.Bytes(), Pool: plan.pool}
	unknown, err := g.Commit(ctx, c.Store)
	if unknown {
		return c.resolveCommit(ctx, g, batch.created, t)
	}
	return err
}

// resolveCommit determines whether a transaction whose response was lost was committed, and repeats it if not; at most
// one attempt can succeed. While the outcome is unknown, the volumes are kept, because a late commit is possible and a
// guest without its disks is worse than a volume without a guest.
func (c *Creator) resolveCommit(ctx context.Context, g state.NewGuest, created []storage.Volume, t *task.Task) error {
	id := g.ID
	for attempt := 1; ; attempt++ {
		var kv store.KV
		err := state.RetryNoQuorum(ctx, state.QuorumTimeout, func() (err error) {
			kv, err = c.Store.Get(ctx, g.Kind.ConfigKey(c.Node, id), store.Linearizable)
			return err
		})
		if err == nil && bytes.Equal(kv.Value, g.File) {
			return nil
		}
		if !errors.Is(err, store.ErrNotFound) || attempt == state.EditTries {
			break
		}
		if _, err := g.Commit(ctx, c.Store); err == nil {
			return nil
		}
	}
	for _, v := range created {
		t.Logf("WARN: keeping volume %s until it is known whether guest %s was created", v.ID, id)
	}
	return &unknownOutcomeError{state.WriteError("create guest "+id.String(), store.ErrNoQuorum)}
}

func (c *Creator) makeVolume(ctx context.Context, v newVolume, logf func(string, ...any)) (storage.Volume, error) {
	if v.warning != "" {
		logf("WARN: %s", v.warning)
	}
	drv, err := c.Storages.Driver(v.storage)
	if err != nil {
		return storage.Volume{}, err
	}
	var vol storage.Volume
	err = storage.RunWithStallTimeout(ctx, func(ctx context.Context) (err error) {
		if v.base != "" {
			storage.Phase(ctx, model.PhaseAllocate)
			vol, err = cloneBase(ctx, drv, v)
		} else if v.file != "" {
			storage.Phase(ctx, model.PhaseCopy)
			vol, err = c.importImage(ctx, drv, v)
		} else {
			storage.Phase(ctx, model.PhaseAllocate)
			vol, err = drv.Allocate(ctx, v.alloc)
		}
		return err
	})
	return vol, err
}
