package pveconf

import (
	"cmp"
	"math"
	"slices"
	"strings"
)

// readChecked reads a structured value with all of its checks.
func readChecked(key, value string) (options, error) {
	os, err := readOptions(key, value)
	if err != nil {
		return options{}, err
	}
	return os, checkCombination(key, os)
}

// one parses the value of a key. ok is false if the key is unset.
func (g *Guest) one[T any](key string, parse func(string) (T, error)) (v T, ok bool) {
	value, ok := g.Get(key)
	if !ok {
		return v, false
	}
	v, err := parse(value)
	return v, err == nil // ParseGuest and Set have checked it
}

// each parses the values of numbered keys, ordered by family and then by number.
func (g *Guest) each[T any](parse func(key, value string) (T, error), families ...string) []T {
	var out []T
	for _, key := range g.numbered(families...) {
		if v, err := parse(key, g.value(key, "")); err == nil {
			out = append(out, v)
		}
	}
	return out
}

// value returns the value of key, or def where the file has none.
func (g *Guest) value(key, def string) string {
	if v, ok := g.Get(key); ok {
		return v
	}
	return def
}

// flag returns a boolean value, which ParseGuest or Set has validated.
func (g *Guest) flag(key string, def bool) bool {
	v, ok := g.Get(key)
	if !ok {
		return def
	}
	b, err := parseBool(key, v)
	return err == nil && b
}

func (g *Guest) number(key string, def int64) int64 {
	n, err := parseInt(key, g.value(key, ""), 0, math.MaxInt64)
	if err != nil {
		return def
	}
	return n
}

// Name is the guest's name, "" if it has none.
func (g *Guest) Name() string {
	if g.container {
		return g.value("hostname", "")
	}
	return g.value("name", "")
}

// MemoryMiB is the guest's memory; Proxmox VE's default is 512.
func (g *Guest) MemoryMiB() int64 {
	os, err := readOptions("memory", g.value("memory", "512"))
	if err != nil {
		return 512
	}
	return os.integer("current")
}

// BalloonMiB returns the minimum size for ballooning. ok is false if the key is unset, and 0 disables the balloon.
func (g *Guest) BalloonMiB() (mib int64, ok bool) {
	_, ok = g.Get("balloon")
	return g.number("balloon", 0), ok
}

// Shares returns the guest's weight for memory above its balloon minimum. With 0, it gets only the minimum.
func (g *Guest) Shares() int64 { return g.number("shares", 1000) }

// Cores is the number of cores per socket.
func (g *Guest) Cores() int { return int(g.number("cores", 1)) }

// Sockets returns the number of CPU sockets. smp is the key's old name.
func (g *Guest) Sockets() int { return int(g.number("sockets", g.number("smp", 1))) }

// VCPUs returns the number of vCPUs at the start, or 0 for all.
func (g *Guest) VCPUs() int { return int(g.number("vcpus", 0)) }

// CPU returns the CPU model and options. The zero value means the default.
func (g *Guest) CPU() CPU {
	c, _ := g.one("cpu", ParseCPU)
	return c
}

// Machine returns the configured machine type, "pc" by default.
func (g *Guest) Machine() string { return cmp.Or(g.MachineOptions().Type, "pc") }

// MachineOptions returns all options of the machine key.
func (g *Guest) MachineOptions() Machine {
	m, _ := g.one("machine", ParseMachine)
	return m
}

// OSType returns the guest OS type, "other" by default.
func (g *Guest) OSType() string { return g.value("ostype", "other") }

// OnBoot reports whether the guest starts when its node boots.
func (g *Guest) OnBoot() bool { return g.flag("onboot", false) }

// ACPI reports whether the guest has ACPI, which a shutdown needs.
func (g *Guest) ACPI() bool { return g.flag("acpi", true) }

// KVM reports whether hardware acceleration is allowed.
func (g *Guest) KVM() bool { return g.flag("kvm", true) }

// Agent reports whether the QEMU guest agent is enabled.
func (g *Guest) Agent() bool { return g.AgentOptions().Enabled }

// AgentOptions returns all options of the agent key.
func (g *Guest) AgentOptions() Agent {
	a, ok := g.one("agent", ParseAgent)
	if !ok {
		a, _ = ParseAgent("0")
	}
	return a
}

// Template reports whether the guest is a template, which cannot be started.
func (g *Guest) Template() bool { return g.flag("template", false) }

// Protection reports whether the guest is protected from being destroyed.
func (g *Guest) Protection() bool { return g.flag("protection", false) }

// Lock names the operation that has locked the guest, "" if none has.
func (g *Guest) Lock() string { return g.value("lock", "") }

// VGA is the display.
func (g *Guest) VGA() VGA {
	v, ok := g.one("vga", ParseVGA)
	if !ok {
		v, _ = ParseVGA("std")
	}
	return v
}

// Args are further arguments for QEMU, "" if there are none.
func (g *Guest) Args() string { return g.value("args", "") }

// Description returns the guest's notes without trailing whitespace.
func (g *Guest) Description() string {
	var text strings.Builder
	for _, l := range g.lines {
		if l.comment {
			text.WriteString(l.value + "\n")
		}
	}
	return strings.TrimRight(text.String(), " \t\r\n")
}

