package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// defaultRootGiB is the size of a root volume that the request does not give, as in Proxmox VE.
const defaultRootGiB = "4"

// containerPlanner is the planner of containers.
type containerPlanner struct{}

func (containerPlanner) planNew(ctx context.Context, c *Creator, r api.CreateGuestRequest) (*newGuest, error) {
	if err := (state.NewGuest{Node: c.Node, ID: r.VMID, Kind: model.CT}).CheckContainer(ctx, c.Store); err != nil {
		return nil, err
	}
	params := map[string]string{
		"hostname": "CT" + r.VMID.String(), "memory": "512", "swap": "512", "unprivileged": "1",
		"rootfs": cmp.Or(r.Container.Storage, "local") + ":" + defaultRootGiB,
	}
	maps.Copy(params, r.Params)
	plan := &newGuest{Config: pveconf.NewGuest(model.CT), pool: r.Pool}
	var err error
	if err := c.checkSoleWriter(r.VMID, params); err != nil {
		return nil, err
	}
	if plan.volumes, err = c.planContainerKeys(ctx, r.VMID, plan.Config, params); err != nil {
		return nil, err
	}
	if err := c.chooseFormats(plan.volumes, r.Format); err != nil {
		return nil, err
	}
	if !plan.creates(pveconf.Disk{Key: "rootfs"}) {
		return nil, model.Invalidf("rootfs",
			"the template needs a new volume; use STORAGE:SIZE_IN_GIB, such as local:4")
	}
	for _, key := range slices.Sorted(maps.Keys(params)) {
		if pveconf.KeysOf(model.CT).IsNone(key, params[key]) {
			continue
		}
		if err := plan.Config.Set(key, params[key]); err != nil {
			return nil, err
		}
	}
	if err := refuseValues(ctx, plan.withVolumes(), params); err != nil {
		return nil, err
	}
	if err := lxcct.Validate(r.VMID, plan.withVolumes()); err != nil {
		return nil, err
	}
	if err := state.CheckGuestSize(r.VMID, plan.Config.Bytes()); err != nil {
		return nil, err
	}
	plan.fill, err = c.planTemplate(ctx, r.VMID, plan.Config, *r.Container)
	return plan, err
}

func (containerPlanner) refuseValue(_ context.Context, conf *pveconf.Guest, key, _ string) error {
	return refuseContainerValue(conf, key)
}

func (containerPlanner) planEdit(
	ctx context.Context, x *Editor, id model.VMID, old *pveconf.Guest, e api.GuestEdit,
) ([]newVolume, error) {
	volumes, err := x.Creator.planContainerEdit(ctx, id, old, e)
	if err != nil {
		return nil, err
	}
	return volumes, x.Creator.chooseFormats(volumes, x.Creator.FormatLike(old, "rootfs"))
}

func (containerPlanner) placeholderValue(v newVolume) string { return v.placeholder() }

func (containerPlanner) applyLive(
	ctx context.Context, x *Editor, id model.VMID, e api.GuestEdit, _ []storage.Volume, _ guest.Logf,
) ([]string, error) {
	return nil, x.applyToContainer(ctx, id, editedKeys(e))
}

// planContainerEdit is like planContainerKeys, for a container that exists.
func (c *Creator) planContainerEdit(
	ctx context.Context, id model.VMID, old *pveconf.Guest, e api.GuestEdit,
) ([]newVolume, error) {
	if err := c.checkSoleWriter(id, e.Set); err != nil && !e.Reassign {
		return nil, err
	}
	volumes, err := c.planContainerKeys(ctx, id, old, e.Set)
	if err != nil {
		return nil, err
	}
	if slices.Contains(e.Delete, "rootfs") ||
		slices.ContainsFunc(volumes, func(v newVolume) bool { return v.key == "rootfs" }) {
		return nil, model.Invalidf("rootfs",
			"a container needs its root volume; use `sauh ct resize` or `sauh ct move-volume` to change it")
	}
	was := old.Container().Unprivileged
	if value, set := e.Set["unprivileged"]; set && (value == "1") != was ||
		was && slices.Contains(e.Delete, "unprivileged") {
		return nil, model.Invalidf("unprivileged",
			"unable to modify read-only option: 'unprivileged'; create a new container instead")
	}
	return volumes, nil
}

// checkSoleWriter refuses write access to another guest's volume: two writers destroy an ext4 file system, and not
// every storage locks its volumes.
func (c *Creator) checkSoleWriter(id model.VMID, set map[string]string) error {
	for _, key := range slices.Sorted(maps.Keys(set)) {
		if !pveconf.IsMountKey(key) {
			continue
		}
		m, err := pveconf.ParseMount(key, set[key]) // planning reports an invalid value
		if err != nil || m.Bind() || m.ReadOnly {
			continue
		}
		_, name, _ := strings.Cut(m.Volume, ":")
		if _, err := strconv.ParseFloat(name, 64); err == nil { // the size of a new volume
			continue
		}
		if other := c.Storages.UserOf(m.Volume, id); other != "" {
			return model.Invalidf(key, "%s is already in use as %s; detach it there first", m.Volume, other)
		}
	}
	return nil
}

// checkEdit refuses an edit after which no node could start the container. A container that already cannot start may be
// edited, so that it can be repaired step by step.
func (containerPlanner) checkEdit(
	_ context.Context, _ *Editor, id model.VMID, old, next *pveconf.Guest, _ api.GuestEdit,
) error {
	check := func(conf *pveconf.Guest) error {
		merged, err := pending.Merged(conf)
		if err != nil {
			return err
		}
		return lxcct.Validate(id, merged)
	}
	if err := check(next); err != nil && check(old) == nil {
		return err
	}
	return nil
}

