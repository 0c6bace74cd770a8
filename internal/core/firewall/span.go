package firewall

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// span is all addresses from first to last, of one family.
type span struct{ first, last netip.Addr }

func (s span) v6() bool { return s.first.Is6() }

// String returns the shortest form that nft accepts.
func (s span) String() string {
	if s.first == s.last {
		return s.first.String()
	}
	for bits := range s.first.BitLen() {
		if p := netip.PrefixFrom(s.first, bits); p.Masked() == p && lastOf(p) == s.last {
			return p.String()
		}
	}
	return s.first.String() + "-" + s.last.String()
}

func spanOf(p netip.Prefix) span { return span{p.Masked().Addr(), lastOf(p)} }

func lastOf(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < 8*len(b); i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	last, _ := netip.AddrFromSlice(b)
	return last
}

// parseNetwork parses an address or a network. As in Proxmox VE, host bits may be set.
func parseNetwork(s string) (netip.Prefix, bool) {
	if a, err := netip.ParseAddr(s); err == nil && a.Zone() == "" && !a.Is4In6() {
		return netip.PrefixFrom(a, a.BitLen()), true
	}
	p, err := netip.ParsePrefix(s)
	return p, err == nil && !p.Addr().Is4In6()
}

// parseSpan is parseNetwork, but also accepts a range of two addresses.
func parseSpan(s string) (span, bool) {
	if p, ok := parseNetwork(s); ok {
		return spanOf(p), true
	}
	from, to, _ := strings.Cut(s, "-")
	first, ok := parseNetwork(from)
	last, ok2 := parseNetwork(to)
	out := span{first.Addr(), last.Addr()}
	ok = ok && ok2 && first.IsSingleIP() && last.IsSingleIP() && out.first.BitLen() == out.last.BitLen() &&
		!out.last.Less(out.first)
	return out, ok
}

// merge sorts spans and joins those that overlap or touch, as nft requires.
func merge(in []span) []span {
	in = slices.Clone(in)
	slices.SortFunc(in, func(a, b span) int { return cmp.Or(a.first.Compare(b.first), a.last.Compare(b.last)) })
	var out []span
	for _, s := range in {
		if n := len(out) - 1; n >= 0 && out[n].v6() == s.v6() &&
			(!out[n].last.Less(s.first) || out[n].last.Next() == s.first) {
			if out[n].last.Less(s.last) {
				out[n].last = s.last
			}
			continue
		}
		out = append(out, s)
	}
	return out
}

// without removes a span from a list of spans.
func without(in []span, cut span) []span {
	var out []span
	for _, s := range in {
		if s.v6() != cut.v6() || s.last.Less(cut.first) || cut.last.Less(s.first) {
			out = append(out, s)
			continue
		}
		if s.first.Less(cut.first) {
			out = append(out, span{s.first, cut.first.Prev()})
		}
		if cut.last.Less(s.last) {
			out = append(out, span{cut.last.Next(), s.last})
		}
	}
	return out
}

// ports converts a list of ports and ranges to nft syntax, without overlaps. It returns "" if the list is invalid.
func ports(list string) string {
	type ports struct{ first, last int }
	var all []ports
	for item := range strings.SplitSeq(list, ",") {
		from, to, isRange := strings.Cut(item, ":")
		if value, ok := lookUp(services, from); ok && !isRange {
			from = value
		}
		if !isRange {
			to = from
		}
		p := ports{number(from, 65535), number(to, 65535)}
		if p.first < 0 || p.last < p.first {
			return ""
		}
		all = append(all, p)
	}
	slices.SortFunc(all, func(a, b ports) int { return a.first - b.first })
	var out []string
	for i := 0; i < len(all); i++ {
		p := all[i]
		for ; i+1 < len(all) && all[i+1].first <= p.last+1; i++ {
			p.last = max(p.last, all[i+1].last)
		}
		text := strconv.Itoa(p.first)
		if p.last > p.first {
			text += "-" + strconv.Itoa(p.last)
		}
		out = append(out, text)
	}
	return braces(out)
}

// braces formats an nft set, and omits the braces for a single element.
func braces(of []string) string {
	if len(of) == 1 {
		return of[0]
	}
	return "{ " + strings.Join(of, ", ") + " }"
}
