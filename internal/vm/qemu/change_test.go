package qemu

import "testing"

func TestChangeMethod(t *testing.T) {
	disk := func(f func(*Disk)) Disk {
		d := Disk{ID: "virtio1", Volume: "nas:a", Path: "/a", WError: "stop", RError: "stop"}
		f(&d)
		return d
	}
	nic := func(f func(*NIC)) NIC {
		n := NIC{ID: "net1", Device: virtioNet, MAC: "BC:24:11:00:00:01", Bridge: "vmbr0", Tap: "tap100i1"}
		f(&n)
		return n
	}
	cd := Disk{ID: "ide2", Volume: "nas:iso", Path: "/iso", CDROM: true}
	s := Spec{
		Machine: withLayout("pc"), SCSIController: "virtio-scsi-pci",
	}.WithDisk(disk(func(*Disk) {})).WithNIC(nic(func(*NIC) {})).WithDisk(cd)
	empty := cd
	empty.Volume, empty.Path = "none", ""
	hard := cd
	hard.CDROM = false
	with := func(d Disk) Spec { return s.WithDisk(d) }
	for _, c := range []struct {
		name string
		next Spec
		id   string
		want ChangeMethod
	}{
		{"nothing", s, "virtio1", NoChange},
		{"no such device", s, "virtio9", NoChange},
		{"a disk is removed", s.Without("virtio1"), "virtio1", Replug},
		{"a disk is added", with(Disk{ID: "scsi1", Volume: "nas:b", Path: "/b"}), "scsi1", Replug},
		{"another volume", with(disk(func(d *Disk) { d.Volume, d.Path = "nas:b", "/b" })), "virtio1", Replug},
		{"backend options", with(disk(func(d *Disk) { d.Discard = true })), "virtio1", InPlace},
		{"guest-visible options", with(disk(func(d *Disk) { d.Serial = "x" })), "virtio1", Restart},
		{"guest access options", with(disk(func(d *Disk) { d.ReadOnly = true })), "virtio1", Restart},
		{"the disc in a drive", with(empty), "ide2", InPlace},
		{"a drive becomes a disk", with(hard), "ide2", Restart},
		{"an IDE drive is removed", s.Without("ide2"), "ide2", Restart},
		{"a SATA disk is added", with(Disk{ID: "sata1", Volume: "nas:b", Path: "/b"}), "sata1", Restart},
		{"another bridge", s.WithNIC(nic(func(n *NIC) { n.Bridge = "vmbr1" })), "net1", InPlace},
		{"another address", s.WithNIC(nic(func(n *NIC) { n.MAC = "BC:24:11:00:00:02" })), "net1", Replug},
		{"the bridge is removed", s.WithNIC(nic(func(n *NIC) { n.Bridge, n.Tap = "", "" })), "net1", Replug},
		{"a NIC is removed", s.Without("net1"), "net1", Replug},
	} {
		if got := s.ChangeMethod(c.next, c.id); got != c.want {
			t.Errorf("%s: method %d, want %d", c.name, got, c.want)
		}
	}
	old := s
	old.Machine = "pc-i440fx-10.0"
	if got := old.ChangeMethod(old.WithDisk(Disk{ID: "virtio8", Volume: "nas:b", Path: "/b"}),
		"virtio8"); got != Restart {
		t.Errorf("disk without a fixed address in an old layout: method %d", got)
	}
	old.NoACPI = true
	if got := old.ChangeMethod(old.Without("virtio1"), "virtio1"); got != Restart {
		t.Errorf("guest without ACPI: method %d", got)
	}
}

func TestNewDeviceDoesNotReuseBootIndex(t *testing.T) {
	s := Spec{}.WithDisk(Disk{ID: "scsi0", BootIndex: 100})
	s = s.WithDisk(Disk{ID: "virtio0", BootIndex: 100}).WithNIC(NIC{ID: "net0", BootIndex: 101}).WithDisk(Disk{
		ID: "scsi0", Serial: "x",
	})
	if s.Disks[0].BootIndex != 100 || s.Disks[1].BootIndex != 0 || s.NICs[0].BootIndex != 101 {
		t.Errorf("%+v", s)
	}
}
