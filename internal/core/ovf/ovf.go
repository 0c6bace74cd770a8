// Package ovf translates an OVF descriptor (versions 0.9, 1 and 2) into the settings of a guest.
//
// A descriptor is untrusted. Its size and depth are bounded, every setting in the result is valid, and every file name
// is a plain name without a directory. The package opens no files: the caller finds and inspects the disk images.
// Start reading at [Parse].
package ovf

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Machine is the virtual machine of an appliance, in the terms of a guest configuration.
type Machine struct {
	// Settings are guest options that can be used as they are: name, cores, memory, boot and so on.
	Settings map[string]string
	// Disks and NICs are in the order of the descriptor. NICs[n] becomes net[n].
	Disks    []Disk
	NICs     []NIC
	Warnings []Warning
}

// UEFI reports whether the machine needs a disk for UEFI variables.
func (m *Machine) UEFI() bool { return m.Settings["bios"] == "ovmf" }

// Limits of a plausible machine. A value outside them is reported and left to the user.
const (
	maxCores            = 1024
	minMemoryMiB        = 16
	maxMemoryMiB        = 16 << 20
	maxSerialPorts      = 4
	maxDescriptionBytes = 2048
)

// Parse reads a descriptor with one virtual machine. If the descriptor offers several deployment configurations, the
// default one is used. An error is a sentence about the descriptor, without its name.
func Parse(descriptor []byte) (*Machine, error) {
	envelope, err := parseXML(descriptor)
	if err != nil {
		return nil, err
	}
	system, err := onlySystem(envelope)
	if err != nil {
		return nil, err
	}
	r := &reader{envelope: envelope, system: system, Settings: map[string]string{}}
	r.chooseConfiguration()
	r.items = hardwareItems(system.child("VirtualHardwareSection"), r.configuration)
	if len(r.items) > maxItems {
		return nil, fmt.Errorf("the descriptor has %d devices; at most %d are supported", len(r.items), maxItems)
	}
	if err := r.readOS(); err != nil {
		return nil, err
	}
	r.readIdentity()
	r.readFirmware()
	if err := r.readDrives(); err != nil {
		return nil, err
	}
	r.readNICs()
	r.readOtherItems()
	r.reportRest()
	return &r.Machine, nil
}

// reader holds the state of one call of Parse.
type reader struct {
	Machine
	envelope, system *element
	configuration    string // ID of the deployment configuration, "" if there is no choice
	items            []*element
	// What is not imported, by name. Each list becomes one warning.
	ignoredDevices, ignoredSettings []string
}

func onlySystem(envelope *element) (*element, error) {
	switch systems := envelope.descendants("VirtualSystem"); len(systems) {
	case 0:
		return nil, errors.New("the descriptor contains no virtual machine")
	case 1:
		return systems[0], nil
	default:
		return nil, fmt.Errorf("the descriptor contains %d virtual machines: export each one separately, "+
			"or import their disks one at a time", len(systems))
	}
}

func (r *reader) chooseConfiguration() {
	offered := r.envelope.child("DeploymentOptionSection").all("Configuration")
	if len(offered) == 0 {
		return
	}
	chosen := offered[max(0, slices.IndexFunc(offered, func(c *element) bool { return isTrue(c.attr("default")) }))]
	r.configuration = chosen.attr("id")
	if len(offered) > 1 {
		r.Warn(WarnDefaultConfiguration, "", cmp.Or(chosen.value("Label"), r.configuration))
	}
}

func (r *reader) readIdentity() {
	if name := hostName(cmp.Or(r.system.value("Name"), r.system.attr("id"))); name != "" {
		r.Settings["name"] = name
	}
	text := r.system.child("AnnotationSection").value("Annotation")
	if len(text) > maxDescriptionBytes {
		text = strings.ToValidUTF8(text[:maxDescriptionBytes], "") + "…"
		r.ignoredSettings = append(r.ignoredSettings, "the end of the annotation")
	}
	if text != "" {
		r.Settings["description"] = text
	}
}

var notInLabel = regexp.MustCompile(`[^a-zA-Z0-9]+`)

// hostName turns a display name into a guest name, which must be a valid DNS name.
func hostName(name string) string {
	const longest = 63 // of one label, and enough for a whole name
	var labels []string
	for label := range strings.SplitSeq(name, ".") {
		if label = strings.Trim(notInLabel.ReplaceAllString(label, "-"), "-"); label != "" {
			labels = append(labels, label)
		}
	}
	name = strings.Join(labels, ".")
	return strings.TrimRight(name[:min(len(name), longest)], ".-")
}

// virtualBox is the hardware in VirtualBox's own section, which has details that its standard section lacks.
func (r *reader) virtualBox() *element { return r.system.child("Machine").child("Hardware") }

