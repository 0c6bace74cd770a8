package qemuvm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qemu"
)

// HotplugDeps are the dependencies of [Hotplug].
type HotplugDeps struct {
	Node      string
	Log       *slog.Logger
	Store     store.Store
	Files     state.Guests
	Locks     *guest.Locks
	Storages  *storages.Service
	Runtime   *Runtime
	Protector *guest.Protector
	Memory    *guest.Memory
	Volumes   *guest.Volumes
	// Admit returns an error while another generation of the cluster, that is, the cluster before or after a `sauh
	// cluster recover`, can write to the guest's shared storages.
	Admit func(context.Context, *pveconf.Guest, storages.Set) error
	// BeforeDiskChange suspends synchronous replication until the guest is unlocked.
	BeforeDiskChange func(context.Context, model.VMID, *pveconf.Guest) error
}

// Hotplug applies configuration changes to running virtual machines.
type Hotplug struct{ HotplugDeps }

// NewHotplug returns a new [Hotplug]. It starts nothing.
func NewHotplug(d HotplugDeps) *Hotplug {
	return &Hotplug{HotplugDeps: d}
}

// applyTimeout bounds the time for applying changes to a running VM. The guest may have to release several devices in
// turn.
const applyTimeout = time.Minute

// applyResult is the outcome of applying pending changes to a running VM.
type applyResult struct {
	applied []string // keys now in effect
	refused []string // keys whose pending change is dropped
	resized bool     // the vCPUs or memory differ from the configuration, and possibly from the request
}

// Apply applies the pending changes of keys to a running VM where possible, and records that in the configuration. The
// other changes stay pending. free lists the volumes to delete. The caller holds the guest's lock.
func (x *Hotplug) Apply(
	ctx context.Context, id model.VMID, p *VM, keys []string, logf func(string, ...any),
) (free []string, err error) {
	// Finish the change even if the caller cancels.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), applyTimeout)
	defer cancel()
	conf, err := state.ReadGuest(ctx, x.Store, x.Node, id)
	if err != nil {
		return nil, err
	}
	pendingKeys, err := pending.Keys(conf)
	if err != nil {
		return nil, err
	}
	pendingKeys = slices.DeleteFunc(pendingKeys, func(key string) bool {
		return !slices.Contains(keys, key) || pending.PartOf(key) == pending.Fixed
	})
	if len(pendingKeys) == 0 {
		return nil, nil
	}
	if i := slices.Index(pendingKeys, "hotplug"); i > 0 { // first, because it determines what may be hotplugged
		pendingKeys = slices.Insert(slices.Delete(pendingKeys, i, i+1), 0, "hotplug")
	}
	if slices.ContainsFunc(pendingKeys, func(key string) bool {
		return isDevice(key) || isHotpluggable(key) && p.Spec().HasCPUOrMemoryHotplug()
	}) {
		if err := p.Reconcile(ctx); err != nil {
			return nil, fmt.Errorf("the change is pending: %w", err)
		}
	}
	var c applyResult
	var errs []error
	for _, key := range pendingKeys {
		applied, err := x.change(ctx, id, p, conf, key)
		status := "is unchanged"
		if size, other := sizesOf(conf, p.Spec())[key]; other {
			status = "is " + size + " now"
		}
		var held *qemu.DeviceNotReleasedError
		switch {
		case errors.As(err, &held) || errors.Is(err, model.ErrUnavailable):
			errs = append(errs, fmt.Errorf("the change to %s is pending, it %s: %w", key, status, err))
		case err != nil:
			c.refused = append(c.refused, key)
			errs = append(errs, fmt.Errorf("%s %s: %w", key, status, err))
		case applied:
			c.applied = append(c.applied, key)
			if _, err := pending.Apply(conf, key); err != nil {
				return nil, err
			}
			logf("applied %s to the running guest", key)
			for _, line := range p.Spec().Overrides() {
				if strings.HasPrefix(line, key+":") {
					logf("NOTE: %s", line)
				}
			}
		default:
			if why := PendingReason(p.Spec(), conf, key); why != "" {
				logf("%s is pending until the next start: %s", key, why)
			}
		}
	}
	c.resized = len(sizesOf(conf, p.Spec())) > 0
	free, err = x.record(ctx, id, p, c)
	return free, errors.Join(append(errs, err)...)
}

