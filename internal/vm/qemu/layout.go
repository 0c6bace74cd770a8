package qemu

import (
	"strconv"
	"strings"
)

// A layout determines which devices Argv adds to a VM implicitly. A guest keeps its layout across migrations until it
// is stopped and started, so an old layout must stay supported as long as guests may run with it.
const (
	layoutPlain         = iota // no suffix; used by the first version
	layoutPanic                // adds the pvpanic device
	layoutFixedPCI             // every device has Proxmox VE's PCI address
	layoutHotplug              // adds CPU or memory hotplug; other guests still start with layoutFixedPCI
	layoutQueues               // layoutFixedPCI with several queues for virtio NICs; not for guests with one vCPU
	layoutHotplugQueues        // layoutHotplug with the same queues
	currentLayout       = layoutHotplugQueues
)

// layoutSeparator separates QEMU's machine type from the layout number, as in "pc-i440fx-10.0+sauh1", like Proxmox VE's
// "+pve1". The layout is part of the machine name because every version of Sauh compares that name before a migration.
// QEMU would not reject a migration in which only one side has such a device, but the device would stop working.
const layoutSeparator = "+sauh"

// withLayout appends the earliest layout that a guest can start with to a machine type.
func withLayout(machine string) string { return appendLayout(machine, layoutFixedPCI) }

func appendLayout(machine string, layout int) string {
	return machine + layoutSeparator + strconv.Itoa(layout)
}

// splitMachine splits a machine name into type and layout. ok is false if the layout suffix is malformed.
func splitMachine(name string) (machine string, layout int, ok bool) {
	machine, mark, marked := strings.Cut(name, layoutSeparator)
	if !marked {
		return name, layoutPlain, true
	}
	layout, err := strconv.Atoi(mark)
	return machine, layout, err == nil && layout > layoutPlain && mark == strconv.Itoa(layout)
}

// hasPanicDevice reports whether s has the pvpanic device.
func (s Spec) hasPanicDevice() bool {
	return s.layout() >= layoutPanic
}

func (s Spec) layout() int {
	_, layout, _ := splitMachine(s.Machine)
	return layout
}
