package qemu

import (
	"strconv"
	"strings"
)

// The layouts: which devices Argv adds to a machine by itself. A running guest keeps the layout it was started with, through
// each migration, until it is switched off and on; so an old one stays here as long as guests may run with it.
const (
	layoutPlain   = iota // no mark: what the first version started
	layoutPanic          // the device through which a guest says that it panicked
	layoutPlaces         // every device has the place that Proxmox VE gives it
	layoutPlugs          // the same, and processors or memory are devices; other guests that start now have layoutPlaces
	currentLayout = layoutPlugs
)

// layoutMark stands between QEMU's machine type and the layout's number, "pc-i440fx-10.0+sauh1", as Proxmox VE has its "+pve1".
// The layout is part of the machine's name because every version of this program compares that before a migration: a device
// that only one side has would make QEMU's migration neither fail nor work.
const layoutMark = "+sauh"

// withLayout marks QEMU's machine type with the layout of guests that start now, unless their processors or memory are plugged in.
func withLayout(machine string) string { return markLayout(machine, layoutPlaces) }

func markLayout(machine string, layout int) string {
	return machine + layoutMark + strconv.Itoa(layout)
}

// splitMachine takes a machine's name apart. ok is false if the mark is none that any version writes.
func splitMachine(name string) (machine string, layout int, ok bool) {
	machine, mark, marked := strings.Cut(name, layoutMark)
	if !marked {
		return name, layoutPlain, true
	}
	layout, err := strconv.Atoi(mark)
	return machine, layout, err == nil && layout > layoutPlain && mark == strconv.Itoa(layout)
}

// hasPanicDevice reports whether s has the device through which a guest says that it panicked.
func (s Spec) hasPanicDevice() bool {
	return s.layout() >= layoutPanic
}

func (s Spec) layout() int {
	_, layout, _ := splitMachine(s.Machine)
	return layout
}
