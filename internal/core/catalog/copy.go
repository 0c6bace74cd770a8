package catalog

import (
	"regexp"
	"strings"
)

// copyName matches the file name of a cached copy. Its group identifies the image.
var copyName = regexp.MustCompile(`^(catalog_.+_)[0-9a-f]{16}\.(?:qcow2|raw|vmdk|tar|tar\.gz|tar\.xz|tar\.zst)$`)

func (i Image) copyPrefix() string {
	source := i.Source
	if i.Origin != "" {
		source += "." + i.Origin
	}
	return "catalog_" + strings.Replace(i.Name, ":", "_", 1) + "_" + source + "_"
}

// CopyName is the file name of a cached copy, such as catalog_debian_13_site.89abcdef_0123456789abcdef.qcow2. It is ""
// for an image whose checksum is not known yet.
func (i Image) CopyName() string {
	if !checksum.MatchString(i.Checksum) {
		return ""
	}
	_, hex, _ := strings.Cut(i.Checksum, ":")
	return i.copyPrefix() + hex[:16] + "." + i.Format
}

// HasCopy reports whether a file name is that of a cached copy of any version of the image.
func (i Image) HasCopy(file string) bool {
	m := copyName.FindStringSubmatch(file)
	return m != nil && m[1] == i.copyPrefix()
}

// IsReserved reports whether a file name could be taken for that of a cached copy.
func IsReserved(file string) bool { return copyName.MatchString(strings.ToLower(file)) }
