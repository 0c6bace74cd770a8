package qemu

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// scsiSingle is the value of scsihw that gives each disk a controller of its own.
const scsiSingle = "virtio-scsi-single"

// DiskParts returns the parts of disk d in the order in which they are added: controller, block nodes, device. It omits
// a controller that another disk of s uses. To unplug the disk, remove the parts in reverse order, and wait for the
// device to disappear before removing the others.
func (s Spec) DiskParts(d Disk) []Part {
	parts := s.controller(d)
	if len(parts) > 0 && slices.ContainsFunc(s.Disks, func(o Disk) bool {
		other := s.controller(o)
		return o.ID != d.ID && len(other) > 0 && other[len(other)-1].ID() == parts[len(parts)-1].ID()
	}) {
		parts = nil
	}
	return append(parts, s.partsWithoutController(d)...)
}

// partsWithoutController returns the parts of a disk without its controller.
func (s Spec) partsWithoutController(d Disk) []Part {
	switch {
	case d.ID == tpmState: // opened by swtpm, not by QEMU
		return nil
	case d.ID == efiDisk: // attached as pflash, without a device
		return nodes(d)
	}
	var parts []Part
	if d.withWorkarounds().IOThread && busType(d) == "virtio" {
		parts = append(parts, ioThread(d.ID))
	}
	return append(append(parts, nodes(d)...), Part{KindDevice, s.diskDevice(d)})
}

// IDs of the disks that are not on a bus.
const (
	efiDisk  = "efidisk0"
	tpmState = "tpmstate0"
)

// busType returns the bus type of a disk, such as "scsi" for "scsi1".
func busType(d Disk) string {
	f, _, _ := pveconf.SplitIndex(d.ID)
	return f
}

func ioThread(id string) Part {
	return Part{KindObject, Argument{{"qom-type", "iothread"}, {"id", "iothread-" + id}}}
}

// controllers returns the controllers of all disks, without duplicates.
func (s Spec) controllers() [][]Part {
	var all [][]Part
	for _, d := range s.Disks {
		c := s.controller(d)
		if len(c) > 0 && !slices.ContainsFunc(all, func(o []Part) bool {
			return o[len(o)-1].ID() == c[len(c)-1].ID()
		}) {
			all = append(all, c)
		}
	}
	return all
}

// controller returns the parts of d's controller, with the device last, or nil if d needs no extra controller.
func (s Spec) controller(d Disk) []Part {
	if busType(d) == "sata" {
		return []Part{{KindDevice, append(Argument{{"driver", "ahci"}, {"id", "ahci0"}}, s.pciOptions("ahci0")...)}}
	}
	if busType(d) != "scsi" || s.SCSIController == "" {
		return nil
	}
	id := s.controllerID(d)
	driver := s.SCSIController
	if driver != scsiSingle {
		device := append(Argument{{"driver", driver}, {"id", id}}, s.pciOptions(id)...)
		if n := s.queues(); n > 0 && driver == "virtio-scsi-pci" {
			device = append(device, Option{"num_queues", n})
		}
		return []Part{{KindDevice, device}}
	}
	device := append(Argument{{"driver", "virtio-scsi-pci"}, {"id", id}}, s.pciOptions(id)...)
	if n := cmp.Or(d.Queues, s.queues()); n > 0 {
		device = append(device, Option{"num_queues", n})
	}
	if !d.withWorkarounds().IOThread {
		return []Part{{KindDevice, device}}
	}
	return []Part{ioThread(id), {KindDevice, append(device, Option{"iothread", "iothread-" + id})}}
}

// controllerID returns the ID of a SCSI disk's controller. An LSI controller holds seven disks.
func (s Spec) controllerID(d Disk) string {
	_, n, _ := pveconf.SplitIndex(d.ID)
	switch {
	case s.SCSIController == scsiSingle:
		return fmt.Sprintf("virtioscsi%d", n)
	case strings.HasPrefix(s.SCSIController, "lsi") && s.layout() >= layoutFixedPCI:
		return fmt.Sprintf("scsihw%d", n/7)
	}
	return "scsihw0"
}

