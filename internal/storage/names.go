package storage

import (
	"cmp"
	"math"
	"path"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
)

// BaseName returns the last element of a volume ID, such as "vm-100-disk-0.qcow2", on any storage type.
func BaseName(volid string) string { return path.Base(strings.ReplaceAll(volid, ":", "/")) }

// IsBase reports whether a volume ID names a base volume: its last element starts with "base-" or "basevol-", as in
// Proxmox VE.
func IsBase(volid string) bool {
	return strings.HasPrefix(BaseName(volid), "base-") || strings.HasPrefix(BaseName(volid), "basevol-")
}

// IsSubvolume reports whether a volume ID names a [Subvolume].
func IsSubvolume(volid string) bool { return pveconf.IsSubvolume(volid) }

// ExplainSubvolume returns the error for a subvolume where an image is required.
func ExplainSubvolume(name string) error {
	return model.Errorf(model.ErrInvalid, "%s is a ZFS subvolume and not a disk image; to convert it, stop its "+
		"container and run `sauh ct move-volume ID KEY --storage STORAGE`", name)
}

// IsMedia reports whether a volume ID names a file that all guests may use and none writes: an ISO image, an import
// image or a container template.
func IsMedia(volid string) bool {
	return hasContentType(volid, ISO) || IsImport(volid) || IsTemplate(volid)
}

// IsTemplate reports whether a volume ID names a container template.
func IsTemplate(volid string) bool { return hasContentType(volid, Template) }

// IsImport reports whether a volume ID names an import image.
func IsImport(volid string) bool { return hasContentType(volid, Import) }

func hasContentType(volid, content string) bool {
	_, name, _ := strings.Cut(volid, ":")
	return !strings.HasPrefix(volid, "/") && strings.HasPrefix(name, content+"/")
}

// Formatter is a Driver that supports only some image formats.
type Formatter interface {
	Formats() []Format
}

// FormatOn returns f if the driver d supports it, and otherwise "", which selects d's default.
func FormatOn(d any, f Format) Format {
	if only, ok := d.(Formatter); ok && !slices.Contains(only.Formats(), f) {
		return ""
	}
	return f
}

// FormatOf returns QCOW2 if the volume ID has that extension, and f otherwise.
func FormatOf(volid string, f Format) Format {
	if strings.HasSuffix(volid, "."+string(QCOW2)) {
		return QCOW2
	}
	return f
}

const (
	// MaxSize is the largest volume size in bytes. It is 1 GiB below the largest file offset, so that rounding cannot
	// overflow.
	MaxSize = math.MaxInt64 - units.GiB
	// MaxDisks bounds the search for a free number.
	MaxDisks = 1000
)

// InvalidSizeError returns the error for an invalid volume size.
func InvalidSizeError(n int64) error {
	return model.Invalidf("size", "%d bytes is not a valid volume size", n)
}

// RoundUp returns the next multiple of unit.
func RoundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

var (
	storageID = regexp.MustCompile(`^[a-zA-Z][a-zA-Z0-9\-_.]*[a-zA-Z0-9]$`)
	snapName  = regexp.MustCompile(`^[a-zA-Z][a-zA-Z0-9_-]{1,39}$`)
	blockName = regexp.MustCompile(`^(?:vm|base|subvol|basevol)-([1-9][0-9]{2,8})-[a-zA-Z0-9][a-zA-Z0-9._-]{0,99}$`)
)

// CheckID validates a storage ID.
func CheckID(id string) error {
	if !storageID.MatchString(id) {
		return model.Invalidf("storage",
			"%q is not a valid storage ID: use a letter followed by letters, digits, '-', '_' and '.'", id)
	}
	return nil
}

// CheckSnapshot validates the name of a user-visible snapshot. Internal snapshots of drivers start with '_'.
func CheckSnapshot(name string) error {
	if !snapName.MatchString(name) {
		return model.Invalidf("snapname", "%q is not a valid snapshot name: use a letter followed by letters, "+
			"digits, '-' and '_', at most 40 characters", name)
	}
	return nil
}

// CheckContent returns an error unless content is among the types that storage.cfg allows. A nil list allows every
// type.
func CheckContent(id string, allowed []string, content string) error {
	if allowed != nil && !slices.Contains(allowed, content) {
		return model.Invalidf("content", "storage %s does not allow content type %s: its content types are %s",
			id, content, cmp.Or(strings.Join(allowed, ","), "none"))
	}
	return nil
}

// SplitBlock parses the ID of a block volume on the storage id: "store:vm-100-disk-0" names the device vm-100-disk-0.
// Proxmox VE may prefix a clone with its base, as in "store:base-100-disk-0/vm-101-disk-0".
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

// CheckBlock validates the allocation of a block volume. The size may be 0.
func CheckBlock(id string, a Allocation) error {
	if _, err := model.ParseVMID(a.VMID.String()); err != nil {
		return err
	}
	if a.Format != "" && a.Format != Raw {
		return model.Invalidf("format",
			"%q is not supported by storage %s, whose volumes are always raw: omit the format", a.Format, id)
	}
	if prefix := "vm-" + a.VMID.String() + "-"; a.Name != "" &&
		(!strings.HasPrefix(a.Name, prefix) || !blockName.MatchString(a.Name)) {
		return model.Invalidf("filename",
			"%q is not allowed: use %s followed by letters, digits, '.', '-' and '_', for example %sdisk-0",
			a.Name, prefix, prefix)
	}
	if a.Size < 0 || a.Size > MaxSize {
		return InvalidSizeError(a.Size)
	}
	return nil
}
