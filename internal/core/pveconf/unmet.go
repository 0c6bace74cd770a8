package pveconf

import (
	"fmt"
	"slices"
	"strings"
)

// Unmet lists the settings of g that have no effect because a setting that they depend on is missing or conflicts. In
// each entry, What is the key, in some cases followed by a colon and an option.
func Unmet(g *Guest) (out []Loss) {
	if g.container {
		return append(unmetByContainer(g.Container()), unmetByLXC(g.Container())...)
	}
	has := func(key string) bool { _, ok := g.Get(key); return ok }
	drive := slices.ContainsFunc(g.Drives(), Disk.CloudInit)
	for _, key := range g.Keys() {
		if !drive && isCloudInitKey(key) {
			out = append(out, Loss{key, "the guest has no cloud-init drive; add one, such as ide2=STORAGE:cloudinit"})
		}
	}
	for _, a := range g.CloudInit().Addresses {
		if nic := "net" + strings.TrimPrefix(a.Key, "ipconfig"); drive && !has(nic) {
			out = append(out, Loss{a.Key, "the guest has no " + nic})
		}
		if a.Gateway != "" && !strings.Contains(a.IP, "/") {
			out = append(out, Loss{a.Key + ": gw", "a gateway requires a static address"})
		}
		if a.Gateway6 != "" && !strings.Contains(a.IP6, "/") {
			out = append(out, Loss{a.Key + ": gw6", "a gateway requires a static address"})
		}
	}
	if port := g.VGA().Type; strings.HasPrefix(port, "serial") && !has(port) {
		out = append(out, Loss{"vga: " + port, fmt.Sprintf("the guest has no such port; set %s=socket", port)})
	}
	if mib, _ := g.BalloonMiB(); mib > g.MemoryMiB() {
		out = append(out, Loss{
			"balloon", fmt.Sprintf("this minimum is larger than the memory of %d MiB", g.MemoryMiB()),
		})
	}
	switch d, ok := g.EFIDisk(); {
	case ok && g.BIOS() != "ovmf":
		out = append(out, Loss{"efidisk0", "the guest boots with a BIOS; set bios=ovmf"})
	case ok && d.PreEnrolledKeys && !strings.Contains(g.Machine(), "q35"):
		out = append(out, Loss{"efidisk0: pre-enrolled-keys", "Secure Boot requires machine=q35"})
	}
	return out
}

func unmetByContainer(c Container) (out []Loss) {
	const unmanaged = "Sauh does not configure a system of type unmanaged; "
	for _, n := range c.NICs {
		for _, f := range [][3]string{{"ip", n.IP, "gw"}, {"ip6", n.IP6, "gw6"}} {
			option, static := n.Key+": "+f[0]+"="+f[1], strings.Contains(f[1], "/")
			switch idle := c.OSType == "unmanaged" && !n.HostManaged; {
			case idle && static:
				remedy := "add host-managed=1 to " + n.Key + ", or set the address inside"
				out = append(out, Loss{option, unmanaged + remedy})
			case idle && f[1] == "dhcp":
				out = append(out, Loss{option, unmanaged + "run a DHCP client inside"})
			}
			if _, set := n.Props.Get(f[2]); set && !static {
				out = append(out, Loss{n.Key + ": " + f[2], "a gateway requires a static address"})
			}
		}
	}
	for _, p := range []Prop{
		{"nameserver", strings.Join(c.Nameservers, " ")},
		{"searchdomain", strings.Join(c.SearchDomains, " ")},
		{"timezone", c.Timezone},
	} {
		if p.Value != "" && c.OSType == "unmanaged" {
			out = append(out, Loss{p.Key, unmanaged + "set it inside"})
		}
	}
	return out
}

func unmetByLXC(c Container) (out []Loss) {
	mapped := c.Unprivileged || slices.ContainsFunc(c.Raw, func(p Prop) bool { return p.Key == "lxc.idmap" })
	for _, m := range c.Mounts {
		if m.Quota && (mapped || m.Bind() || m.ReadOnly) {
			out = append(out, Loss{m.Key + ": quota", "quotas require a writable volume of a privileged container"})
		}
		if m.KeepAttrs && m.ReadOnly {
			out = append(out, Loss{m.Key + ": keepattrs", "the mount point is read-only"})
		}
		if _, set := m.Props.Get("idmap"); set && !mapped {
			out = append(out, Loss{m.Key + ": idmap", "a privileged container has the node's IDs"})
		}
		for _, o := range m.Options {
			if m.Bind() && !strings.HasPrefix(m.Volume, "/dev/") && inList("discard lazytime", o) {
				out = append(out, Loss{m.Key + ": " + o, "a bind mount has this option from the node's mount"})
			}
		}
	}
	for _, p := range c.Raw {
		if strings.HasPrefix(p.Key, "lxc.cgroup.") && !strings.HasPrefix(p.Key, "lxc.cgroup.devices.") {
			out = append(out, Loss{p.Key, "the node uses cgroup v2; use the corresponding key of lxc.cgroup2"})
		}
	}
	return out
}

func isCloudInitKey(key string) bool {
	return strings.HasPrefix(key, "ipconfig") ||
		inList("cicustom cipassword citype ciupgrade ciuser nameserver searchdomain sshkeys", key)
}

// DependsOnOthers reports whether [Unmet] can list a key, of either kind of guest.
func DependsOnOthers(key string) bool {
	return isCloudInitKey(key) || inList("vga balloon efidisk0 timezone", key) || strings.HasPrefix(key, "net")
}
