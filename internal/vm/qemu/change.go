package qemu

import (
	"encoding/json"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// ChangeMethod is how a device change is applied to a running VM.
type ChangeMethod int

// Values of ChangeMethod.
const (
	// NoChange means that there is nothing to do.
	NoChange ChangeMethod = iota
	// InPlace means that the guest keeps the device and only its backend changes.
	InPlace
	// Replug means that the device is unplugged, plugged, or both in that order.
	Replug
	// Restart means that the change cannot be applied to a running VM.
	Restart
)

// WithDisk returns s with disk d, which replaces any disk with the same ID. An open image keeps its AIO mode.
func (s Spec) WithDisk(d Disk) Spec {
	d = s.confined(d)
	s.Disks, d.QEMU = slices.Clone(s.Disks), s.QEMU
	if i := slices.IndexFunc(s.Disks, func(o Disk) bool { return o.ID == d.ID }); i >= 0 {
		d.BootIndex = s.Disks[i].BootIndex // the firmware got the boot order at the start
		d.NodeSuffix = s.Disks[i].NodeSuffix
		if d.Volume == s.Disks[i].Volume {
			d = d.withAIOOf(s.Disks[i])
		}
		s.Disks[i] = d
		return s
	}
	d.BootIndex = s.freeBootIndex(d.BootIndex)
	s.Disks = append(s.Disks, d)
	return s
}

// WithNIC returns s with NIC n, which replaces any NIC with the same ID.
func (s Spec) WithNIC(n NIC) Spec {
	s.NICs = slices.Clone(s.NICs)
	if i := slices.IndexFunc(s.NICs, func(o NIC) bool { return o.ID == n.ID }); i >= 0 {
		n.BootIndex = s.NICs[i].BootIndex
		s.NICs[i] = n
		return s
	}
	n.BootIndex = s.freeBootIndex(n.BootIndex)
	s.NICs = append(s.NICs, n)
	return s
}

// freeBootIndex returns n, or 0 if another device has that boot index. QEMU rejects duplicates.
func (s Spec) freeBootIndex(n int) int {
	if slices.ContainsFunc(s.Disks, func(d Disk) bool { return d.BootIndex == n }) ||
		slices.ContainsFunc(s.NICs, func(c NIC) bool { return c.BootIndex == n }) {
		return 0
	}
	return n
}

// Without returns s without the disk, NIC, vCPU or DIMM id.
func (s Spec) Without(id string) Spec {
	s = s.withoutCPUOrDIMM(id)
	s.Disks = slices.DeleteFunc(slices.Clone(s.Disks), func(d Disk) bool { return d.ID == id })
	s.NICs = slices.DeleteFunc(slices.Clone(s.NICs), func(n NIC) bool { return n.ID == id })
	return s
}

// Disk returns the disk id.
func (s Spec) Disk(id string) (d Disk, ok bool) {
	i := slices.IndexFunc(s.Disks, func(d Disk) bool { return d.ID == id })
	if i < 0 {
		return Disk{}, false
	}
	return s.Disks[i], true
}

// NIC returns the NIC with the given ID.
func (s Spec) NIC(id string) (n NIC, ok bool) {
	i := slices.IndexFunc(s.NICs, func(n NIC) bool { return n.ID == id })
	if i < 0 {
		return NIC{}, false
	}
	return s.NICs[i], true
}

// partsOf returns the parts of device id, or nil if s has no such device.
func (s Spec) partsOf(id string) []Part {
	if d, ok := s.Disk(id); ok {
		return s.DiskParts(d)
	}
	if n, ok := s.NIC(id); ok {
		return s.NICParts(n)
	}
	return s.cpuOrDIMMParts(id)
}

// ChangeMethod returns how device id of a VM running as s is changed to match next. The specs must be equal otherwise.
func (s Spec) ChangeMethod(next Spec, id string) ChangeMethod {
	method := NoChange
	if d, has := s.Disk(id); has {
		to, stays := next.Disk(id)
		method = s.diskChangeMethod(next, d, to, stays)
	} else if n, has := s.NIC(id); has {
		to, stays := next.NIC(id)
		method = s.nicChangeMethod(next, n, to, stays)
	} else if (s.partsOf(id) == nil) != (next.partsOf(id) == nil) {
		method = Replug
	}
	if method == Replug && !(s.hotpluggable(id) && next.hotpluggable(id)) {
		return Restart
	}
	return method
}

func (s Spec) diskChangeMethod(next Spec, d, to Disk, stays bool) ChangeMethod {
	old, now := s.DiskParts(d), next.DiskParts(to)
	switch {
	case !stays:
		return Replug
	case sameJSON(d, to):
		return NoChange
	case d.CDROM != to.CDROM:
		return Restart
	case !d.CDROM && d.Volume != to.Volume:
		return Replug
	case !sameJSON(guestSide(old), guestSide(now)) || d.ReadOnly != to.ReadOnly:
		return Restart // replugging would remove a disk that the guest is using
	case d.hasFixedAIO() && d.withWorkarounds().aio() != to.withWorkarounds().aio():
		return Restart // QEMU cannot reopen an image with another mode
	}
	return InPlace
}

func (s Spec) nicChangeMethod(next Spec, n, to NIC, stays bool) ChangeMethod {
	switch {
	case stays && sameJSON(n, to):
		return NoChange
	case stays && sameJSON(s.NICParts(n), next.NICParts(to)): // only the bridge, link state or rate limit differs
		return InPlace
	}
	return Replug
}

// guestSide returns the parts that the guest sees or that cannot change without them. It omits a drive's medium.
func guestSide(parts []Part) []Part {
	var out []Part
	for _, p := range parts {
		if p.Kind == KindNode {
			continue
		}
		p.Argument = slices.DeleteFunc(slices.Clone(p.Argument), func(o Option) bool { return o.Name == "drive" })
		out = append(out, p)
	}
	return out
}

func sameJSON(a, b any) bool {
	x, errX := json.Marshal(a)
	y, errY := json.Marshal(b)
	return errX == nil && errY == nil && string(x) == string(y)
}

// hotpluggable reports whether device id can be plugged and unplugged while the VM runs as s.
func (s Spec) hotpluggable(id string) bool {
	family, _, _ := pveconf.SplitIndex(id)
	parts := s.partsOf(id)
	if len(parts) == 0 || s.cpuOrDIMMParts(id) != nil {
		return true
	}
	if s.NoACPI || !slices.Contains([]string{"virtio", "scsi", "net"}, family) {
		return false // hotplug needs ACPI, and IDE and SATA do not support it
	}
	// The early device layouts (see layout.go) let QEMU choose some PCI addresses, which would then differ after a
	// migration.
	for _, p := range parts {
		bus := p.Argument.text("bus")
		if p.Kind == KindDevice && p.Argument.text("addr") == "" && !strings.HasPrefix(bus, "scsihw") &&
			!strings.HasPrefix(bus, "virtioscsi") {
			return false
		}
	}
	return true
}

// settingsOf returns the QMP commands for the settings of disk or NIC id that its parts cannot express.
func (s Spec) settingsOf(id string) []Command {
	if d, ok := s.Disk(id); ok && !d.Empty() {
		return []Command{d.Throttle()}
	}
	if n, ok := s.NIC(id); ok {
		return []Command{n.Link()}
	}
	return nil
}
