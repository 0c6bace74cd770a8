package ovf

import (
	"slices"
	"strings"
	"unicode"
)

// Warning describes a difference between the appliance and the guest that it becomes.
type Warning struct {
	Type string `json:"type"`
	// Key is the guest option that it concerns, if there is one.
	Key string `json:"key,omitempty"`
	// Value is what the appliance had. It is one line of limited length.
	Value string `json:"value,omitempty"`
	// Message says the same in an English sentence.
	Message string `json:"message"`
}

// The types of warnings that Proxmox VE also has.
const (
	WarnCDImageIgnored = "cdrom-image-ignored"
	WarnEFIStateLost   = "efi-state-lost"
	WarnNVMe           = "nvme-unsupported"
	WarnSerialPort     = "serial-port-socket-only"
)

// The types of warnings for what Proxmox VE drops without one.
const (
	WarnControllerReplaced   = "controller-replaced"
	WarnDefaultConfiguration = "default-configuration"
	WarnDevicesIgnored       = "devices-ignored"
	WarnDiskSize             = "disk-size-differs"
	WarnInvalidValue         = "invalid-value"
	WarnLicense              = "license-not-shown"
	WarnNewMACAddress        = "new-mac-address"
	WarnNICReplaced          = "nic-model-replaced"
	WarnPropertiesIgnored    = "properties-ignored"
	WarnSettingsIgnored      = "settings-ignored"
)

func messageOf(kind, key, value string) string {
	return strings.NewReplacer("KEY", key, "VALUE", value).Replace(map[string]string{
		WarnCDImageIgnored: "CD-ROM drive KEY is empty: the image VALUE is not imported",
		WarnEFIStateLost:   "UEFI variables are not imported; you may have to add the boot entry again",
		WarnNVMe:           "NVMe is not available, so that disk becomes KEY",
		WarnSerialPort:     "serial port KEY is connected to a socket, not to its original device or file",
		WarnControllerReplaced: "disk KEY was on another controller (VALUE); the guest needs a driver for the " +
			"new one",
		WarnDefaultConfiguration: "the appliance offers several configurations; its default is used: VALUE",
		WarnDevicesIgnored:       "devices that are not imported: VALUE",
		WarnDiskSize:             "disk KEY gets the size of its image; resize it if you need the declared VALUE",
		WarnInvalidValue:         "the appliance's value for KEY is invalid and is not imported: VALUE",
		WarnLicense:              "the descriptor contains a license agreement; read it before you use the appliance",
		WarnNewMACAddress:        "NICs that get a new MAC address: VALUE",
		WarnNICReplaced:          "the NIC model VALUE is not available, so KEY becomes an Intel E1000",
		WarnPropertiesIgnored: "OVF properties are not passed to the guest (a cloud image can use " +
			"cloud-init): VALUE",
		WarnSettingsIgnored: "settings that are not imported: VALUE",
	}[kind])
}

// Warn adds a warning, unless the machine has one of that type for the key.
func (m *Machine) Warn(kind, key, value string) { m.warn(kind, key, clip(value)) }

func (m *Machine) warn(kind, key, value string) {
	if !slices.ContainsFunc(m.Warnings, func(w Warning) bool { return w.Type == kind && w.Key == key }) {
		m.Warnings = append(m.Warnings, Warning{
			Type: kind, Key: key, Value: value, Message: messageOf(kind, key, value),
		})
	}
}

// warnList adds one warning that lists the names, if there are any.
func (m *Machine) warnList(kind string, names []string) {
	const longestList = 12
	var shown []string
	for _, name := range names {
		if name = clip(name); name == "" || slices.Contains(shown, name) {
			continue
		}
		if len(shown) == longestList {
			shown = append(shown, "…")
			break
		}
		shown = append(shown, name)
	}
	if len(shown) > 0 {
		m.warn(kind, "", strings.Join(shown, ", "))
	}
}

// clip makes a text from the descriptor fit into a message: one short line of printable characters.
func clip(text string) string {
	const longest = 100 // characters
	words := strings.FieldsFunc(text, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) })
	line := []rune(strings.Join(words, " "))
	if len(line) > longest {
		return string(line[:longest]) + "…"
	}
	return string(line)
}
