package rootfs

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// The directories with the ifcfg files of the Red Hat family and of SUSE. The files assign shell variables.
const (
	redHatDir = "/etc/sysconfig/network-scripts/"
	suseDir   = "/etc/sysconfig/network/"
	// redHatGlobals has the settings that belong to no interface.
	redHatGlobals = "/etc/sysconfig/network"
)

// templateFiller matches the lines of a template's ifcfg file that set nothing useful.
var templateFiller = regexp.MustCompile(`^(TYPE=Ethernet|MTU=|\w+=LXC_NAME)$`)

// setVariables puts assignments into the managed block of a file. It removes other assignments of the same variables,
// and of those in replaced.
func (t tree) setVariables(file string, block []string, replaced ...string) error {
	name := func(line string) string { n, _, _ := strings.Cut(strings.TrimSpace(line), "="); return n }
	for _, line := range block {
		replaced = append(replaced, name(line))
	}
	return t.edit(file, 0o644, func(old []string) []string {
		return withBlock(old, block, func(line string) bool {
			return !slices.Contains(replaced, name(line)) && !templateFiller.MatchString(line)
		})
	})
}

// setRoutes puts routes before the administrator's, which may depend on them. It removes a file that becomes empty.
func (t tree) setRoutes(file string, routes []string) error {
	if rest, _ := cutBlocks(lines(t.readSmallFile(file))); len(routes)+len(rest) == 0 && t.readSmallFile(file) != "" {
		return t.remove(file)
	}
	return t.edit(file, 0o644, func(old []string) []string {
		return withBlock(append([]string{beginMarker, endMarker}, old...), routes, nil)
	})
}

// releaseInterfaces removes Sauh's lines for the interfaces that it no longer configures. routeFiles are the name
// prefixes of their route files.
func (t tree) releaseInterfaces(dir string, links []link, routeFiles ...string) error {
	return t.eachFile(dir, "ifcfg-", "", func(file, name string) error {
		old := lines(t.readSmallFile(file))
		if configures(links, name) || !slices.Contains(old, beginMarker) || !interfaceName.MatchString(name) {
			return nil
		}
		for _, prefix := range routeFiles {
			if err := t.setRoutes(dir+prefix+name, nil); err != nil {
				return err
			}
		}
		rest, _ := cutBlocks(old)
		if strings.TrimSpace(join(rest)) == "" {
			return t.remove(file)
		}
		if dir == redHatDir { // the remaining lines must not apply to another interface
			rest = append(rest, "DEVICE="+name)
		}
		return t.set(file, rest...)
	})
}

// setNetworkScripts writes the files that network-scripts and NetworkManager's ifcfg-rh plugin read.
func (t tree) setNetworkScripts(links []link, s Settings) error {
	for _, l := range links {
		file := redHatDir + "ifcfg-" + l.name
		if !l.configured() || t.ignoredWithNotice(file, l, s) {
			continue
		}
		block, replaced := redHatVariables(l, s)
		if err := t.setVariables(file, block, replaced...); err != nil {
			return err
		}
		for prefix, f := range map[string]family{"route-": l.v4, "route6-": l.v6} {
			var routes []string
			if f.offLink() {
				routes = []string{
					fmt.Sprintf("%s dev %s", f.gateway, l.name),
					fmt.Sprintf("default via %s dev %s", f.gateway, l.name),
				}
			}
			if err := t.setRoutes(redHatDir+prefix+l.name, routes); err != nil {
				return err
			}
		}
	}
	globals := []string{"NETWORKING=yes"}
	if slices.ContainsFunc(links, func(l link) bool { return l.v6.method != "" }) {
		globals = append(globals, "NETWORKING_IPV6=yes")
	}
	if s.Hostname != "" {
		globals = append(globals, "HOSTNAME="+s.Hostname)
	}
	if err := t.setVariables(redHatGlobals, globals); err != nil {
		return err
	}
	return t.releaseInterfaces(redHatDir, links, "route-", "route6-")
}

func redHatVariables(l link, s Settings) (block, replaced []string) {
	// A clone has other MAC addresses, and NetworkManager derives a missing UUID from the file's name.
	block, replaced = []string{"DEVICE=" + l.name, "ONBOOT=yes"}, []string{"HWADDR", "UUID"}
	if l.v4.method != "" {
		replaced = append(replaced, "IPADDR", "PREFIX", "NETMASK", "BROADCAST", "NETWORK", "GATEWAY")
	}
	switch l.v4.method {
	case dhcp:
		block = append(block, "BOOTPROTO=dhcp")
	case static:
		block = append(block, "BOOTPROTO=none", "IPADDR="+l.v4.address.Addr().String(), "NETMASK="+l.v4.netmask())
		if l.v4.gateway.IsValid() {
			block = append(block, "GATEWAY="+l.v4.gateway.String())
		}
	}
	if l.v6.method != "" {
		block = append(block, "IPV6INIT=yes")
		replaced = append(replaced, "IPV6ADDR", "IPV6_DEFAULTGW", "IPV6_AUTOCONF", "DHCPV6C")
	}
	switch l.v6.method {
	case slaac:
		block = append(block, "IPV6_AUTOCONF=yes")
	case dhcp:
		block = append(block, "DHCPV6C=yes")
	case static:
		block = append(block, "IPV6_AUTOCONF=no", "IPV6ADDR="+l.v6.address.String())
		if l.v6.gateway.IsValid() && !l.v6.offLink() {
			block = append(block, "IPV6_DEFAULTGW="+l.v6.gateway.String())
		}
	}
	for i, server := range s.Nameservers { // the service rewrites /etc/resolv.conf
		block = append(block, fmt.Sprintf("DNS%d=%s", i+1, server))
	}
	if len(s.Nameservers) > 0 {
		replaced = append(replaced, "DNS2", "DNS3")
	}
	if len(s.SearchDomains) > 0 {
		block = append(block, `DOMAIN="`+strings.Join(s.SearchDomains, " ")+`"`)
	}
	return block, replaced
}

// setWicked writes SUSE's ifcfg(5) and ifroute(5) files.
func (t tree) setWicked(links []link, s Settings) error {
	for _, l := range links {
		file := suseDir + "ifcfg-" + l.name
		if !l.configured() || t.ignoredWithNotice(file, l, s) {
			continue
		}
		protocol := map[[2]bool]string{
			{false, false}: "static", {true, false}: "dhcp4", {false, true}: "dhcp6", {true, true}: "dhcp",
		}[[2]bool{l.v4.method == dhcp, l.v6.method == dhcp}]
		block := []string{"STARTMODE=auto", "BOOTPROTO=" + protocol}
		var routes []string
		for i, f := range []family{l.v4, l.v6} {
			if f.method == static {
				block = append(block, fmt.Sprintf("IPADDR_%d=%s", i+1, f.address))
			}
			if f.offLink() {
				routes = append(routes, fmt.Sprintf("%s/%d - - %s", f.gateway, f.gateway.BitLen(), l.name))
			}
			if f.gateway.IsValid() {
				routes = append(routes, fmt.Sprintf("default %s - %s", f.gateway, l.name))
			}
		}
		if err := t.setVariables(file, block, "IPADDR", "NETMASK", "PREFIXLEN", "IPADDR_1", "IPADDR_2"); err != nil {
			return err
		}
		if err := t.setRoutes(suseDir+"ifroute-"+l.name, routes); err != nil {
			return err
		}
	}
	return t.releaseInterfaces(suseDir, links, "ifroute-")
}
