package answer

import (
	"context"
	"fmt"
	"path"
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/installer"
)

// filter selects devices by their udev properties.
type filter struct {
	field    string
	patterns map[string]string // for path.Match
	matchAll bool              // otherwise one matching property is enough
}

// macPattern matches the shell patterns that can match a MAC-based interface name such as enx080027aabb01.
var macPattern = regexp.MustCompile(`^(e[^0-9]|[*?]|\[.+?\])(\[.+?\]|[^:A-Z])*$`)

// noSlash keeps path.Match from treating '/' as a separator.
func noSlash(text string) string { return strings.ReplaceAll(text, "/", "\x00") }

func (f *fields) filter(name string) filter {
	out := filter{field: name, patterns: map[string]string{}}
	example := `filter.ID_NET_NAME = "eno1"`
	if strings.HasPrefix(name, "disk-setup.") {
		example = `filter.ID_SERIAL = "*1234"`
	}
	f.refuse("must name a udev property, as in "+example, name)
	for _, field := range f.below(name + ".") {
		pattern := strings.ReplaceAll(noSlash(f.text(field)), "[!", "[^")
		if _, err := path.Match(pattern, ""); err != nil || pattern == "" {
			f.fail(field, "is not a pattern; use *, ? and [...] as in a shell")
		}
		if field == name+".ID_NET_NAME_MAC" && !macPattern.MatchString(pattern) {
			f.fail(field,
				`cannot match; write * and the MAC address in lower case without colons, as in "*080027aabb01"`)
		}
		out.patterns[strings.TrimPrefix(field, name+".")] = pattern
	}
	return out
}

func (f filter) empty() bool { return len(f.patterns) == 0 }

func (f filter) matches(properties map[string]string) bool {
	matching := 0
	for key, pattern := range f.patterns {
		value, known := properties[key]
		if ok, _ := path.Match(pattern, noSlash(value)); ok && known { // the pattern was checked
			matching++
		}
	}
	return matching == len(f.patterns) || matching > 0 && !f.matchAll
}

// selectOne returns the name of the only matching device of a class in /sys/class. Several matches are an error,
// whereas Proxmox VE takes the first.
func (f filter) selectOne(ctx context.Context, m installer.Machine, class string, names []string) (string, error) {
	var found, seen []string
	for _, name := range names {
		properties, err := m.Properties(ctx, class+"/"+name)
		if err != nil {
			return "", err
		}
		if f.matches(properties) {
			found = append(found, name)
		}
		for key := range f.patterns {
			seen = append(seen, fmt.Sprintf("%s has %s=%q", name, key, properties[key]))
		}
	}
	switch len(found) {
	case 0:
		return "", fmt.Errorf("%s: matches none of this machine's %d devices: %s",
			f.field, len(names), strings.Join(seen, ", "))
	case 1:
		return found[0], nil
	}
	return "", fmt.Errorf("%s: matches %s; make it match only one", f.field, strings.Join(found, " and "))
}
