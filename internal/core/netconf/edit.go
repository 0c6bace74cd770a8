package netconf

import (
	"cmp"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Host is what validation needs to know about the running node.
type Host struct {
	// Links are the kinds of the kernel's interfaces, by name.
	Links map[string]string
	// Guests are the tap devices of running guests, by bridge.
	Guests map[string][]string
	// Peers are the names of the other nodes, by their addresses.
	Peers map[netip.Addr]string
}

// Create adds an interface. Invalid input is a *model.InvalidError that names the parameter.
func (c *Config) Create(h Host, name, kind string, p Params) (*Config, error) {
	device, label, isAlias := strings.Cut(name, ":")
	if err := checkName("iface", device); err != nil {
		return nil, err
	}
	_, hasDevice := (&checker{host: h, all: c.Interfaces()}).resolve(device)
	_, defined := c.Interface(name)
	switch running := h.Links[name]; {
	case !slices.Contains([]string{Bridge, Bond, VLAN, Eth, Alias}, kind):
		return nil, model.Invalidf("type", "%q is not supported; use bridge, bond, vlan, eth or alias", kind)
	case isAlias != (kind == Alias), isAlias && (!hasDevice || !isLabel(label) || len(name) > maxName):
		return nil, model.Invalidf("iface", "an alias, and only that, is named after an existing interface, "+
			"a colon and a number, as in eth0:1, with at most %d characters", maxName)
	case defined:
		return nil, model.Invalidf("iface", "interface already exists")
	case running != "" && running != kind:
		return nil, model.Invalidf("iface", "%s already exists with type %s; use another name", name, running)
	case kind != VLAN && !isAlias && (strings.Contains(name, ".") || strings.HasPrefix(name, "vlan")):
		return nil, model.Invalidf("iface", "ifupdown2 treats a name such as %s as a VLAN; use another name", name)
	}
	if _, tag := splitVLAN(device); tag == 0 && strings.Contains(name, ".") {
		return nil, model.Invalidf("iface", "a dot must be followed by a VLAN ID between 1 and %d, as in bond0.20",
			maxVLAN)
	}
	return c.edit(h, Interface{Name: name, Kind: kind, Method: "manual"}, p)
}

func isLabel(text string) bool { return text != "" && strings.Trim(text, "0123456789") == "" }

// Update changes the given settings of an interface, or of a NIC that has no stanza yet. kind may be "".
func (c *Config) Update(h Host, name, kind string, p Params) (*Config, error) {
	old, defined := c.Interface(name)
	if !defined && h.Links[name] == Eth {
		old = Interface{Name: name, Kind: Eth, Method: "manual"}
	} else if err := c.editable(h, name); err != nil {
		return nil, err
	}
	if kind != "" && kind != old.Kind {
		return nil, model.Invalidf("type", "%s has type %s; to change the type, remove it and create it again",
			name, old.Kind)
	}
	return c.edit(h, old, p)
}

// Remove deletes the stanzas of an interface.
func (c *Config) Remove(h Host, name string) (*Config, error) {
	if err := c.editable(h, name); err != nil {
		return nil, err
	}
	for _, i := range c.Interfaces() {
		if slices.Contains(i.lower(), name) || strings.HasPrefix(i.Name, name+":") {
			return nil, model.Invalidf("iface", "%s is used by %s; change or remove %s first", name, i.Name, i.Name)
		}
	}
	next := c.clone()
	next.setAutostart(name, false)
	for _, s := range slices.Backward(next.stanzasOf(name)) {
		next.deleteStanza(s)
	}
	return next, cmp.Or(checkGuests(h, c, next), checkStrayOptions(c, next, name))
}

// checkStrayOptions refuses to delete an "auto" line if the misplaced options after it would then join the stanza
// before it.
func checkStrayOptions(before, after *Config, name string) error {
	all := after.Interfaces()
	for _, old := range before.Interfaces() {
		if next, _ := named(all, old.Name); old.Name != name && !reflect.DeepEqual(old.settings(), next.settings()) {
			return model.Invalidf("iface",
				"/etc/network/interfaces has options directly after the auto line of %s; move them into a stanza first",
				name)
		}
	}
	return nil
}

// settings returns i without its comments.
func (i Interface) settings() Interface {
	i.Comment, i.Comment6 = "", ""
	return i
}

func (c *Config) deleteStanza(s stanza) {
	c.delete(s.head, s.end)
	isBlank := func(i int) bool { return c.lines[i].blank() && c.lines[i].file == "" }
	if s.head > 0 && isBlank(s.head-1) && (s.head == len(c.lines) || isBlank(s.head)) {
		c.delete(s.head-1, s.head)
	}
}

func (c *Config) editable(h Host, name string) error {
	switch i, ok := c.Interface(name); {
	case !ok && h.Links[name] != "":
		return model.Invalidf("iface", "%s is not defined in /etc/network/interfaces", name)
	case !ok:
		return model.Invalidf("iface", "interface does not exist")
	case i.File != "":
		return sourced("iface", i)
	case i.Kind == Loopback || i.Kind == Unknown:
		return model.Invalidf("iface", "Sauh does not edit interfaces like %s; edit /etc/network/interfaces instead",
			name)
	}
	return nil
}

func sourced(key string, i Interface) error {
	return model.Invalidf(key, "%s is defined in %s; edit that file, or move its stanza to /etc/network/interfaces",
		i.Name, i.File)
}

func (c *Config) edit(h Host, old Interface, p Params) (*Config, error) {
	want, err := old.with(p)
	if err != nil {
		return nil, err
	}
	if n := len(c.lines); n > 0 && continues(c.lines[n-1].raw) {
		return nil, model.Invalidf("iface", "/etc/network/interfaces ends with a backslash; remove it first")
	}
	next := c.clone()
	next.write(old, want)
	if err := checkStrayOptions(c, next, old.Name); err != nil {
		return nil, err
	}
	if err := next.prepareLower(h, old, want); err != nil {
		return nil, err
	}
	if got, _ := next.Interface(old.Name); got.Autostart != want.Autostart {
		return nil, model.Invalidf("autostart",
			"%s is started by \"auto all\" or by a sourced file; edit that line instead", old.Name)
	}
	if err := newProblem(h, c, next, old.Name); err != nil {
		return nil, err
	}
	return next, checkGuests(h, c, next)
}

// write changes the lines in which old and want differ.
func (c *Config) write(old, want Interface) {
	name := want.Name
	fresh := len(c.stanzasOf(name)) == 0
	if fresh {
		c.addStanza("iface " + name + " inet manual")
	}
	if old.Autostart != want.Autostart {
		c.setAutostart(name, want.Autostart)
	}
	c.writeFamily(old, want, false)
	c.writeFamily(old, want, true)
	before, after := old.options(), want.options()
	for n, o := range after {
		if fresh || o.value != before[n].value {
			c.setOption(name, o.keys, o.value)
		}
	}
	switch {
	case fresh && want.Kind == Bridge:
		c.setOption(name, []string{"bridge-stp"}, "off")
		c.setOption(name, []string{"bridge-fd"}, "0") // otherwise a migrated guest is unreachable while its port learns
		c.setOption(name, []string{condoneKey}, tapPattern)
	case fresh && want.Kind == Bond:
		c.setOption(name, []string{"bond-miimon"}, "100") // the default, 0, never detects a failed link
	}
	if old.Comment != want.Comment {
		c.setComment(name, false, want.Comment)
	}
	if old.Comment6 != want.Comment6 {
		c.setComment(name, true, want.Comment6)
	}
	if old.MTU != want.MTU || len(c.stanzasOf(name)) > 1 && want.MTU != 0 {
		c.setMTU(name, want.MTU)
	}
}

// option is a line of a stanza. keys are its spellings, the preferred one first.
type option struct {
	keys  []string
	value string
}

// options returns the same keys in the same order for all interfaces of a kind.
func (i Interface) options() []option {
	ports := cmp.Or(strings.Join(i.Ports, " "), "none")
	switch i.Kind {
	case Bridge:
		aware := ""
		if i.VLANAware {
			aware = "yes"
		}
		return []option{
			{[]string{"bridge-ports"}, ports},
			{[]string{"bridge-vlan-aware"}, aware},
			{[]string{"bridge-vids"}, i.VIDs},
		}
	case Bond:
		return []option{
			{[]string{"bond-slaves", "bond-ports", "slaves"}, ports},
			{[]string{"bond-mode"}, i.BondMode},
			{[]string{"bond-primary"}, i.BondPrimary},
			{[]string{"bond-xmit-hash-policy"}, i.HashPolicy},
		}
	case VLAN:
		parent, tag := i.Parent, strconv.Itoa(i.Tag)
		if strings.Contains(i.Name, ".") {
			parent, tag = "", ""
		}
		return []option{{[]string{"vlan-raw-device"}, parent}, {[]string{"vlan-id"}, tag}}
	}
	return nil
}

// setOption keeps the place and the spelling of the first line with one of the keys, and deletes the others.
func (c *Config) setOption(name string, keys []string, value string) {
	var found []int
	for _, s := range c.stanzasOf(name) {
		found = append(found, c.find(s, keys...)...)
	}
	if len(found) == 0 && value != "" {
		c.addOption(c.stanzasOf(name)[0], keys[0], value)
	}
	for n, i := range slices.Backward(found) {
		if n == 0 && value != "" {
			c.replace(i, c.lines[i].words[0], value)
		} else {
			c.delete(i, i+1)
		}
	}
}

// setMTU writes to every stanza, because ifupdown2 resets the MTU for each stanza that has none.
func (c *Config) setMTU(name string, mtu int) {
	for _, s := range slices.Backward(c.stanzasOf(name)) {
		found := c.find(s, "mtu")
		if len(found) == 0 && mtu != 0 {
			c.addOption(s, "mtu", strconv.Itoa(mtu))
		}
		for _, i := range slices.Backward(found) {
			if mtu == 0 {
				c.delete(i, i+1)
			} else {
				c.replace(i, "mtu", strconv.Itoa(mtu))
			}
		}
	}
}

func (c *Config) setAutostart(name string, on bool) {
	if on {
		c.insert(c.stanzasOf(name)[0].head, "auto "+name)
		return
	}
	for i, l := range slices.Backward(c.lines) {

		if !l.isAutostart() || l.file != "" || !slices.Contains(l.words[1:], name) {
			continue
		}
		if rest := slices.DeleteFunc(slices.Clone(l.words[1:]),
			func(w string) bool { return w == name }); len(rest) > 0 {
			c.replace(i, append([]string{l.words[0]}, rest...)...)
		} else {
			c.delete(i, i+1)
		}
	}
}

// stanzaFor returns the first stanza of a family, and adds one if there is none.
func (c *Config) stanzaFor(name string, six bool) stanza {
	all := c.stanzasOf(name)
	if at := slices.IndexFunc(all, func(s stanza) bool { return (s.family == "inet6") == six }); at >= 0 {
		return all[at]
	}
	end := all[len(all)-1].end
	c.insert(end, "", "iface "+name+" inet"+suffix(six)+" manual")
	return c.stanzasOf(name)[len(all)]
}

func (c *Config) setComment(name string, six bool, text string) {
	s := c.stanzaFor(name, six)
	c.delete(s.body, s.end)
	if text == "" {
		return
	}
	lines := strings.Split("#"+strings.ReplaceAll(text, "\n", "\n#"), "\n")
	c.insert(s.body, lines...)
	if after := s.body + len(lines); after < len(c.lines) && !c.lines[after].blank() {
		c.insert(after, "")
	}
}

// addressStanza returns the stanza for a new address. An IPv6 address shares the IPv4 stanza where it can, because
// ifupdown2 does not remove old addresses from an interface with several stanzas.
func (c *Config) addressStanza(want Interface, six bool) stanza {
	if all := c.stanzasOf(want.Name); six && len(all) == 1 && (want.Method == "static" || want.Method == "manual") {
		return all[0]
	}
	return c.stanzaFor(want.Name, six)
}

func (c *Config) writeFamily(old, want Interface, six bool) {
	from, to := old.Address(six), want.Address(six)
	if from != to {
		c.writeAddress(want, six, from, to)
	}
	if from, to := old.Gateway(six), want.Gateway(six); from != to {
		c.writeGateway(want, six, from, to)
	}
	methodChanged := !six && old.Method != want.Method || six && old.Method6 != want.Method6
	if from == to && !methodChanged {
		return
	}
	for _, s := range c.stanzasOf(want.Name) {
		own := (s.family == "inet6") == six
		if s.method == "" || s.method != "static" && s.method != "manual" && (!own || !methodChanged) {
			continue
		}
		method := "manual"
		if len(c.find(s, "address")) > 0 {
			method = "static"
		}
		c.replace(s.head, "iface", s.name, s.family, method)
	}
}

func (c *Config) writeAddress(want Interface, six bool, from, to netip.Prefix) {
	for _, s := range c.stanzasOf(want.Name) {
		for _, at := range c.find(s, "address") {
			if got, ok := c.addressAt(s, at); !ok || got != from {
				continue
			}
			// These lines describe the old address.
			stale := []int{c.netmaskOf(s, at)}
			if len(c.find(s, "address")) == 1 && from.Masked() != to.Masked() {
				stale = append(stale, c.find(s, "broadcast", "network")...)
			}
			if to.IsValid() {
				c.replace(at, "address", to.String())
			} else {
				stale = append(stale, at)
			}
			slices.Sort(stale)
			for _, i := range slices.Backward(stale) {
				if i >= 0 {
					c.delete(i, i+1)
				}
			}
			return
		}
	}
	c.addOption(c.addressStanza(want, six), "address", to.String())
}

func (c *Config) writeGateway(want Interface, six bool, from, to netip.Addr) {
	for _, s := range c.stanzasOf(want.Name) {
		for _, at := range c.find(s, "gateway") {
			if got, err := netip.ParseAddr(c.lines[at].value()); err != nil || got != from {
				continue
			}
			if to.IsValid() {
				c.replace(at, "gateway", to.String())
			} else {
				c.delete(at, at+1)
			}
			return
		}
	}
	c.addOption(c.addressStanza(want, six), "gateway", to.String())
}

// prepareLower adjusts the interfaces below want where ifupdown2 would otherwise leave it unusable.
func (c *Config) prepareLower(h Host, old, want Interface) error {
	for _, name := range want.lower() {
		lower, defined := c.Interface(name)
		if !defined && h.Links[name] != Eth {
			continue // validation reports it
		}
		// ifupdown2 resets a port without an MTU to 1500, and the bridge then drops larger frames.
		follows := lower.MTU == 0 || lower.MTU == old.MTU
		raise := want.Kind == Bridge && follows && lower.Kind != VLAN && want.MTU > cmp.Or(lower.MTU, defaultMTU)
		if raise && lower.File != "" {
			return sourced("mtu", lower)
		}
		if !defined {
			c.addStanza("iface " + name + " inet manual")
		}
		if raise {
			c.setMTU(name, want.MTU)
		}
	}
	return nil
}

// MoveToBridge creates a bridge that takes over the addresses and the other options of a NIC, which becomes its port.
// mac, if it is not "", is the bridge's MAC address: with that of the NIC, a DHCP server assigns the same address.
func (c *Config) MoveToBridge(h Host, nic, bridge, mac string) (*Config, error) {
	if _, err := c.Create(h, bridge, Bridge, nil); err != nil {
		return nil, err
	}
	old, defined := c.Interface(nic)
	if !defined {
		return c.Create(h, bridge, Bridge, Params{"bridge_ports": nic, "autostart": "1"})
	}
	if err := c.editable(h, nic); err != nil {
		return nil, err
	}
	next := c.clone()
	next.addStanza("auto " + bridge)
	for n, s := range c.stanzasOf(nic) {
		if n > 0 {
			next.insert(len(next.lines), "")
		}
		next.insert(len(next.lines), strings.Join(append([]string{"iface", bridge}, c.lines[s.head].words[2:]...), " "))
		for _, l := range c.lines[s.head+1 : s.body] {
			if !l.ofDevice() || l.key() == "mtu" {
				next.insert(len(next.lines), strings.TrimRight(l.raw, "\r\n"))
			}
		}
	}
	for n, s := range slices.Backward(next.stanzasOf(nic)) {
		for i := s.body - 1; i > s.head; i-- {
			if !next.lines[i].ofDevice() {
				next.delete(i, i+1)
			}
		}
		if s = next.stanzasOf(nic)[n]; n > 0 && s.end == s.head+1 {
			next.deleteStanza(s)
		} else {
			next.replace(s.head, "iface", nic, cmp.Or(s.family, "inet"), "manual")
		}
	}
	for _, o := range [][2]string{
		{"bridge-ports", nic}, {"bridge-stp", "off"}, {"bridge-fd", "0"}, {condoneKey, tapPattern}, {"hwaddress", mac},
	} {
		next.setOption(bridge, []string{o[0]}, o[1])
	}
	if old.MTU != 0 {
		next.setMTU(bridge, old.MTU)
	}
	return next, newProblem(h, c, next, bridge)
}

// ofDevice reports whether an option configures the device and not its addresses.
func (l line) ofDevice() bool {
	return slices.ContainsFunc([]string{
		"bond-", "slaves", "vlan-", "link-", "ethernet-", "offload-", "mtu", "hwaddress",
	},
		func(prefix string) bool { return strings.HasPrefix(l.key(), prefix) })
}
