package firewall

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/model"
)

// Parse parses a file; an empty file filters nothing. The first invalid line is returned as a *model.InvalidError with
// its number. [Check] validates the references to aliases, sets and groups.
func Parse(kind Kind, data []byte) (*File, error) {
	p := &parser{kind: kind, file: &File{Options: map[string]string{}}}
	if !utf8.Valid(data) {
		return nil, model.Invalidf("firewall", "the file is not valid UTF-8 text")
	}
	n := 0
	for line := range strings.Lines(string(data)) {
		n++
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		if err := p.line(line); err != nil {
			if invalid, ok := errors.AsType[*model.InvalidError](err); ok {
				invalid.Line = n
			}
			return nil, err
		}
	}
	return p.file, nil
}

type parser struct {
	kind    Kind
	file    *File
	section string
	entries map[string]bool // of the current IP set, in lower case
}

// addEntry is [Set.Add] without its search, which would take quadratic time for a long list of addresses.
func (p *parser) addEntry(e Entry) error {
	var one Set
	if err := one.Add(e); err != nil {
		return err
	}
	set, key := &p.file.Sets[len(p.file.Sets)-1], strings.ToLower(one.Entries[0].CIDR)
	if p.entries[key] {
		return set.Add(e) // which reports the duplicate
	}
	set.Entries, p.entries[key] = append(set.Entries, one.Entries[0]), true
	return nil
}

func (p *parser) line(line string) error {
	if strings.HasPrefix(line, "[") {
		return p.begin(line)
	}
	f := p.file
	switch p.section {
	case "options":
		key, value, ok := strings.Cut(line, ":")
		key, value = strings.ToLower(strings.TrimSpace(key)), strings.TrimSpace(value)
		if !ok {
			return model.Invalidf(key, "invalid option line; use the form `name: value`")
		}
		return f.SetOption(p.kind, key, value)
	case "aliases":
		text, comment := splitComment(line)
		words := strings.Fields(text)
		if len(words) != 2 {
			return model.Invalidf("alias", "expected `name address`, got %q", text)
		}
		return f.AddAlias(Alias{words[0], words[1], comment})
	case "ipset":
		text, comment := splitComment(line)
		bare, not := strings.CutPrefix(text, "!")
		return p.addEntry(Entry{strings.TrimSpace(bare), not, comment})
	case "rules", "group":
		r, err := parseRule(line)
		if err != nil {
			return err
		}
		rules := &f.Rules
		if p.section == "group" {
			rules = &f.Groups[len(f.Groups)-1].Rules
		}
		*rules = append(*rules, r)
		return r.check(p.kind, p.section == "group")
	}
	return model.Invalidf("section", "%q appears before the first section; add [OPTIONS] or [RULES] above it", line)
}

func (p *parser) begin(line string) error {
	text, comment := splitComment(line)
	inner, ok := strings.CutSuffix(strings.TrimPrefix(text, "["), "]")
	name, what, _ := strings.Cut(strings.TrimSpace(inner), " ")
	name, what = strings.ToLower(name), strings.ToLower(strings.TrimSpace(what))
	unnamed := name == "options" || name == "aliases" || name == "rules"
	switch {
	case !ok:
	case p.kind == OfNode && (name == "aliases" || name == "ipset"):
		return model.Invalidf("section", "a node's file cannot define aliases or IP sets; move %s to cluster.fw", text)
	case unnamed && what == "":
		p.section = name
		return nil
	case name == "ipset":
		p.section, p.entries = name, map[string]bool{}
		return p.file.AddSet(Set{Name: what, Comment: comment})
	case name == "group" && p.kind == OfCluster:
		p.section = name
		return p.file.AddGroup(Group{Name: what, Comment: comment})
	case name == "group":
		return model.Invalidf("group",
			"security groups must be defined in cluster.fw; reference one in the rules with `GROUP %s`", what)
	}
	return model.Invalidf("section",
		"unknown section %s; use [OPTIONS], [RULES], [ALIASES], [IPSET name] or, in cluster.fw, [group name]", text)
}

// splitComment splits a line at #.
func splitComment(line string) (text, comment string) {
	text, comment, _ = strings.Cut(line, "#")
	return strings.TrimSpace(text), strings.TrimSpace(comment)
}

// argument returns the rule's field for a named argument, or nil if there is none.
func (r *Rule) argument(name string) *string {
	switch name {
	case "i", "iface":
		return &r.Iface
	case "p", "proto":
		return &r.Proto
	case "source":
		return &r.Source
	case "dest":
		return &r.Dest
	case "dport":
		return &r.DPort
	case "sport":
		return &r.SPort
	case "icmp-type":
		return &r.ICMPType
	case "log":
		return &r.Log
	}
	return nil
}

