package pending

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// Immediate reports whether a key does not affect the running VM, so that a change to it is never pending.
func Immediate(key string) bool {
	family, _, indexed := pveconf.SplitIndex(key)
	if indexed && (family == "unused" || family == "ipconfig") {
		return true
	}
	return slices.Contains(strings.Fields(
		"autostart cicustom cipassword citype ciupgrade ciuser description hookscript lock migrate_downtime "+
			"migrate_speed name nameserver onboot protection searchdomain shares sshkeys startup tags vmstatestorage"),
		key)
}

// Part is the part of a running VM that a key affects.
type Part int

// Values of Part.
const (
	// Fixed keys cannot change while the VM runs, so a change is pending until the next start.
	Fixed Part = iota
	NIC
	Disk
	CPUs
	Memory
	Balloon
	// Share is the CPU limit and weight.
	Share
	// HotplugOption is the hotplug key itself.
	HotplugOption
)

// PartOf returns the part that key affects.
func PartOf(key string) Part {
	family, _, indexed := pveconf.SplitIndex(key)
	switch {
	case indexed && family == "net":
		return NIC
	case indexed && (family == "virtio" || family == "scsi" || family == "sata" || family == "ide"):
		return Disk
	}
	return map[string]Part{
		"vcpus": CPUs, "memory": Memory, "balloon": Balloon, "cpulimit": Share, "cpuunits": Share,
		"hotplug": HotplugOption,
	}[key]
}

// Pluggable reports whether the guest's hotplug option allows a part to be added and removed while it runs.
func Pluggable(g *pveconf.Guest, p Part) bool {
	feature, needed := map[Part]string{NIC: "network", Disk: "disk", CPUs: "cpu", Memory: "memory"}[p]
	return p != Fixed && (!needed || slices.Contains(g.Hotplug(), feature))
}

// HotplugAppliesNow reports whether a new value of hotplug ("" deletes it) takes effect immediately. CPU and memory
// hotplug are fixed at the start, so a change to them stays pending.
func HotplugAppliesNow(g *pveconf.Guest, value string) bool {
	next := &pveconf.Guest{}
	if value != "" && next.Set("hotplug", value) != nil {
		return false
	}
	for _, feature := range []string{"cpu", "memory"} {
		if slices.Contains(g.Hotplug(), feature) != slices.Contains(next.Hotplug(), feature) {
			return false
		}
	}
	return true
}
