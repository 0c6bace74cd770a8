package netconf

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"sauh.dev/sauh/internal/core/model"
)

// Params are settings by their names in Proxmox VE's API, such as "cidr" or "bridge_ports". An empty value removes the
// setting. Booleans are "1" and "0". Lists are separated by spaces, commas or semicolons.
type Params map[string]string

// The limits of the kernel and of Proxmox VE's API.
const (
	maxName        = 15
	maxVLAN        = 4094
	minMTU, maxMTU = 1280, 65520
	defaultMTU     = 1500
	maxComment     = 1024
)

// kindOfParam returns the kind of interface that a setting is limited to, "" if it applies to all.
func kindOfParam(key string) (kind string, known bool) {
	switch key {
	case "bridge_ports", "bridge_vlan_aware", "bridge_vids":
		return Bridge, true
	case "slaves", "bond_mode", "bond-primary", "bond_xmit_hash_policy":
		return Bond, true
	case "vlan-id", "vlan-raw-device":
		return VLAN, true
	case "cidr", "address", "netmask", "gateway", "comments", "cidr6", "address6", "netmask6", "gateway6", "comments6",
		"mtu", "autostart":
		return "", true
	}
	return "", false
}

// with returns i with the settings of p. It checks each value on its own.
func (i Interface) with(p Params) (Interface, error) {
	i.Addresses, i.Gateways = slices.Clone(i.Addresses), slices.Clone(i.Gateways)
	for _, key := range slices.Sorted(maps.Keys(p)) {
		switch kind, known := kindOfParam(key); {
		case !known:
			return i, model.Invalidf(key, "this setting is not supported")
		case kind != "" && kind != i.Kind && p[key] != "" && p[key] != "0":
			return i, model.Invalidf(key, "applies only to a %s, and %s has type %s", kind, i.Name, i.Kind)
		case kind == "" || kind == i.Kind:
			if err := i.set(key, strings.TrimSpace(p[key])); err != nil {
				return i, err
			}
		}
	}
	for _, six := range []bool{false, true} {
		if err := i.setAddress(p, six); err != nil {
			return i, err
		}
	}
	return i, i.setDependents(p)
}

func (i *Interface) set(key, value string) (err error) {
	switch key {
	case "autostart":
		i.Autostart, err = parseBool(key, value)
	case "bridge_vlan_aware":
		i.VLANAware, err = parseBool(key, value)
	case "mtu":
		i.MTU, err = parseNumber(key, value, minMTU, maxMTU)
	case "vlan-id":
		i.Tag, err = parseNumber(key, value, 1, maxVLAN)
	case "bridge_ports", "slaves":
		i.Ports, err = parsePorts(key, value)
	case "bridge_vids":
		i.VIDs, err = parseVIDs(value)
	case "bond_mode":
		i.BondMode, err = value, oneOf(key, value, BondModes()...)
	case "bond_xmit_hash_policy":
		i.HashPolicy, err = value, oneOf(key, value, "layer2", "layer2+3", "layer3+4")
	case "bond-primary":
		i.BondPrimary = value
	case "vlan-raw-device":
		if i.Parent = value; value != "" {
			err = checkName(key, value)
		}
	case "comments":
		i.Comment, err = trimLines(value), checkComment(key, trimLines(value), i.Comment)
	case "comments6":
		i.Comment6, err = trimLines(value), checkComment(key, trimLines(value), i.Comment6)
	}
	return err
}

// setDependents fills in defaults, and drops settings that have no purpose, as Proxmox VE does. [EditNotes] reports the
// dropped settings that p asked for.
func (i *Interface) setDependents(p Params) error {
	_, awareGiven := p["bridge_vlan_aware"]
	_, modeGiven := p["bond_mode"]
	hashes := slices.Contains([]string{"balance-xor", "802.3ad", "balance-tlb"}, i.BondMode)
	prefers := slices.Contains([]string{"active-backup", "balance-tlb", "balance-alb"}, i.BondMode)
	if _, vidsGiven := p["bridge_vids"]; awareGiven || vidsGiven {
		if i.VIDs = cmp.Or(i.VIDs, "2-4094"); !i.VLANAware {
			i.VIDs = ""
		}
	}
	if (modeGiven || p["bond_xmit_hash_policy"] != "") && !hashes {
		i.HashPolicy = ""
	}
	if (modeGiven || p["bond-primary"] != "") && !prefers {
		i.BondPrimary = ""
	}
	if i.Kind == VLAN {
		return i.setVLAN()
	}
	return nil
}

