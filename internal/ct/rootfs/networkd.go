package rootfs

import (
	"slices"
	"strings"
)

const (
	networkdUnit = "systemd-networkd.service"
	networkdDir  = "/etc/systemd/network/"
	// networkdPrefix sorts before the files of templates and of netplan (10-netplan-*). The first match wins.
	networkdPrefix = "05-sauh-"
	wantedUnits    = "/etc/systemd/system/multi-user.target.wants/"
)

// unitFile returns the path of an installed unit, or "".
func (t tree) unitFile(unit string) string {
	for _, dir := range []string{"/usr/lib/systemd/system/", "/lib/systemd/system/"} {
		if t.Exists(dir + unit) {
			return dir + unit
		}
	}
	return ""
}

func (t tree) enabled(unit string) bool { return t.present(wantedUnits + unit) }

// setNetworkd writes one file for each NIC that has an address setting, and removes those of other NICs.
func (t tree) setNetworkd(links []link, s Settings) error {
	var written []string
	for _, l := range links {
		proxmoxFile := networkdDir + l.name + ".network"
		if t.ignored(proxmoxFile) {
			continue
		}
		if text, _ := t.ReadFile(proxmoxFile, 64<<10); strings.Contains(string(text), "autoconfigured by PVE") {
			if err := t.Remove(proxmoxFile); err != nil {
				return err
			}
		}
		if l.v4.method == "" && l.v6.method == "" {
			continue
		}
		name := networkdPrefix + l.name + ".network"
		if err := t.set(networkdDir+name, networkFile(l, s)...); err != nil {
			return err
		}
		written = append(written, name)
	}
	names, err := t.list(networkdDir)
	if err != nil {
		return err
	}
	for _, name := range names {
		if strings.HasPrefix(name, networkdPrefix) && strings.HasSuffix(name, ".network") && !slices.Contains(written, name) {
			if err := t.remove(networkdDir + name); err != nil {
				return err
			}
		}
	}
	if written == nil || t.enabled(networkdUnit) {
		return nil
	}
	return t.Symlink(t.unitFile(networkdUnit), wantedUnits+networkdUnit)
}

func networkFile(l link, s Settings) []string {
	text := []string{
		"# Sauh rewrites this file at each start. Put your own settings in " + networkdPrefix + l.name + ".network.d/.",
		"[Match]", "Name=" + l.name, "", "[Network]",
	}
	switch {
	case l.v4.method == dhcp && l.v6.method == dhcp:
		text = append(text, "DHCP=yes")
	case l.v4.method == dhcp:
		text = append(text, "DHCP=ipv4")
	case l.v6.method == dhcp:
		text = append(text, "DHCP=ipv6")
	}
	if l.v6.method == slaac || l.v6.method == dhcp {
		text = append(text, "IPv6AcceptRA=yes")
	} else {
		text = append(text, "IPv6AcceptRA=no")
	}
	for _, server := range s.Nameservers { // for systemd-resolved
		text = append(text, "DNS="+server)
	}
	if len(s.SearchDomains) > 0 {
		text = append(text, "Domains="+strings.Join(s.SearchDomains, " "))
	}
	for _, f := range []family{l.v4, l.v6} {
		if f.method == static {
			text = append(text, "", "[Address]", "Address="+f.address.String())
		}
		if f.gateway.IsValid() {
			text = append(text, "", "[Route]", "Gateway="+f.gateway.String())
		}
		if f.offLink() {
			text = append(text, "GatewayOnLink=yes")
		}
	}
	if l.v4.method == dhcp { // as with ifupdown, a reservation for the MAC address applies
		text = append(text, "", "[DHCPv4]", "ClientIdentifier=mac")
	}
	return text
}
