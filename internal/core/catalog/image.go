// Package catalog describes cloud images and container templates by name, and the sources that offer them. It reads
// images.cfg, image indexes and checksum files, and does no I/O.
//
// Invariant: an [Image] that a parser returns has passed [Image.Validate], so its name is safe in a file name. Start
// reading with [Index], which is the format that a source serves.
package catalog

import (
	"cmp"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/model"
)

// The kinds of images. They are the values of model.GuestKind.Type.
const (
	VM = "qemu"
	CT = "lxc"
)

// Image is one entry of an [Index].
type Image struct {
	// Name is "distribution:version" in lower case, such as "debian:13". The version is optional.
	Name string `json:"name"`
	// Kind is "qemu" for a disk image with cloud-init, or "lxc" for a container template.
	Kind  string `json:"kind"`
	Title string `json:"title,omitempty"`
	// User is the default login.
	User string `json:"user,omitempty"`
	// NoSSH is set if the image is known to have no SSH server.
	NoSSH bool `json:"no-ssh,omitempty"`
	// CPU is the lowest level that a VM boots with, such as "x86-64-v3".
	CPU string `json:"cpu,omitempty"`
	// URL locates the file. In an index, it can be relative to the index.
	URL string `json:"url"`
	// Checksum is "sha256:HEX" or "sha512:HEX", of the file as it is served.
	Checksum string `json:"checksum,omitempty"`
	// ChecksumURL replaces Checksum for a file that changes. It locates the output of sha256sum or sha512sum, with or
	// without --tag, or a bare checksum. It is requested before URL, and the server may take 30 minutes to respond.
	ChecksumURL string `json:"checksum-url,omitempty"`
	// Format is qcow2, raw or vmdk for a disk image, and tar, tar.gz, tar.xz or tar.zst for a template. It defaults to
	// the extension of URL.
	Format string `json:"format,omitempty"`
	// Compression is gz, bz2, xz or zst if a disk image must be decompressed. It defaults to the extension of URL.
	Compression string `json:"compression,omitempty"`

	// Source is the name of the source that offers the image.
	Source string `json:"-"`
	// Origin is the source's [Source.Origin].
	Origin string `json:"-"`
	// Fields is the stanza of an appliance index, with its keys in lower case.
	Fields map[string]string `json:"-"`
}

var (
	// An underscore separates the parts of a cached file's name, so a name has none.
	imageName = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,63}(:[a-z0-9][a-z0-9.+-]{0,63})?$`)
	loginName = regexp.MustCompile(`^[a-z_][a-z0-9_-]{0,31}$`)
	checksum  = regexp.MustCompile(`^(sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})$`)
)

// Compressions lists the values of [Image.Compression].
func Compressions() []string { return []string{"gz", "bz2", "xz", "zst"} }

func formats(kind string) []string {
	if kind == CT {
		return []string{"tar", "tar.gz", "tar.xz", "tar.zst"}
	}
	return []string{"qcow2", "raw", "vmdk"}
}

// Content is the content type of the storages that can keep an image of a kind.
func Content(kind string) string {
	if kind == CT {
		return "vztmpl"
	}
	return "import"
}

// FileName is the last element of the image's URL.
func (i Image) FileName() string {
	u, err := url.Parse(i.URL)
	if err != nil {
		return ""
	}
	return path.Base(u.Path)
}

// withDefaults fills in what an index can omit.
func (i Image) withDefaults() Image {
	file := strings.ToLower(i.FileName())
	if ext := strings.TrimPrefix(path.Ext(file), "."); i.Kind == VM && slices.Contains(Compressions(), ext) {
		i.Compression, file = cmp.Or(i.Compression, ext), strings.TrimSuffix(file, "."+ext)
	}
	for _, format := range formats(i.Kind) {
		if strings.HasSuffix(file, "."+format) {
			i.Format = cmp.Or(i.Format, format)
		}
	}
	if i.Kind == CT {
		i.User = cmp.Or(i.User, "root")
	}
	i.Title, i.Checksum = cmp.Or(i.Title, i.Name), strings.ToLower(i.Checksum)
	return i
}

// Validate returns model.ErrInvalid for an image that cannot be downloaded and verified.
func (i Image) Validate() error {
	switch {
	case !imageName.MatchString(i.Name):
		return model.Invalidf("name", "%q is not an image name; use lower-case letters, digits, '.' and '-', "+
			"as in debian:13", i.Name)
	case i.Kind != VM && i.Kind != CT:
		return model.Invalidf("kind", "%q is not a kind of image; use qemu or lxc", i.Kind)
	case i.User != "" && !loginName.MatchString(i.User):
		return model.Invalidf("user", "%q is not a login name", i.User)
	case i.CPU != "" && (i.Kind == CT || cpu.Of(i.CPU) == nil):
		return model.Invalidf("cpu", "use x86-64-v2, x86-64-v3 or x86-64-v4, and only for a disk image")
	case !isWebURL(i.URL):
		return model.Invalidf("url", "must be an http or https URL, or a path relative to the index")
	case (i.Checksum == "") == (i.ChecksumURL == ""):
		return model.Invalidf("checksum", "set either checksum or checksum-url")
	case i.Checksum != "" && !checksum.MatchString(i.Checksum):
		return model.Invalidf("checksum", "must be sha256: or sha512:, followed by the hexadecimal checksum")
	case i.ChecksumURL != "" && !isWebURL(i.ChecksumURL):
		return model.Invalidf("checksum-url", "must be an http or https URL, or a path relative to the index")
	case !slices.Contains(formats(i.Kind), i.Format):
		return model.Invalidf("format", "set it to one of %s", strings.Join(formats(i.Kind), ", "))
	case i.Compression != "" && (i.Kind == CT || !slices.Contains(Compressions(), i.Compression)):
		return model.Invalidf("compression", "use one of %s, and only for a disk image",
			strings.Join(Compressions(), ", "))
	}
	return nil
}

func isWebURL(s string) bool {
	u, err := url.Parse(s)
	return err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Hostname() != ""
}