// isDevice reports whether a key is a disk or a NIC.
func isDevice(key string) bool {
	part := pending.PartOf(key)
	return part == pending.NIC || part == pending.Disk
}

// isHotpluggable reports whether a key describes hotpluggable devices: a disk, a NIC, vCPUs or memory.
func isHotpluggable(key string) bool {
	part := pending.PartOf(key)
	return isDevice(key) || part == pending.CPUs || part == pending.Memory
}

// record writes the outcome of the changes to the guest's configuration.
func (x *Hotplug) record(ctx context.Context, id model.VMID, p *VM, c applyResult) (free []string, err error) {
	if len(c.applied)+len(c.refused) == 0 && !c.resized {
		return nil, nil
	}
	err = state.EditFile(ctx, x.Store, "record applied changes in the guest "+id.String()+
		" configuration", model.GuestConfigKey(x.Node, id), func(old []byte) ([]byte, error) {
		conf, err := pveconf.ParseGuest(old)
		if err != nil {
			return nil, err
		}
		had := conf.Unused()
		if free, err = pending.Apply(conf, c.applied...); err != nil {
			return nil, err
		}
		for key, value := range sizesOf(conf, p.Spec()) {
			if err := conf.Set(key, value); err != nil {
				return nil, err
			}
		}
		_, err = pending.Stage(conf, pending.Edit{Revert: c.refused})
		pending.DropForeignUnused(conf, id, had)
		return conf.Bytes(), err
	})
	return free, err
}

// change applies the pending change of one key to a running VM, and reports whether it is in effect. Errors are as for
// [qemu.Process.Change].
func (x *Hotplug) change(
	ctx context.Context, id model.VMID, p *VM, conf *pveconf.Guest, key string,
) (applied bool, err error) {
	next := conf.Clone()
	if _, err := pending.Apply(next, key); err != nil {
		return false, err
	}
	switch part := pending.PartOf(key); part {
	case pending.HotplugOption:
		value, _ := next.Get(key)
		return pending.HotplugAppliesNow(conf, value), nil
	case pending.NIC, pending.Disk:
		return x.changeDevice(ctx, id, p, conf, next, key)
	case pending.CPUs, pending.Memory:
		return x.resize(ctx, p, next, part)
	case pending.Balloon:
		return x.changeBalloon(ctx, p, next)
	case pending.Share:
		err := p.ShareCPU(next.CPULimit(), next.CPUUnits())
		if errors.Is(err, fs.ErrNotExist) {
			return false, nil // no cpu controller here; the next start may be on another node
		}
		return err == nil, err
	default:
		return false, nil
	}
}

func (x *Hotplug) changeDevice(
	ctx context.Context, id model.VMID, p *VM, old, conf *pveconf.Guest, key string,
) (applied bool, err error) {
	set, err := x.Storages.Read(ctx)
	if err != nil {
		return false, err
	}
	now := p.Spec()
	next, err := specWith(ctx, now, conf, key, x.Runtime.Resolver(set))
	if err != nil || diskReason(now, old, conf, key) != "" {
		return false, err
	}
	if next.DiskCacheMiB() > now.DiskCacheMiB() {
		if err := LimitMemory(sys.Cgroup(x.Runtime.Paths.CgroupOf(id.String())), next, next.MemoryMiB); err != nil {
			return false, err
		}
	}
	method, pluggable := now.ChangeMethod(next, key), pending.Pluggable(old, pending.PartOf(key))
	if (method == qemu.InPlace || method == qemu.Replug && pluggable) &&
		(isHardDisk(now, key) || isHardDisk(next, key)) {
		if err := x.BeforeDiskChange(ctx, id, conf); err != nil {
			return false, err
		}
	}
	switch method {
	case qemu.NoChange:
		return true, nil
	case qemu.Restart:
		return false, nil
	case qemu.Replug:
		if !pluggable {
			return false, nil
		}
		if err := x.unplug(ctx, p, key); err != nil {
			return false, err
		}
	case qemu.InPlace:
		if x.changesNetwork(now, next, key) {
			return x.moveNIC(ctx, p, conf, next, key)
		}
	}
	if err := x.prepare(ctx, id, conf, next, key, set); err != nil {
		return false, errors.Join(err, x.restoreDevice(ctx, p, now, key))
	}
	if err := p.Change(ctx, next, key); err != nil {
		return false, errors.Join(err, x.restoreDevice(ctx, p, now, key))
	}
	return true, nil
}

