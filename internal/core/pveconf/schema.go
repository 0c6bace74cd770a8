package pveconf

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// kind is the type of a value.
type kind int

const (
	kindText kind = iota
	kindBoolean
	kindInteger
	kindNumber     // decimal
	kindStructured // a property string, see optionsOf
)

// option is the schema of one key of a guest's file, or of one option of a structured key.
type option struct {
	name string
	kind kind
	// low and high bound a number; "" is no bound.
	low, high string
	unit      string // "MiB", for messages
	enum      string // the values allowed, separated by blanks; "" is any
	form      string // syntax of a string, see formOf; "" is any
	maxLen    int    // in characters, 0 is no limit
	def       string // default value
	aliasOf   string // another spelling of that option
	required  bool   // a structured value without it is refused
}

// keyOption returns the schema of a key: Proxmox VE's API schema with Sauh's additions.
func keyOption(key string) (option, bool) {
	if strings.HasSuffix(key, "[n]") {
		return option{}, false // a family name, not a key
	}
	name := collapse(Canonical(key))
	o, ok := schemaKey(name)
	switch name {
	case "boot", "cpu", "cicustom", "hostpci[n]", "ipconfig[n]", "rng0", "smbios1", "startup", "watchdog", "amd-sev",
		"intel-tdx":
		o.kind, o.form = kindStructured, ""
	case "cores", "sockets", "vcpus", "smp":
		o.high = "256" // more than QEMU's machine types have
	case "balloon":
		o.unit = "MiB"
	case "name":
		o.maxLen = 253 // of a DNS name
	case "lock":
		o.enum += " " + LockDestroyed
	case "snapstate": // only in files, while a snapshot is being created or deleted
		return option{name: name, enum: "prepare commit delete", form: ""}, true
	}
	return o, ok
}

// optionsOf returns the options of a structured key.
func optionsOf(key string) []option {
	name := collapse(Canonical(key))
	if own := ownOptions(name); own != nil {
		return own
	}
	all := schemaOptions(name)
	if name == "memory" {
		all[0].high, all[0].unit = "16777216", "MiB" // 16 TiB
	}
	return all
}

// Canonical returns the stored name of a key that may be an alias.
func Canonical(key string) string {
	if key == "cdrom" {
		return "ide2"
	}
	return key
}

// defaultOption is the option that a part without a name belongs to, "" if there is none.
func defaultOption(key string) string {
	switch collapse(Canonical(key)) {
	case "ide[n]", "sata[n]", "scsi[n]", "virtio[n]", "efidisk0", "tpmstate0", "unused[n]":
		return "file"
	case "net[n]":
		return "model"
	case "agent":
		return "enabled"
	case "boot":
		return "legacy"
	case "cpu":
		return "cputype"
	case "memory":
		return "current"
	case "hostpci[n]", "usb[n]":
		return "host"
	case "machine", "runningmachine", "vga", "amd-sev", "intel-tdx":
		return "type"
	case "rng0":
		return "source"
	case "startup":
		return "order"
	case "virtiofs[n]":
		return "dirid"
	case "watchdog":
		return "model"
	}
	return ""
}

// formatOf is the format of a structured key's property string.
func formatOf(key string) Format { return formatWith(key, optionsOf(key)) }

func formatWith(key string, all []option) Format {
	f := Format{Default: defaultOption(key), Keys: make([]string, 0, len(all))}
	for _, o := range all {
		switch o.aliasOf {
		case "":
			f.Keys = append(f.Keys, o.name)
		case "macaddr": // the alias is the NIC model
			f.Aliases = append(f.Aliases, Alias{Name: o.name, Key: o.aliasOf, NameKey: "model"})
		default:
			f.Aliases = append(f.Aliases, Alias{Name: o.name, Key: o.aliasOf})
		}
	}
	return f
}

// options is a parsed and validated structured value, with the schema that supplies defaults.
type options struct {
	Props
	all []option
}

// readOptions parses the value of a structured key and validates each option.
func readOptions(key, value string) (options, error) {
	if key == "meta" { // Proxmox VE's own record, which gains options with its releases
		value, _ = (KindKeys{}).splitUnknown(key, value)
	}
	all := optionsOf(key)
	return readOptionsWith(key, value, all, formatWith(key, all))
}

func readOptionsWith(key, value string, all []option, f Format) (options, error) {
	ps, err := ParseProps(key, f, value)
	if err != nil {
		return options{}, err
	}
	for i := range all {
		o := &all[i]
		v, set := ps.Get(o.name)
		if o.required && !set {
			return options{}, model.Invalidf(key, "%s is missing; %s", o.name, o.allowed())
		}
		if !set || o.aliasOf != "" {
			continue
		}
		name := o.name
		if name == f.Default {
			name = ""
		}
		if err := o.check(key, name, v); err != nil {
			return options{}, err
		}
		// booleans are stored as 0 or 1, as in Proxmox VE
		if yes, err := parseBool("", v); o.kind == kindBoolean && err == nil && v != "0" && v != "1" {
			ps = ps.Set(o.name, map[bool]string{false: "0", true: "1"}[yes])
		}
	}
	return options{ps, all}, nil
}

// text returns an option's value, its default where it is not there.
func (os options) text(name string) string {
	if v, ok := os.Get(name); ok {
		return v
	}
	i := slices.IndexFunc(os.all, func(o option) bool { return o.name == name })
	if i < 0 {
		return ""
	}
	return os.all[i].def
}

func (os options) flag(name string) bool {
	b, err := parseBool("", os.text(name))
	return err == nil && b
}

// off reports whether an option is false, explicitly or by a schema default. An option with neither is not off.
func (os options) off(name string) bool {
	b, err := parseBool("", os.text(name))
	return err == nil && !b
}

func (os options) integer(name string) int64 {
	n, _ := parseWhole(os.text(name))
	return n
}

func (os options) number(name string) float64 {
	f, _ := parseDecimal(os.text(name))
	return f
}

// list splits an option at ';', nil if it is not there.
func (os options) list(name string) []string {
	if v := os.text(name); v != "" {
		return strings.Split(v, ";")
	}
	return nil
}
