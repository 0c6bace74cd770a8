package storage

import (
	"cmp"
	"math"
	"path"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

// BaseName is the last part of a volume's id, such as "vm-100-disk-0.qcow2", whatever its storage puts before it.
func BaseName(volid string) string { return path.Base(strings.ReplaceAll(volid, ":", "/")) }

// IsBase reports whether a volume id names a base, whatever the storage: its last part begins with "base-", as in Proxmox VE.
func IsBase(volid string) bool { return strings.HasPrefix(BaseName(volid), "base-") }

// IsForAll reports whether a volume id names what people have brought for all guests: the image of a CD, one to be
// imported, or a container template. No guest writes it.
func IsForAll(volid string) bool { return holds(volid, ISO) || IsImport(volid) || IsTemplate(volid) }

// IsTemplate reports whether a volume ID names a container template.
func IsTemplate(volid string) bool { return holds(volid, Template) }

// IsImport reports whether a volume id names an image to be imported, which is no disk yet.
func IsImport(volid string) bool { return holds(volid, Import) }

func holds(volid, content string) bool {
	_, name, _ := strings.Cut(volid, ":")
	return !strings.HasPrefix(volid, "/") && strings.HasPrefix(name, content+"/")
}

// Formatter is a Driver that does not make images of each format.
type Formatter interface {
	Formats() []Format
}

// FormatOn is the format that what is f elsewhere gets on the driver d: "", which is d's default, if it does not make f.
func FormatOn(d any, f Format) Format {
	if only, ok := d.(Formatter); ok && !slices.Contains(only.Formats(), f) {
		return ""
	}
	return f
}

// FormatOf is the format that a volume's id names by its end, and f if it names none.
func FormatOf(volid string, f Format) Format {
	if strings.HasSuffix(volid, "."+string(QCOW2)) {
		return QCOW2
	}
	return f
}

const (
	// MaxSize is the largest volume, in bytes: a GiB below what the file offsets of Linux can count, so that rounding cannot overflow.
	MaxSize = math.MaxInt64 - units.GiB
	// MaxDisks bounds the search for a free number.
	MaxDisks = 1000
)

// BadSize is the error for a size that no volume can have.
func BadSize(n int64) error {
	return model.Invalidf("size", "%d bytes is not a valid volume size", n)
}

// RoundUp returns the next multiple of unit.
func RoundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

var (
	storageID = regexp.MustCompile(`^[a-zA-Z][a-zA-Z0-9\-_.]*[a-zA-Z0-9]$`)
	snapName  = regexp.MustCompile(`^[a-zA-Z][a-zA-Z0-9_-]{1,39}$`)
	blockName = regexp.MustCompile(`^(?:vm|base)-([1-9][0-9]{2,8})-[a-zA-Z0-9][a-zA-Z0-9._-]{0,99}$`)
)

// CheckID refuses what cannot name a storage.
func CheckID(id string) error {
	if !storageID.MatchString(id) {
		return model.Invalidf("storage", "%q is not a valid storage ID: use a letter followed by letters, digits, '-', '_' and '.'", id)
	}
	return nil
}

// CheckSnapshot refuses what cannot name a snapshot that people see. Those of drivers begin with '_'.
func CheckSnapshot(name string) error {
	if !snapName.MatchString(name) {
		return model.Invalidf("snapname", "%q is not a valid snapshot name: use a letter followed by letters, digits, '-' and '_', at most 40 characters", name)
	}
	return nil
}

// MayHold refuses what the content of a storage, as storage.cfg has it, does not allow; nil allows images.
func MayHold(id string, allowed []string, content string) error {
	if allowed != nil && !slices.Contains(allowed, content) {
		return model.Invalidf("content", "storage %s does not allow content type %s: its content types are %s", id, content, cmp.Or(strings.Join(allowed, ","), "none"))
	}
	return nil
}

// SplitBlock takes apart the id of a volume on the storage id that is no file but a block device or the like: "store:vm-100-disk-0" is the device
// vm-100-disk-0. Proxmox VE may put the base of a clone before it, "store:base-100-disk-0/vm-101-disk-0".
func SplitBlock(id, volid string) (name string, vmid model.VMID, err error) {
	name, ok := strings.CutPrefix(volid, id+":")
	if !ok {
		return "", 0, model.Invalidf("volid", "%q is not a volume of storage %s", volid, id)
	}
	if base, clone, both := strings.Cut(name, "/"); both && IsBase(base) && blockName.MatchString(base) {
		name = clone
	}
	m := blockName.FindStringSubmatch(name)
	if m == nil {
		return "", 0, model.Invalidf("volid", "%q is not a valid volume ID: use the form %s:vm-100-disk-0", volid, id)
	}
	vmid, err = model.ParseVMID(m[1])
	return name, vmid, err
}

// CheckBlock checks an allocation of such a volume; its size may be 0.
func CheckBlock(id string, a Allocation) error {
	if _, err := model.ParseVMID(a.VMID.String()); err != nil {
		return err
	}
	if a.Format != "" && a.Format != Raw {
		return model.Invalidf("format", "%q is not supported by storage %s, whose volumes are always raw: omit the format", a.Format, id)
	}
	if prefix := "vm-" + a.VMID.String() + "-"; a.Name != "" && (!strings.HasPrefix(a.Name, prefix) || !blockName.MatchString(a.Name)) {
		return model.Invalidf("filename", "%q is not allowed: use %s followed by letters, digits, '.', '-' and '_', for example %sdisk-0", a.Name, prefix, prefix)
	}
	if a.Size < 0 || a.Size > MaxSize {
		return BadSize(a.Size)
	}
	return nil
}
