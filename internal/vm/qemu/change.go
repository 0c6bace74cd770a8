package qemu

import (
	"encoding/json"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// Way is how a disk or card of a machine that runs becomes another one.
type Way int

// The ways.
const (
	// Same: there is nothing to do.
	Same Way = iota
	// InPlace: the guest keeps the device, and what is behind it changes.
	InPlace
	// Exchange: the device is taken away, or added, or both in this order.
	Exchange
	// Restart: a machine that runs cannot be changed like that.
	Restart
)

// WithDisk is s with disk d, in the place of the one with its id if there is one.
func (s Spec) WithDisk(d Disk) Spec {
	s.Disks, d.QEMU = slices.Clone(s.Disks), s.QEMU
	if i := slices.IndexFunc(s.Disks, func(o Disk) bool { return o.ID == d.ID }); i >= 0 {
		d.BootIndex = s.Disks[i].BootIndex // the firmware was told at the start
		d.Names = s.Disks[i].Names
		s.Disks[i] = d
		return s
	}
	d.BootIndex = s.freeBootIndex(d.BootIndex)
	s.Disks = append(s.Disks, d)
	return s
}

// WithNIC is s with card n, in the place of the one with its id if there is one.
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

// freeBootIndex is a new device's place in the boot order, 0 for none if another one has it: QEMU refuses two.
func (s Spec) freeBootIndex(n int) int {
	if slices.ContainsFunc(s.Disks, func(d Disk) bool { return d.BootIndex == n }) ||
		slices.ContainsFunc(s.NICs, func(c NIC) bool { return c.BootIndex == n }) {
		return 0
	}
	return n
}

// Without is s without the disk, card, processor or module id.
func (s Spec) Without(id string) Spec {
	s = s.withoutSize(id)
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

// NIC returns the card id.
func (s Spec) NIC(id string) (n NIC, ok bool) {
	i := slices.IndexFunc(s.NICs, func(n NIC) bool { return n.ID == id })
	if i < 0 {
		return NIC{}, false
	}
	return s.NICs[i], true
}

// partsOf are the parts of the device id, none if s has no such.
func (s Spec) partsOf(id string) []Part {
	if d, ok := s.Disk(id); ok {
		return s.DiskParts(d)
	}
	if n, ok := s.NIC(id); ok {
		return s.NICParts(n)
	}
	return s.sizeParts(id)
}

// WayTo says how the device id of a machine that runs as s becomes that of next, which is like s otherwise.
func (s Spec) WayTo(next Spec, id string) Way {
	way := Same
	if d, has := s.Disk(id); has {
		to, stays := next.Disk(id)
		way = s.diskWay(next, d, to, stays)
	} else if n, has := s.NIC(id); has {
		to, stays := next.NIC(id)
		way = s.nicWay(next, n, to, stays)
	} else if (s.partsOf(id) == nil) != (next.partsOf(id) == nil) {
		way = Exchange
	}
	if way == Exchange && !(s.plugs(id) && next.plugs(id)) {
		return Restart
	}
	return way
}

func (s Spec) diskWay(next Spec, d, to Disk, stays bool) Way {
	old, now := s.DiskParts(d), next.DiskParts(to)
	switch {
	case !stays:
		return Exchange
	case sameJSON(d, to):
		return Same
	case d.CDROM != to.CDROM:
		return Restart
	case !d.CDROM && d.Volume != to.Volume:
		return Exchange
	case !sameJSON(guestSide(old), guestSide(now)) || d.ReadOnly != to.ReadOnly:
		return Restart // the guest has it open: to plug it anew would tear it out
	}
	return InPlace
}

func (s Spec) nicWay(next Spec, n, to NIC, stays bool) Way {
	switch {
	case stays && sameJSON(n, to):
		return Same
	case stays && sameJSON(s.NICParts(n), next.NICParts(to)): // the bridge, the cable, the rate
		return InPlace
	}
	return Exchange
}

// guestSide are the parts that a guest sees, or that are fixed with them. Which medium is in a drive is not among them.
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

// plugs reports whether the device id can be added and taken away while the machine runs as s.
func (s Spec) plugs(id string) bool {
	family, _, _ := pveconf.SplitIndex(id)
	parts := s.partsOf(id)
	if len(parts) == 0 || s.sizeParts(id) != nil {
		return true
	}
	if s.NoACPI || !slices.Contains([]string{"virtio", "scsi", "net"}, family) {
		return false // the guest would not be told; IDE and SATA have no plugs
	}
	// One of the first layouts lets QEMU choose the place of some devices: after a migration it would be another one.
	for _, p := range parts {
		bus := p.Argument.text("bus")
		if p.Kind == KindDevice && p.Argument.text("addr") == "" && !strings.HasPrefix(bus, "scsihw") && !strings.HasPrefix(bus, "virtioscsi") {
			return false
		}
	}
	return true
}

// settingsOf are the commands that give the disk or card id what no part of it says.
func (s Spec) settingsOf(id string) []Command {
	if d, ok := s.Disk(id); ok && !d.Empty() {
		return []Command{d.Throttle()}
	}
	if n, ok := s.NIC(id); ok {
		return []Command{n.Link()}
	}
	return nil
}
