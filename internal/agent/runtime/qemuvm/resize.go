package qemuvm

import (
	"cmp"
	"context"
	"strconv"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qemu"
)

// towards is the machine s one step nearer to the processors or the memory that conf says, the device by which it differs, "" if there is
// nothing left to do, and why s cannot get there.
func towards(s qemu.Spec, conf *pveconf.Guest, part pending.Part) (next qemu.Spec, id string, err error) {
	if part == pending.CPUs {
		return s.TowardsCPUs(cmp.Or(conf.VCPUs(), s.Sockets*s.Cores))
	}
	return s.TowardsMemory(conf.MemoryMiB())
}

// resize plugs processors or memory in or out, one device after the other, until the machine has what conf says, and reports whether it has. Where that
// fails the machine keeps what it has by then. More memory is refused as a start would be. Errors as [qemu.Process.Change].
func (x *Hotplug) resize(ctx context.Context, p *VM, conf *pveconf.Guest, part pending.Part) (done bool, err error) {
	if _, id, err := towards(p.Spec(), conf, part); err != nil || id == "" {
		return err == nil, nil //nolint:nilerr // it waits, and PendingReason says why
	}
	if part == pending.Memory {
		release, err := x.allowMemory(p, conf.MemoryMiB())
		if err != nil {
			return false, err
		}
		defer release()
	}
	for {
		next, id, err := towards(p.Spec(), conf, part)
		if err != nil || id == "" {
			return err == nil, err
		}
		if err := p.Change(ctx, next, id); err != nil {
			return false, err
		}
	}
}

// allowMemory lets the guest's process have so much memory as its machine will have, if the node has it. release ends what was for the change alone.
func (x *Hotplug) allowMemory(p *VM, mib int64) (release func(), err error) {
	s := p.Spec()
	group := sys.Cgroup(x.Runtime.Paths.CgroupOf(s.VMID.String()))
	admitted := func() {}
	if mib > s.MemoryMiB {
		if admitted, err = x.Memory.Admit(s.VMID, mib); err != nil {
			return nil, model.Errorf(model.ErrBusy, "%v", err) // to let it wait would keep the guest from its next start
		}
		if err := LimitMemory(group, s, mib); err != nil {
			admitted()
			return nil, err
		}
	}
	return func() {
		admitted()
		if err := LimitMemory(group, s, p.Spec().MemoryMiB); err != nil {
			x.Log.Warn("cannot update the guest's memory limit", "vmid", s.VMID, "err", err)
		}
	}, nil
}

// sizesOf are the keys of which conf says something else than what the machine s came to have by being plugged.
func sizesOf(conf *pveconf.Guest, s qemu.Spec) map[string]string {
	sizes := map[string]string{}
	if s.PluggedCPUs && cmp.Or(conf.VCPUs(), s.Sockets*s.Cores) != s.CPUs() {
		sizes["vcpus"] = strconv.Itoa(s.CPUs())
	}
	if s.MaxMemoryMiB > 0 && conf.MemoryMiB() != s.MemoryMiB {
		sizes["memory"] = strconv.FormatInt(s.MemoryMiB, 10)
	}
	return sizes
}

// PendingReason says why a guest that runs as s does not have what waits for a key; "" where the key is for the start alone.
func PendingReason(s qemu.Spec, conf *pveconf.Guest, key string) string {
	next := conf.Clone()
	if _, err := pending.Apply(next, key); err != nil {
		return ""
	}
	switch part := pending.PartOf(key); part {
	case pending.CPUs, pending.Memory:
		_, id, err := towards(s, next, part)
		if err != nil {
			return err.Error()
		}
		if id != "" {
			return "the guest has not released " + id
		}
	case pending.Switch:
		return "CPU and memory hotplug can be enabled or disabled only at start"
	case pending.Balloon:
		if hasBalloon(next) != s.HasBalloon() {
			return "the balloon device can be added or removed only at start"
		}
	case pending.Card:
		return staticNICReason(s, next, key)
	case pending.Fixed, pending.Disk, pending.Share:
	}
	return ""
}
