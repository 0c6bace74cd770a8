package sdn

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Kind is a kind of object. Each has its own file.
type Kind int

// The kinds, in the order in which they refer to each other.
const (
	ZoneKind Kind = iota
	VNetKind
	SubnetKind
)

// Kinds returns all kinds.
func Kinds() []Kind { return []Kind{ZoneKind, VNetKind, SubnetKind} }

// String returns the name of the API parameter that identifies such an object.
func (k Kind) String() string { return [...]string{"zone", "vnet", "subnet"}[k] }

// File returns the path of the kind's configuration file.
func (k Kind) File() string { return "sdn/" + k.String() + "s.cfg" }

// KindOfFile is the inverse of [Kind.File].
func KindOfFile(path string) (Kind, bool) {
	i := slices.IndexFunc(Kinds(), func(k Kind) bool { return k.File() == path })
	return Kind(i), i >= 0
}

// Option names. RangeKey is the only option that a section can repeat. AllowKey and BindKey do not exist in Proxmox VE.
const (
	RangeKey = "dhcp-range"
	AllowKey = "nat-allow"
	BindKey  = "bind-nics"
)

// Files is the text of the three files, by [Kind].
type Files [3]string

// Sections parses one file. An error names the file and the line.
func (f Files) Sections(k Kind) (pveconf.SectionFile, error) {
	file, err := pveconf.ParseSectionsWithLists([]byte(f[k]), []string{RangeKey})
	if err != nil {
		return file, model.Errorf(model.ErrInvalid, "%s: %v", k.File(), err)
	}
	return file, nil
}

// Find returns an object, or model.ErrNotFound with the text that Proxmox VE's clients look for.
func (f Files) Find(k Kind, id string) (pveconf.Section, error) {
	file, i, err := f.locate(k, id)
	if err != nil {
		return pveconf.Section{}, err
	}
	return file.Sections[i], nil
}

func (f Files) locate(k Kind, id string) (file pveconf.SectionFile, i int, err error) {
	if file, err = f.Sections(k); err != nil {
		return file, 0, err
	}
	if i = indexOf(file.Sections, id); i < 0 {
		return file, 0, NotFound(k, id)
	}
	return file, i, nil
}

// NotFound is the error for an object that does not exist.
func NotFound(k Kind, id string) error {
	if k == ZoneKind { // Proxmox VE's wording
		return model.Errorf(model.ErrNotFound, "sdn '%s' does not exist", id)
	}
	return model.Errorf(model.ErrNotFound, "sdn %s '%s' does not exist", k, id)
}

func indexOf(sections []pveconf.Section, id string) int {
	return slices.IndexFunc(sections, func(s pveconf.Section) bool { return s.ID == id })
}

// Settings are values by option. An option without a value is removed.
type Settings map[string][]string

// SettingsOf returns the options of a section.
func SettingsOf(s pveconf.Section) Settings {
	out := Settings{}
	for _, o := range s.Options {
		out[o.Key] = append(out[o.Key], o.Value)
	}
	return out
}

func (set Settings) applyTo(s pveconf.Section) pveconf.Section {
	for _, key := range slices.Sorted(maps.Keys(set)) {
		values := slices.DeleteFunc(slices.Clone(set[key]), func(v string) bool { return strings.TrimSpace(v) == "" })
		if len(values) == 1 && key != RangeKey {
			s = s.With(key, values[0]) // keeps its place and its comments
			continue
		}
		s = s.Without(key)
		for _, v := range values {
			s.Options = append(s.Options, pveconf.Option{Key: key, Value: v})
		}
	}
	return s
}

// Add appends an object. Errors: model.ErrExists.
func (f *Files) Add(k Kind, typ, id string, set Settings) error {
	file, err := f.Sections(k)
	if err != nil {
		return err
	}
	if indexOf(file.Sections, id) >= 0 {
		return model.Errorf(model.ErrExists, "sdn %s object ID '%s' already defined", k, id)
	}
	file.Sections = append(file.Sections, set.applyTo(pveconf.Section{Type: typ, ID: id}))
	return f.store(k, file)
}

// Update changes an object. A digest, if given, must be that of its file.
func (f *Files) Update(k Kind, id string, set Settings, digest string) error {
	file, i, err := f.locate(k, id)
	if err != nil {
		return err
	}
	if err := pveconf.CheckDigest([]byte(f[k]), digest); err != nil {
		return err
	}
	file.Sections[i] = set.applyTo(file.Sections[i])
	return f.store(k, file)
}

// Remove deletes an object. Errors: model.ErrNotFound, and model.ErrBusy while other objects refer to it.
func (f *Files) Remove(k Kind, id string) error {
	file, i, err := f.locate(k, id)
	if err != nil {
		return err
	}
	children, err := f.children(k, id)
	if err != nil {
		return err
	}
	if len(children) > 0 {
		return model.Errorf(model.ErrBusy, "%s %s is used by %s %s; delete that first", k, id, k+1,
			strings.Join(children, ", "))
	}
	file.Sections = slices.Delete(file.Sections, i, i+1)
	return f.store(k, file)
}

// children returns the VNets of a zone, or the subnets of a VNet.
func (f Files) children(k Kind, id string) (ids []string, err error) {
	if k == SubnetKind {
		return nil, nil
	}
	file, err := f.Sections(k + 1)
	for _, s := range file.Sections {
		if parent, _ := s.Get(k.String()); parent == id {
			ids = append(ids, s.ID)
		}
	}
	return ids, err
}

func (f *Files) store(k Kind, file pveconf.SectionFile) error {
	text, err := file.Print()
	if err == nil {
		f[k] = string(text)
	}
	return err
}

// SubnetID returns the ID of a subnet, such as "zone1-192.0.2.0-24".
func SubnetID(zone, cidr string) string { return zone + "-" + strings.Replace(cidr, "/", "-", 1) }

// ParseSubnetID is the inverse of [SubnetID]. The prefix is invalid if id is.
func ParseSubnetID(id string) (zone string, prefix netip.Prefix) {
	zone, rest, _ := strings.Cut(id, "-")
	prefix, _ = netip.ParsePrefix(strings.Replace(rest, "-", "/", 1))
	return zone, prefix
}

// ACLPath is where the permissions on a VNet are granted, or on its zone if vnet is "".
func ACLPath(zone, vnet string) string { return strings.TrimSuffix("/sdn/zones/"+zone+"/"+vnet, "/") }
