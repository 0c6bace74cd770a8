package rootfs

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// stanza is a part of interfaces(5): a line such as "iface eth0 inet dhcp" and the lines up to the next such line.
type stanza []string

func parseStanzas(all []string) []stanza {
	var stanzas []stanza
	for _, line := range all {
		word := keyword(line)
		starts := slices.Contains([]string{"iface", "auto", "mapping", "source", "source-directory"}, word) ||
			strings.HasPrefix(word, "allow-")
		if starts || stanzas == nil {
			stanzas = append(stanzas, nil)
		}
		stanzas[len(stanzas)-1] = append(stanzas[len(stanzas)-1], line)
	}
	return stanzas
}

// iface returns the interface and the address family that the stanza defines, or "" for another kind of stanza.
func (s stanza) iface() (name, inet string) {
	switch w := words(s[0]); {
	case len(w) < 2 || w[0] != "iface":
		return "", ""
	case len(w) == 2: // ifupdown2 and ifupdown-ng allow this
		return w[1], "inet"
	default:
		return w[1], w[2]
	}
}

// definition is a stanza that Sauh manages. Its options are in a marked block; the administrator may add others.
type definition struct {
	name, inet string
	family
}

func (d definition) stanza(own []string) stanza {
	text := stanza{fmt.Sprintf("iface %s %s %s", d.name, d.inet, d.method), "\t" + beginMarker}
	ip, mask := "ip -6", strconv.Itoa(d.address.Bits())
	if d.address.Addr().Is4() {
		ip, mask = "ip", d.netmask()
	}
	if d.method == static { // BusyBox does not understand CIDR notation
		text = append(text, "\taddress "+d.address.Addr().String(), "\tnetmask "+mask)
	}
	if d.offLink() {
		text = append(text, fmt.Sprintf("\tpost-up %s route replace %s dev %s", ip, d.gateway, d.name),
			fmt.Sprintf("\tpost-up %s route replace default via %s dev %s", ip, d.gateway, d.name))
	} else if d.gateway.IsValid() {
		text = append(text, "\tgateway "+d.gateway.String())
	}
	return slices.Concat(text, []string{"\t" + endMarker}, own)
}

func (t tree) setInterfaces(links []link, alpine bool, s Settings) error {
	const file = "/etc/network/interfaces"
	// BusyBox and Debian's ifupdown2 reject the method "auto", and the kernel needs none.
	const addons = "/usr/share/ifupdown2/addons"
	lacksAuto := alpine || t.lexists(addons) && !t.lexists(addons+"/auto.py")
	var wanted []definition
	for _, l := range links {
		if !t.ignoredWithNotice(file, l, s) && alpine {
			l = withoutDHCPv6(l, s)
		}
		if l.v6.method == slaac && lacksAuto {
			l.v6.method = "manual"
		}
		for _, d := range []definition{{l.name, "inet", l.v4}, {l.name, "inet6", l.v6}} {
			if d.method != "" {
				wanted = append(wanted, d)
			}
		}
	}
	return t.edit(file, 0o644, func(old []string) []string {
		return mergeInterfaces(parseStanzas(old), wanted)
	})
}

// mergeInterfaces replaces the first stanza of each wanted definition, and removes those that are no longer wanted.
func mergeInterfaces(old []stanza, wanted []definition) []string {
	missing := slices.Clone(wanted)
	var merged []stanza
	defined, removed := map[string]bool{}, map[string]bool{}
	for _, s := range old {
		name, inet := s.iface()
		own, block := cutBlocks(s[1:])
		i := slices.IndexFunc(missing, func(d definition) bool { return d.name == name && d.inet == inet })
		switch {
		case i >= 0:
			s = missing[i].stanza(slices.DeleteFunc(own, assignsAddress))
			missing = slices.Delete(missing, i, i+1)
		case name == "" || block < 0 || !slices.Contains(s, "\t"+beginMarker):
		case strings.TrimSpace(join(own)) != "":
			s = append(stanza{fmt.Sprintf("iface %s %s manual", name, inet)}, own...)
		default:
			removed[name] = true
			continue
		}
		merged, defined[name] = append(merged, s), true
	}
	for _, d := range wanted {
		defined[d.name] = true
	}
	var text []string
	if !defined["lo"] {
		text = []string{"auto lo", "iface lo inet loopback", ""}
	}
	automatic := map[string]bool{}
	for _, s := range merged {
		if w := words(s[0]); len(w) == 2 && w[0] == "auto" && removed[w[1]] && !defined[w[1]] {
			s = s[1:]
		} else if len(w) > 1 && w[0] == "auto" {
			for _, name := range w[1:] {
				automatic[name] = true
			}
		}
		text = append(text, s...)
	}
	for _, d := range wanted {
		isNew := slices.Contains(missing, d)
		if (isNew || !automatic[d.name]) && len(text) > 0 && text[len(text)-1] != "" {
			text = append(text, "")
		}
		if !automatic[d.name] { // allow-hotplug is not enough, because a container has no udev
			text, automatic[d.name] = append(text, "auto "+d.name), true
		}
		if isNew {
			text = append(text, d.stanza(nil)...)
		}
	}
	return text
}

func assignsAddress(line string) bool {
	return slices.Contains([]string{"address", "netmask", "gateway", "broadcast", "network"}, keyword(line)) ||
		slices.Equal(words(line), []string{"use", "dhcp"})
}
