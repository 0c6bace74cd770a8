package ovf

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// Values of ResourceType in the DMTF class CIM_ResourceAllocationSettingData.
const (
	typeCPU          = 3
	typeMemory       = 4
	typeIDE          = 5
	typeSCSI         = 6
	typeNIC          = 10
	typeFloppy       = 14
	typeCD           = 15
	typeDVD          = 16
	typeDisk         = 17
	typeOtherStorage = 20 // SATA and NVMe controllers, and VirtualBox's virtio-scsi
	typeSerialPort   = 21
	typeParallelPort = 22
	typeUSB          = 23
	typeDisplay      = 24
	typeLogicalDisk  = 31 // what some OVF 2 exporters write for typeDisk
	typeSound        = 35
)

// maxItems is several times the number of devices that a guest can have.
const maxItems = 512

// hardwareItems returns the devices of one deployment configuration.
func hardwareItems(section *element, configuration string) []*element {
	var items []*element
	byID := map[string]*element{}
	for _, item := range section.all("Item", "StorageItem", "EthernetPortItem") {
		only := strings.Fields(item.attr("configuration"))
		if bound := item.attr("bound"); bound == "min" || bound == "max" {
			continue
		}
		if len(only) > 0 && !slices.Contains(only, configuration) {
			continue
		}
		// An item of a configuration overrides the fields of the general one with its ID. Elsewhere a repeated ID is a
		// common mistake in handwritten descriptors, and means another device.
		id := item.value("InstanceID")
		if general := byID[id]; general != nil && id != "" && len(only) > 0 {
			general.children = append(item.children, general.children...)
			delete(byID, id)
			continue
		}
		byID[id] = item
		items = append(items, item)
	}
	return items
}

func resourceType(item *element) int {
	if kind := number(item.value("ResourceType")); kind != typeLogicalDisk {
		return kind
	}
	return typeDisk
}

// subtypes returns the models that a device may have, in lowercase: "buslogic, lsilogic" allows either.
func subtypes(item *element) []string {
	return strings.FieldsFunc(strings.ToLower(item.value("ResourceSubType")), func(r rune) bool {
		return r == ',' || unicode.IsSpace(r)
	})
}

func deviceName(item *element) string {
	kind, subtype := resourceType(item), item.value("ResourceSubType")
	byType := map[int]string{
		typeFloppy: "floppy drive", typeCD: "CD-ROM drive", typeDVD: "CD-ROM drive", typeSerialPort: "serial port",
		typeParallelPort: "parallel port", typeUSB: "USB controller", typeSound: "sound card",
	}
	bySubtype := map[string]string{"vmware.vmci": "VMware VMCI", "vmware.vtpm": "TPM"}
	return cmp.Or(byType[kind], bySubtype[subtype], item.value("ElementName"), item.value("Caption"), subtype,
		"resource type "+strconv.Itoa(kind))
}

// number reads a count or an address. Anything else is 0.
func number(s string) int {
	n, err := strconv.ParseUint(s, 10, 24)
	if err != nil {
		return 0
	}
	return int(n)
}

// maxBytes is far above any real disk, and leaves a margin for rounding.
const maxBytes = 1 << 60

// byteCount converts a quantity. The unit is a product such as "byte * 2^20", or a word such as "MegaBytes", which
// exporters use for powers of 1024.
func byteCount(quantity, unit string) (bytes int64, ok bool) {
	factors := strings.Split(strings.ToLower(strings.Join(strings.Fields(unit), "")), "*")
	shift, ok := map[string]int{
		"byte": 0, "kilobyte": 10, "kb": 10, "kib": 10, "megabyte": 20, "mb": 20, "mib": 20,
		"gigabyte": 30, "gb": 30, "gib": 30, "terabyte": 40, "tb": 40, "tib": 40,
	}[strings.TrimSuffix(factors[0], "s")]
	if !ok || strings.Contains(quantity, "^") {
		return 0, false
	}
	bytes = 1 << shift
	for _, factor := range append(factors[1:], quantity) {
		baseText, exponentText, isPower := strings.Cut(factor, "^")
		if !isPower {
			exponentText = "1"
		}
		base, baseErr := strconv.ParseInt(baseText, 10, 64)
		exponent, exponentErr := strconv.ParseUint(exponentText, 10, 6)
		if baseErr != nil || exponentErr != nil || base < 1 {
			return 0, false
		}
		for range exponent {
			if bytes > maxBytes/base {
				return 0, false
			}
			bytes *= base
		}
	}
	return bytes, true
}
