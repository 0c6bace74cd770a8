package firewall

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// optionNames returns the options that a kind of file supports.
func optionNames(kind Kind) []string {
	return strings.Fields([...]string{
		OfCluster: "enable policy_in policy_out policy_forward ebtables log_ratelimit",
		OfGuest:   "enable policy_in policy_out log_level_in log_level_out ndp macfilter ipfilter dhcp radv",
		OfNode:    "enable log_level_in log_level_out ndp nf_conntrack_allow_invalid nftables",
	}[kind])
}

// SetOption validates and sets an option. Errors: model.ErrInvalid.
func (f *File) SetOption(kind Kind, key, value string) error {
	if !slices.Contains(optionNames(kind), key) {
		return noOption(kind, key)
	}
	ok, want := value == "0" || value == "1", "0 or 1"
	switch key {
	case "policy_in", "policy_out":
		value = strings.ToUpper(value)
		ok, want = isVerdict(value), "ACCEPT, DROP or REJECT"
	case "policy_forward":
		value = strings.ToUpper(value)
		ok, want = value == Accept, "ACCEPT, because Sauh does not filter traffic that a node routes"
	case "nftables":
		ok, want = value == "1", "1, because Sauh always filters with nftables"
	case "log_ratelimit":
		_, ok = parseRateLimit(value)
		want = "enable=1,rate=1/second,burst=5"
	case "log_level_in", "log_level_out":
		value = cmp.Or(strings.ToLower(value), "nolog")
		ok, want = isLogLevel(value), logLevels
	}
	if !ok {
		return model.Invalidf(key, "invalid value %q; use %s", value, want)
	}
	f.Options[key] = value
	return nil
}

func noOption(kind Kind, key string) error {
	return model.Invalidf(key, "not a supported firewall option for %s; use %s", kind,
		strings.Join(optionNames(kind), ", "))
}

// rateLimit bounds how many packets are logged.
type rateLimit struct{ rate, burst string }

// parseRateLimit parses log_ratelimit. "" is the default, and a disabled limit has no rate.
func parseRateLimit(s string) (l rateLimit, ok bool) {
	l, on := rateLimit{"1/second", "5"}, true
	for item := range strings.SplitSeq(s, ",") {
		key, value, named := strings.Cut(item, "=")
		if !named {
			key, value = "enable", key
		}
		switch key {
		case "enable":
			if value != "0" && value != "1" && s != "" {
				return l, false
			}
			on = value != "0"
		case "rate":
			n, unit, _ := strings.Cut(value, "/")
			if number(n, 1<<20) < 1 || !slices.Contains([]string{"second", "minute", "hour", "day"}, unit) {
				return l, false
			}
			l.rate = value
		case "burst":
			if number(value, 1<<20) < 0 {
				return l, false
			}
			l.burst = value
		default:
			return l, false
		}
	}
	if !on {
		l = rateLimit{}
	}
	return l, true
}

// Alias returns the index of the named alias, ignoring case, or -1.
func (f *File) Alias(name string) int {
	return slices.IndexFunc(f.Aliases, func(a Alias) bool { return strings.EqualFold(a.Name, name) })
}

// Set returns the index of the named IP set, ignoring case, or -1.
func (f *File) Set(name string) int {
	return slices.IndexFunc(f.Sets, func(s Set) bool { return strings.EqualFold(s.Name, name) })
}

// Group returns the index of the named group, ignoring case, or -1.
func (f *File) Group(name string) int {
	return slices.IndexFunc(f.Groups, func(g Group) bool { return strings.EqualFold(g.Name, name) })
}

// AddAlias adds an alias with an unused name. Errors: model.ErrInvalid.
func (f *File) AddAlias(a Alias) error {
	if !isName(a.Name) {
		return model.Invalidf("name",
			"invalid alias name %q; start with a letter, followed by letters, digits, '-' or '_'", a.Name)
	}
	if f.Alias(a.Name) >= 0 {
		return model.Invalidf("name", "alias '%s' already exists", a.Name)
	}
	if _, ok := parseNetwork(a.CIDR); !ok {
		return model.Invalidf("cidr", "invalid address or network %q; use a form such as 10.0.0.1 or 10.0.0.0/8",
			a.CIDR)
	}
	a.Comment = oneLine(a.Comment)
	f.Aliases = append(f.Aliases, a)
	return nil
}

// AddSet adds an empty IP set with an unused name. Errors: model.ErrInvalid.
func (f *File) AddSet(s Set) error {
	if !isName(s.Name) {
		return model.Invalidf("name",
			"invalid IP set name %q; start with a letter, followed by letters, digits, '-' or '_'", s.Name)
	}
	if f.Set(s.Name) >= 0 {
		return model.Invalidf("name", "IPSet '%s' already exists", s.Name)
	}
	s.Comment = oneLine(s.Comment)
	f.Sets = append(f.Sets, s)
	return nil
}

// maxGroupName is Proxmox VE's limit.
const maxGroupName = 18

