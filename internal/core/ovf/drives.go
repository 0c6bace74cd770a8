package ovf

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"
)

// Controllers that QEMU emulates. The SCSI ones are values of the guest option scsihw.
const (
	ide        = "ide"
	sata       = "sata"
	pvscsi     = "pvscsi"
	virtioSCSI = "virtio-scsi-single"
)

// scsi is the bus of both SCSI controllers.
const scsi = "scsi"

// drive is a disk or CD-ROM drive with its place in the original machine.
type drive struct {
	Disk
	id         string // InstanceID
	controller string // one of the constants above, or the name of another model; "" if there is none
	bus, unit  int    // the controller's number, and the drive's on it
}

func (r *reader) readDrives() error {
	byID := map[string]*element{}
	for _, item := range r.items {
		if kind := resourceType(item); kind == typeIDE || kind == typeSCSI || kind == typeOtherStorage {
			byID[item.value("InstanceID")] = item
		}
	}
	newDrive := func(item *element) *drive {
		parent := byID[item.value("Parent")]
		return &drive{
			id: item.value("InstanceID"), controller: controllerOf(parent), unit: number(item.value("AddressOnParent")),
			bus: number(cmp.Or(parent.value("Address"), parent.value("BusNumber"))),
		}
	}

	media := r.newCatalog()
	var disks []*drive
	var cds []*element
	for _, item := range r.items {
		switch kind, id := medium(item); {
		case resourceType(item) == typeCD || resourceType(item) == typeDVD:
			cds = append(cds, item)
		case resourceType(item) != typeDisk:
		case kind == "":
			r.ignoredDevices = append(r.ignoredDevices, deviceName(item))
		default:
			d := newDrive(item)
			var err error
			if d.Disk, err = media.disk(kind, id); err != nil {
				return err
			}
			disks = append(disks, d)
		}
	}
	if err := r.placeDisks(disks); err != nil {
		return err
	}
	for _, item := range cds {
		r.placeCD(newDrive(item), item, media)
	}
	for _, disk := range r.envelope.child("DiskSection").all("Disk") {
		if !media.attached[disk] {
			r.ignoredDevices = append(r.ignoredDevices, "unattached disk "+disk.attr("diskId"))
		}
	}
	r.setBootOrder(disks)
	return nil
}

func controllerOf(item *element) string {
	if item == nil {
		return ""
	}
	models := strings.Join(subtypes(item), " ")
	switch {
	case resourceType(item) == typeIDE:
		return ide
	case strings.Contains(models, "virtio"):
		return virtioSCSI
	case strings.Contains(models, "virtualscsi"):
		return pvscsi
	case strings.Contains(models, "nvme"):
		return "NVMe"
	case strings.Contains(models, "lsilogicsas"):
		return "LSI Logic SAS"
	case strings.Contains(models, "lsilogic"): // not QEMU's "lsi", which is an older chip with another driver
		return "LSI Logic"
	case strings.Contains(models, "buslogic"):
		return "BusLogic"
	case resourceType(item) == typeOtherStorage:
		return sata
	}
	return "SCSI"
}

// substituteBus is for disks whose controller QEMU lacks: the bus for which the system most likely has a driver.
func (r *reader) substituteBus() string {
	switch r.Settings["ostype"] {
	case "l26":
		return scsi
	case "w2k", "wxp", "w2k3", "l24": // older than AHCI
		return ide
	}
	return sata
}

// placeDisks gives each disk a slot, in the order of the original addresses.
func (r *reader) placeDisks(disks []*drive) error {
	// A guest has one kind of SCSI controller. Not every build of OVMF can boot from PVSCSI.
	scsihw := virtioSCSI
	if !r.UEFI() && slices.ContainsFunc(disks, func(d *drive) bool { return d.controller == pvscsi }) {
		scsihw = pvscsi
	}
	r.Disks = make([]Disk, len(disks))
	next := map[string]int{}
	for _, d := range slices.SortedStableFunc(slices.Values(disks), func(a, b *drive) int {
		return cmp.Or(cmp.Compare(a.bus, b.bus), cmp.Compare(a.unit, b.unit))
	}) {
		bus, kept := r.substituteBus(), true
		switch d.controller {
		case ide, sata:
			bus = d.controller
		case scsihw:
			bus = scsi
		default:
			kept = false
		}
		wanted := max(d.unit, next[bus])
		if d.controller == ide {
			wanted = 2*d.bus + d.unit
		}
		used, slot := r.freeSlot(wanted, bus, sata, scsi)
		if used == "" {
			return errors.New("the appliance has more disks than a guest has slots for")
		}
		d.Key, next[used] = used+strconv.Itoa(slot), slot+1
		r.Disks[slices.Index(disks, d)] = d.Disk
		if used == scsi {
			r.Settings["scsihw"] = scsihw
		}
		if d.controller == "NVMe" {
			r.Warn(WarnNVMe, d.Key, "")
		} else if d.controller != "" && (!kept || used != bus) {
			names := map[string]string{ide: "IDE", sata: "SATA", pvscsi: "VMware PVSCSI", virtioSCSI: "VirtIO SCSI"}
			r.Warn(WarnControllerReplaced, d.Key, cmp.Or(names[d.controller], d.controller))
		}
	}
	return nil
}

func (r *reader) placeCD(d *drive, item *element, media *catalog) {
	first, wanted := ide, 2*d.bus+d.unit
	if d.controller == sata {
		first, wanted = sata, d.unit
	}
	bus, slot := r.freeSlot(wanted, first, ide, sata)
	if bus == "" {
		r.ignoredDevices = append(r.ignoredDevices, deviceName(item))
		return
	}
	key := bus + strconv.Itoa(slot)
	r.Settings[key] = "none,media=cdrom"
	if kind, id := medium(item); kind != "" {
		if disk := media.disks[id]; kind == "disk" && disk != nil {
			media.attached[disk], id = true, disk.attr("fileRef")
		}
		r.Warn(WarnCDImageIgnored, key, cmp.Or(media.files[id].attr("href"), id))
	}
}

// freeSlot finds the wanted slot, or the next free one, on the first bus that is not full. bus is "" if all are.
func (r *reader) freeSlot(wanted int, buses ...string) (bus string, slot int) {
	for _, bus := range buses {
		slots := map[string]int{ide: 4, sata: 6, scsi: 31}[bus]
		if wanted >= slots {
			wanted = 0
		}
		for i := range slots {
			slot := (wanted + i) % slots
			key := bus + strconv.Itoa(slot)
			if r.Settings[key] == "" && !slices.ContainsFunc(r.Disks, func(d Disk) bool { return d.Key == key }) {
				return bus, slot
			}
		}
		wanted = 0
	}
	return "", 0
}

// setBootOrder lists the disks that have content: first those that VMware's boot order names, then the others.
func (r *reader) setBootOrder(disks []*drive) {
	var order []string
	add := func(d *drive) {
		if d.File != "" && !slices.Contains(order, d.Key) {
			order = append(order, d.Key)
		}
	}
	for _, entry := range r.system.all("BootOrderSection") {
		id := entry.attr("instanceId")
		if i := slices.IndexFunc(disks, func(d *drive) bool { return d.id == id }); i >= 0 {
			add(disks[i])
		} else {
			r.ignoredSettings = append(r.ignoredSettings, "booting from "+cmp.Or(entry.attr("type"), "other devices"))
		}
	}
	for _, d := range disks {
		add(d)
	}
	if len(order) > 0 {
		r.Settings["boot"] = "order=" + strings.Join(order, ";")
	}
}