// diskReason is [qemu.Disk.RestartReason] for the change of a key from old to next. It returns "" for other devices.
func diskReason(s qemu.Spec, old, next *pveconf.Guest, key string) string {
	drive := func(conf *pveconf.Guest) pveconf.Disk {
		for _, c := range conf.Drives() {
			if c.Key == key {
				return c
			}
		}
		return pveconf.Disk{}
	}
	if d, ok := s.Disk(key); ok {
		return d.RestartReason(drive(old), drive(next))
	}
	return ""
}

func isHardDisk(s qemu.Spec, key string) bool {
	d, ok := s.Disk(key)
	return ok && !d.CDROM
}

// specWith returns now with the disk or NIC key as configured in conf, or without it if conf has none.
func specWith(ctx context.Context, now qemu.Spec, conf *pveconf.Guest, key string, r qemu.Resolver) (qemu.Spec, error) {
	for _, c := range conf.Drives() {
		if c.Key != key {
			continue
		}
		d, err := qemu.DiskFromConfig(ctx, c, r)
		return now.WithDisk(d), err
	}
	for _, c := range conf.Nets() {
		if c.Key != key {
			continue
		}
		n, err := qemu.NICFromConfig(now.VMID, c, r)
		return now.WithNIC(n), err
	}
	return now.Without(key), nil
}

// unplug removes a device from the VM, and its tap from the node.
func (x *Hotplug) unplug(ctx context.Context, p *VM, key string) error {
	now := p.Spec()
	if err := p.Change(ctx, now.Without(key), key); err != nil {
		return err
	}
	x.removeTap(ctx, now, key)
	return nil
}

func (x *Hotplug) removeTap(ctx context.Context, s qemu.Spec, key string) {
	if n, ok := s.NIC(key); ok {
		removeTaps(ctx, x.Log, qemu.Spec{NICs: []qemu.NIC{n}})
	}
}

// prepare readies the node for a disk or NIC of next: it registers the guest's storages with the guard (the node's
// self-fencing daemon), or connects the NIC's tap.
func (x *Hotplug) prepare(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, next qemu.Spec, key string, set storages.Set,
) error {
	n, isNIC := next.NIC(key)
	if !isNIC {
		if _, isDisk := next.Disk(key); isDisk {
			if err := x.Admit(ctx, conf, set); err != nil {
				return err
			}
		}
		if !x.Protector.Guards(id) {
			return nil
		}
		return x.Protector.Protect(ctx, id, conf, set, x.Protector.Term())
	}
	return x.connect(ctx, next, n)
}

// restoreDevice plugs device key of old in again, if it was unplugged for a replacement that failed.
func (x *Hotplug) restoreDevice(ctx context.Context, p *VM, old qemu.Spec, key string) error {
	now := p.Spec()
	_, hasDisk := now.Disk(key)
	_, hasNIC := now.NIC(key)
	if hasDisk || hasNIC {
		return nil
	}
	x.removeTap(ctx, old, key)
	if n, ok := old.NIC(key); ok && n.Tap != "" {
		if err := x.Runtime.makeTap(ctx, old, n); err != nil {
			return err
		}
	}
	return p.Change(ctx, old, key)
}

