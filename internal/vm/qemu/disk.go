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

// DiskParts are what disk d is made of, in the order in which they are added: controller, block nodes, device. A
// controller that another disk of s sits on is not among them. To take the disk out again, remove them backwards, with s as it is
// without d; the device first, and the others when it is gone.
func (s Spec) DiskParts(d Disk) []Part {
	parts := s.controller(d)
	if len(parts) > 0 && slices.ContainsFunc(s.Disks, func(o Disk) bool {
		there := s.controller(o)
		return o.ID != d.ID && len(there) > 0 && there[len(there)-1].ID() == parts[len(parts)-1].ID()
	}) {
		parts = nil
	}
	return append(parts, s.onController(d)...)
}

// onController are the parts of a disk whose controller is there.
func (s Spec) onController(d Disk) []Part {
	switch {
	case d.ID == tpmState: // which is not QEMU's to open
		return nil
	case d.ID == efiDisk: // which is the machine's flash memory
		return nodes(d)
	}
	var parts []Part
	if d.safe().IOThread && family(d) == "virtio" {
		parts = append(parts, ioThread(d.ID))
	}
	return append(append(parts, nodes(d)...), Part{KindDevice, s.diskDevice(d)})
}

// The disks that are on no bus.
const (
	efiDisk  = "efidisk0"
	tpmState = "tpmstate0"
)

// family is the bus of a disk, by its name: "scsi" of "scsi1".
func family(d Disk) string {
	f, _, _ := pveconf.SplitIndex(d.ID)
	return f
}

func ioThread(id string) Part {
	return Part{KindObject, Argument{{"qom-type", "iothread"}, {"id", "iothread-" + id}}}
}

// controllers are those of all disks, each once.
func (s Spec) controllers() [][]Part {
	var all [][]Part
	for _, d := range s.Disks {
		c := s.controller(d)
		if len(c) > 0 && !slices.ContainsFunc(all, func(o []Part) bool { return o[len(o)-1].ID() == c[len(c)-1].ID() }) {
			all = append(all, c)
		}
	}
	return all
}

// controller are the parts of what d sits on, the device last; none where the machine has it anyway.
func (s Spec) controller(d Disk) []Part {
	if family(d) == "sata" {
		return []Part{{KindDevice, append(Argument{{"driver", "ahci"}, {"id", "ahci0"}}, s.at("ahci0")...)}}
	}
	if family(d) != "scsi" || s.SCSIController == "" {
		return nil
	}
	id := s.controllerID(d)
	driver := s.SCSIController
	if driver != scsiSingle {
		device := append(Argument{{"driver", driver}, {"id", id}}, s.at(id)...)
		if n := s.queues(); n > 0 && driver == "virtio-scsi-pci" {
			device = append(device, Option{"num_queues", n})
		}
		return []Part{{KindDevice, device}}
	}
	device := append(Argument{{"driver", "virtio-scsi-pci"}, {"id", id}}, s.at(id)...)
	if n := cmp.Or(d.Queues, s.queues()); n > 0 {
		device = append(device, Option{"num_queues", n})
	}
	if !d.safe().IOThread {
		return []Part{{KindDevice, device}}
	}
	return []Part{ioThread(id), {KindDevice, append(device, Option{"iothread", "iothread-" + id})}}
}

// controllerID names the controller of a SCSI disk. One of LSI's carries seven.
func (s Spec) controllerID(d Disk) string {
	_, n, _ := pveconf.SplitIndex(d.ID)
	switch {
	case s.SCSIController == scsiSingle:
		return fmt.Sprintf("virtioscsi%d", n)
	case strings.HasPrefix(s.SCSIController, "lsi") && s.layout() >= layoutPlaces:
		return fmt.Sprintf("scsihw%d", n/7)
	}
	return "scsihw0"
}

// diskDevice is what the guest sees of a disk.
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
	if family(d) != "virtio" {
		return a
	}
	if d.safe().IOThread {
		a = append(a, Option{"iothread", "iothread-" + d.ID})
	}
	if n := s.queues(); n > 0 {
		a = append(a, Option{"num-queues", n})
	}
	return append(a, s.at(d.ID)...)
}

