package pveconf

import (
	"fmt"
	"slices"
	"strings"
)

// Unmet lists the settings of g that have no effect because of its other settings. What is the key, and in some cases
// a colon and an option.
func Unmet(g *Guest) (out []Loss) {
	if g.container {
		return nil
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
		out = append(out, Loss{"balloon", fmt.Sprintf("this minimum is larger than the memory of %d MiB", g.MemoryMiB())})
	}
	switch d, ok := g.EFIDisk(); {
	case ok && g.BIOS() != "ovmf":
		out = append(out, Loss{"efidisk0", "the guest boots with a BIOS; set bios=ovmf"})
	case ok && d.PreEnrolledKeys && !strings.Contains(g.Machine(), "q35"):
		out = append(out, Loss{"efidisk0: pre-enrolled-keys", "Secure Boot requires machine=q35"})
	}
	return out
}

func isCloudInitKey(key string) bool {
	return strings.HasPrefix(key, "ipconfig") ||
		inList("cicustom cipassword citype ciupgrade ciuser nameserver searchdomain sshkeys", key)
}

// DependsOnOthers reports whether [Unmet] can list a key.
func DependsOnOthers(key string) bool {
	return isCloudInitKey(key) || inList("vga balloon efidisk0", key)
}
