package setup

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
)

const linkFile = `# Written by 'sauh init': this NIC keeps its name when a new card or disk changes its PCI address.
[Match]
PermanentMACAddress=%s
Type=ether

[Link]
Name=%s
`

// pinNICs ties the names that udev derives from a NIC's position to its MAC address. udev uses only the first
// link file that matches, so a NIC is left alone if the pin would hide the administrator's settings.
func (p *planner) pinNICs(ctx context.Context) error {
	owners := map[string]int{}
	for _, l := range p.links {
		owners[p.permanentMAC(l.Name)]++
	}
	pinned := false
	for _, l := range p.links {
		mac := p.permanentMAC(l.Name)
		if mac == "" || owners[mac] > 1 || !strings.HasPrefix(l.Name, "en") || strings.HasPrefix(l.Name, "enx") {
			continue
		}
		file, text := "/etc/systemd/network/90-sauh-"+l.Name+".link", fmt.Sprintf(linkFile, mac, l.Name)
		if old, _ := p.read(file); strings.HasPrefix(old, text) { // write reports an error
			continue // its alternative names must not follow a new position
		}
		udev := p.udevProperties(ctx, l.Name)
		if hidden := p.hiddenBy(file, udev["ID_NET_LINK_FILE"]); hidden != "" {
			p.warn("the name of %s is not pinned, because %s would no longer apply to it; to pin it, copy those "+
				"settings into a link file with PermanentMACAddress=%s and Name=%[1]s", l.Name, hidden, mac)
			continue
		}
		changed, err := p.write(file, text+alternativeNames(l.Name, udev))
		if err != nil {
			return err
		}
		pinned = pinned || changed
	}
	if pinned && p.exists("/usr/sbin/update-initramfs") { // most NICs get their names in the initramfs
		p.runOptional("run it again, or the names of NICs can still change", "update-initramfs", "-u", "-k", "all")
	}
	return nil
}

// udevProperties returns what udev knows about a NIC, which is nothing if it does not run.
func (p *planner) udevProperties(ctx context.Context, nic string) map[string]string {
	out, _ := p.Run(ctx, "udevadm", "info", "--query=property", "/sys/class/net/"+nic)
	properties := map[string]string{}
	for line := range strings.SplitSeq(string(out), "\n") {
		key, value, _ := strings.Cut(line, "=")
		properties[key] = value
	}
	return properties
}

// hiddenBy returns a file of the administrator that pin would disable for a NIC with the link file applied, or "".
func (p *planner) hiddenBy(pin, applied string) string {
	if applied != "" && path.Base(applied) <= path.Base(pin) {
		return ""
	}
	if applied != "" && strings.TrimPrefix(applied, "/usr") != "/lib/systemd/network/99-default.link" {
		return applied
	}
	for _, dir := range []string{"etc", "run"} {
		for _, pattern := range []string{"99-default.link", "99-default.link.d/*.conf", "99-.link.d/*.conf"} {
			if found, _ := fs.Glob(os.DirFS(p.path("/")), dir+"/systemd/network/"+pattern); len(found) > 0 {
				return "/" + found[0]
			}
		}
	}
	return ""
}

// alternativeNames returns the lines that pin the names of udev's default AlternativeNamesPolicy. With the policy
// itself, a NIC that has moved could take another NIC's pinned name as an alternative one.
func alternativeNames(nic string, udev map[string]string) string {
	var lines strings.Builder
	for _, scheme := range []string{"FROM_DATABASE", "ONBOARD", "SLOT", "PATH", "MAC"} {
		if name := udev["ID_NET_NAME_"+scheme]; name != "" && name != nic {
			lines.WriteString("AlternativeName=" + name + "\n")
		}
	}
	return lines.String()
}

// permanentMAC returns the address in a NIC's hardware, or "" if it is unknown.
func (p *planner) permanentMAC(nic string) string {
	dir, current := "/sys/class/net/"+nic, ""
	if !p.exists(dir + "/device") {
		return ""
	}
	if p.attribute(dir+"/addr_assign_type") == "0" { // NET_ADDR_PERM
		current = p.attribute(dir + "/address")
	}
	return cmp.Or(p.attribute(dir+"/bonding_slave/perm_hwaddr"), current)
}
