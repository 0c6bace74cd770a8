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
	// backupSuffix is appended to the name of a file that Sauh has replaced. Sauh restores the file when it no longer
	// configures the NIC.
	backupSuffix = ".before-sauh"
	// proxmoxSignature appears in the description of the files that Proxmox VE wrote.
	proxmoxSignature = "autoconfigured by PVE"

	unitDir     = "/etc/systemd/system/"
	wantedUnits = unitDir + "multi-user.target.wants/"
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

func (t tree) enabled(unit string) bool { return t.lexists(wantedUnits + unit) }

func (t tree) masked(unit string) bool {
	target, _ := t.Readlink(unitDir + unit)
	return target == "/dev/null"
}

// networkdFiles returns the file of a NIC, which has the same name as in Proxmox VE so that the same drop-ins apply,
// and the link that gives it precedence.
func networkdFiles(name string) (file, first string) {
	return networkdDir + name + ".network", networkdDir + networkdPrefix + name + ".network"
}

func (t tree) usesNetworkd(l link) bool {
	file, _ := networkdFiles(l.name)
	return l.configured() && !t.ignored(file)
}

// setNetworkd writes the files of the NICs, and removes those that are no longer needed.
func (t tree) setNetworkd(links []link, s Settings) error {
	var kept []string
	for _, l := range links {
		file, first := networkdFiles(l.name)
		if t.ignoredWithNotice(file, l, s) || t.ignoredWithNotice(first, l, s) {
			continue
		}
		old := t.readSmallFile(file)
		imported := strings.Contains(old, proxmoxSignature)
		foreign := t.lexists(file) && !imported && !strings.HasPrefix(old, managedHeader)
		// Without an address setting, the file still activates the link and its drop-ins.
		if !l.configured() && !imported && (foreign || !t.Exists(file+".d")) {
			continue
		}
		if foreign {
			if err := t.Rename(file, file+backupSuffix); err != nil {
				return err
			}
		}
		if err := t.set(file, networkFile(l, s, imported)...); err != nil {
			return err
		}
		// In a container from Proxmox VE, the files that took precedence there keep it.
		if !imported && l.configured() || t.lexists(first) {
			if err := t.givePrecedence(l.name, s); err != nil {
				return err
			}
		}
		kept = append(kept, l.name)
	}
	return t.eachFile(networkdDir, "", ".network", func(file, name string) error {
		name, isFirst := strings.CutPrefix(name, networkdPrefix)
		if slices.Contains(kept, name) || t.ignored(file) ||
			!isFirst && !strings.HasPrefix(t.readSmallFile(file), managedHeader) {
			return nil
		}
		if _, err := t.Readlink(file + ".d"); err == nil && isFirst {
			if err := t.Remove(file + ".d"); err != nil {
				return err
			}
		}
		if t.lexists(file + backupSuffix) {
			return t.Rename(file+backupSuffix, file)
		}
		return t.Remove(file)
	})
}

// givePrecedence creates links with networkdPrefix to a NIC's file and to its drop-ins. Links stay correct when Proxmox
// VE rewrites the file.
func (t tree) givePrecedence(name string, s Settings) error {
	file, first := networkdFiles(name)
	if err := t.Symlink(name+".network", first); err != nil {
		return err
	}
	if !t.lexists(first + ".d") {
		return t.Symlink(name+".network.d", first+".d")
	}
	if _, notLink := t.Readlink(first + ".d"); notLink != nil && t.Exists(file+".d") {
		s.log("the container's %s.d has no effect, because %s.d exists; move that directory's files there, and "+
			"remove it", file, first)
	}
	return nil
}

// networkFile keeps the DHCP client ID of an imported container, because another one can get another address.
func networkFile(l link, s Settings, imported bool) []string {
	text := []string{
		managedHeader + " Put your own settings in " + l.name + ".network.d/.",
		"[Match]", "Name=" + l.name, "", "[Network]",
	}
	if imported {
		text = append(text, "Description=Interface "+l.name+", formerly "+proxmoxSignature)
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
	if l.v4.method == dhcp && !imported { // as with ifupdown, a reservation for the MAC address applies
		text = append(text, "", "[DHCPv4]", "ClientIdentifier=mac")
	}
	return text
}
