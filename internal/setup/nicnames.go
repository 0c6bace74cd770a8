package setup

import (
	"cmp"
	"context"
	"fmt"
	"strings"
)

const linkFile = `# Written by 'sauh init': this NIC keeps its name when a new card or disk changes its PCI address.
[Match]
PermanentMACAddress=%s
Type=ether

[Link]
Name=%s
`

// pinNICs ties the names that udev derives from a NIC's position to its MAC address. The administrator's own link
// files take precedence, because udev uses the first one that matches.
func (p *planner) pinNICs(context.Context) error {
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
		changed, err := p.write("/etc/systemd/network/90-sauh-"+l.Name+".link", fmt.Sprintf(linkFile, mac, l.Name))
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
