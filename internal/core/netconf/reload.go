package netconf

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// ifupdown2 removes every port from a bridge that is neither in bridge-ports nor matched by this option.
const (
	condoneKey = "bridge-ports-condone-regex"
	tapPattern = "^(tap|veth)[0-9]+i[0-9]+$"
	// oldTapPattern is in files from before there were containers.
	oldTapPattern = "^tap[0-9]+i[0-9]+$"
)

// VethName is the node's end of a container's NIC.
func VethName(id model.VMID, index int) string { return fmt.Sprintf("veth%si%d", id, index) }

// IsTap reports whether name is the node's end of a guest's NIC: a tap or a veth device.
func IsTap(name string) bool {
	ok, _ := regexp.MatchString(tapPattern, name) // the pattern is valid
	return ok
}

// ForReload returns the text to give to "ifup -a": the configuration with its sourced files inlined, in which every
// bridge keeps the taps of running guests, and in which the present "allow-hotplug" interfaces are reloaded too.
func (c *Config) ForReload(h Host) string {
	flat := &Config{eol: "\n"}
	for _, l := range c.lines {
		switch {
		case l.blank() || l.comment() || l.sources():
		case l.key() == "allow-hotplug":
			for _, name := range l.words[1:] {
				if i, _ := c.Interface(name); h.Links[name] != "" || i.Virtual() {
					flat.insert(len(flat.lines), "auto "+name)
				}
			}
		default:
			flat.insert(len(flat.lines), strings.TrimRight(l.raw, "\r\n"))
		}
	}
	for _, i := range flat.Interfaces() {
		if i.Kind != Bridge {
			continue
		}
		pattern := tapPattern
		for _, o := range i.Options {
			if l := newLine(o, ""); l.key() == condoneKey && l.value() != tapPattern && l.value() != oldTapPattern {
				pattern = l.value() + "|" + tapPattern
			}
		}
		flat.setOption(i.Name, []string{condoneKey}, "")
		for _, s := range slices.Backward(flat.stanzasOf(i.Name)) {
			flat.addOption(s, condoneKey, pattern)
		}
	}
	return flat.String()
}

// Removal is what must be taken away before "ifup -a" can turn one configuration into another.
type Removal struct {
	// Stop are removed interfaces that need ifdown, because they have a DHCP client, commands or an unknown kind.
	Stop []string
	// Links are devices that are gone, or that ifupdown2 cannot change, such as a VLAN with another parent.
	Links []string
	// Addresses and Gateways are listed by device.
	Addresses map[string][]netip.Prefix
	Gateways  map[string][]netip.Addr
}

// Removals compares two configurations. ifupdown2 would consult its state file instead, which it does not write when
// it is killed, and it leaves the old addresses on an interface that has several stanzas or is no longer started.
func Removals(from, to *Config) Removal {
	r := Removal{Addresses: map[string][]netip.Prefix{}, Gateways: map[string][]netip.Addr{}}
	wasStarted, after, started, stanzas := from.Started(), to.withImplicit(), to.Started(), to.stanzas()
	for _, old := range from.withImplicit() {
		next, stays := named(after, old.Name)
		if !stays && old.Kind != Alias && (old.dynamic() || old.Kind == Unknown || old.hasDownCommand()) {
			r.Stop = append(r.Stop, old.Name)
		}
		if old.Virtual() && (next.Kind != old.Kind || next.Parent != old.Parent || next.Tag != old.Tag) {
			r.Links = append(r.Links, old.Name)
			continue
		}
		_, ran := named(wasStarted, old.Name)
		_, runs := named(started, old.Name)
		if ran && !runs {
			next = Interface{} // a rollback must also undo an autostart
		}
		device, _, _ := strings.Cut(old.Name, ":")
		for _, g := range old.Gateways {
			if !slices.Contains(next.Gateways, g) {
				r.Gateways[device] = append(r.Gateways[device], g)
			}
		}
		own := slices.DeleteFunc(slices.Clone(stanzas), func(s stanza) bool {
			return s.name != device && !strings.HasPrefix(s.name, device+":")
		})
		if runs && len(own) == 1 && !next.dynamic() {
			continue
		}
		for _, a := range old.Addresses {
			if !slices.Contains(next.Addresses, a) {
				r.Addresses[device] = append(r.Addresses[device], a)
			}
		}
	}
	return r
}

func (i Interface) hasDownCommand() bool {
	return slices.ContainsFunc(i.Options, func(o string) bool {
		return strings.HasSuffix(newLine(o, "").key(), "down")
	})
}

// withImplicit adds the VLANs that exist only because another interface names them.
func (c *Config) withImplicit() []Interface {
	all := c.Interfaces()
	for n := 0; n < len(all); n++ {
		for _, name := range all[n].lower() {
			_, known := named(all, name)
			if parent, tag := splitVLAN(name); parent != "" && !known {
				all = append(all, Interface{Name: name, Kind: VLAN, Parent: parent, Tag: tag})
			}
		}
	}
	return all
}
