package pveconf

import (
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sshkeys"
)

// KindKeys describes the configuration keys of one kind of guest. For VMs, its methods are the package's functions of
// the same names.
type KindKeys struct{ container bool }

// KeysOf returns the configuration keys of a kind of guest.
func KeysOf(kind model.GuestKind) KindKeys { return KindKeys{kind == model.CT} }

func (k KindKeys) option(key string) (option, bool) {
	if k.container {
		return containerKey(key)
	}
	return keyOption(key)
}

// Known reports whether Proxmox VE has the key. Raw lxc.* keys do not count.
func (k KindKeys) Known(key string) bool {
	_, ok := k.option(key)
	return ok
}

// Settable reports whether a user may set the key.
func (k KindKeys) Settable(key string) bool {
	if !k.container {
		return Settable(key)
	}
	return k.Known(key) && !inList("digest parent snapstate snaptime", key)
}

// Numeric reports whether the key's value is a number or a boolean.
func (k KindKeys) Numeric(key string) bool {
	o, _ := k.option(key)
	return o.kind == kindBoolean || o.kind == kindInteger || o.kind == kindNumber
}

// Validate checks a value in its stored form. The error is a *model.InvalidError.
func (k KindKeys) Validate(key, value string) error {
	if !k.container {
		return Validate(key, value)
	}
	o, ok := containerKey(key)
	if !ok {
		return unknownContainerKey(key)
	}
	err := o.check(key, "", value)
	if err == nil && o.kind == kindStructured {
		_, err = readContainerOptions(key, value)
	}
	if err != nil && sshkeys.HasPrivate(value) { // err quotes the value
		return model.Invalidf(key, "%v", sshkeys.ErrPrivate)
	}
	return err
}

func unknownContainerKey(key string) error {
	if family, _, ok := SplitIndex(key); ok {
		if limit, numbered := containerIndexLimit(family); numbered {
			return model.Invalidf(key, "no such device; use %s0 to %s%d", family, family, limit)
		}
	}
	if isRawKey(key) {
		return model.Invalidf(key, "raw LXC keys can be set only by editing the container's configuration file as root")
	}
	return model.Invalidf(key, "unknown container configuration option")
}

// IsNone reports whether a value is empty where that removes the key.
func (k KindKeys) IsNone(key, value string) bool {
	if !k.container {
		return IsNone(key, value)
	}
	return strings.TrimSpace(value) == "" &&
		inList("entrypoint env features nameserver searchdomain startup tags timezone", key)
}

// Normalize returns a value in its stored spelling. An invalid value stays invalid.
func (k KindKeys) Normalize(key, value string) string {
	if !k.container {
		return Normalize(key, value)
	}
	o, _ := containerKey(key)
	switch o.kind {
	case kindNumber:
		return plainNumber(value)
	case kindBoolean:
		if on, err := parseBool(key, value); err == nil {
			return map[bool]string{false: "0", true: "1"}[on]
		}
	case kindStructured:
		if os, err := readContainerOptions(key, value); err == nil && key != "startup" {
			return k.Print(key, os.Props)
		}
	case kindText, kindInteger:
		if key == "nameserver" || key == "searchdomain" {
			return strings.Join(SplitList(value), " ")
		}
	}
	return value
}

// Format returns the format of a structured key.
func (k KindKeys) Format(key string) Format {
	if k.container {
		return containerFormat(key)
	}
	return formatOf(key)
}

// Print writes the value of a structured key in Proxmox VE's order, in which a container's NIC starts with its name.
func (k KindKeys) Print(key string, ps Props) string {
	if name, ok := ps.Get("name"); ok && k.container {
		return strings.TrimSuffix("name="+name+","+ps.Without("name").Print(k.Format(key)), ",")
	}
	return ps.Print(k.Format(key))
}
