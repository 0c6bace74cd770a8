package access

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Print writes the configuration as user.cfg, in the form and order of Proxmox VE.
func (c *Config) Print() []byte {
	var b strings.Builder
	for id, u := range sorted(c.Users) {
		line(&b, "user", id, flag(u.Enabled), fmt.Sprint(u.Expire), encode(u.FirstName), encode(u.LastName), u.Email,
			encode(u.Comment), u.Keys)
		for name, t := range sorted(u.Tokens) {
			line(&b, "token", id+"!"+name, fmt.Sprint(t.Expire), flag(t.Separate), encode(t.Comment))
		}
	}
	b.WriteByte('\n')
	for name, g := range sorted(c.Groups) {
		line(&b, "group", name, join(g.Members), encode(g.Comment))
	}
	b.WriteByte('\n')
	for name, p := range sorted(c.Pools) {
		guests := map[string]bool{}
		for id := range p.Guests {
			guests[id.String()] = true
		}
		line(&b, "pool", name, encode(p.Comment), join(guests), join(p.Storages))
	}
	b.WriteByte('\n')
	own := maps.Clone(c.Roles)
	maps.DeleteFunc(own, func(name string, _ map[string]bool) bool { return IsBuiltin(name) })
	for name, privs := range sorted(own) {
		line(&b, "role", name, join(privs))
	}
	b.WriteByte('\n')
	for path, e := range sorted(c.ACL) {
		e.print(&b, path)
	}
	return []byte(b.String())
}

// print writes one line for each set of roles, with all subjects that have exactly that set.
func (e *Entry) print(b *strings.Builder, path string) {
	for _, propagate := range []bool{false, true} {
		having := map[string]map[string]bool{} // role list → subjects
		collect := func(prefix string, grants map[string]Grants) {
			for subject, roles := range grants {
				these := map[string]bool{}
				for role, p := range roles {
					these[role] = p == propagate
				}
				list := join(these)
				if list == "" || prefix+subject == Root {
					continue
				}
				if having[list] == nil {
					having[list] = map[string]bool{}
				}
				having[list][prefix+subject] = true
			}
		}
		collect("@", e.Groups)
		collect("", e.Users)
		collect("", e.Tokens)
		for roles, subject := range sorted(having) {
			line(b, "acl", flag(propagate), path, join(subject), roles)
		}
	}
}

func line(b *strings.Builder, fields ...string) { b.WriteString(strings.Join(fields, ":") + ":\n") }

// sorted iterates over a map in key order.
func sorted[V any](m map[string]V) func(func(string, V) bool) {
	return func(yield func(string, V) bool) {
		for _, k := range slices.Sorted(maps.Keys(m)) {
			if !yield(k, m[k]) {
				return
			}
		}
	}
}

// join returns the keys whose value is true, comma-separated.
func join(set map[string]bool) string {
	var out []string
	for k, in := range sorted(set) {
		if in {
			out = append(out, k)
		}
	}
	return strings.Join(out, ",")
}

func flag(b bool) string {
	if b {
		return "1"
	}
	return "0"
}

// encode percent-encodes non-ASCII bytes and those that would end a field or a line.
func encode(s string) string {
	var b strings.Builder
	for _, c := range []byte(strings.ToValidUTF8(s, "�")) { // as decode does
		if c < ' ' || c > '~' || c == ':' || c == '%' {
			fmt.Fprintf(&b, "%%%02X", c)
		} else {
			b.WriteByte(c)
		}
	}
	return b.String()
}

// checkPlain rejects a value that cannot be stored in a field without encoding.
func checkPlain(param, value string) error {
	if strings.ContainsAny(value, ":\r\n") || strings.TrimSpace(value) != value {
		return model.Invalidf(param, "must not contain colons, line breaks, or leading or trailing whitespace")
	}
	return nil
}