func (r *reader) readFirmware() {
	efi := strings.HasPrefix(r.virtualBox().child("Firmware").attr("type"), "EFI")
	for _, c := range r.system.child("VirtualHardwareSection").all("Config", "ExtraConfig") {
		switch key, value := c.attr("key"), c.attr("value"); {
		case key == "firmware":
			efi = efi || strings.EqualFold(value, "efi")
		case key == "nvram": // covered by WarnEFIStateLost
		case strings.HasSuffix(strings.ToLower(key), "securebootenabled") || key == "uefi.secureBoot.enabled":
			if isTrue(value) {
				r.ignoredSettings = append(r.ignoredSettings, "Secure Boot")
			}
		case strings.HasPrefix(key, "tools."): // VMware Tools has no counterpart to configure
		case c.name == "ExtraConfig" || isTrue(value): // VMware also exports every switch that is off
			r.ignoredSettings = append(r.ignoredSettings, key)
		}
	}
	if efi {
		r.Settings["bios"] = "ovmf"
		r.Warn(WarnEFIStateLost, "bios", "ovmf")
	}
}

// readOtherItems reads the devices that are neither drives nor NICs.
func (r *reader) readOtherItems() {
	serialPorts := 0
	for _, item := range r.items {
		switch kind := resourceType(item); {
		case kind == typeCPU:
			r.readCPU(item)
		case kind == typeMemory:
			r.readMemory(item)
		case kind == typeSerialPort && serialPorts < maxSerialPorts:
			key := "serial" + strconv.Itoa(serialPorts)
			r.Settings[key] = "socket"
			r.Warn(WarnSerialPort, key, "")
			serialPorts++
		case kind == typeDisplay: // every guest has one
		case !slices.Contains([]int{typeIDE, typeSCSI, typeOtherStorage, typeNIC, typeCD, typeDVD, typeDisk}, kind):
			r.ignoredDevices = append(r.ignoredDevices, deviceName(item))
		}
	}
	if tpm := r.virtualBox().child("TrustedPlatformModule").attr("type"); tpm != "" && tpm != "None" {
		r.ignoredDevices = append(r.ignoredDevices, "TPM")
	}
}

func (r *reader) readCPU(item *element) {
	quantity := item.value("VirtualQuantity")
	cores, err := strconv.Atoi(quantity)
	if err != nil || cores < 1 || cores > maxCores {
		r.Warn(WarnInvalidValue, "cores", quantity)
		return
	}
	r.Settings["cores"] = strconv.Itoa(cores)
	// One core per socket is VMware's default, not a choice.
	if perSocket := number(item.value("CoresPerSocket")); perSocket > 1 && perSocket < cores {
		r.ignoredSettings = append(r.ignoredSettings, "CoresPerSocket")
	}
	r.reportReservation(item, "CPU")
}

func (r *reader) readMemory(item *element) {
	quantity, unit := item.value("VirtualQuantity"), item.value("AllocationUnits")
	bytes, ok := byteCount(quantity, cmp.Or(unit, "MegaBytes"))
	mib := (bytes + 1<<20 - 1) >> 20
	if !ok || mib < minMemoryMiB || mib > maxMemoryMiB {
		r.Warn(WarnInvalidValue, "memory", quantity+" "+unit)
		return
	}
	r.Settings["memory"] = strconv.FormatInt(mib, 10)
	r.reportReservation(item, "memory")
}

func (r *reader) reportReservation(item *element, resource string) {
	for _, field := range []string{"Reservation", "Limit"} {
		if number(item.value(field)) > 0 {
			r.ignoredSettings = append(r.ignoredSettings, resource+" "+strings.ToLower(field))
		}
	}
}

// reportRest warns about everything that the other steps did not import.
func (r *reader) reportRest() {
	var properties []string
	for _, p := range r.envelope.descendants("Property") {
		properties = append(properties, p.attr("key"))
	}
	r.warnList(WarnPropertiesIgnored, properties)
	if len(r.envelope.descendants("EulaSection")) > 0 {
		r.Warn(WarnLicense, "", "")
	}
	known := strings.Fields("AnnotationSection BootOrderSection DeploymentOptionSection DiskSection EulaSection " +
		"NetworkSection OperatingSystemSection ProductSection VirtualHardwareSection")
	for _, parent := range append(r.envelope.descendants("VirtualSystemCollection"), r.envelope, r.system) {
		for _, section := range parent.children {
			if strings.HasSuffix(section.name, "Section") && !slices.Contains(known, section.name) {
				r.ignoredSettings = append(r.ignoredSettings, section.name)
			}
		}
	}
	r.warnList(WarnDevicesIgnored, r.ignoredDevices)
	r.warnList(WarnSettingsIgnored, r.ignoredSettings)
}
