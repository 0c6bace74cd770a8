package qemu

import (
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// defaultCPU is Proxmox VE's default for new guests. TCG and every 64-bit CPU since about 2010 support it, so a guest
// can migrate between different nodes.
const defaultCPU = cpu.Floor

// BaselineCPU is the model with the features that all nodes of the cluster support; see Resolver.CommonCPU.
const BaselineCPU = "sauh"

// cpuOf returns QEMU's -cpu for a guest.
func cpuOf(accel string, g *pveconf.Guest, r Resolver) (string, error) {
	c, h := g.CPU(), r.Host()
	name, builtin, err := cpuModel(accel, c.Type, r)
	if err != nil {
		return "", err
	}
	a := append([]string{name}, builtin...)
	if c.Level > 0 {
		a = append(a, fmt.Sprintf("level=%d", c.Level))
	}
	a = append(a, physBits(accel, c)...)
	a = append(a, systemFlags(name, g.OSType())...)
	if accel == TCG && c.Type != BaselineCPU && slices.Contains(builtin, "+aes") {
		a = append(a, "+pclmulqdq") // real CPUs have both, so Linux checks only for AES before it uses both
	}
	if accel == KVM {
		a = append(a, kvmFlags(name, g, c)...)
	}
	for _, f := range c.Flags {
		if f[1:] == "nested-virt" {
			if h.Nested == "" {
				return "", model.Invalidf("cpu",
					"this node's CPU does not support nested virtualization: remove the flag %s", f)
			}
			f = f[:1] + h.Nested
		}
		a = append(a, f)
	}
	if accel == KVM {
		// Fail on a node that lacks a feature, instead of silently dropping it at the next migration.
		a = append(a, "enforce")
	}
	return strings.Join(a, ","), nil
}

// cpuModel returns QEMU's model name and the flags that a built-in Proxmox VE model adds to it.
func cpuModel(accel, typ string, r Resolver) (name string, flags []string, err error) {
	switch {
	case typ == "":
		typ = defaultCPU
	case typ == BaselineCPU:
		typ = cpu.Model(r.CommonCPU(accel))
	case typ == "host" && accel != KVM:
		return "", nil, model.Invalidf("cpu",
			"CPU model host requires KVM, which is not available on this node: use max or %s", defaultCPU)
	}
	parts := strings.Split(expandCPU(typ), ",")
	return parts[0], parts[1:], nil
}

// expandCPU expands Proxmox VE's built-in models as its manual defines them.
func expandCPU(typ string) string {
	if features := cpu.Of(typ); features != nil {
		return cpu.Model(features)
	}
	switch typ {
	case "Icelake-Client", "Icelake-Client-noTSX": // no such CPU was ever sold, and QEMU removed the model
		return strings.Replace(typ, "Client", "Server", 1)
	}
	return typ
}

// physBits returns the options for the guest's physical address width. TCG always uses 40 bits.
func physBits(accel string, c pveconf.CPU) []string {
	var a []string
	switch {
	case accel != KVM:
	case c.PhysBits == "host":
		a = append(a, "host-phys-bits=on")
	case c.PhysBits != "":
		a = append(a, "phys-bits="+c.PhysBits)
	}
	if c.GuestPhysBits > 0 {
		a = append(a, fmt.Sprintf("guest-phys-bits=%d", c.GuestPhysBits))
	}
	return a
}

// systemFlags returns the flags that Proxmox VE has found some guest operating systems to need with some models.
func systemFlags(name, ostype string) []string {
	var a []string
	switch {
	case name == "kvm64": // Windows 8 and later
		a = append(a, "+lahf_lm", "+sep")
	case name == "kvm32":
		a = append(a, "+sep")
	case strings.HasPrefix(name, "Opteron"):
		a = append(a, "-rdtscp")
	}
	if ostype == "solaris" {
		a = append(a, "-x2apic")
	}
	return a
}

// kvmFlags returns the paravirtualization flags: KVM's own for Linux, and Hyper-V enlightenments for Windows.
func kvmFlags(name string, g *pveconf.Guest, c pveconf.CPU) []string {
	a := []string{"+kvm_pv_eoi", "+kvm_pv_unhalt"}
	windows := g.WindowsVersion()
	if windows >= 6 && (g.BIOS() != "ovmf" || windows >= 8) {
		a = append(a, "hv_spinlocks=0x1fff", "hv_vapic", "hv_time", "hv_reset", "hv_vpindex", "hv_runtime")
		if windows >= 7 {
			a = append(a, "hv_relaxed", "hv_synic", "hv_stimer", "hv_ipi")
		}
		if c.HVVendorID != "" {
			a = append(a, "hv_vendor_id="+c.HVVendorID)
		}
	}
	if c.Hidden {
		a = append(a, "kvm=off")
	}
	if v := vendorOf(name); v != "" {
		// KVM would report the host's vendor, which can change with a migration.
		a = append(a, "vendor="+v)
	}
	return a
}

// vendorOf returns the CPUID vendor string of a model, or "" for a generic model.
func vendorOf(name string) string {
	generic := []string{"host", "max", "base", "qemu64", "qemu32", "kvm64", "kvm32"}
	amd := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	switch {
	case slices.Contains(generic, name):
		return ""
	case slices.ContainsFunc([]string{"EPYC", "Opteron", "phenom", "athlon"}, amd):
		return "AuthenticAMD"
	case strings.HasPrefix(name, "Dhyana"):
		return "HygonGenuine"
	}
	return "GenuineIntel"
}