// reconcile updates the Spec and the configuration to match the running VM. It plugs nothing.
func (x *Hotplug) reconcile(ctx context.Context, id model.VMID, p *VM) error {
	before := p.Spec()
	if err := p.Reconcile(ctx); err != nil {
		return err
	}
	now := p.Spec()
	for _, n := range before.NICs {
		if _, there := now.NIC(n.ID); !there {
			x.removeTap(ctx, before, n.ID)
		}
	}
	conf, err := state.ReadGuest(ctx, x.Store, x.Node, id)
	if err != nil {
		return err
	}
	pendingKeys, err := pending.Keys(conf)
	if err != nil {
		return err
	}
	c := applyResult{resized: len(sizesOf(conf, now)) > 0}
	for _, key := range pendingKeys {
		if has, err := x.isInEffect(ctx, now, conf, key); err != nil {
			return err
		} else if has {
			c.applied = append(c.applied, key)
		}
	}
	free, err := x.record(ctx, id, p, c)
	if err != nil {
		return err
	}
	return x.Volumes.Free(ctx, id, free, func(format string, args ...any) {
		x.Log.Info("guest updated: "+fmt.Sprintf(format, args...), "vmid", id)
	})
}

// isInEffect reports whether the pending change of a key is already in effect in the running Spec now.
func (x *Hotplug) isInEffect(ctx context.Context, now qemu.Spec, conf *pveconf.Guest, key string) (bool, error) {
	next := conf.Clone()
	_, err := pending.Apply(next, key)
	switch {
	case err != nil:
		return false, err
	case key == "cpulimit":
		return next.CPULimit() == now.CPULimit, nil
	case key == "cpuunits":
		return next.CPUUnits() == now.CPUUnits, nil
	case !isHotpluggable(key) || diskReason(now, conf, next, key) != "":
		return false, nil
	}
	if !isDevice(key) {
		_, left, err := nextResizeStep(now, next, pending.PartOf(key))
		return err == nil && left == "", nil
	}
	set, err := x.Storages.Read(ctx)
	if err != nil {
		return false, err
	}
	s, err := specWith(ctx, now, next, key, x.Runtime.Resolver(set))
	return err == nil && now.ChangeMethod(s, key) == qemu.NoChange, nil
}

// Follow reconciles changes that were unfinished when the agent (the per-node daemon) restarted, and devices that the
// guest releases late, until ctx is done.
func (x *Hotplug) Follow(ctx context.Context, id model.VMID, p *VM) {
	f, err := x.Files.Own(id)
	needed := err == nil && len(f.Config.Sections()) > 0 // pending changes may already be in effect
	for ctx.Err() == nil {
		if conn, err := p.QMP(ctx); err == nil {
			events := conn.Subscribe(ctx)
			needed = x.tryReconcile(ctx, id, p, needed)
			for ev := range events {
				// without KVM, a vCPU unplug causes only the latter
				if ev.Name == "DEVICE_DELETED" || ev.Name == "ACPI_DEVICE_OST" {
					needed = x.tryReconcile(ctx, id, p, needed)
				}
			}
		}
		wait.Sleep(ctx, followPause)
	}
}

// followPause is the delay between attempts to reach a monitor or take a guest's lock.
const followPause = time.Second

// tryReconcile reconciles if force is set or the VM differs from its Spec. Only then does it take the guest's lock,
// which blocks users' operations. It reports whether reconciliation is still needed.
func (x *Hotplug) tryReconcile(ctx context.Context, id model.VMID, p *VM, force bool) (stillNeeded bool) {
	for ctx.Err() == nil {
		if agrees, err := p.MatchesSpec(ctx); err != nil || agrees && !force {
			return force
		}
		unlock, err := x.Locks.TryLock(id, guest.LockDeviceSync)
		if err == nil {
			err = x.reconcile(ctx, id, p)
			unlock()
			if err == nil {
				return false
			}
			x.Log.Warn("guest configuration may not match the running guest", "vmid", id, "err", err)
			return true
		}
		wait.Sleep(ctx, followPause)
	}
	return force
}
