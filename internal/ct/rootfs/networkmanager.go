package rootfs

import (
	"slices"
	"strings"
)

const (
	keyfileDir    = "/etc/NetworkManager/system-connections/"
	keyfileSuffix = ".nmconnection"
	// deviceSettings makes NetworkManager configure links that are already up, which it would leave to their creator.
	deviceSettings = "/etc/NetworkManager/conf.d/50-sauh.conf"
)

// setNetworkManager uses ifcfg files where NetworkManager still reads them, because templates and Proxmox VE do.
func (t tree) setNetworkManager(links []link, s Settings) error {
	var matches []string
	for _, l := range links {
		if l.configured() {
			matches = append(matches, "interface-name:"+l.name)
		}
	}
	var err error
	if matches == nil {
		err = t.remove(deviceSettings)
	} else {
		err = t.set(deviceSettings, managedHeader, "[device-sauh]", "match-device="+strings.Join(matches, ";"),
			"managed=1",
			"keep-configuration=no")
	}
	if err != nil {
		return err
	}
	if t.hasIfcfgPlugin() {
		return t.setNetworkScripts(links, s)
	}
	for _, l := range links {
		file := keyfileDir + l.name + keyfileSuffix
		if !l.configured() || t.ignoredWithNotice(file, l, s) {
			continue
		}
		if t.lexists(file) && !strings.HasPrefix(t.readSmallFile(file), managedHeader) {
			if err := t.Rename(file, keyfileBackup(l.name)); err != nil {
				return err
			}
		}
		// NetworkManager ignores a file that other users can read.
		if err := t.edit(file, 0o600, func([]string) []string { return keyfile(l, s) }); err != nil {
			return err
		}
	}
	return t.eachFile(keyfileDir, "", keyfileSuffix, func(file, name string) error {
		switch {
		case configures(links, name) || t.ignored(file) || !strings.HasPrefix(t.readSmallFile(file), managedHeader):
			return nil
		case t.lexists(keyfileBackup(name)):
			return t.Rename(keyfileBackup(name), file)
		}
		return t.Remove(file)
	})
}

// keyfileBackup returns the name under which a replaced keyfile is kept. It is hidden, because NetworkManager reads all
// other files in the directory.
func keyfileBackup(name string) string { return keyfileDir + "." + name + keyfileSuffix + backupSuffix }

func (t tree) hasIfcfgPlugin() bool {
	for _, dir := range []string{"/usr/lib64/NetworkManager/", "/usr/lib/NetworkManager/"} {
		versions, _ := t.list(dir) // it may be missing
		if slices.ContainsFunc(append(versions, "."), func(version string) bool {
			return t.Exists(dir + version + "/libnm-settings-plugin-ifcfg-rh.so")
		}) {
			return true
		}
	}
	return false
}

// keyfile follows nm-settings-keyfile(5). NetworkManager adds the route to a gateway outside the subnet by itself.
func keyfile(l link, s Settings) []string {
	text := []string{
		managedHeader, "[connection]", "id=" + l.name, "type=ethernet", "interface-name=" + l.name,
		"autoconnect-priority=100",
	}
	for i, f := range []family{l.v4, l.v6} {
		isV6 := i == 1
		text = append(text, "", []string{"[ipv4]", "[ipv6]"}[i])
		switch {
		case f.method == "" && isV6:
			text = append(text, "method=ignore")
		case f.method == "":
			text = append(text, "method=disabled")
		case f.method == static:
			text = append(text, "method=manual", "address1="+f.address.String())
		default:
			text = append(text, "method=auto")
		}
		if f.gateway.IsValid() {
			text = append(text, "gateway="+f.gateway.String())
		}
		if f.method == "" {
			continue
		}
		servers := slices.DeleteFunc(slices.Clone(s.Nameservers), func(server string) bool {
			return strings.Contains(server, ":") != isV6
		})
		if len(servers) > 0 {
			text = append(text, "dns="+strings.Join(servers, ";"))
		}
		if len(s.SearchDomains) > 0 {
			text = append(text, "dns-search="+strings.Join(s.SearchDomains, ";"))
		}
	}
	return text
}
