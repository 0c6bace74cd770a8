package rootfs

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// The services that configure a network.
const (
	Ifupdown       = "ifupdown"
	Networkd       = "networkd"
	NetworkManager = "NetworkManager"
	NetworkScripts = "network-scripts"
	Wicked         = "wicked"
	Netifrc        = "netifrc"
)

// servicesOf returns the network services that a distribution may use, beginning with its default.
func servicesOf(osType string) []string {
	switch osType {
	case CentOS:
		return []string{NetworkScripts, NetworkManager, Networkd}
	case Fedora:
		return []string{Networkd, NetworkManager, NetworkScripts}
	case OpenSUSE:
		return []string{Wicked, Networkd, NetworkManager}
	case ArchLinux:
		return []string{Networkd, NetworkManager}
	case Gentoo:
		return []string{Netifrc, Networkd, NetworkManager}
	case NixOS:
		return []string{Networkd}
	}
	return []string{Ifupdown}
}

// networkService prefers a service that is enabled to one that is only installed.
func (t tree) networkService(osType, initSystem string) string {
	candidates := servicesOf(osType)
	switch {
	case initSystem == "":
		return ""
	case candidates[0] == Ifupdown:
		return t.debianService(initSystem)
	case osType == NixOS && (!t.Exists(unitDir) || t.Exists(unitDir+networkdUnit)): // its first boot creates the units
		return Networkd
	case osType == NixOS:
		return ""
	}
	found := ""
	for _, service := range candidates {
		if installed, enabled := t.serviceState(service, initSystem); installed && enabled {
			return service
		} else if installed {
			found = cmp.Or(found, service)
		}
	}
	return found
}

// debianService prefers ifupdown if both are installed, unless the container is set up for systemd-networkd.
func (t tree) debianService(initSystem string) string {
	ifupdown := t.Exists("/sbin/ifup") || t.Exists("/usr/sbin/ifup")
	networkd, enabled := t.serviceState(Networkd, initSystem)
	switch {
	case networkd && (!ifupdown || t.Exists("/etc/netplan") || enabled && !t.enabled("networking.service")):
		return Networkd
	case ifupdown:
		return Ifupdown
	}
	return ""
}

func unitOf(service string) string {
	if service == Networkd {
		return networkdUnit
	}
	return service + ".service"
}

const (
	networkScript     = "/etc/rc.d/init.d/network"
	networkScriptLink = "/etc/rc.d/rc3.d/S10network"
)

func (t tree) serviceState(service, initSystem string) (installed, enabled bool) {
	switch service {
	case NetworkScripts:
		return t.Exists(networkScript), t.lexists(networkScriptLink) || t.enabled("network.service")
	case Netifrc:
		return initSystem != Systemd && t.Exists(netifrcScripts+"net.lo"), true
	}
	unit := unitOf(service)
	return initSystem == Systemd && t.unitFile(unit) != "" && !t.masked(unit), t.enabled(unit)
}

// setNetwork writes the files of the container's network service, and enables it. Without a service, it writes those of
// the distribution's default, which take effect once that is installed.
func (t tree) setNetwork(system System, links []link, s Settings) error {
	var err error
	switch cmp.Or(system.Network, servicesOf(system.OSType)[0]) {
	case Ifupdown:
		return t.setInterfaces(links, system.OSType == Alpine, s)
	case Netifrc:
		return t.setNetifrc(links, s)
	case Networkd:
		err = t.setNetworkd(links, s)
	case Wicked:
		err = t.setWicked(links, s)
	case NetworkScripts:
		err = t.setNetworkScripts(links, s)
	case NetworkManager:
		err = t.setNetworkManager(links, s)
	}
	if err != nil || system.Network == "" || system.OSType == NixOS || !slices.ContainsFunc(links, link.configured) {
		return err
	}
	switch _, enabled := t.serviceState(system.Network, system.Init); {
	case enabled || system.Network == Networkd && !slices.ContainsFunc(links, t.usesNetworkd):
		return nil
	case system.Network == NetworkScripts:
		return t.Symlink("../init.d/network", networkScriptLink)
	}
	return t.Symlink(t.unitFile(unitOf(system.Network)), wantedUnits+unitOf(system.Network))
}

// ignoredWithNotice is [tree.ignored] for the file that holds a NIC's addresses. If the file is ignored, it logs that
// the addresses have no effect.
func (t tree) ignoredWithNotice(file string, l link, s Settings) bool {
	ignored := t.ignored(file)
	if ignored && l.configured() {
		s.log("the addresses of %s have no effect, because a .pve-ignore file protects %s in the container",
			l.name, file)
	}
	return ignored
}

// withoutDHCPv6 is for the services that have no DHCPv6 client. Router advertisements still apply.
func withoutDHCPv6(l link, s Settings) link {
	if l.v6.method == dhcp {
		s.log("ip6=dhcp has no effect on %s, because the container has no DHCPv6 client; use ip6=auto or a static "+
			"address", l.name)
		l.v6.method = slaac
	}
	return l
}

// eachFile calls f with the files in dir that are named PREFIX + NAME + SUFFIX.
func (t tree) eachFile(dir, prefix, suffix string, f func(file, name string) error) error {
	names, err := t.list(dir)
	for _, base := range names {
		rest, hasPrefix := strings.CutPrefix(base, prefix)
		if name, hasSuffix := strings.CutSuffix(rest, suffix); hasPrefix && hasSuffix && err == nil {
			err = f(dir+base, name)
		}
	}
	return err
}

// configures reports whether Sauh sets an address of the interface.
func configures(links []link, name string) bool {
	return slices.ContainsFunc(links, func(l link) bool { return l.name == name && l.configured() })
}

// managedHeader is the first line of a file that Sauh writes in full.
const managedHeader = "# Sauh rewrites this file at each start."

// readSmallFile returns the content of a file of at most 64 KiB, or "".
func (t tree) readSmallFile(file string) string {
	text, _ := t.ReadFile(file, 64<<10)
	return string(text)
}

func (s Settings) log(format string, args ...any) {
	if s.Logf != nil {
		s.Logf("NOTE: %s", fmt.Sprintf(format, args...))
	}
}
