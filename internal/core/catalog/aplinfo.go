package catalog

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// ParseAplinfo reads Proxmox VE's appliance index, which was served at base. It leaves out entries that are not
// container templates for x86. The newest of several versions of a package comes first. Errors: model.ErrInvalid.
func ParseAplinfo(text []byte, base string) ([]Image, error) {
	stanzas, err := parseStanzas(string(text))
	if err != nil {
		return nil, err
	}
	var images []Image
	for _, f := range stanzas {
		if f["package"] == "pve-web-news" || f["type"] == "qemu" ||
			!slices.Contains([]string{"", "amd64", "i386"}, f["architecture"]) {
			continue
		}
		image, err := appliance(f, base)
		if err != nil {
			return nil, model.Errorf(model.ErrInvalid, "package %q of the index: %v", f["package"], err)
		}
		images = append(images, image)
	}
	slices.SortStableFunc(images, func(a, b Image) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), CompareVersions(b.Fields["version"], a.Fields["version"]))
	})
	return images, nil
}

var fieldLine = regexp.MustCompile(`^([A-Za-z][A-Za-z0-9-]*):(.*)$`)

// parseStanzas reads the format of Debian's control files. Keys are returned in lower case. The first line of a
// description is returned as "headline".
func parseStanzas(text string) ([]map[string]string, error) {
	var all []map[string]string
	key := "" // of the line before, in the same stanza
	for n, line := range strings.Split(strings.TrimPrefix(text, "\ufeff"), "\n") {
		value, m := strings.TrimSpace(line), fieldLine.FindStringSubmatch(line)
		switch {
		case value == "":
			key = ""
		case line[0] == '#':
		case m == nil && key != "" && (line[0] == ' ' || line[0] == '\t'):
			f := all[len(all)-1]
			f[key] = strings.TrimSpace(f[key] + " " + value)
		case m == nil:
			return nil, model.Errorf(model.ErrInvalid, "line %d of the index is not of the form \"Field: value\"; "+
				"check the source's URL and type", n+1)
		default:
			if key == "" {
				all = append(all, map[string]string{})
			}
			f := all[len(all)-1]
			key = strings.ToLower(m[1])
			if _, twice := f[key]; twice {
				return nil, model.Errorf(model.ErrInvalid, "line %d of the index repeats the field %s; "+
					"separate packages with an empty line", n+1, m[1])
			}
			if f[key] = strings.TrimSpace(m[2]); key == "description" {
				f["headline"], f[key] = f[key], ""
			}
		}
	}
	if all == nil {
		return nil, model.Errorf(model.ErrInvalid, "the index is empty")
	}
	return all, nil
}

func appliance(f map[string]string, base string) (Image, error) {
	for _, key := range []string{"package", "version", "type", "os", "sha512sum"} {
		if f[key] == "" {
			return Image{}, model.Invalidf(key, "this field is missing")
		}
	}
	if f["type"] != "lxc" && f["type"] != "openvz" {
		return Image{}, model.Invalidf("type", "must be lxc")
	}
	f["section"] = cmp.Or(f["section"], "unknown")
	if f["location"] == "" {
		f["location"] = f["section"] + "/" + f["os"] + "-" + strings.TrimPrefix(f["package"], f["os"]+"-") + "_" +
			f["version"] + "_" + cmp.Or(f["architecture"], "i386") + ".tar.gz"
	}
	image := Image{
		Name: applianceName(f["package"]), Kind: CT, Title: f["headline"], Fields: f,
		URL: absolute(base, f["location"]), Checksum: "sha512:" + f["sha512sum"],
		NoSSH: strings.Contains(f["infopage"], "linuxcontainers.org"), // these images expect lxc-attach instead of SSH
	}.withDefaults()
	return image, image.Validate()
}

var (
	releasePackage = regexp.MustCompile(`^(.+?)-(\d.*)-(?:standard|default)$`)
	notInNames     = regexp.MustCompile(`[^a-z0-9.-]`)
)

// applianceName turns "debian-13-standard" into "debian:13". Other packages keep their names.
func applianceName(pkg string) string {
	pkg = notInNames.ReplaceAllString(strings.ToLower(pkg), "-")
	m := releasePackage.FindStringSubmatch(pkg)
	if m == nil {
		return pkg
	}
	return strings.Replace(m[1], "rockylinux", "rocky", 1) + ":" + m[2]
}

var versionPart = regexp.MustCompile(`\d+|\D+`)

// CompareVersions orders two texts, comparing the numbers in them by value.
func CompareVersions(a, b string) int {
	return slices.CompareFunc(versionPart.FindAllString(a, -1), versionPart.FindAllString(b,
		-1), func(x, y string) int {
		if strings.Trim(x+y, "0123456789") != "" {
			return strings.Compare(x, y)
		}
		x, y = strings.TrimLeft(x, "0"), strings.TrimLeft(y, "0")
		return cmp.Or(cmp.Compare(len(x), len(y)), strings.Compare(x, y))
	})
}
