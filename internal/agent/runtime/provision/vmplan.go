package provision

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// vmPlanner is the planner of virtual machines.
type vmPlanner struct{}

func (vmPlanner) planNew(ctx context.Context, c *Creator, r api.CreateGuestRequest) (*newGuest, error) {
	if err := normalize(c.Datacenter(), r.Params); err != nil {
		return nil, err
	}
	plan := &newGuest{Config: &pveconf.Guest{}, pool: r.Pool}
	keys := make([]string, 0, len(r.Params))
	for k := range r.Params {
		keys = append(keys, k)
	}
	sort.Strings(keys)
	for _, k := range keys {
		v := r.Params[k]
		family, _, indexed := pveconf.SplitIndex(k)
		var err error
		switch {
		case indexed && family == "net":
			if v, err = addMAC(c.Datacenter(), k, v); err == nil {
				err = plan.Config.Set(k, v)
			}
		case isDiskKey(k):
			if err = c.planDisk(ctx, plan, r.VMID, &pveconf.Guest{}, k, v); err == nil {
				err = attach(plan.Config, k)
			}
		case k == "cipassword":
			err = plan.Config.Set(k, qemuvm.HashPassword(v, r.Params["ostype"]))
		case pveconf.IsNone(k, v):
		default:
			err = plan.Config.Set(k, v)
		}
		if err != nil {
			return nil, err
		}
	}
	if err := c.pinMachine(ctx, plan.Config); err != nil {
		return nil, err
	}
	meta := fmt.Sprintf("ctime=%d", time.Now().Unix())
	if v := c.Host.QEMUVersion(); v != "" {
		meta = "creation-qemu=" + v + "," + meta
	}
	for _, id := range [][2]string{{"smbios1", "uuid=" + uuid.New().String()}, {"vmgenid", uuid.New().String()}} {
		if _, ok := plan.Config.Get(id[0]); ok {
			continue
		}
		if err := plan.Config.Set(id[0], id[1]); err != nil {
			return nil, err
		}
	}
	if err := plan.Config.Set("meta", meta); err != nil {
		return nil, err
	}
	planned := plan.Config.Clone()
	for _, v := range plan.volumes {
		if err := planned.Set(v.key, "none"); err != nil { // any value, so that the key exists
			return nil, err
		}
	}
	if err := state.CheckGuestSize(r.VMID, planned.Bytes()); err != nil {
		return nil, err
	}
	asked := maps.Clone(r.Params)
	// as in Proxmox VE, a new guest's boot devices may be added later; only edits of boot check them
	delete(asked, "boot")
	return plan, refuseValues(ctx, planned, asked)
}

// finishNew gives a new guest Proxmox VE's default boot order, unless it has one.
func (vmPlanner) finishNew(_ context.Context, _ *Creator, plan *newGuest, _ []storage.Volume, _ guest.Logf) error {
	conf := plan.Config
	for _, key := range []string{"boot", "bootdisk"} {
		if _, given := conf.Get(key); given {
			return nil
		}
	}
	order := conf.DefaultBootOrder()
	if len(order) == 0 {
		return conf.Set("boot", pveconf.NoBoot)
	}
	return conf.Set("boot", "order="+strings.Join(order, ";"))
}

func (vmPlanner) refuseValue(ctx context.Context, conf *pveconf.Guest, key, value string) error {
	switch {
	case isDiskKey(key):
		if d, err := pveconf.ParseDisk(key, value); err == nil && !d.CDROM && storage.IsMedia(d.Volume) {
			return model.Invalidf(key,
				"%s is a shared image and cannot be attached as a writable disk; add media=cdrom", d.Volume)
		}
	case key == "cpu":
		return qemu.CheckCPUModel(ctx, conf.CPU())
	case slices.Contains(strings.Fields("acpi cores hotplug hugepages memory numa smp sockets vcpus"), key):
		return qemu.CheckCPUsAndMemory(conf)
	case key == "boot":
		for _, device := range conf.BootOrder() {
			if !slices.Contains(conf.Keys(), device) {
				return model.Invalidf(key, "the guest has no boot device %s", device)
			}
		}
	}
	return nil
}

func (vmPlanner) planEdit(
	ctx context.Context, x *Editor, id model.VMID, old *pveconf.Guest, e api.GuestEdit,
) (_ []newVolume, err error) {
	if err := normalize(x.Creator.Datacenter(), e.Set); err != nil {
		return nil, err
	}
	plan := &newGuest{Config: &pveconf.Guest{}}
	for _, key := range slices.Sorted(maps.Keys(e.Set)) {
		family, _, _ := pveconf.SplitIndex(key)
		switch {
		case family == "net":
			if e.Set[key], err = addMAC(x.Creator.Datacenter(), key, e.Set[key]); err != nil {
				return nil, err
			}
		case key == "cipassword":
			ostype, set := e.Set["ostype"]
			if !set {
				ostype = old.OSType()
			}
			e.Set[key] = qemuvm.HashPassword(e.Set[key], ostype)
		case isDiskKey(key) && hasVolume(old, e.Set[key]):
			e.Set[key] = x.keepSize(ctx, old, key, e.Set[key])
		case isDiskKey(key):
			if err := x.Creator.planDisk(ctx, plan, id, old, key, e.Set[key]); err != nil {
				return nil, err
			}
			if value, there := plan.Config.Get(key); there {
				e.Set[key] = value
			}
		}
	}
	return plan.volumes, nil
}

func (vmPlanner) placeholderValue(newVolume) string { return "none" }

func (vmPlanner) checkEdit(
	ctx context.Context, x *Editor, _ model.VMID, old, next *pveconf.Guest, e api.GuestEdit,
) error {
	return x.Creator.pinOnOSChange(ctx, old, next, e)
}

func (vmPlanner) applyLive(
	ctx context.Context, x *Editor, id model.VMID, e api.GuestEdit, created []storage.Volume, logf guest.Logf,
) ([]string, error) {
	p := qemuvm.Of(x.Processes.Get(id))
	if p == nil {
		return nil, nil
	}
	free, err := x.Hotplug.Apply(ctx, id, p, editedKeys(e), logf)
	if err != nil {
		free = append(free, x.unusedNewVolumes(ctx, id, created)...)
	}
	return free, err
}
