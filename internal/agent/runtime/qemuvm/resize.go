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

// nextResizeStep returns s one step closer to the vCPU count or memory size of conf, and the ID of the device that
// differs, or "" if s already matches. It returns an error if s cannot reach the target.
func nextResizeStep(s qemu.Spec, conf *pveconf.Guest, part pending.Part) (next qemu.Spec, id string, err error) {
	if part == pending.CPUs {
		return s.NextCPUStep(cmp.Or(conf.VCPUs(), s.Sockets*s.Cores))
	}
	return s.NextMemoryStep(conf.MemoryMiB())
}

// resize plugs or unplugs vCPUs or DIMMs one at a time until the VM matches conf, and reports whether it does. After a
// failure the VM keeps its intermediate size. Additional memory must pass the same admission check as a start. Errors
// are as for [qemu.Process.Change].
func (x *Hotplug) resize(ctx context.Context, p *VM, conf *pveconf.Guest, part pending.Part) (done bool, err error) {
	if _, id, err := nextResizeStep(p.Spec(), conf, part); err != nil || id == "" {
		return err == nil, nil //nolint:nilerr // the change stays pending; see PendingReason
	}
	if part == pending.Memory {
		release, err := x.allowMemory(p, conf.MemoryMiB())
		if err != nil {
			return false, err
		}
		defer release()
	}
	for {
		next, id, err := nextResizeStep(p.Spec(), conf, part)
		if err != nil || id == "" {
			return err == nil, err
		}
		if err := p.Change(ctx, next, id); err != nil {
			return false, err
		}
	}
}

// allowMemory reserves mib of memory for the guest and raises its cgroup limit, if the node has enough. release drops
// the reservation and sets the limit for the VM's actual size.
func (x *Hotplug) allowMemory(p *VM, mib int64) (release func(), err error) {
	s := p.Spec()
	group := sys.Cgroup(x.Runtime.Paths.CgroupOf(s.VMID.String()))
	unreserve := func() {}
	if mib > s.MemoryMiB {
		if unreserve, err = x.Memory.Admit(s.VMID, mib); err != nil {
			// refuse the change: if it stayed pending, the next start would fail
			return nil, model.Errorf(model.ErrBusy, "%v", err)
		}
		if err := LimitMemory(group, s, mib); err != nil {
			unreserve()
			return nil, err
		}
	}
	return func() {
		unreserve()
		if err := LimitMemory(group, s, p.Spec().MemoryMiB); err != nil {
			x.Log.Warn("cannot update the guest's memory limit", "vmid", s.VMID, "err", err)
		}
	}, nil
}

// sizesOf returns the actual values of vcpus and memory where hotplug has made s differ from conf.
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

// PendingReason returns why the pending change of a key is not in effect for a guest running as s, or "" if the key
// applies only at the start.
func PendingReason(s qemu.Spec, conf *pveconf.Guest, key string) string {
	next := conf.Clone()
	if _, err := pending.Apply(next, key); err != nil {
		return ""
	}
	switch part := pending.PartOf(key); part {
	case pending.CPUs, pending.Memory:
		_, id, err := nextResizeStep(s, next, part)
		if err != nil {
			return err.Error()
		}
		if id != "" {
			return "the guest has not released " + id
		}
	case pending.HotplugOption:
		return "CPU and memory hotplug can be enabled or disabled only at start"
	case pending.Balloon:
		if hasBalloon(next) != s.HasBalloon() {
			return "the balloon device can be added or removed only at start"
		}
	case pending.NIC:
		return staticNICReason(s, next, key)
	case pending.Disk:
		return diskReason(s, conf, next, key)
	case pending.Fixed, pending.Share:
	}
	return ""
}
