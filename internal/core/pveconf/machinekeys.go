package pveconf

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// Tablet reports whether the guest has an absolute pointing device. ok is false if the key is unset.
func (g *Guest) Tablet() (on, ok bool) {
	_, ok = g.Get("tablet")
	return g.flag("tablet", true), ok
}

// Keyboard returns the console's keyboard layout, or "" for US English.
func (g *Guest) Keyboard() string { return g.value("keyboard", "") }

// Freeze reports whether the guest starts paused.
func (g *Guest) Freeze() bool { return g.flag("freeze", false) }

// Reboot is false if the guest should stop instead of rebooting.
func (g *Guest) Reboot() bool { return g.flag("reboot", true) }

// AllowKSM is false if the guest's memory must not be merged with that of others.
func (g *Guest) AllowKSM() bool { return g.flag("allow-ksm", true) }

// HugePages returns the huge page size: "any", "2" or "1024" MiB, or "" for normal pages.
func (g *Guest) HugePages() string { return g.value("hugepages", "") }

// Clock holds the settings of the guest's real-time clock.
type Clock struct {
	// LocalTime selects the node's local time instead of UTC.
	LocalTime bool
	// Start is the date that the clock shows at the start, "" for now.
	Start string
	// DriftFix reinjects ticks that the guest has missed.
	DriftFix bool
}

// Clock returns the clock settings. Windows guests have different defaults.
func (g *Guest) Clock() Clock {
	windows := g.WindowsVersion() > 0
	c := Clock{LocalTime: g.flag("localtime", windows), DriftFix: g.flag("tdf", windows && g.ACPI())}
	if start := g.value("startdate", "now"); start != "now" {
		c.Start = start
	}
	return c
}

// WindowsVersion returns 5 for XP and 2003, 6 for Vista and 2008, 7, 8, 10 or 11 for later versions, and 0 for other
// systems.
func (g *Guest) WindowsVersion() int {
	switch t := g.OSType(); t {
	case "wxp", "w2k", "w2k3":
		return 5
	case "wvista", "w2k8":
		return 6
	default:
		n, _ := strconv.Atoi(strings.TrimPrefix(t, "win"))
		return n
	}
}

// CPULimit returns the limit on CPU time in CPUs, or 0 for none.
func (g *Guest) CPULimit() float64 {
	f, _ := parseDecimal(g.value("cpulimit", "0"))
	return f
}

// CPUUnits returns the guest's CPU weight, or 0 if unset.
func (g *Guest) CPUUnits() int64 { return g.number("cpuunits", 0) }

// Affinity returns the host CPUs that the guest may run on, or nil for all.
func (g *Guest) Affinity() []Range {
	r, _ := g.one("affinity", ParseAffinity)
	return r
}

// BootDevices returns the effective boot order. The default is the boot disk or else the first disk, then the CD
// drives. NICs are included only if there is nothing else, because a boot ROM slows every start.
func (g *Guest) BootDevices() []string {
	b, set := g.one("boot", ParseBoot)
	if set && b.Legacy == "" && len(b.Order) > 0 {
		return b.Order
	}
	var order []string
	for _, letter := range cmp.Or(b.Legacy, "cd") {
		order = append(order, g.bootsOf(letter)...)
	}
	if b.Legacy == "" && len(order) == 0 {
		return g.bootsOf('n')
	}
	return order
}

// NoBoot is Proxmox VE's value of boot for a guest created without a bootable device. It is equivalent to an unset key.
const NoBoot = " "

// DefaultBootOrder returns the order that Proxmox VE gives a new guest: the first disk, the first CD drive and the
// first NIC.
func (g *Guest) DefaultBootOrder() []string {
	var order []string
	drives := g.each(ParseDisk, "ide", "scsi", "virtio", "sata")
	for _, cdrom := range []bool{false, true} {
		if i := slices.IndexFunc(drives, func(d Disk) bool { return d.CDROM == cdrom }); i >= 0 {
			order = append(order, drives[i].Key)
		}
	}
	nics := g.numbered("net")
	return append(order, nics[:min(1, len(nics))]...)
}

// bootsOf returns the devices for a letter of the legacy boot order.
func (g *Guest) bootsOf(letter rune) []string {
	disk := g.value("bootdisk", "")
	var disks, drives []string
	for _, d := range g.Drives() {
		switch {
		case d.CDROM:
			drives = append(drives, d.Key)
		case disk == "" || disk == d.Key:
			disks = append(disks, d.Key)
		}
	}
	switch letter {
	case 'c':
		return disks[:min(1, len(disks))]
	case 'd':
		return drives
	case 'n':
		return g.numbered("net")
	}
	return nil // a floppy disk
}
