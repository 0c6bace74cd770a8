package qemu

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// pciAddress returns the bus (pci.0 to pci.3) and slot of device id from layoutFixedPCI on. The addresses are Proxmox
// VE's, so an imported guest finds its disks and NICs under the same names. A hotplugged device gets the same address
// as at a start, which migration requires. ok is false for a device without a fixed address.
func pciAddress(id string) (bus, slot int, ok bool) {
	switch id {
	case "vga":
		return 0, 2, true
	case "balloon0":
		return 0, 3, true
	case "watchdog0":
		return 0, 4, true
	case "scsihw0", "pci.3": // never both: pci.3 carries one controller for each disk
		return 0, 5, true
	case "scsihw1":
		return 0, 6, true
	case "ahci0":
		return 0, 7, true
	case "qga0":
		return 0, 8, true
	case "panic0": // specific to Sauh; Proxmox VE has USB controllers in this slot
		return 0, 0x1d, true
	case "pci.1":
		return 0, 0x1e, true
	case "pci.2":
		return 0, 0x1f, true
	case "xhci":
		return 1, 0x1b, true
	case "rng0":
		return 1, 0x1d, true
	case "audio0":
		return 2, 0xc, true
	case "scsihw2", "scsihw3", "scsihw4": // specific to Sauh; Proxmox VE uses another bridge for these
		return 2, 0x19 + int(id[6]-'2'), true
	}
	family, n, numbered := pveconf.SplitIndex(id)
	switch {
	case !numbered:
	case family == "virtio" && n < 6:
		return 0, 0xa + n, true
	case family == "virtio":
		return 2, n - 5, true
	case family == "net" && n < 6:
		return 0, 0x12 + n, true
	case family == "net":
		return 1, n - 5, true
	case family == "virtioscsi":
		return 3, n + 1, true
	}
	return 0, 0, false
}

// pciOptions returns the PCI address options of device id, or nil if QEMU chooses the address.
func (s Spec) pciOptions(id string) Argument {
	if s.layout() < layoutFixedPCI {
		if slot := oldSlot(id); slot > 0 {
			return Argument{{"addr", fmt.Sprintf("0x%x", slot)}}
		}
		return nil
	}
	bus, slot, ok := pciAddress(id)
	if !ok {
		return nil
	}
	return Argument{{"bus", fmt.Sprintf("pci.%d", bus)}, {"addr", fmt.Sprintf("0x%x", slot)}}
}

// oldSlot returns a device's slot in the early layouts, which fixed the slots of only the first six disks and NICs. It
// returns 0 if there is none.
func oldSlot(id string) int {
	if id == "panic0" {
		return 9
	}
	if bus, slot, ok := pciAddress(id); ok && bus == 0 && id != "vga" {
		return slot
	}
	return 0
}

// bridges returns the PCI bridges that pciAddress refers to. On q35 they include pci.0, because the root bus does not
// support hotplug of conventional PCI devices.
func (s Spec) bridges() []Part {
	if s.layout() < layoutFixedPCI {
		return nil
	}
	if s.q35() {
		parts := []Part{
			{
				KindDevice,
				Argument{{"driver", "i82801b11-bridge"}, {"id", "pcidmi"}, {"bus", "pcie.0"}, {"addr", "0x1e"}},
			},
		}
		for n := range 4 {
			parts = append(parts, bridge(n, n+1, Argument{{"bus", "pcidmi"}, {"addr", fmt.Sprintf("0x%x", n+1)}}))
		}
		return parts
	}
	parts := []Part{bridge(1, 1, s.pciOptions("pci.1")), bridge(2, 2, s.pciOptions("pci.2"))}
	if s.SCSIController == scsiSingle {
		parts = append(parts, bridge(3, 3, s.pciOptions("pci.3")))
	}
	return parts
}

func bridge(n, chassis int, at Argument) Part {
	return Part{
		KindDevice,
		append(Argument{{"driver", "pci-bridge"}, {"id", fmt.Sprintf("pci.%d", n)}, {"chassis_nr", chassis}}, at...),
	}
}

// q35 reports whether the machine has PCI Express and no IDE.
func (s Spec) q35() bool { return strings.Contains(s.Machine, "q35") }
