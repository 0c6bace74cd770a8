package pveconf

import (
	"fmt"
	"regexp"
	"strconv"
)

// MachineVersion is the major and minor version of QEMU, which versions its machine types. The zero value is unknown.
type MachineVersion struct{ Major, Minor int }

var majorMinor = regexp.MustCompile(`^(\d+)\.(\d+)`)

// MachineVersionOf returns the newest machine version of a QEMU version such as "10.0.2".
func MachineVersionOf(qemu string) (v MachineVersion) {
	if m := majorMinor.FindStringSubmatch(qemu); m != nil {
		v.Major, _ = strconv.Atoi(m[1])
		v.Minor, _ = strconv.Atoi(m[2])
	}
	return v
}

// Before reports whether v is older than w.
func (v MachineVersion) Before(w MachineVersion) bool {
	return v.Major < w.Major || v.Major == w.Major && v.Minor < w.Minor
}

var creationQEMU = regexp.MustCompile(`creation-qemu=([\d.]+)`)

// CreatedWith is the version of the QEMU with which the guest was created.
func (g *Guest) CreatedWith() MachineVersion {
	if m := creationQEMU.FindStringSubmatch(g.value("meta", "")); m != nil {
		return MachineVersionOf(m[1])
	}
	return MachineVersion{}
}

// ProxmoxMachineVersion is the version with which Proxmox VE runs a Windows guest whose machine type has none.
func (g *Guest) ProxmoxMachineVersion() MachineVersion {
	if v := g.CreatedWith(); !v.Before(MachineVersion{9, 1}) {
		return v
	}
	return MachineVersion{5, 1}
}

// NeedsMachineVersion reports whether g is a Windows guest whose machine type has no version. Windows treats the
// devices of another version as new, and loses their network settings.
func (g *Guest) NeedsMachineVersion() bool {
	return g.Windows() && (g.Machine() == "pc" || g.Machine() == "q35")
}

// PinMachine gives the machine type version v if the guest needs one and v is known. It keeps the sub-options.
func (g *Guest) PinMachine(v MachineVersion) error {
	if !g.NeedsMachineVersion() || v == (MachineVersion{}) {
		return nil
	}
	var props Props
	if value, ok := g.Get("machine"); ok && value != "" {
		os, err := readChecked("machine", value)
		if err != nil {
			return err
		}
		props = os.Props
	}
	board := map[string]string{"pc": "i440fx", "q35": "q35"}[g.Machine()]
	return g.Set("machine",
		props.Set("type", fmt.Sprintf("pc-%s-%d.%d", board, v.Major, v.Minor)).Print(formatOf("machine")))
}
