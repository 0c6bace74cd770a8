package netconf

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// problem is a violated validation rule. blame has, for each interface that is involved, the parameter to correct.
type problem struct {
	text  string
	blame map[string]string
}

// checker collects the problems of a configuration.
type checker struct {
	host     Host
	all      []Interface
	problems []problem
}

func problemsOf(h Host, c *Config) []problem {
	k := &checker{host: h, all: c.Interfaces()}
	for n, i := range k.all {
		k.checkLower(i)
		k.checkOwn(i)
		for _, earlier := range k.all[:n] {
			k.checkPair(earlier, i)
		}
	}
	return k.problems
}

// newProblem returns a problem that an edit of the named interface has introduced. Problems that the file had before
// do not block an edit: they may be intended, or be corrected one at a time.
func newProblem(h Host, before, after *Config, name string) error {
	old := problemsOf(h, before)
	for _, p := range problemsOf(h, after) {
		if !slices.ContainsFunc(old, func(o problem) bool { return o.text == p.text }) {
			return model.Invalidf(cmp.Or(p.blame[name], "iface"), "%s", p.text)
		}
	}
	return nil
}

func (k *checker) report(blame map[string]string, format string, args ...any) {
	k.problems = append(k.problems, problem{text: fmt.Sprintf(format, args...), blame: blame})
}

// lowerParam names the parameter that lists the interfaces below i.
func lowerParam(i Interface) string {
	return map[string]string{Bridge: "bridge_ports", Bond: "slaves", VLAN: "vlan-raw-device"}[i.Kind]
}

// resolve looks up an interface by name. It also finds those that need no stanza: a NIC, and a VLAN such as bond0.20,
// which ifupdown2 creates from its name.
func (k *checker) resolve(name string) (Interface, bool) {
	if i, ok := named(k.all, name); ok {
		return i, true
	}
	if parent, tag := splitVLAN(name); parent != "" {
		_, ok := k.resolve(parent)
		return Interface{Name: name, Kind: VLAN, Parent: parent, Tag: tag}, ok && tag >= 1 && tag <= maxVLAN
	}
	return Interface{Name: name, Kind: Eth}, k.host.Links[name] == Eth
}

// builtOn reports whether name is below i. seen ends the search in a loop that does not include name.
func (k *checker) builtOn(i Interface, name string, seen map[string]bool) bool {
	return slices.ContainsFunc(i.lower(), func(below string) bool {
		if below == name || seen[below] {
			return below == name
		}
		seen[below] = true
		lower, _ := k.resolve(below)
		return k.builtOn(lower, name, seen)
	})
}

// mtuOf returns the MTU after a reload: a VLAN inherits that of its parent.
func (k *checker) mtuOf(i Interface) int {
	for depth := 0; i.MTU == 0 && i.Kind == VLAN && depth < maxDepth; depth++ {
		i, _ = k.resolve(i.Parent)
	}
	return cmp.Or(i.MTU, defaultMTU)
}

func (k *checker) checkLower(i Interface) {
	param := lowerParam(i)
	own := map[string]string{i.Name: param}
	if k.builtOn(i, i.Name, map[string]bool{}) {
		k.report(own, "%s would be built on itself", i.Name)
		return
	}
	for _, name := range i.lower() {
		lower, ok := k.resolve(name)
		mtus := map[string]string{i.Name: "mtu", name: "mtu"}
		switch {
		case !ok:
			k.report(own, "%s uses %s, which does not exist on this node", i.Name, name)
		case i.Kind == Bond && lower.Kind != Eth && lower.Kind != Bond, i.Kind == Bridge && lower.Kind == Bridge,
			lower.Kind == Alias:
			k.report(own, "%s has type %s and cannot be part of the %s %s", name, lower.Kind, i.Kind, i.Name)
		case i.Kind != VLAN && (len(lower.Addresses) > 0 || lower.dynamic()):
			cidr := "cidr" + suffix(!lower.Address(false).IsValid() && lower.Method != "dhcp")
			k.report(map[string]string{i.Name: param, name: cidr},
				"%s cannot both have an address and be a port of %s; delete its address, and set it on %s",
				name, i.Name, i.Name)
		case i.Kind != Bond && i.MTU > k.mtuOf(lower):
			k.report(mtus, "the MTU %d of %s exceeds the MTU %d of %s, which carries its traffic",
				i.MTU, i.Name, k.mtuOf(lower), name)
		}
	}
}

