package rootfs

import (
	"fmt"
	"slices"
	"strings"
)

const (
	netifrcFile     = "/etc/conf.d/net"
	netifrcScripts  = "/etc/init.d/"
	defaultRunlevel = "/etc/runlevels/default/"
)

// netifrcVariable returns the name of an interface's variable, such as config_eth0.
func netifrcVariable(kind, name string) string {
	return kind + "_" + strings.NewReplacer(".", "_", "-", "_").Replace(name)
}

// setNetifrc configures Gentoo with OpenRC. The file is a shell script, in which the last assignment counts, so the
// lines outside the managed block all stay.
func (t tree) setNetifrc(links []link, s Settings) error {
	var block []string
	for _, l := range links {
		if !l.configured() || t.ignoredWithNotice(netifrcFile, l, s) {
			continue
		}
		block = append(block, netifrcLines(withoutDHCPv6(l, s))...)
		if !t.Exists(netifrcScripts + "net.lo") {
			continue
		}
		script := netifrcScripts + "net." + l.name
		if err := t.Symlink("net.lo", script); err != nil {
			return err
		}
		if err := t.Symlink(script, defaultRunlevel+"net."+l.name); err != nil {
			return err
		}
	}
	old := t.readSmallFile(netifrcFile)
	change := func(old []string) []string { return withBlock(old, block, nil) }
	if err := t.edit(netifrcFile, 0o644, change); err != nil {
		return err
	}
	// netifrc would try DHCP on an interface that has lost its configuration.
	now := t.readSmallFile(netifrcFile)
	return t.eachFile(defaultRunlevel, "net.", "", func(file, name string) error {
		if variable := netifrcVariable("config", name) + "="; strings.Contains(old, variable) &&
			!strings.Contains(now, variable) {
			return t.Remove(file)
		}
		return nil
	})
}

func netifrcLines(l link) []string {
	var addresses, routes []string
	for i, f := range []family{l.v4, l.v6} {
		flag := []string{"", "-6 "}[i]
		switch f.method {
		case static:
			addresses = append(addresses, f.address.String())
		case dhcp:
			addresses = append(addresses, dhcp)
		}
		if f.offLink() {
			routes = append(routes, fmt.Sprintf("%s-host %s dev %s", flag, f.gateway, l.name))
		}
		if f.gateway.IsValid() {
			routes = append(routes, fmt.Sprintf("%sdefault via %s", flag, f.gateway))
		}
	}
	if addresses == nil {
		addresses = []string{"null"} // only activates the link
	}
	assign := func(kind string, values []string) []string {
		return lines(netifrcVariable(kind, l.name) + `="` + strings.Join(values, "\n") + `"`)
	}
	if routes == nil {
		return assign("config", addresses)
	}
	routes = append(routes, "$"+netifrcVariable("routes", l.name)) // those of the administrator
	return slices.Concat(assign("config", addresses), assign("routes", routes))
}
