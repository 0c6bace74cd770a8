package qemu

import (
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// NoMemoryMerging is the machine option that excludes a guest from KSM.
const NoMemoryMerging = "mem-merge=off"

// setMachine sets the board's options: firmware, clock, power states, and adjustments for the guest OS.
func (s *Spec) setMachine(g *pveconf.Guest) error {
	m := g.MachineOptions()
	s.setClock(g)
	s.setPowerStates(m)
	if !g.AllowKSM() {
		s.MachineOptions = append(s.MachineOptions, NoMemoryMerging)
	}
	if g.BIOS() == "seabios" && !s.Display {
		s.MachineOptions = append(s.MachineOptions, "smm=off") // as Proxmox VE does for its serial displays
	}
	if s.q35() && g.OSType() == "l26" && g.CreatedWith().Before(pveconf.MachineVersion{Major: 6, Minor: 1}) {
		// QEMU 6.1 changed how Linux names the NICs of a q35 machine. Keep the names of older guests.
		s.Globals = append(s.Globals, "ICH9-LPC.acpi-pci-hotplug-with-bridge-support=off")
	}
	if !g.Reboot() {
		s.Actions = append(s.Actions, "reboot=shutdown")
	}
	if err := s.setIOMMU(m); err != nil {
		return err
	}
	return s.setFirmware(g)
}

func (s *Spec) setClock(g *pveconf.Guest) {
	c := g.Clock()
	base := "utc"
	switch {
	case c.Start != "":
		base = c.Start
	case c.LocalTime:
		base = "localtime"
	}
	if s.RTC = "base=" + base; c.DriftFix {
		s.RTC += ",driftfix=slew"
	}
	windows := g.WindowsVersion()
	if windows >= 6 && s.Accel == KVM {
		s.Globals = append(s.Globals, "kvm-pit.lost_tick_policy=discard")
	}
	if windows >= 6 || g.OSType() == "l26" {
		// these guests have better clocks, and the HPET costs host CPU time
		s.MachineOptions = append(s.MachineOptions, "hpet=off")
	}
}

// setPowerStates disables S3 and S4 by default, as Proxmox VE does. Guests that suspend themselves rarely wake up.
func (s *Spec) setPowerStates(m pveconf.Machine) {
	chip := "PIIX4_PM"
	if s.q35() {
		chip = "ICH9-LPC"
	}
	for name, value := range map[string]string{"disable_s3": m.EnableS3, "disable_s4": m.EnableS4} {
		if value == "" || value == "0" {
			s.Globals = append(s.Globals, chip+"."+name+"=1")
		}
	}
	slices.Sort(s.Globals)
}

func (s *Spec) setIOMMU(m pveconf.Machine) error {
	if m.VIOMMU == "" {
		return nil
	}
	switch m.VIOMMU {
	case "intel":
		if !s.q35() {
			return model.Invalidf("machine",
				"viommu=intel requires a q35 machine: use q35,viommu=intel or viommu=virtio")
		}
		s.MachineOptions = append(s.MachineOptions, "kernel-irqchip=split")
		s.IOMMU = Argument{{"driver", "intel-iommu"}, {"intremap", "on"}, {"caching-mode", true}}
	case "virtio":
		bus := "pci.0"
		if s.q35() {
			bus = "pcie.0"
		}
		s.IOMMU = Argument{{"driver", "virtio-iommu-pci"}, {"bus", bus}, {"addr", "0x18"}}
	}
	if m.AWBits > 0 {
		s.IOMMU = append(s.IOMMU, Option{"aw-bits", m.AWBits})
	}
	return nil
}

// firmwareDir is where the package ovmf puts its files.
const firmwareDir = "/usr/share/OVMF/"

const (
	// firmware2M is the code for efitype=2m, which Debian 13 no longer ships.
	firmware2M = firmwareDir + "OVMF_CODE.fd"
	// secureFlash limits writes to system management mode. It adds nothing to the migration stream.
	secureFlash = "driver=cfi.pflash01,property=secure,value=on"
)

// missingFirmware explains why this node lacks the firmware of s.
func (s Spec) missingFirmware() error {
	if s.Firmware != firmware2M {
		return model.Errorf(model.ErrUnavailable,
			"this node has no UEFI firmware %s for guest %s: install the ovmf package", s.Firmware, s.VMID)
	}
	return model.Errorf(model.ErrUnavailable, "efidisk0 of guest %[1]s has efitype=2m, and this node has no %[2]s, "+
		"which ovmf ships only up to Debian 12: copy that file from there, or replace the disk with "+
		"`sauh vm set %[1]s --efidisk0 STORAGE:1,efitype=4m`, which resets the UEFI boot entries", s.VMID, s.Firmware)
}

// setFirmware selects the UEFI firmware that matches the size of efidisk0.
func (s *Spec) setFirmware(g *pveconf.Guest) error {
	if g.BIOS() != "ovmf" {
		return nil
	}
	d, has := g.EFIDisk()
	switch {
	case !has:
		s.Firmware = firmwareDir + "OVMF_CODE_4M.fd"
		s.addNote("no efidisk0 is configured: UEFI settings are lost when the guest stops")
	case d.Type != "4m":
		s.Firmware = firmware2M
	case s.q35(): // Secure Boot needs SMM, which this firmware supports only on q35
		s.Firmware = firmwareDir + "OVMF_CODE_4M.secboot.fd"
		// Only the firmware may write its variables, or the guest's kernel could replace the keys.
		s.Globals = append(s.Globals, secureFlash)
	default:
		s.Firmware = firmwareDir + "OVMF_CODE_4M.fd"
	}
	return nil
}

// VariablesTemplate returns the path of the file from which a new efidisk0 is initialized.
func VariablesTemplate(d pveconf.EFIDisk) string {
	name := "OVMF_VARS"
	if d.Type == "4m" {
		name += "_4M"
	}
	if d.PreEnrolledKeys {
		name += ".ms"
	}
	return firmwareDir + name + ".fd"
}

// variablesBytes is the size of the flash memory that holds the firmware's variables.
func variablesBytes(d pveconf.EFIDisk) int64 {
	if d.Type == "4m" {
		return 528 << 10
	}
	return 128 << 10
}

// addNote adds a line to s.Notes.
func (s *Spec) addNote(format string, args ...any) {
	s.Notes = append(s.Notes, fmt.Sprintf(format, args...))
}
