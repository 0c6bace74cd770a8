package pveconf

import (
	"slices"
	"strings"
)

// Effect describes whether and when a key takes effect.
type Effect int

// Values of Effect.
const (
	// NoEffect keys are validated and stored, but ignored. A start reports them.
	NoEffect Effect = iota
	// AtStart keys define the guest's process, so they take effect at the next start.
	AtStart
	// Immediate keys take effect as soon as they are set.
	Immediate
	// Informational keys describe the guest and require no action.
	Informational
)

// EffectRow is one row of the table.
type EffectRow struct {
	Key string // "net[n]" stands for net0, net1, …
	// Options lists the options of a structured key that the row covers, separated by spaces. "" means the whole key.
	Options string
	Effect  Effect
	// Neutral lists the values of a NoEffect row that match Sauh's behaviour anyway, separated by spaces.
	Neutral string
}

// Effects returns the table of supported keys. Each key, or each of its options, appears once. Update the row when you
// implement a key.
func Effects() []EffectRow {
	return slices.Concat(
		systemEffects(), deviceEffects(), diskEffects("ide[n]"), diskEffects("sata[n]"), diskEffects("scsi[n]"),
		diskEffects("virtio[n]"), otherEffects(),
	)
}

func systemEffects() []EffectRow {
	return []EffectRow{
		{"acpi", "", AtStart, ""},
		{"affinity", "", AtStart, ""},
		{"agent", "enabled type", AtStart, ""},
		{"agent", "freeze-fs", Immediate, ""},
		{"agent", "fstrim_cloned_disks", NoEffect, "0"},
		{"allow-ksm", "", AtStart, ""},
		{"amd-sev", "", NoEffect, ""},
		{"arch", "", NoEffect, "x86_64"},
		{"args", "", AtStart, ""},
		{"balloon", "", Immediate, ""},
		{"bios", "", AtStart, ""},
		{"boot", "legacy order", AtStart, ""},
		{"bootdisk", "", AtStart, ""},
		{"cores", "", AtStart, ""},
		{"cpu", "cputype flags guest-phys-bits hidden hv-vendor-id level phys-bits", AtStart, ""},
		{"cpu", "reported-model", NoEffect, ""},
		{"cpulimit", "", Immediate, ""},
		{"cpuunits", "", Immediate, ""},
		{"freeze", "", AtStart, ""},
		{"hotplug", "", Immediate, ""},
		{"hugepages", "", AtStart, ""},
		{"intel-tdx", "", NoEffect, ""},
		{"keephugepages", "", NoEffect, "0"},
		{"kvm", "", AtStart, ""},
		{"localtime", "", AtStart, ""},
		{"machine", "aw-bits enable-s3 enable-s4 type viommu", AtStart, ""},
		{"memory", "current", AtStart, ""},
		{"numa", "", AtStart, ""},
		{"numa[n]", "", AtStart, ""},
		{"ostype", "", AtStart, ""},
		{"reboot", "", AtStart, ""},
		{"shares", "", Immediate, ""},
		{"smbios1", "uuid manufacturer product version serial sku family base64", AtStart, ""},
		{"smp", "", AtStart, ""},
		{"sockets", "", AtStart, ""},
		{"startdate", "", AtStart, ""},
		{"tdf", "", AtStart, ""},
		{"vcpus", "", AtStart, ""},
		{"vmgenid", "", AtStart, ""},
	}
}

func deviceEffects() []EffectRow {
	return []EffectRow{
		{"audio0", "", AtStart, ""},
		{"efidisk0", "efitype file format import-from pre-enrolled-keys", AtStart, ""},
		{"efidisk0", "ms-cert size", Informational, ""},
		{"hostpci[n]", "", NoEffect, ""},
		{"ivshmem", "", NoEffect, ""},
		{"keyboard", "", AtStart, ""},
		{"net[n]", "bridge link_down macaddr model mtu queues rate tag trunks", AtStart, ""},
		{"net[n]", "firewall", Immediate, ""},
		{"parallel[n]", "", NoEffect, ""},
		{"rng0", "", AtStart, ""},
		{"scsihw", "", AtStart, ""},
		{"serial[n]", "", AtStart, ""},
		{"spice_enhancements", "", NoEffect, ""},
		{"tablet", "", AtStart, ""},
		{"tpmstate0", "file format import-from version", AtStart, ""},
		{"tpmstate0", "size", Informational, ""},
		{"unused[n]", "", Informational, ""},
		{"usb[n]", "", NoEffect, ""},
		{"vga", "memory type", AtStart, ""},
		{"vga", "clipboard", NoEffect, ""},
		{"virtiofs[n]", "", NoEffect, ""},
		{"watchdog", "", AtStart, ""},
	}
}

