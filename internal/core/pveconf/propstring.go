package pveconf

import (
	"cmp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Format describes a property string such as "virtio=MAC,bridge=vmbr0".
type Format struct {
	// Default is the key of a value that is written without a key, or "".
	Default string
	// Keys are the keys allowed, Default included.
	Keys []string
	// Aliases are other spellings of a key.
	Aliases []Alias
}

// Alias makes Name an alternative for Key. If NameKey is set, Name itself is stored under that key: "virtio=MAC" means
// model=virtio and macaddr=MAC.
type Alias struct {
	Name, Key, NameKey string
}

// Prop is one key and its value.
type Prop struct {
	Key, Value string
}

// Props is a parsed property string, in its original order.
type Props []Prop

// ParseProps parses s in format f. Its errors have Proxmox VE's texts, name param, and satisfy errors.Is(err,
// model.ErrInvalid).
func ParseProps(param string, f Format, s string) (Props, error) {
	var ps Props
	for part := range strings.SplitSeq(s, ",") {
		if strings.TrimSpace(part) == "" {
			continue
		}
		key, value, hasKey := strings.Cut(part, "=")
		if f.Default == volumeKey && strings.ContainsAny(key, ":/") { // the "=" belongs to a file name
			hasKey = false
		}
		var err error
		switch {
		case !hasKey && ps.endsInFile():
			err = model.Invalidf(param, "%q is not an option; a file name cannot contain a comma: rename the file, or "+
				"write the comma as %%2C in import-from", part)
		case !hasKey && f.Default == "":
			err = model.Invalidf(param, "value without key, but schema does not define a default key: %q", part)
		case !hasKey:
			ps, err = ps.add(param, f.Default, part)
		case key == "" || value == "":
			err = model.Invalidf(param, "missing key in comma-separated list property: %q", part)
		default:
			ps, err = ps.addKey(param, f, key, value)
		}
		if err != nil {
			return nil, err
		}
	}
	return ps, nil
}

// volumeKey is the default key of a drive.
const volumeKey = "file"

// endsInFile reports whether the last value is the name of a file that users can choose freely.
func (ps Props) endsInFile() bool {
	if len(ps) == 0 {
		return false
	}
	last := ps[len(ps)-1]
	if _, named := ps.Get(volumeKey); named && (last.Key == "import-from" || strings.HasPrefix(last.Value, "/")) {
		return true
	}
	return strings.Contains(last.Value, ":iso/") || strings.Contains(last.Value, ":snippets/")
}

func (ps Props) addKey(param string, f Format, key, value string) (Props, error) {
	for _, a := range f.Aliases {
		if a.Name != key {
			continue
		}
		if a.NameKey != "" {
			if _, dup := ps.Get(a.NameKey); dup {
				return nil, model.Invalidf(param, "key alias '%s' is already defined", a.NameKey)
			}
			ps = append(ps, Prop{a.NameKey, key})
		}
		return ps.add(param, a.Key, value)
	}
	if lower := strings.ToLower(key); !slices.Contains(f.Keys, key) && slices.Contains(f.names(), lower) {
		return nil, model.Invalidf(param,
			"invalid key in comma-separated list property: %s; keys are lowercase, so use %s", key, lower)
	}
	if !slices.Contains(f.Keys, key) {
		return nil, model.Invalidf(param, "invalid key in comma-separated list property: %s (allowed: %s)",
			key, strings.Join(f.names(), ", "))
	}
	return ps.add(param, key, value)
}

// names returns the allowed keys, and the aliases that have a NameKey.
func (f Format) names() []string {
	names := slices.Clone(f.Keys)
	for _, a := range f.Aliases {
		if a.NameKey != "" {
			names = append(names, a.Name)
		}
	}
	return names
}

func (ps Props) add(param, key, value string) (Props, error) {
	if _, dup := ps.Get(key); dup {
		return nil, model.Invalidf(param, "duplicate key in comma-separated list property: %s", key)
	}
	return append(ps, Prop{key, value}), nil
}

// Get returns the value of key.
func (ps Props) Get(key string) (string, bool) {
	for _, p := range ps {
		if p.Key == key {
			return p.Value, true
		}
	}
	return "", false
}

// Set returns a copy of ps with key replaced or appended.
func (ps Props) Set(key, value string) Props {
	out := slices.Clone(ps)
	for i := range out {
		if out[i].Key == key {
			out[i].Value = value
			return out
		}
	}
	return append(out, Prop{key, value})
}

// Without returns ps without the keys named.
func (ps Props) Without(keys ...string) Props {
	return slices.DeleteFunc(slices.Clone(ps), func(p Prop) bool { return slices.Contains(keys, p.Key) })
}

// Print formats the property string as Proxmox VE does: first the default key's value without its key, or the aliased
// pair, and then the other keys in sorted order.
func (ps Props) Print(f Format) string {
	var first string
	rest := ps
	if v, ok := ps.Get(f.Default); ok {
		if first = v; strings.Contains(v, "=") { // Proxmox VE's clients would parse a key from it
			first = f.Default + "=" + v
		}
		rest = ps.Without(f.Default)
	}
	for _, a := range f.Aliases {
		name, named := ps.Get(a.NameKey)
		value, ok := ps.Get(a.Key)
		if a.NameKey != "" && named && ok && name == a.Name {
			first = name + "=" + value
			rest = ps.Without(a.NameKey, a.Key)
			break
		}
	}
	var parts []string
	if first != "" {
		parts = append(parts, first)
	}
	for _, p := range slices.SortedFunc(slices.Values(rest), func(a, b Prop) int { return cmp.Compare(a.Key, b.Key) }) {
		parts = append(parts, p.Key+"="+p.Value)
	}
	return strings.Join(parts, ",")
}