func (i *Interface) setVLAN() error {
	parent, tag := splitVLAN(i.Name)
	i.Parent, i.Tag = cmp.Or(i.Parent, parent), cmp.Or(i.Tag, tag)
	switch {
	case i.Parent == "":
		return model.Invalidf("vlan-raw-device",
			"specify the interface that carries the VLAN, or use a name such as bond0.20")
	case i.Tag == 0:
		return model.Invalidf("vlan-id", "specify the VLAN ID, or use a name such as bond0.20")
	case i.Tag > maxVLAN:
		return model.Invalidf("iface", "the VLAN ID in %s must be between 1 and %d", i.Name, maxVLAN)
	case parent != "" && parent != i.Parent:
		return model.Invalidf("vlan-raw-device", "the name %s implies %s; omit this setting or use another name",
			i.Name, parent)
	case tag != 0 && tag != i.Tag:
		return model.Invalidf("vlan-id", "the name %s implies VLAN %d; omit this setting or use another name",
			i.Name, tag)
	}
	return nil
}

// suffix ends the names of the IPv6 settings.
func suffix(six bool) string {
	if six {
		return "6"
	}
	return ""
}

// setAddress replaces the first address and the gateway of one family.
func (i *Interface) setAddress(p Params, six bool) error {
	address, given, err := parseAddress(p, six, i.Address(six))
	if err != nil {
		return err
	}
	if given {
		i.Addresses = replaced(i.Addresses, i.Address(six), address)
		method := &i.Method
		if six {
			method = &i.Method6
		}
		if address.IsValid() {
			*method = "static"
		} else if *method == "dhcp" && p.removes("cidr"+suffix(six)) {
			*method = "manual"
		}
	}
	key := "gateway" + suffix(six)
	text, gatewayGiven := p[key]
	if !gatewayGiven && (!given || i.Address(six).IsValid()) {
		return nil
	}
	gateway, err := netip.ParseAddr(strings.TrimSpace(text))
	if text != "" && (err != nil || gateway.Is6() != six || gateway.Zone() != "" || gateway.Is4In6() ||
		!gateway.IsGlobalUnicast() && !gateway.IsLinkLocalUnicast()) {
		return model.Invalidf(key, "%q is not a valid gateway, such as %s", text, example(six).Masked().Addr().Next())
	}
	i.Gateways = replaced(i.Gateways, i.Gateway(six), gateway)
	return nil
}

func (p Params) removes(key string) bool {
	value, ok := p[key]
	return ok && value == ""
}

// replaced puts next in the place of old. The zero value stands for no element.
func replaced[T comparable](list []T, old, next T) []T {
	var none T
	if at := slices.Index(list, old); at >= 0 {
		list[at] = next
	} else {
		list = append(list, next)
	}
	return slices.DeleteFunc(list, func(x T) bool { return x == none })
}

func example(six bool) netip.Prefix {
	if six {
		return netip.MustParsePrefix("2001:db8::11/64")
	}
	return netip.MustParsePrefix("192.0.2.11/24")
}

func parseAddress(p Params, six bool, old netip.Prefix) (_ netip.Prefix, given bool, _ error) {
	key, addressKey, maskKey := "cidr"+suffix(six), "address"+suffix(six), "netmask"+suffix(six)
	text, address, mask := strings.TrimSpace(p[key]), strings.TrimSpace(p[addressKey]), strings.TrimSpace(p[maskKey])
	switch {
	case text != "" && address+mask != "":
		return old, false, model.Invalidf(key, "use either %s, or %s with %s", key, addressKey, maskKey)
	case address != "" && (maskBits(mask) < 0 || maskBits(mask) > example(six).Addr().BitLen()):
		return old, false, model.Invalidf(maskKey, "%s needs a valid netmask, such as %d",
			addressKey, example(six).Bits())
	case address == "" && mask != "":
		return old, false, model.Invalidf(addressKey, "%s needs an address", maskKey)
	case address != "":
		key, text = addressKey, address+"/"+strconv.Itoa(maskBits(mask))
	case text == "":
		return netip.Prefix{}, p.removes(key) || p.removes(addressKey) || p.removes(maskKey), nil
	}
	prefix, err := netip.ParsePrefix(text)
	addr := prefix.Addr()
	if err != nil || addr.Is6() != six || addr.Is4In6() || prefix.Bits() == 0 ||
		!addr.IsGlobalUnicast() && !addr.IsLinkLocalUnicast() {
		return old, false, model.Invalidf(key, "%q is not a valid address with a prefix length, such as %s",
			text, example(six))
	}
	return prefix, true, nil
}

