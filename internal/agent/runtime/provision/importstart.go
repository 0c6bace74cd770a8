package provision

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// pinHardware pins the Proxmox VE defaults that differ from Sauh's.
func (p *importPlan) pinHardware(ctx context.Context) {
	if arch, set := p.conf.Get("arch"); set && arch != "x86_64" {
		p.refuse("arch: %s guests are not supported; Sauh runs only x86_64 guests", arch)
		// drop the lost settings from the report, because listing them would suggest that the guest can run
		p.Losses = nil
	}
	p.refuseOnError(p.pinDefaults(ctx, p.conf, true))
	for _, n := range p.conf.Nets() {
		if value, _ := p.conf.Get(n.Key); n.MAC == "" {
			value, err := addMAC(state.DatacenterIn(p.Files.Cache.Snapshot()), n.Key, value)
			p.refuseOnError(errors.Join(err, p.conf.Set(n.Key, value)))
			p.note("%s has no MAC address and gets a new one", n.Key)
		}
	}
	all, _ := p.conf.Snapshots() // parse has already validated the snapshots and the pending changes
	for _, s := range all {
		p.refuseOnError(p.conf.EditSnapshot(s.Name, func(conf *pveconf.Guest) error {
			return p.pinDefaults(ctx, conf, false)
		}))
	}
	// Pending changes can replace the pinned values by defaults again.
	pendingChanges, _ := p.conf.Pending()
	next, err := pending.Merged(p.conf)
	if err != nil {
		return // checkStart reports it
	}
	pinned := next.Clone()
	p.refuseOnError(p.pinDefaults(ctx, pinned, false))
	for _, key := range []string{"cpu", "machine"} {
		old, _ := next.Get(key)
		if value, _ := pinned.Get(key); value != old {
			p.refuseOnError(pendingChanges.Set.Set(key, value))
			pendingChanges.Delete = slices.DeleteFunc(pendingChanges.Delete,
				func(d pveconf.PendingDelete) bool { return d.Key == key })
			p.conf.SetPending(pendingChanges)
		}
	}
}

// checkSettings reports options that have no effect because of the guest's other options, this node or this cluster.
func (p *importPlan) checkSettings() {
	for _, unmet := range pveconf.Unmet(p.conf) {
		if unmet.What == "efidisk0: pre-enrolled-keys" { // Proxmox VE has Secure Boot on i440fx too
			p.addLoss("Secure Boot", "it requires machine=q35")
		} else {
			p.note("%s", unmet.Warning())
		}
	}
	absent := func(r pveconf.Range) bool { // runtime.NumCPU would miss isolated CPUs
		_, err := os.Stat(fmt.Sprintf("/sys/devices/system/cpu/cpu%d", r.Last))
		return err != nil
	}
	if slices.ContainsFunc(p.conf.Affinity(), absent) {
		value, _ := p.conf.Get("affinity")
		p.addLoss("affinity: "+value, "node %s does not have all of these CPUs", p.Node)
	}
	for _, n := range p.conf.Nets() {
		same := func(o pveconf.Net) bool { return strings.EqualFold(o.MAC, n.MAC) && o.Bridge == n.Bridge }
		for _, g := range p.Files.List() {
			if g.Err == nil && slices.ContainsFunc(g.Config.Nets(), same) {
				p.note("%s: guest %s has the same MAC address %s on this bridge; do not run both", n.Key, g.ID, n.MAC)
			}
		}
	}
}

// pinDefaults sets the CPU model and the machine version that Proxmox VE uses for a guest without them.
func (p *importPlan) pinDefaults(ctx context.Context, conf *pveconf.Guest, report bool) error {
	if err := pinProxmoxCPU(conf); err != nil || !conf.NeedsMachineVersion() {
		return err
	}
	former, err := p.pinImported(ctx, conf)
	switch {
	case !report || err != nil:
	case conf.Machine() == former:
		p.note("machine: pinned to %s, which Proxmox VE uses for this Windows guest", conf.Machine())
	default:
		p.addLoss("machine type "+former, "not every node's QEMU has it; with %s, Windows may detect new NICs",
			conf.Machine())
	}
	return err
}

