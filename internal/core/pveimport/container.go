package pveimport

import (
	"bytes"
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

// KindOf returns the kind of guest that a file describes. Only a container has a root file system.
func KindOf(file []byte) model.GuestKind {
	if bytes.Contains(append([]byte("\n"), file...), []byte("\nrootfs:")) {
		return model.CT
	}
	return model.VM
}

// imageStem returns the name of the image that replaces a subvolume, and leaves other names alone.
func imageStem(stem string) string {
	for old, prefix := range map[string]string{"subvol-": "vm-", "basevol-": "base-"} {
		if rest, ok := strings.CutPrefix(stem, old); ok {
			return prefix + strings.TrimSuffix(rest, ".subvol")
		}
	}
	return stem
}

// SizeOf returns the size that a container's file gives a volume, such as "8G". It is "SIZE" if there is no limit.
func SizeOf(file []byte, r Reference) string {
	m := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(r.Key) + `:.*\bsize=([\d.]+[KMGT]?)`).FindSubmatch(file)
	if m == nil {
		return "SIZE"
	}
	size, err := units.ParseBytes(string(m[1]))
	if err != nil || size == 0 {
		return "SIZE"
	}
	return units.FormatSize((size + units.MiB - 1) / units.MiB * units.MiB)
}