// Tags returns the guest's tags.
func (g *Guest) Tags() []string { return SplitList(g.value("tags", "")) }

// Parent returns the snapshot that the current state is based on, or "".
func (g *Guest) Parent() string { return g.value("parent", "") }

// SMBIOS returns the identity that the firmware shows to the guest.
func (g *Guest) SMBIOS() SMBIOS {
	s, _ := g.one("smbios1", ParseSMBIOS)
	return s
}

// VMGenID is the generation id, "" if there is none.
func (g *Guest) VMGenID() string {
	if v := g.value("vmgenid", ""); uuidText.MatchString(v) {
		return v
	}
	return ""
}

// SCSIHW is the SCSI controller, "lsi" by default.
func (g *Guest) SCSIHW() string { return g.value("scsihw", "lsi") }

// numbered lists the keys of families in the order of the families, then of their numbers.
func (g *Guest) numbered(families ...string) []string {
	var keys []string
	for _, l := range g.lines {
		if family, _, ok := SplitIndex(l.key); ok && slices.Contains(families, family) {
			keys = append(keys, l.key)
		}
	}
	slices.SortFunc(keys, func(a, b string) int {
		fa, na, _ := SplitIndex(a)
		fb, nb, _ := SplitIndex(b)
		return cmp.Or(cmp.Compare(slices.Index(families, fa), slices.Index(families, fb)), cmp.Compare(na, nb))
	})
	return keys
}

// Disks lists all disks that the guest's process opens: the drives, then the EFI disk and the TPM state with their
// common fields.
func (g *Guest) Disks() []Disk {
	disks := g.Drives()
	if d, ok := g.EFIDisk(); ok {
		disks = append(disks, Disk{Key: "efidisk0", Volume: d.Volume, Format: d.Format, Size: d.Size, Props: d.Props})
	}
	if s, ok := g.TPMState(); ok {
		disks = append(disks, Disk{Key: "tpmstate0", Volume: s.Volume, Format: s.Format, Size: s.Size, Props: s.Props})
	}
	return disks
}

// Drives lists the drives that the guest sees: virtio[n], scsi[n], sata[n], ide[n], each by number. For a container
// they are rootfs and mp[n], including bind mounts.
func (g *Guest) Drives() []Disk {
	if !g.container {
		parse := func() []Disk { return g.each(ParseDisk, "virtio", "scsi", "sata", "ide") }
		return slices.Clone(g.parsedDrives.get(g.lines, parse))
	}
	var out []Disk
	for _, m := range g.mounts() {
		out = append(out, m.Disk)
	}
	return out
}

// Nets lists net[n] by number.
func (g *Guest) Nets() []Net {
	if !g.container {
		return g.each(ParseNet, "net")
	}
	return g.each(func(key, value string) (Net, error) {
		n, err := ParseContainerNIC(key, value)
		return n.Net, err
	}, "net")
}

// NUMANodes lists numa[n] by number.
func (g *Guest) NUMANodes() []NUMANode { return g.each(ParseNUMANode, "numa") }

// Serials lists the keys serial[n] by number.
func (g *Guest) Serials() []string { return g.numbered("serial") }

// Unused lists the guest's detached volumes.
func (g *Guest) Unused() []Prop {
	return g.each(func(key, value string) (Prop, error) {
		if g.container {
			os, err := readContainerOptions(key, value)
			return Prop{key, os.text("volume")}, err
		}
		os, err := readChecked(key, value)
		return Prop{key, os.text("file")}, err
	}, "unused")
}

// EFIDisk is the disk of the firmware's variables; ok is false without one.
func (g *Guest) EFIDisk() (d EFIDisk, ok bool) { return g.one("efidisk0", ParseEFIDisk) }

// TPMState is the disk of the TPM; ok is false without one.
func (g *Guest) TPMState() (s TPMState, ok bool) { return g.one("tpmstate0", ParseTPMState) }

// RNG returns the random number generator. ok is false if there is none.
func (g *Guest) RNG() (r RNG, ok bool) { return g.one("rng0", ParseRNG) }

// Watchdog returns the watchdog device. ok is false if there is none.
func (g *Guest) Watchdog() (w Watchdog, ok bool) { return g.one("watchdog", ParseWatchdog) }

// Audio is the sound card; ok is false without one.
func (g *Guest) Audio() (a Audio, ok bool) { return g.one("audio0", ParseAudio) }

// Startup returns the start order and delays. ok is false if the key is unset.
func (g *Guest) Startup() (s Startup, ok bool) { return g.one("startup", ParseStartup) }

// Hotplug lists what may be plugged while the guest runs; network, disk and usb by default.
func (g *Guest) Hotplug() []string {
	features, _ := ParseHotplug(g.value("hotplug", "1"))
	return features
}

// HookScript is the volume of a script that is run around start and stop, "" without one.
func (g *Guest) HookScript() string { return g.value("hookscript", "") }

// NUMA reports whether the guest has NUMA nodes.
func (g *Guest) NUMA() bool { return g.flag("numa", false) }

// BIOS is the firmware, "seabios" by default.
func (g *Guest) BIOS() string { return g.value("bios", "seabios") }

// BootOrder lists the devices to boot from, or nil if unset.
func (g *Guest) BootOrder() []string {
	b, _ := g.one("boot", ParseBoot)
	return b.Order
}