func parseRule(line string) (Rule, error) {
	var r Rule
	text, comment := splitComment(line)
	r.Comment = comment
	text, r.Disabled = strings.CutPrefix(text, "|")
	words := strings.Fields(text)
	if len(words) < 2 {
		return r, model.Invalidf("rule", "invalid rule %q; use a form such as `IN SSH(ACCEPT) -source 10.0.0.0/8`",
			text)
	}
	r.Type, r.Action = strings.ToLower(words[0]), words[1]
	if name, rest, ok := strings.Cut(r.Action, "("); ok && r.Type != "group" {
		r.Macro, r.Action = name, strings.TrimSuffix(rest, ")")
		if m, ok := findMacro(name); ok {
			r.Macro = m.Name
		}
	}
	for args := words[2:]; len(args) > 0; args = args[2:] {
		name, dashed := strings.CutPrefix(args[0], "-")
		to := r.argument(strings.TrimPrefix(name, "-"))
		if to == nil || !dashed {
			return r, model.Invalidf(args[0],
				"unknown rule argument; use -i, -source, -dest, -p, -dport, -sport, -icmp-type or -log")
		}
		if len(args) == 1 || *to != "" {
			return r, model.Invalidf(args[0], "requires one value and can be specified only once")
		}
		*to = args[1]
	}
	return r, nil
}

// check validates a rule. Errors name the API's parameters.
func (r *Rule) check(in Kind, inGroup bool) error {
	switch {
	case r.Type == "group" && !inGroup:
		if !isName(r.Action) {
			return model.Invalidf("action", "invalid security group name %q", r.Action)
		}
		if r.Source+r.Dest+r.Proto+r.DPort+r.SPort+r.ICMPType+r.Log != "" {
			return model.Invalidf("type",
				"a rule that references a security group accepts only -i; "+
					"set all other arguments in the group's rules")
		}
		return r.checkIface(in, inGroup)
	case r.Type != "in" && r.Type != "out":
		return model.Invalidf("type",
			"%q is not allowed here; use IN or OUT or, outside security groups, GROUP followed by a security group "+
				"name", strings.ToUpper(r.Type))
	}
	if !isVerdict(r.Action) {
		return model.Invalidf("action", "invalid action %q; use ACCEPT, DROP or REJECT (in parentheses after a macro)",
			r.Action)
	}
	if r.Log != "" && !isLogLevel(r.Log) {
		return model.Invalidf("log", "invalid log level %q; use one of %s", r.Log, logLevels)
	}
	if _, err := parseTarget("source", r.Source); err != nil {
		return err
	}
	if _, err := parseTarget("dest", r.Dest); err != nil {
		return err
	}
	if err := r.checkIface(in, inGroup); err != nil {
		return err
	}
	_, err := r.packets()
	return err
}

func (r *Rule) checkIface(in Kind, inGroup bool) error {
	switch {
	case r.Iface == "":
	case inGroup:
		return model.Invalidf("iface",
			"the rules of a security group apply to all NICs; "+
				"specify the NIC in the rule that references the group")
	case in != OfGuest && !interfaceForm.MatchString(r.Iface):
		return model.Invalidf("iface", "invalid interface %q; use the name of a node's interface, such as vmbr0",
			r.Iface)
	case in == OfGuest && !isNIC(r.Iface):
		return model.Invalidf("iface", "invalid guest NIC %q; use net0, net1, …", r.Iface)
	}
	return nil
}

func isVerdict(s string) bool { return s == Accept || s == Drop || s == Reject }

const logLevels = "emerg, alert, crit, err, warning, notice, info, debug, nolog"

func isLogLevel(s string) bool {
	return !strings.ContainsAny(s, ", ") && slices.Contains(strings.Split(logLevels, ", "), s)
}

func isNIC(s string) bool {
	n, ok := strings.CutPrefix(s, "net")
	return ok && number(n, 31) >= 0
}

var interfaceForm = regexp.MustCompile(`^[A-Za-z][\w.-]{0,14}$`)