// pinImported gives a Windows guest the machine type that it had in Proxmox VE, and returns that type. If a node lacks
// it, the guest gets the newest that all nodes have.
func (g *Importer) pinImported(ctx context.Context, conf *pveconf.Guest) (former string, err error) {
	v, common := conf.ProxmoxMachineVersion(), g.Runtime.MachineVersion()
	old := conf.Clone()
	if err := old.PinMachine(v); err != nil {
		return "", err
	}
	if _, err := qemu.ResolveMachine(ctx, old.Machine()); err != nil || common.Before(v) {
		v = common
	}
	return old.Machine(), conf.PinMachine(v)
}

// checkStart reports what a start on this node would refuse or omit. A template never starts, so for a template this is
// only a note about its clones.
func (p *importPlan) checkStart(ctx context.Context) {
	switch err := p.dryRun(ctx); {
	case err == nil:
	case p.conf.Template():
		p.note("clones cannot start on this node: %v", err)
	default:
		p.refuseOnError(err)
	}
}

func (p *importPlan) dryRun(ctx context.Context) error {
	next := p.conf.Clone()
	if _, err := state.ApplyPending(p.id, next); err != nil {
		return err
	}
	return p.rules().dryRun(ctx, p, next)
}

func (vmPlanner) dryRun(ctx context.Context, p *importPlan, next *pveconf.Guest) error {
	if arch, set := p.conf.Get("arch"); set && arch != "x86_64" { // already reported
		return nil
	}
	if cpu := next.CPU().Type; strings.HasPrefix(cpu, "custom-") {
		return fmt.Errorf("cpu: the custom model %s is not defined; copy virtual-guest/cpu-models.conf too, or choose "+
			"a standard model", cpu)
	}
	if !slices.Contains(p.broken, "cicustom") {
		if err := p.Runtime.CheckCloudInit(ctx, p.id, next, p.set); err != nil {
			return err
		}
	}
	if err := p.withoutUnusable(next); err != nil {
		return err
	}
	if err := p.Starter.Check(ctx, p.Runtime, p.id, next, p.set); err != nil {
		return err
	}
	spec, err := p.Runtime.Spec(ctx, p.id, next, p.set)
	if err != nil {
		return err
	}
	for _, note := range spec.Notes {
		if key, why, _ := strings.Cut(note, ": "); key == "vga" || key == "audio0" {
			value, _ := next.Get(key)
			p.addLoss(key+": "+value, "%s", strings.TrimPrefix(why, next.VGA().Type+": "))
		} else {
			p.note("%s", note)
		}
	}
	if err := p.checkHugePages(spec); err != nil {
		return err
	}
	return p.tryMachine(ctx, spec)
}

// withoutUnusable removes from conf the keys that were already reported, so that they hide no other problem. It also
// removes the cloud-init volume, which a start would create, and the template flag, which a start refuses.
func (p *importPlan) withoutUnusable(conf *pveconf.Guest) error {
	for _, key := range p.broken {
		conf.Delete(key)
	}
	if d, ok := qemuvm.CloudInitDrive(conf); ok {
		if err := conf.Set(d.Key, qemuvm.EmptyDrive); err != nil {
			return err
		}
	}
	if conf.Delete("template") && p.conf.Template() {
		for _, d := range conf.OwnDisks() {
			if storage.IsBase(d.Value) {
				conf.Delete(d.Key)
			}
		}
	}
	return nil
}

func (p *importPlan) checkHugePages(spec qemu.Spec) error {
	if spec.HugePagesMiB == 0 {
		return nil
	}
	if err := p.Starter.Memory.CheckFree(spec.MemoryMiB, spec.HugePagesMiB, 0); err != nil {
		return fmt.Errorf("hugepages: %w", err)
	}
	return nil
}

func (p *importPlan) tryMachine(ctx context.Context, spec qemu.Spec) error {
	if !spec.CanDryRunArgs() {
		p.note(
			"args were not checked, because they can open files, devices or ports of the node; the guest may not start",
		)
	}
	ctx, cancel := context.WithTimeout(ctx, spec.StartTimeout())
	defer cancel()
	err := qemu.DryRun(ctx, spec)
	if err != nil && !errors.Is(err, model.ErrInvalid) {
		p.note("QEMU could not check the guest's hardware: %v", err)
		return nil
	}
	return err
}
