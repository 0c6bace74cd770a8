package notify

import (
	"iter"
	"slices"

	"sauh.dev/sauh/internal/core/pveconf"
)

// The origins of an entry, as in Proxmox VE.
const (
	UserCreated     = "user-created"
	Builtin         = "builtin"
	ModifiedBuiltin = "modified-builtin"
)

// builtins are the entries that exist without being created. Unlike in Proxmox VE, the matcher has no target: a cluster
// sends nothing until it is configured to.
func builtins() []pveconf.Section {
	return []pveconf.Section{
		{Type: TypeSendmail, ID: "mail-to-root", Options: []pveconf.Option{
			{Key: "comment", Value: "Email to the address of root@pam"}, {Key: "mailto-user", Value: "root@pam"},
		}},
		{Type: TypeMatcher, ID: "default-matcher", Options: []pveconf.Option{
			{Key: "comment", Value: "Default route for notifications"}, {Key: "mode", Value: "all"},
		}},
	}
}

func (c *Config) isStored(name string) bool {
	return slices.ContainsFunc(c.public.Sections, func(s pveconf.Section) bool { return s.ID == name })
}

// sections yields those of the file, and then the built-in ones whose names the file does not use.
func (c *Config) sections() iter.Seq[pveconf.Section] {
	return func(yield func(pveconf.Section) bool) {
		for _, s := range c.public.Sections {
			if !yield(s) {
				return
			}
		}
		for _, s := range builtins() {
			if !c.isStored(s.ID) && !yield(s) {
				return
			}
		}
	}
}

// storeBuiltin writes the built-in entry with this name, if there is one, to the file.
func (c *Config) storeBuiltin(name string) {
	for _, s := range builtins() {
		if s.ID == name && !c.isStored(s.ID) {
			c.public.Sections = append(c.public.Sections, s)
		}
	}
}

func originOf(s pveconf.Section) string {
	same := func(a, b pveconf.Option) bool { return a.Key == b.Key && a.Value == b.Value }
	for _, b := range builtins() {
		switch {
		case b.Type != s.Type || b.ID != s.ID:
		case slices.EqualFunc(b.Options, s.Options, same):
			return Builtin
		default:
			return ModifiedBuiltin
		}
	}
	return UserCreated
}