// diskDevice returns the guest-visible device of a disk.
func (s Spec) diskDevice(d Disk) Argument {
	a := Argument{{"driver", diskDriver(d)}}
	if !d.CDROM && !d.Passthrough {
		a = append(a, Option{"write-cache", onOff(!d.WriteThrough)})
	}
	a = append(a, s.busAddress(d)...)
	a = append(a, Option{"id", d.ID})
	if !d.Empty() {
		a = append(a, Option{"drive", d.Node()})
	}
	if !d.CDROM {
		a = append(a, Option{"werror", d.WError}, Option{"rerror", d.RError})
	}
	a = append(a, s.identityOf(d)...)
	if d.BootIndex != 0 {
		a = append(a, Option{"bootindex", d.BootIndex})
	}
	if busType(d) != "virtio" {
		return a
	}
	if d.withWorkarounds().IOThread {
		a = append(a, Option{"iothread", "iothread-" + d.ID})
	}
	if n := s.queues(); n > 0 {
		a = append(a, Option{"num-queues", n})
	}
	return append(a, s.pciOptions(d.ID)...)
}

func diskDriver(d Disk) string {
	bus := "ide"
	switch busType(d) {
	case "virtio":
		return "virtio-blk-pci"
	case "scsi":
		bus = "scsi"
	}
	switch {
	case d.CDROM:
		return bus + "-cd"
	case d.Passthrough:
		return "scsi-block"
	}
	return bus + "-hd"
}

// identityOf returns the options for the identity that a disk reports to the guest.
func (s Spec) identityOf(d Disk) Argument {
	var a Argument
	if busType(d) == "scsi" && !d.Passthrough && s.layout() >= layoutFixedPCI {
		a = append(a, Option{"device_id", "drive-" + d.ID}) // its name in /dev/disk/by-id if it has no serial number
	}
	for _, o := range (Argument{
		{"serial", d.Serial}, {"model", d.Model}, {"vendor", d.Vendor}, {"product", d.Product},
	}) {
		if o.Value != "" {
			a = append(a, o)
		}
	}
	if n, err := strconv.ParseUint(d.WWN, 0, 64); err == nil {
		a = append(a, Option{"wwn", n})
	}
	if d.SSD {
		a = append(a, Option{"rotation_rate", 1})
	}
	return a
}

// busAddress returns a disk's address on its controller, which determines its name in /dev/disk/by-path.
func (s Spec) busAddress(d Disk) Argument {
	_, n, _ := pveconf.SplitIndex(d.ID)
	switch busType(d) {
	case "sata":
		return Argument{{"bus", fmt.Sprintf("ahci0.%d", n)}}
	case "ide":
		if s.q35() { // q35 has only SATA ports; the order is Proxmox VE's
			return Argument{{"bus", fmt.Sprintf("ide.%d", n/2+2*(n%2))}, {"unit", 0}}
		}
		return Argument{{"bus", fmt.Sprintf("ide.%d", n/2)}, {"unit", n % 2}}
	case "scsi":
		return s.scsiAddress(d, n)
	}
	return nil
}

func (s Spec) scsiAddress(d Disk, n int) Argument {
	bus := Option{"bus", s.controllerID(d) + ".0"}
	switch {
	case s.layout() < layoutFixedPCI:
		return Argument{bus, {"scsi-id", n}}
	case strings.HasPrefix(s.SCSIController, "lsi"):
		return Argument{bus, {"scsi-id", n % 7}}
	case s.SCSIController == "pvscsi":
		return Argument{bus, {"scsi-id", n}}
	}
	return Argument{bus, {"channel", 0}, {"scsi-id", 0}, {"lun", n}}
}

// Node returns the name of the block node attached to the disk's device.
func (d Disk) Node() string { return d.node("drive") }

// node names one of the disk's block nodes.
func (d Disk) node(kind string) string {
	if d.NodeSuffix == "" {
		return kind + "-" + d.ID
	}
	return kind + "-" + d.ID + "-" + d.NodeSuffix
}

func (d Disk) hasLargeCaches() bool { return d.Format == storage.QCOW2 && !d.ReadOnly && !d.CDROM }

// DiskCacheMiB is how much memory QEMU may use for the tables of the machine's writable qcow2 images.
func (s Spec) DiskCacheMiB() (mib int64) {
	for _, d := range s.Disks {
		if d.hasLargeCaches() {
			mib += (storage.L2CacheSize + storage.RefcountCacheSize) >> 20
		}
	}
	return mib
}

