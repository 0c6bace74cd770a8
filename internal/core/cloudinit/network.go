package cloudinit

import (
	"encoding/binary"
	"encoding/json"
	"net/netip"
	"strconv"
	"strings"
)

// networkV1 is cloud-init's own network configuration, version 1.
func (g Guest) networkV1() string {
	t := &text{}
	t.line("version: 1")
	servers, domains := g.dns()
	if len(g.nics)+len(servers)+len(domains) == 0 {
		t.line("config: []")
		return t.String()
	}
	t.line("config:")
	for _, c := range g.nics {
		t.line("    - type: physical")
		t.line("      name: %s", c.name)
		t.line("      mac_address: %s", quoted(strings.ToLower(c.MAC)))
		t.line("      subnets:")
		t.subnet4(c)
		t.subnet6(c)
	}
	if len(servers)+len(domains) > 0 {
		t.nameservers(servers, domains)
	}
	return t.String()
}

func (t *text) nameservers(servers, domains []string) {
	t.line("    - type: nameserver")
	if len(servers) > 0 {
		t.list("      ", "address", servers)
	} else {
		t.line("      address: []") // cloud-init requires the key
	}
	if len(domains) > 0 {
		t.list("      ", "search", domains)
	}
}

func (t *text) subnet4(c nic) {
	switch c.IP {
	case "":
	case "dhcp":
		t.line("      - type: dhcp4")
	case "manual":
		t.line("      - type: manual")
	default:
		addr, mask := addressAndMask(c.IP)
		t.line("      - type: static")
		t.line("        address: %s", quoted(addr))
		t.line("        netmask: %s", quoted(mask))
		if c.Gateway != "" {
			t.line("        gateway: %s", quoted(c.Gateway))
		}
	}
}

func (t *text) subnet6(c nic) {
	switch c.IP6 {
	case "", "manual":
	case "dhcp":
		t.line("      - type: dhcp6")
	case "auto":
		t.line("      - type: ipv6_slaac")
	default:
		t.line("      - type: static6")
		t.line("        address: %s", quoted(c.IP6))
		if c.Gateway6 != "" {
			t.line("        gateway: %s", quoted(c.Gateway6))
		}
	}
}

// addressAndMask splits "192.0.2.10/24" into the address and "255.255.255.0".
func addressAndMask(prefix string) (addr, mask string) {
	p, err := netip.ParsePrefix(prefix)
	if err != nil {
		return prefix, "" // the configuration was checked when it was read
	}
	var ones [4]byte
	binary.BigEndian.PutUint32(ones[:], ^uint32(0)<<(32-p.Bits()))
	return p.Addr().String(), netip.AddrFrom4(ones).String()
}

// interfaces returns the network configuration in Debian's ifupdown format, for config drives.
func (g Guest) interfaces() string {
	t := &text{}
	servers, domains := g.dns()
	if !g.conf.Windows() {
		t.line("auto lo")
		t.line("iface lo inet loopback\n")
		if len(servers) > 0 {
			t.line("        dns_nameservers %s", strings.Join(servers, " "))
		}
		if len(domains) > 0 {
			t.line("        dns_search %s", strings.Join(domains, " "))
		}
	}
	for _, c := range g.nics {
		t.line("auto %s", c.name)
		t.iface4(c, g.conf.Windows(), servers)
		t.iface6(c, g.conf.Windows(), servers)
	}
	return t.String()
}

func (t *text) iface4(c nic, windows bool, servers []string) {
	switch c.IP {
	case "":
	case "dhcp", "manual":
		t.line("iface %s inet %s", c.name, c.IP)
	default:
		addr, mask := addressAndMask(c.IP)
		t.line("iface %s inet static", c.name)
		t.static(addr, mask, c.Gateway, windows, servers)
	}
}

func (t *text) iface6(c nic, windows bool, servers []string) {
	switch c.IP6 {
	case "":
	case "dhcp", "auto", "manual":
		t.line("iface %s inet6 %s", c.name, c.IP6)
	default:
		addr, bits, _ := strings.Cut(c.IP6, "/")
		t.line("iface %s inet6 static", c.name)
		t.static(addr, bits, c.Gateway6, windows, servers)
	}
}

func (t *text) static(addr, mask, gateway string, windows bool, servers []string) {
	t.line("        address %s", addr)
	t.line("        netmask %s", mask)
	if gateway != "" {
		t.line("        gateway %s", gateway)
	}
	if windows && len(servers) > 0 {
		t.line("        dns-nameservers %s", strings.Join(servers, " "))
	}
}

// windowsMeta returns the metadata for cloudbase-init, which includes the password and the keys.
func (g Guest) windowsMeta(id string) string {
	meta := map[string]any{"uuid": id, "network_config": map[string]string{"content_path": "/content/0000"}}
	if g.ci.Password != "" {
		meta["admin_pass"] = g.ci.Password
	}
	keys := map[string]string{}
	for i, k := range g.ci.SSHKeys {
		keys["key-"+strconv.Itoa(i)] = k
	}
	if len(keys) > 0 {
		meta["public_keys"] = keys
	}
	b, err := json.Marshal(meta)
	if err != nil {
		panic(err) // strings always marshal
	}
	return string(b)
}
