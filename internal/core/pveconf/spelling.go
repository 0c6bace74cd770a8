package pveconf

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Normalize converts any spelling of a value that Proxmox VE accepts to the stored one, which clients expect to read
// back. An invalid value stays invalid.
func Normalize(key, value string) string {
	o, _ := keyOption(key)
	switch o.kind {
	case kindNumber:
		return plainNumber(value)
	case kindStructured:
		value = normalizeOptions(key, value)
	case kindText, kindBoolean, kindInteger:
	}
	switch family, _, _ := SplitIndex(Canonical(key)); family {
	case "net", "virtio", "scsi", "sata", "ide", "efidisk", "tpmstate":
		if os, err := readChecked(key, value); err == nil {
			return os.Print(formatWith(key, os.all))
		}
	case "affinity":
		return strings.Join(SplitList(value), ",")
	}
	return value
}

// normalizeOptions normalizes the options of a structured value. If none changes, it returns the value unchanged.
func normalizeOptions(key, value string) string {
	all := optionsOf(key)
	format := formatWith(key, all)
	given, err := ParseProps(key, format, value)
	if err != nil {
		return value
	}
	normalized := given
	for _, o := range all {
		if v, ok := given.Get(o.name); ok {
			normalized = normalized.Set(o.name, normalizeOption(key, o, v, given))
		}
	}
	if slices.Equal(given, normalized) {
		return value
	}
	return normalized.Print(format)
}

var (
	looseNumber = regexp.MustCompile(`^[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d{1,2})?$`)
	binaryUnit  = regexp.MustCompile(`^([\d.]+[KMGT])iB$`)
)

func normalizeOption(key string, o option, value string, all Props) string {
	switch {
	case o.kind == kindNumber:
		return plainNumber(value)
	case o.form == "disk-size":
		return binaryUnit.ReplaceAllString(value, "$1")
	case key == "boot" && o.name == "order":
		var order []string
		for _, device := range SplitList(value) {
			if !slices.Contains(order, device) {
				order = append(order, device)
			}
		}
		if len(order) > 0 {
			return strings.Join(order, ";")
		}
	case key == "smbios1" && o.name != "uuid" && o.name != "base64" && (options{Props: all}).flag("base64"):
		value = strings.TrimRight(value, "=")
		return value + strings.Repeat("=", -len(value)&3)
	}
	return value
}

// plainNumber turns numbers such as .5, +2 and 1e3 into plain decimal ones.
func plainNumber(value string) string {
	f, err := strconv.ParseFloat(value, 64)
	if err != nil || decimalText.MatchString(value) || !looseNumber.MatchString(value) {
		return value
	}
	return strconv.FormatFloat(f, 'f', -1, 64)
}

// NoEffectNote is the sentence for an entry of [Unsupported].
func NoEffectNote(what string) string {
	note := what + " is stored but has no effect in this version"
	switch family, _, _ := SplitIndex(what); family {
	case "hostpci":
		return note + ": Sauh has no PCI passthrough"
	case "usb":
		return note + ": Sauh has no USB passthrough"
	case "virtiofs":
		return note + ": Sauh cannot share directories with guests"
	case "amd-sev", "intel-tdx":
		return note + ": the guest's memory is not encrypted"
	}
	return note
}