var nameForm = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9_-]+$`)

// isName reports whether s is a valid name for an alias, a set or a group.
func isName(s string) bool { return len(s) <= 64 && nameForm.MatchString(s) }

// target is a rule's source or destination: any address, a list of spans, or a name.
type target struct {
	spans []span
	// name is an alias or a set. scope is "dc" or "guest" if the lookup is limited to that file.
	name, scope string
	isSet       bool
}

func parseTarget(param, s string) (target, error) {
	var t target
	if s == "" {
		return t, nil
	}
	rest, isSet := strings.CutPrefix(s, "+")
	if scope, name, ok := strings.Cut(rest, "/"); ok && (scope == "dc" || scope == "guest") {
		t.scope, rest = scope, name
	}
	if t.isSet = isSet; isName(rest) {
		t.name = strings.ToLower(rest)
		return t, nil
	}
	if isSet || t.scope != "" {
		return t, model.Invalidf(param, "invalid name %q; use +name for an IP set, or name for an alias", s)
	}
	items := strings.SplitSeq(s, ",")
	for item := range items {
		one, ok := parseSpan(item)
		if !ok {
			return t, model.Invalidf(param,
				"invalid address %q; use 10.0.0.1, 10.0.0.0/8, a range with '-', a comma-separated list, an "+
					"alias or +ipset", item)
		}
		if len(t.spans) > 0 && t.spans[0].v6() != one.v6() {
			return t, model.Invalidf(param, "IPv4 and IPv6 addresses cannot be mixed; use a separate rule for each")
		}
		t.spans = append(t.spans, one)
	}
	return t, nil
}

// packets is one class of packets that a rule matches.
type packets struct {
	family       int // 4, 6, or 0 for both
	proto        int // -1 for all
	dport, sport string
	icmp         string // type, or type/code
}

// packets returns the classes of packets that a rule matches, with its macro expanded.
func (r *Rule) packets() ([]packets, error) {
	if r.Macro == "" {
		p, err := r.one(r.Proto, r.DPort, r.SPort, r.ICMPType)
		return []packets{p}, err
	}
	m, ok := findMacro(r.Macro)
	if !ok {
		return nil, model.Invalidf("macro",
			"unknown macro %q; run `sauh api get /cluster/firewall/macros` to list the macros", r.Macro)
	}
	var out []packets
	for part := range strings.SplitSeq(m.parts, " ") {
		part, v6 := strings.CutPrefix(part, "6:")
		f := append(strings.Split(part, "/"), "", "")
		proto, dport, sport, icmp := f[0], f[1], f[2], ""
		if n := protocol(proto); n == protoICMP || n == protoICMPv6 {
			dport, icmp = "", f[1]
		}
		for _, c := range []struct{ param, given, macros string }{
			{"proto", r.Proto, proto},
			{"dport", r.DPort, dport},
			{"sport", r.SPort, sport},
			{"icmp-type", r.ICMPType, icmp},
		} {
			if c.given != "" && c.macros != "" && c.given != c.macros {
				return nil, model.Invalidf(c.param, "already set by macro %s; remove either the macro or this argument",
					m.Name)
			}
		}
		p, err := r.one(proto, cmp.Or(r.DPort, dport), cmp.Or(r.SPort, sport), cmp.Or(r.ICMPType, icmp))
		if err != nil {
			return nil, err
		}
		if v6 {
			p.family = 6
		}
		out = append(out, p)
	}
	return out, nil
}

func (r *Rule) one(proto, dport, sport, icmp string) (packets, error) {
	p := packets{proto: -1}
	if proto != "" {
		if p.proto = protocol(proto); p.proto < 0 {
			return p, model.Invalidf("proto",
				"unknown protocol %q; use a protocol name such as tcp, udp or icmp, or a protocol number", proto)
		}
	}
	if p.proto == protoICMP || p.proto == protoICMPv6 {
		p.family = 4
		if p.proto == protoICMPv6 {
			p.family = 6
		}
		if icmp != "" && dport != "" || sport != "" {
			return p, model.Invalidf("dport", "ICMP has no ports; use icmp-type")
		}
		if icmp = cmp.Or(icmp, dport); icmp == "" { // older files have the type in dport
			return p, nil
		}
		var ok bool
		if p.icmp, ok = icmpType(p.proto, icmp); !ok {
			return p, model.Invalidf("icmp-type",
				"unknown %s type %q; use a type name such as echo-request, or a number", proto, icmp)
		}
		return p, nil
	}
	if icmp != "" {
		return p, model.Invalidf("icmp-type", "requires protocol icmp or icmpv6")
	}
	if dport+sport != "" && !hasPorts(p.proto) {
		return p, model.Invalidf("proto", "ports require protocol tcp, udp, sctp, dccp or udplite")
	}
	for param, list := range map[string]string{"dport": dport, "sport": sport} {
		if list != "" && ports(list) == "" {
			return p, model.Invalidf(param,
				"invalid port list %q; use 22, 80:90, a comma-separated list or common service names", list)
		}
	}
	p.dport, p.sport = dport, sport
	return p, nil
}
