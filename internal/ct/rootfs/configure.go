package rootfs

import (
	"cmp"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/inroot"
)

// Configure writes the settings into a container before each start. It is idempotent, and does nothing for the type
// Unmanaged. As in Proxmox VE, a file DIR/NAME stays unchanged if DIR/.pve-ignore.NAME exists.
//
// It returns model.ErrInvalid for an invalid setting or an unsupported operating system.
func Configure(root *os.File, s Settings) error {
	return tree{inroot.New(root)}.configure(s, os.DirFS("/"))
}

// configure takes the defaults for DNS and the time zone from node.
func (t tree) configure(s Settings, node fs.FS) error {
	system := t.system()
	if cmp.Or(s.OSType, system.OSType) == Unmanaged {
		return nil
	}
	if s.OSType != "" && !Managed(s.OSType) {
		return model.Invalidf("ostype", "Sauh cannot configure containers of type %q; delete the option to have the "+
			"type detected, or use unmanaged", s.OSType)
	}
	if system.OSType == Unmanaged { // as in Proxmox VE, a detected type takes precedence over the setting
		system.OSType = s.OSType
	}
	links, err := s.links()
	if err != nil {
		return err
	}
	s = withNodeResolver(s, node)
	if system.OSType == NixOS && s.Timezone != "" {
		s.log("timezone has no effect on NixOS; set time.timeZone in its configuration")
		s.Timezone = ""
	}
	for _, step := range []struct {
		what string
		live bool // also applied to a running container
		do   func() error
	}{
		{"network", true, func() error { return t.setNetwork(system, links, s) }},
		{"hostname", true, func() error { return t.setHostname(system.OSType, s, links) }},
		{"DNS servers", s.AlsoResolver, func() error { return t.setResolver(s) }},
		{"time zone", false, func() error { return t.setTimezone(s.Timezone, node) }},
		{"terminals", false, func() error { return t.setTerminals(system, s) }},
	} {
		if s.NetworkOnly && !step.live {
			continue
		}
		if err := step.do(); err != nil {
			return fmt.Errorf("configure the container's %s: %w", step.what, err)
		}
	}
	return nil
}

func (t tree) setHostname(osType string, s Settings, links []link) error {
	if s.Hostname == "" {
		return nil
	}
	short, _, qualified := strings.Cut(s.Hostname, ".")
	names := short
	if qualified {
		names = s.Hostname + " " + short
	} else if len(s.SearchDomains) > 0 {
		names = short + "." + s.SearchDomains[0] + " " + short
	}
	var block []string
	for _, l := range links {
		for _, f := range []family{l.v4, l.v6} {
			if f.method == static {
				block = append(block, f.address.Addr().String()+" "+names)
			}
		}
		if block != nil {
			break
		}
	}
	if block == nil {
		block = []string{"127.0.1.1 " + names}
	}
	err := t.edit("/etc/hosts", 0o644, func(old []string) []string {
		if !slices.ContainsFunc(old, func(line string) bool { return keyword(line) == "127.0.0.1" }) {
			old = append([]string{"127.0.0.1 localhost", "::1 localhost ip6-localhost ip6-loopback"}, old...)
		}
		// Templates have an entry for the name under which they were built. It would hide the real address.
		return withBlock(old, block, func(line string) bool {
			w := words(line)
			return len(w) < 2 || w[0] != "127.0.1.1" || !slices.Contains(w, short) && w[1] != "LXC_NAME"
		})
	})
	if err != nil {
		return err
	}
	if osType == CentOS || osType == Fedora { // they expect the full name
		return t.set("/etc/hostname", s.Hostname)
	}
	if osType == Gentoo && t.Exists("/etc/conf.d") {
		if err := t.setVariables("/etc/conf.d/hostname", []string{`hostname="` + short + `"`}); err != nil {
			return err
		}
	}
	return t.set("/etc/hostname", short)
}

// withNodeResolver fills in the node's DNS settings. A resolver on the node's loopback address is out of a container's
// reach, so the servers behind systemd-resolved are used instead.
func withNodeResolver(s Settings, node fs.FS) Settings {
	for _, file := range []string{"etc/resolv.conf", "run/systemd/resolve/resolv.conf"} {
		text, _ := fs.ReadFile(node, file) // a node may have no resolver
		var servers, domains []string
		for _, line := range lines(string(text)) {
			switch w := words(line); {
			case len(w) < 2:
			case w[0] == "nameserver":
				if a, err := netip.ParseAddr(w[1]); err == nil && !a.IsLoopback() && a.Zone() == "" {
					servers = append(servers, w[1])
				}
			case w[0] == "search" || w[0] == "domain":
				domains = slices.DeleteFunc(w[1:], func(d string) bool { return !domainName.MatchString(d) })
			}
		}
		if len(s.Nameservers) == 0 {
			s.Nameservers = servers
		}
		if len(s.SearchDomains) == 0 {
			s.SearchDomains = domains
		}
	}
	return s
}

const resolverFile = "/etc/resolv.conf"

// setResolver replaces a symbolic link to systemd-resolved's file, which is missing unless that service is enabled.
func (t tree) setResolver(s Settings) error {
	var block, replaced []string
	if len(s.SearchDomains) > 0 {
		block, replaced = []string{"search " + strings.Join(s.SearchDomains, " ")}, []string{"search", "domain"}
	}
	for _, server := range s.Nameservers {
		block, replaced = append(block, "nameserver "+server), append(replaced, "nameserver")
	}
	if len(s.Nameservers) == 0 && !t.Exists(resolverFile) && t.lexists(resolverFile) {
		return nil // the link is the container's only source of servers
	}
	return t.edit(resolverFile, 0o644, func(old []string) []string {
		return withBlock(old, block, func(line string) bool { return !slices.Contains(replaced, keyword(line)) })
	})
}

const (
	zoneDir   = "/usr/share/zoneinfo/"
	localtime = "/etc/localtime"
)

// setTimezone copies the node's definition of the zone if the container has none.
func (t tree) setTimezone(zone string, node fs.FS) error {
	if zone == "" || t.ignored(localtime) {
		return nil
	}
	source := zoneDir + zone
	if zone == "host" {
		target, _ := fs.ReadLink(node, localtime[1:]) // it may be a copy, or missing
		_, zone, _ = strings.Cut(target, "zoneinfo/")
		source = localtime
	}
	var err error
	if info, missing := t.Stat(zoneDir + zone); missing == nil && info.Mode().IsRegular() {
		err = t.Symlink(zoneDir+zone, localtime)
	} else if data, missing := fs.ReadFile(node, source[1:]); missing == nil &&
		strings.HasPrefix(string(data), "TZif") {
		if old, _ := t.ReadFile(localtime, maxFile); string(old) != string(data) {
			err = t.WriteFile(localtime, data, 0o644)
		}
	} else if source == localtime {
		zone, err = "UTC", t.Remove(localtime)
	} else {
		return unknownZone(zone)
	}
	if err != nil || zone == "" || !t.Exists("/etc/timezone") {
		return err
	}
	return t.set("/etc/timezone", zone)
}
