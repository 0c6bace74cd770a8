package firewall

import (
	"strconv"
	"strings"
)

// match is an nft expression with a trailing space ("" matches all packets), and its IP family (0 for both).
type match struct {
	family int
	text   string
}

// String puts the family first, because nft's implicit dependencies for ICMP and ARP do not match VLAN packets.
func (m match) String() string {
	switch m.family {
	case 4:
		return "meta protocol ip " + m.text
	case 6:
		return "meta protocol ip6 " + m.text
	}
	return m.text
}

// The operators between a field and its values.
const (
	is    = " "
	isNot = " != "
)

// addresses matches packets by one of their addresses: one match for each family that the spans have.
func addresses(field, op string, spans []span) []match {
	var out []match
	for _, f := range []struct {
		family int
		word   string
	}{{4, "ip"}, {6, "ip6"}} {
		var list []string
		for _, s := range spans {
			if s.v6() == (f.family == 6) {
				list = append(list, s.String())
			}
		}
		if len(list) > 0 {
			out = append(out, match{f.family, f.word + " " + field + op + braces(list) + " "})
		}
	}
	return out
}

// matches returns the nft expressions for the packets that a rule applies to.
func matches(n names, r Rule) []string {
	whole := []match{{}}
	for _, a := range []struct{ field, value string }{{"saddr", r.Source}, {"daddr", r.Dest}} {
		if a.value == "" {
			continue
		}
		spans, _ := n.resolve(a.field, a.value) // validated by Check
		whole = both(whole, addresses(a.field, is, spans))
	}
	packets, _ := r.packets()
	var out []string
	for _, m := range both(whole, protocolMatches(packets)) {
		out = append(out, m.String())
	}
	return out
}

// both returns the conjunctions of two lists of matches, skipping pairs with different families.
func both(a, b []match) []match {
	var out []match
	for _, x := range a {
		for _, y := range b {
			if x.family == 0 || y.family == 0 || x.family == y.family {
				out = append(out, match{max(x.family, y.family), x.text + y.text})
			}
		}
	}
	return out
}

func protocolMatches(all []packets) []match {
	var out []match
	for _, p := range all {
		m := match{family: p.family}
		switch {
		case p.icmp != "":
			kind, code, hasCode := strings.Cut(p.icmp, "/")
			word := "icmp"
			if p.proto == protoICMPv6 {
				word = "icmpv6"
			}
			m.text += word + " type " + kind + " "
			if hasCode {
				m.text += word + " code " + code + " "
			}
		case p.proto >= 0:
			m.text += "meta l4proto " + strconv.Itoa(p.proto) + " "
		}
		if p.sport != "" {
			m.text += "th sport " + ports(p.sport) + " "
		}
		if p.dport != "" {
			m.text += "th dport " + ports(p.dport) + " "
		}
		out = append(out, m)
	}
	return out
}