// diskEffects returns the rows for the options that the disks of a bus have.
func diskEffects(key string) []EffectRow {
	rows := []EffectRow{
		{
			key, "aio cache detect_zeroes discard file format import-from iothread media model product queues rerror " +
				"ro scsiblock serial ssd vendor werror wwn", AtStart, "",
		},
		{
			key, "bps bps_max_length bps_rd bps_rd_max_length bps_wr bps_wr_max_length mbps mbps_max mbps_rd " +
				"mbps_rd_max mbps_wr mbps_wr_max", AtStart, "",
		},
		{
			key, "iops iops_max iops_max_length iops_rd iops_rd_max iops_rd_max_length iops_wr iops_wr_max " +
				"iops_wr_max_length", AtStart, "",
		},
		{key, "backup replicate size", Informational, ""},
		{key, "shared snapshot", NoEffect, "0"},
	}
	all := optionsOf(key)
	for i := range rows {
		names := slices.DeleteFunc(strings.Fields(rows[i].Options), func(name string) bool {
			return !slices.ContainsFunc(all, func(o option) bool { return o.name == name })
		})
		rows[i].Options = strings.Join(names, " ")
	}
	return rows
}

// otherEffects returns the rows for lifecycle options, cloud-init and Proxmox VE's own bookkeeping.
func otherEffects() []EffectRow {
	return []EffectRow{
		{"autostart", "", NoEffect, "0"},
		{"cicustom", "", AtStart, ""},
		{"cipassword", "", AtStart, ""},
		{"citype", "", AtStart, ""},
		{"ciupgrade", "", AtStart, ""},
		{"ciuser", "", AtStart, ""},
		{"description", "", Immediate, ""},
		{"digest", "", Informational, ""},
		{"hookscript", "", Immediate, ""},
		{"ipconfig[n]", "", AtStart, ""},
		{"lock", "", Immediate, ""},
		{"meta", "", Informational, ""},
		{"migrate_downtime", "", Immediate, ""},
		{"migrate_speed", "", Immediate, ""},
		{"name", "", Immediate, ""},
		{"nameserver", "", AtStart, ""},
		{"onboot", "", Immediate, ""},
		{"parent", "", Informational, ""},
		{"protection", "", Immediate, ""},
		{"running-nets-host-mtu", "", Informational, ""},
		{"runningcpu", "", Informational, ""},
		{"runningmachine", "", Informational, ""},
		{"searchdomain", "", AtStart, ""},
		{"snapstate", "", Informational, ""},
		{"snaptime", "", Informational, ""},
		{"sshkeys", "", AtStart, ""},
		{"startup", "", Immediate, ""},
		{"tags", "", Immediate, ""},
		{"template", "", Immediate, ""},
		{"vmstate", "", Informational, ""},
		{"vmstatestorage", "", Immediate, ""},
	}
}

// effectOf finds the row of a key, or of one of its options.
func effectOf(rows []EffectRow, key, name string) (EffectRow, bool) {
	key = collapse(Canonical(key))
	for _, r := range rows {
		if r.Key == key && (r.Options == "" || inList(r.Options, name)) {
			return r, true
		}
	}
	return EffectRow{}, false
}

// Unsupported returns the sorted settings of g that have no effect in Sauh, for a start to report: whole keys
// ("hostpci0"), single options ("vga: clipboard=vnc") and unknown keys.
func Unsupported(g *Guest) []string {
	if g.container {
		return unsupportedByContainers(g)
	}
	var out []string
	rows := Effects()
	for _, key := range g.Keys() {
		value, _ := g.Get(key)
		row, known := effectOf(rows, key, "")
		switch {
		case known && row.Effect == NoEffect && !row.isNeutral(value), !Known(key):
			out = append(out, key)
		case !known:
			out = append(out, unsupportedOptions(rows, key, value)...)
		}
	}
	slices.Sort(out)
	return out
}

func unsupportedOptions(rows []EffectRow, key, value string) []string {
	os, err := readOptions(key, value)
	if err != nil {
		return nil // ParseGuest and Set have checked it
	}
	var out []string
	for _, p := range os.Props {
		if row, ok := effectOf(rows, key, p.Key); ok && row.Effect == NoEffect && !row.isNeutral(p.Value) {
			out = append(out, key+": "+p.Key+"="+p.Value)
		}
	}
	return out
}

// isNeutral reports whether value matches Sauh's behaviour anyway.
func (r EffectRow) isNeutral(value string) bool {
	if b, err := parseBool("", value); err == nil && inList("0 1", r.Neutral) {
		return b == (r.Neutral == "1")
	}
	return r.Neutral != "" && inList(r.Neutral, strings.TrimSpace(value))
}