// planContainerKeys normalizes the values in set, gives NICs a MAC address, and returns the volumes to create. old is
// the container's present configuration.
func (c *Creator) planContainerKeys(
	ctx context.Context, id model.VMID, old *pveconf.Guest, set map[string]string,
) ([]newVolume, error) {
	keys := pveconf.KeysOf(model.CT)
	var volumes []newVolume
	for _, key := range slices.Sorted(maps.Keys(set)) {
		set[key] = keys.Normalize(key, set[key])
		family, _, _ := pveconf.SplitIndex(key)
		switch {
		case key == "tags":
			set[key] = c.Datacenter().UniqueTags(set[key])
		case family == "net" && keys.Known(key):
			nic, err := pveconf.ParseContainerNIC(key, set[key])
			if err != nil {
				return nil, err
			}
			set[key] = keys.Print(key,
				nic.Props.Set("hwaddr", cmp.Or(nic.MAC, state.RandomMAC(c.Datacenter()))).Set("type", "veth"))
		case pveconf.IsMountKey(key):
			m, err := pveconf.ParseMount(key, set[key])
			if err != nil {
				return nil, err
			}
			v, err := c.planMount(ctx, id, old, &m)
			if err != nil {
				return nil, err
			}
			if set[key] = keys.Print(key, m.Props); v != nil {
				volumes = append(volumes, *v)
			}
		}
	}
	return volumes, nil
}

// planMount returns the volume to create for STORAGE:SIZE_IN_GIB. For a volume that exists it returns nil, and adds the
// size to m.
func (c *Creator) planMount(
	ctx context.Context, id model.VMID, old *pveconf.Guest, m *pveconf.Mount,
) (*newVolume, error) {
	if m.Bind() {
		if m.Key == "rootfs" {
			return nil, model.Invalidf(m.Key, "a directory of the node cannot be the root file system; use a volume")
		}
		return nil, nil //nolint:nilnil // nothing to create
	}
	if slices.Contains(pending.Volumes(old), m.Volume) { // already attached, so its storage need not respond
		i := slices.IndexFunc(old.Disks(), func(d pveconf.Disk) bool { return d.Volume == m.Volume && d.Size != 0 })
		if i >= 0 {
			m.Props = m.Props.Set("size", units.FormatSize(old.Disks()[i].Size))
			return nil, nil //nolint:nilnil // nothing to create
		}
	}
	name, size, _ := strings.Cut(m.Volume, ":")
	drv, err := c.containerDriver(name)
	if err != nil {
		return nil, model.Invalidf(m.Key, "%v", err)
	}
	gib, err := strconv.ParseFloat(size, 64)
	if _, unit := intendedBytes(size); err != nil && unit != nil { // the name of a volume
		ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
		defer cancel()
		if _, err := drv.Lookup(ctx, m.Volume); err != nil {
			return nil, model.Invalidf(m.Key, "%v", err)
		}
		m.Props = c.sized(ctx, m.Disk)
		return nil, nil //nolint:nilnil // nothing to create
	}
	if err != nil || math.IsNaN(gib) || gib*float64(units.GiB) < minVolumeBytes || gib >= maxGiB {
		return nil, model.Invalidf(m.Key, "the size of a new volume is a number of GiB from 0.01; %s",
			sizeRemedy(name, size))
	}
	alloc := storage.Allocation{
		VMID: id, Content: storage.RootDir, Size: storage.RoundUp(int64(gib*float64(units.GiB)), units.MiB),
	}
	return &newVolume{key: m.Key, storage: name, props: m.Props, alloc: alloc}, nil
}

// containerDriver opens a storage that may hold containers' volumes.
func (c *Creator) containerDriver(name string) (storage.Driver, error) {
	set, err := c.Storages.Cached()
	if err == nil {
		err = set.Accepts(name, storage.RootDir)
	}
	if errors.Is(err, model.ErrNotFound) {
		err = fmt.Errorf("%w; use one that `sauh storage list` shows with the content type rootdir", err)
	}
	if err != nil {
		return nil, err
	}
	return c.Storages.Driver(name)
}

// minVolumeBytes leaves room for ext4's journal.
const minVolumeBytes = 8 << 20

// refuseContainerValue refuses a new value that the container could not use. conf has the value.
func refuseContainerValue(conf *pveconf.Guest, key string) error {
	for _, what := range pveconf.Unsupported(conf) {
		if name, option, _ := strings.Cut(what, ": "); name == key {
			return model.Invalidf(key, "%s is not supported for containers; omit it", cmp.Or(option, key))
		}
	}
	c := conf.Container()
	for _, m := range c.Mounts {
		if m.Key != key {
			continue
		}
		if !m.Bind() && storage.IsMedia(m.Volume) {
			return model.Invalidf(key, "%s is a shared file, not a container volume", m.Volume)
		}
		for _, other := range c.Mounts {
			if other.Key != key && other.Path == m.Path {
				return model.Invalidf(key, "%s is already mounted at %s; choose another path", other.Key, m.Path)
			}
			if other.Key != key && other.Volume == m.Volume && !m.Bind() {
				return model.Invalidf(key, "%s is already attached as %s; a volume can be attached only once",
					m.Volume, other.Key)
			}
		}
	}
	for _, nic := range c.NICs {
		for _, other := range c.NICs {
			if nic.Key == key && other.Key != key && other.Name == nic.Name {
				return model.Invalidf(key, "%s already has the name %s; choose another name", other.Key, nic.Name)
			}
		}
	}
	return checkSystem(c, key)
}