// nodes returns a disk's block nodes: the protocol node first, and last the format node that the device uses.
func nodes(d Disk) []Part {
	if d.Empty() {
		return nil
	}
	d = d.withWorkarounds()
	discard := "ignore"
	if d.Discard {
		discard = "unmap"
	}
	common := Argument{
		{"cache", Argument{{"direct", d.Direct}, {"no-flush", d.NoFlush}}},
		{"discard", discard},
		{"read-only", d.ReadOnly || d.CDROM},
	}
	file := append(fileNode(d), common...)
	if d.StaleLength { // read-only, so that QEMU refuses to run the guest on this node
		file.set("node-name", d.node("stale"))
		file.set("read-only", true)
	}
	top := Argument{
		{"driver", string(cmp.Or(d.Format, storage.Raw))}, {"node-name", d.Node()}, {"file", file.text("node-name")},
	}
	if d.hasLargeCaches() {
		top = append(top, Option{"l2-cache-size", int64(storage.L2CacheSize)},
			Option{"refcount-cache-size", int64(storage.RefcountCacheSize)})
	}
	parts := []Part{{KindNode, file}}
	if d.Bytes > 0 && d.Format == storage.QCOW2 { // qcow2 has no size option, so add a raw node on top
		top[1].Value = d.node("format")
		parts = append(parts, Part{KindNode, append(top, common...)})
		top = Argument{{"driver", "raw"}, {"node-name", d.Node()}, {"file", d.node("format")}}
	}
	top = append(top, common...)
	if d.Bytes > 0 {
		top = append(top, Option{"size", d.Bytes})
	}
	if d.DetectZeroes != "" {
		top = append(top, Option{"detect-zeroes", d.DetectZeroes})
	}
	return append(parts, Part{KindNode, top})
}

// fileNode returns the protocol node of d.
func fileNode(d Disk) Argument {
	if d.ID == efiDisk && isRBD(d.Path) {
		// The firmware reads each sector before it changes a byte, and librbd's default policy caches no reads.
		d.Path += ":rbd_cache_policy=writeback"
	}
	if isRemote(d.Path) {
		return slices.Insert(ImageFile(d.Path), 1, Option{"node-name", d.node("file")})
	}
	return Argument{
		{"driver", fileDriver(d)},
		{"node-name", d.node("file")},
		{"filename", d.Path},
		{"aio", d.aio()},
		{"locking", "on"},
	}
}

// ImageFile returns an unnamed protocol node for the image at path, for use with [Process.Plug].
func ImageFile(path string) Argument {
	if r, err := parseRBD(path); err == nil {
		return r.file(path)
	}
	if n, err := nfsFile(path); err == nil {
		return n
	}
	return Argument{{"driver", fileDriver(Disk{Path: path})}, {"filename", path}, {"locking", "on"}}
}

// Empty reports whether d is a drive without a medium.
func (d Disk) Empty() bool { return d.Volume == noMedium }

// Proxmox VE's special volume names for an empty drive and for the host's CD drive.
const (
	noMedium  = "none"
	hostCDROM = "cdrom"
)

// fileDriver returns the driver of the protocol node for a local file or device.
func fileDriver(d Disk) string {
	switch {
	case !strings.HasPrefix(d.Path, "/dev/"):
		return "file"
	case d.CDROM && (d.Volume == hostCDROM || filepath.IsAbs(d.Volume) && !d.NoTray):
		return "host_cdrom" // this driver treats a device without a tray as an empty drive
	}
	return "host_device"
}

// Backend returns the ID by which QMP block commands address the disk's device. It does not change with the block
// nodes.
func (d Disk) Backend() string {
	if busType(d) == "virtio" {
		return d.ID + "/virtio-backend"
	}
	return d.ID
}

// Object returns the QOM path of the disk's device.
func (d Disk) Object() string {
	if d.ID == efiDisk {
		return "/machine/system.flash1"
	}
	return "/machine/peripheral/" + d.ID
}

// Throttle returns the command that sets or clears the disk's I/O limits.
func (d Disk) Throttle() Command {
	a := Argument{{"id", d.Backend()}}
	for _, l := range []struct {
		name string
		pveconf.Limit
	}{
		{"bps", d.Limits.Bytes},
		{"bps_rd", d.Limits.ReadBytes},
		{"bps_wr", d.Limits.WriteBytes},
		{"iops", d.Limits.IOPS},
		{"iops_rd", d.Limits.ReadIOPS},
		{"iops_wr", d.Limits.WriteIOPS},
	} {
		a = append(a, Option{l.name, l.PerSecond})
		if l.Burst > 0 {
			a = append(a, Option{l.name + "_max", l.Burst}, Option{l.name + "_max_length", max(1, l.BurstSeconds)})
		}
	}
	return Command{"block_set_io_throttle", a}
}