func parseBool(key, value string) (bool, error) { return value == "1", oneOf(key, value, "0", "1") }

func oneOf(key, value string, allowed ...string) error {
	if value != "" && !slices.Contains(allowed, value) {
		return model.Invalidf(key, "%q is not supported; use one of %s", value, strings.Join(allowed, ", "))
	}
	return nil
}

func parseNumber(key, value string, lowest, highest int) (int, error) {
	if value == "" {
		return 0, nil
	}
	n, err := strconv.Atoi(value)
	if err != nil || n < lowest || n > highest {
		return 0, model.Invalidf(key, "%q is not a number between %d and %d", value, lowest, highest)
	}
	return n, nil
}

func splitList(value string) []string {
	return strings.FieldsFunc(value, func(r rune) bool { return r == ',' || r == ';' || unicode.IsSpace(r) })
}

func parsePorts(key, value string) ([]string, error) {
	var ports []string
	for _, port := range splitList(value) {
		if port == "none" || slices.Contains(ports, port) {
			continue
		}
		if err := checkName(key, port); err != nil {
			return nil, err
		}
		ports = append(ports, port)
	}
	return ports, nil
}

func parseVIDs(value string) (string, error) {
	var out []string
	for _, item := range splitList(value) {
		from, to, isRange := strings.Cut(item, "-")
		first, err1 := parseNumber("", from, 1, maxVLAN)
		last, err2 := parseNumber("", to, first, maxVLAN)
		if err1 != nil || err2 != nil || first == 0 || isRange && last == 0 {
			return "", model.Invalidf("bridge_vids",
				"%q is not a VLAN ID or a range within 1-%d, such as 10 or 100-199", item, maxVLAN)
		}
		if item = strconv.Itoa(first); last > first {
			item += "-" + strconv.Itoa(last)
		}
		out = append(out, item)
	}
	return strings.Join(out, " "), nil
}

func checkName(key, name string) error {
	const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	switch {
	case len(name) < 2 || len(name) > maxName:
		return model.Invalidf(key, "%q is not a valid interface name: use 2 to %d characters", name, maxName)
	case !strings.Contains(letters, name[:1]) || strings.Trim(name, letters+"0123456789_-.") != "":
		return model.Invalidf(key,
			"%q is not a valid interface name: start with a letter, and use only letters, digits, '_', '-' and '.'",
			name)
	case slices.Contains([]string{"all", "none", "regex", "glob", "default", "lo"}, name) || IsTap(name):
		return model.Invalidf(key, "the name %s is reserved; use another one", name)
	}
	return nil
}

// trimLines returns a comment as it is read from the file.
func trimLines(text string) string {
	lines := strings.Split(text, "\n")
	for n := range lines {
		lines[n] = strings.TrimSpace(lines[n])
	}
	return strings.Join(lines, "\n")
}

// checkComment refuses what ifupdown2 would not read as a comment: it joins lines at a backslash, and evaluates the
// file as a Mako template.
func checkComment(key, text, old string) error {
	switch {
	case text == old:
		return nil
	case len(text) > maxComment:
		return model.Invalidf(key, "use at most %d bytes", maxComment)
	case !utf8.ValidString(text) || strings.ContainsFunc(strings.ReplaceAll(text, "\n", ""), unicode.IsControl):
		return model.Invalidf(key, "use text without control characters")
	case strings.Contains(text+"\n", "\\\n"):
		return model.Invalidf(key, "remove \\ at the end of a line, where ifupdown2 interprets it even in a comment")
	}
	for _, special := range []string{"${", "<%", "</%"} {
		if strings.Contains(text, special) {
			return model.Invalidf(key, "remove %s, which ifupdown2 interprets even in a comment", special)
		}
	}
	return nil
}