func (k *checker) checkOwn(i Interface) {
	if i.BondPrimary != "" && !slices.Contains(i.Ports, i.BondPrimary) {
		k.report(map[string]string{i.Name: "bond-primary"}, "the primary %q is not a NIC of %s", i.BondPrimary, i.Name)
	}
	for _, a := range i.Addresses {
		if peer := k.host.Peers[a.Addr()]; peer != "" {
			k.report(map[string]string{i.Name: "cidr" + suffix(a.Addr().Is6())}, "%v",
				errPeerAddress(i.Name, a.Addr(), peer))
		}
	}
}

func errPeerAddress(name string, addr netip.Addr, peer string) error {
	return model.Errorf(model.ErrInvalid, "%s is an address of node %s; give %s another one", addr, peer, name)
}

func (i Interface) has(addr netip.Addr) bool {
	return slices.ContainsFunc(i.Addresses, func(a netip.Prefix) bool { return a.Addr() == addr })
}

func (k *checker) checkPair(a, b Interface) {
	both := func(param string) map[string]string { return map[string]string{a.Name: param, b.Name: param} }
	lowers := map[string]string{a.Name: lowerParam(a), b.Name: lowerParam(b)}
	for _, six := range []bool{false, true} {
		if a.Gateway(six).IsValid() && b.Gateway(six).IsValid() {
			k.report(both("gateway"+suffix(six)),
				"%s and %s would both have a default gateway; a node can have only one",
				a.Name, b.Name)
		}
	}
	for _, name := range a.lower() {
		switch {
		case !slices.Contains(b.lower(), name):
		case a.Kind == VLAN && b.Kind == VLAN:
			if a.Tag == b.Tag {
				k.report(both("vlan-id"), "%s and %s would both be VLAN %d on %s", a.Name, b.Name, a.Tag, name)
			}
		case a.Kind != VLAN && b.Kind != VLAN:
			k.report(lowers, "%s cannot be part of both %s and %s", name, a.Name, b.Name)
		}
	}
}

// checkGuests refuses a change that would disconnect running guests or move them to another VLAN.
func checkGuests(h Host, before, after *Config) error {
	for _, old := range before.Interfaces() {
		taps := strings.Join(h.Guests[old.Name], ", ")
		switch next, _ := after.Interface(old.Name); {
		case taps == "" || old.Kind != Bridge:
		case next.Kind != Bridge:
			return model.Invalidf("iface", "running guests use %s (%s); migrate or stop them first", old.Name, taps)
		case next.VLANAware != old.VLANAware:
			return model.Invalidf("bridge_vlan_aware",
				"running guests use %s (%s) and would lose their VLANs; migrate or stop them first", old.Name, taps)
		}
	}
	return nil
}

// CheckApply validates a staged configuration as a whole. keep are the node's management and cluster addresses, which
// must remain configured. Single edits may drop them, because moving an address takes two edits.
func CheckApply(h Host, current, staged *Config, keep []netip.Addr) error {
	for _, addr := range keep {
		if name := current.holder(addr); name != "" && staged.holder(addr) == "" {
			return model.Errorf(model.ErrInvalid, "the cluster reaches this node at %s, which %s has now; "+
				"assign that address to an interface with autostart, replace it by one new address on %[2]s, "+
				"or revert the changes", addr, name)
		}
	}
	for addr, peer := range h.Peers { // the staged file may have been written by hand
		if name := staged.holder(addr); name != "" {
			return errPeerAddress(name, addr, peer)
		}
	}
	return checkGuests(h, current, staged)
}

// holder returns the interface that gets addr at boot, or "".
func (c *Config) holder(addr netip.Addr) string {
	for _, i := range c.Started() {
		if i.has(addr) {
			return i.Name
		}
	}
	return ""
}

// Started returns the interfaces that come up at boot: those with autostart, and those that they are built on.
func (c *Config) Started() []Interface {
	k := &checker{all: c.Interfaces()}
	return slices.DeleteFunc(c.Interfaces(), func(i Interface) bool {
		return !i.Autostart && !slices.ContainsFunc(k.all, func(upper Interface) bool {
			return upper.Autostart && k.builtOn(upper, i.Name, map[string]bool{})
		})
	})
}