// AddGroup adds a group with an unused name. Errors: model.ErrInvalid.
func (f *File) AddGroup(g Group) error {
	if !isName(g.Name) || len(g.Name) > maxGroupName {
		return model.Invalidf("group",
			"invalid security group name %q; start with a letter, followed by letters, digits, '-' or '_' (at "+
				"most %d characters)", g.Name, maxGroupName)
	}
	if f.Group(g.Name) >= 0 {
		return model.Invalidf("group", "Security group '%s' already exists", g.Name)
	}
	g.Comment = oneLine(g.Comment)
	f.Groups = append(f.Groups, g)
	return nil
}

// Add adds a new entry. Errors: model.ErrInvalid.
func (s *Set) Add(e Entry) error {
	p, isNetwork := parseNetwork(e.CIDR)
	t, err := parseTarget("cidr", e.CIDR)
	switch {
	case isNetwork && p.Bits() == 0:
		return model.Invalidf("cidr", "a zero prefix is not allowed in ipset entries")
	case isNetwork && p.IsSingleIP():
		e.CIDR = p.Addr().String()
	case isNetwork:
		e.CIDR = p.Masked().String()
	case err != nil || t.isSet || t.name == "":
		return model.Invalidf("cidr", "%q is not an address, network or alias", e.CIDR)
	}
	if s.Find(e.CIDR) >= 0 {
		return model.Invalidf("cidr", "address '%s' already exists", e.CIDR)
	}
	e.Comment = oneLine(e.Comment)
	s.Entries = append(s.Entries, e)
	return nil
}

// Find returns the index of an entry, or -1.
func (s *Set) Find(cidr string) int {
	return slices.IndexFunc(s.Entries, func(e Entry) bool { return strings.EqualFold(e.CIDR, cidr) })
}

// Field returns the rule's string field for an API parameter, or nil if there is none.
func (r *Rule) Field(name string) *string {
	switch name {
	case "type":
		return &r.Type
	case "action":
		return &r.Action
	case "macro":
		return &r.Macro
	case "comment":
		return &r.Comment
	}
	return r.argument(name)
}

// CheckRule validates a rule in a file of the given kind, or in one of its groups. Names are left to [Check].
func CheckRule(kind Kind, inGroup bool, r *Rule) error {
	r.Comment = oneLine(r.Comment)
	for _, s := range []string{
		r.Action, r.Macro, r.Iface, r.Source, r.Dest, r.Proto, r.DPort, r.SPort, r.ICMPType, r.Log,
	} {
		if strings.ContainsAny(s, " \t\r\n#|") {
			return model.Invalidf("rule", "%q contains a character that is not allowed in a rule", s)
		}
	}
	if m, ok := findMacro(r.Macro); ok {
		r.Macro = m.Name
	}
	return r.check(kind, inGroup)
}

// oneLine keeps a comment from becoming a line of its own.
func oneLine(comment string) string { return strings.Join(strings.Fields(comment), " ") }

// Bytes formats the file as Proxmox VE does, which drops comments on their own lines. It returns nil for an empty file.
func (f *File) Bytes() []byte {
	var b strings.Builder
	section := func(name, comment string) {
		b.WriteString("[" + name + "]" + formatComment(comment) + "\n\n")
	}
	if len(f.Options) > 0 {
		section("OPTIONS", "")
		for _, key := range slices.Sorted(maps.Keys(f.Options)) {
			b.WriteString(key + ": " + f.Options[key] + "\n")
		}
		b.WriteString("\n")
	}
	if len(f.Aliases) > 0 {
		section("ALIASES", "")
		for _, a := range f.Aliases {
			b.WriteString(a.Name + " " + a.CIDR + formatComment(a.Comment) + "\n")
		}
		b.WriteString("\n")
	}
	for _, s := range f.Sets {
		section("IPSET "+s.Name, s.Comment)
		for _, e := range s.Entries {
			if e.Not {
				b.WriteString("!")
			}
			b.WriteString(e.CIDR + formatComment(e.Comment) + "\n")
		}
		b.WriteString("\n")
	}
	if len(f.Rules) > 0 {
		section("RULES", "")
		printRules(&b, f.Rules)
	}
	for _, g := range f.Groups {
		section("group "+g.Name, g.Comment)
		printRules(&b, g.Rules)
	}
	if b.Len() == 0 {
		return nil
	}
	return []byte(b.String())
}

func formatComment(comment string) string {
	if comment == "" {
		return ""
	}
	return " # " + comment
}

func printRules(b *strings.Builder, rules []Rule) {
	for _, r := range rules {
		b.WriteString(r.String() + "\n")
	}
	b.WriteString("\n")
}

// String returns the rule's line.
func (r Rule) String() string {
	var b strings.Builder
	if r.Disabled {
		b.WriteString("|")
	}
	b.WriteString(strings.ToUpper(r.Type) + " ")
	if r.Macro != "" {
		b.WriteString(r.Macro + "(" + r.Action + ")")
	} else {
		b.WriteString(r.Action)
	}
	for _, a := range []struct{ name, value string }{
		{"i", r.Iface},
		{"source", r.Source},
		{"dest", r.Dest},
		{"p", r.Proto},
		{"dport", r.DPort},
		{"sport", r.SPort},
		{"log", r.Log},
		{"icmp-type", r.ICMPType},
	} {
		if a.value != "" {
			b.WriteString(" -" + a.name + " " + a.value)
		}
	}
	return b.String() + formatComment(r.Comment)
}
