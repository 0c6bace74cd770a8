package provision

import (
	"context"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/vm/qemu"
)

// OverrideVM sets options of a restored VM as its creation would. The disks of a restore come from the backup, so the
// only value for a drive is an empty CD drive.
func (c *Creator) OverrideVM(ctx context.Context, conf *pveconf.Guest, params map[string]string) error {
	set := maps.Clone(params)
	if err := normalize(c.Datacenter(), set); err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(set)) {
		value, err := set[key], error(nil)
		switch family, _, _ := pveconf.SplitIndex(key); {
		case family == "net":
			value, err = addMAC(c.Datacenter(), key, value)
		case key == "cipassword":
			value = qemuvm.HashPassword(value, ostypeOf(conf, set))
		case isDiskKey(key) || family == "unused":
			if d, err := pveconf.ParseDisk(key, value); err != nil || !d.CDROM || d.Volume != "none" {
				return model.Invalidf(key, "option conflicts with option 'archive'; change the drive after the restore")
			}
		case key == "lock":
			return model.Invalidf(key, "option conflicts with option 'archive'; lock the guest after the restore")
		case pveconf.IsNone(key, value):
			conf.Delete(key)
			continue
		}
		if err == nil {
			err = conf.Set(key, value)
		}
		if err != nil {
			return err
		}
	}
	return refuseValues(ctx, conf, set)
}

func ostypeOf(conf *pveconf.Guest, set map[string]string) string {
	if ostype, ok := set["ostype"]; ok {
		return ostype
	}
	return conf.OSType()
}

// Problems lists why the creation of a guest would refuse settings of conf. A restore only warns of them: the data
// must be recoverable, and the settings can be corrected afterwards.
func Problems(ctx context.Context, conf *pveconf.Guest) (problems []string) {
	for _, key := range conf.Keys() {
		value, _ := conf.Get(key)
		if err := refuseValue(ctx, conf, key, value); err != nil && !slices.Contains(problems, err.Error()) {
			problems = append(problems, err.Error())
		}
	}
	return problems
}

// PinHardware gives a restored Windows VM a machine version. A VM from Proxmox VE gets the CPU model and, if this node
// has it, the machine version that are the defaults there.
func (c *Creator) PinHardware(ctx context.Context, conf *pveconf.Guest, foreign bool) error {
	if !foreign {
		return c.pinMachine(ctx, conf)
	}
	if err := pinProxmoxCPU(conf); err != nil || !conf.NeedsMachineVersion() {
		return err
	}
	former := conf.Clone()
	if err := former.PinMachine(conf.ProxmoxMachineVersion()); err != nil {
		return err
	}
	if _, err := qemu.ResolveMachine(ctx, former.Machine()); err != nil {
		return c.pinMachine(ctx, conf)
	}
	return conf.PinMachine(conf.ProxmoxMachineVersion())
}

// pinProxmoxCPU sets the CPU model that Proxmox VE uses for a guest without one.
func pinProxmoxCPU(conf *pveconf.Guest) error {
	if conf.CPU().Type != "" {
		return nil
	}
	return conf.SetCPUModel(map[bool]string{true: "kvm64", false: "qemu64"}[conf.KVM()])
}