func diskDriver(d Disk) string {
	bus := "ide"
	switch family(d) {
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

// identityOf is what a disk says of itself.
func (s Spec) identityOf(d Disk) Argument {
	var a Argument
	if family(d) == "scsi" && !d.Passthrough && s.layout() >= layoutPlaces {
		a = append(a, Option{"device_id", "drive-" + d.ID}) // its name in /dev/disk/by-id, where it has no serial number
	}
	for _, o := range (Argument{{"serial", d.Serial}, {"model", d.Model}, {"vendor", d.Vendor}, {"product", d.Product}}) {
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

// busAddress is where a disk sits on its controller, which gives it its name in /dev/disk/by-path.
func (s Spec) busAddress(d Disk) Argument {
	_, n, _ := pveconf.SplitIndex(d.ID)
	switch family(d) {
	case "sata":
		return Argument{{"bus", fmt.Sprintf("ahci0.%d", n)}}
	case "ide":
		if s.q35() { // which has SATA ports alone; their order is Proxmox VE's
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
	case s.layout() < layoutPlaces:
		return Argument{bus, {"scsi-id", n}}
	case strings.HasPrefix(s.SCSIController, "lsi"):
		return Argument{bus, {"scsi-id", n % 7}}
	case s.SCSIController == "pvscsi":
		return Argument{bus, {"scsi-id", n}}
	}
	return Argument{bus, {"channel", 0}, {"scsi-id", 0}, {"lun", n}}
}

// Node is the name of the block node that the disk's device is given.
func (d Disk) Node() string { return d.node("drive") }

// node names one of the disk's block nodes.
func (d Disk) node(kind string) string {
	if d.Names == "" {
		return kind + "-" + d.ID
	}
	return kind + "-" + d.ID + "-" + d.Names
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

// nodes are a disk's nodes in QEMU's block layer: the file, and upon it the format, which the device is given.
func nodes(d Disk) []Part {
	if d.Empty() {
		return nil
	}
	d = d.safe()
	discard := "ignore"
	if d.Discard {
		discard = "unmap"
	}
	common := Argument{
		{"cache", Argument{{"direct", d.Direct}, {"no-flush", d.NoFlush}}}, {"discard", discard}, {"read-only", d.ReadOnly || d.CDROM},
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
	if d.Bytes > 0 && d.Format == storage.QCOW2 { // which has no size but its own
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

// fileNode is the lowest node: what holds the image.
func fileNode(d Disk) Argument {
	if d.ID == efiDisk && isRBD(d.Path) {
		// The firmware reads each sector before it changes a byte, and librbd's default policy caches no reads.
		d.Path += ":rbd_cache_policy=writeback"
	}
	if isRemote(d.Path) {
		return slices.Insert(ImageFile(d.Path), 1, Option{"node-name", d.node("file")})
	}
	return Argument{{"driver", fileDriver(d)}, {"node-name", d.node("file")}, {"filename", d.Path}, {"aio", d.aio()}, {"locking", "on"}}
}

// ImageFile is a node without a name that opens what a storage has at path, for [Process.Plug].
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

// Volumes that are none, as Proxmox VE writes them: an empty drive, and the node's own CD drive.
const (
	noMedium  = "none"
	hostCDROM = "cdrom"
)

// fileDriver is the driver of the lowest node: devices of the node have others than files.
func fileDriver(d Disk) string {
	switch {
	case !strings.HasPrefix(d.Path, "/dev/"):
		return "file"
	case d.CDROM && (d.Volume == hostCDROM || filepath.IsAbs(d.Volume) && !d.NoTray):
		return "host_cdrom" // which takes a device without a tray for an empty drive
	}
	return "host_device"
}

// aio is how QEMU talks to the file. The kernel's own interface refuses files that are read through the page cache.
func (d Disk) aio() string {
	if d.AIO == "" || d.AIO == "native" && !d.Direct {
		return "threads"
	}
	return d.AIO
}

// Backend is the path by which QMP's block commands know the disk's device. It stays, whatever becomes of the disk's nodes.
func (d Disk) Backend() string {
	if family(d) == "virtio" {
		return d.ID + "/virtio-backend"
	}
	return d.ID
}

// Object is the path of the disk's device among QEMU's objects.
func (d Disk) Object() string {
	if d.ID == efiDisk {
		return "/machine/system.flash1"
	}
	return "/machine/peripheral/" + d.ID
}

// Throttle is the command that holds a disk to its limits, or takes them away.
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
