package qemu

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Argv returns QEMU's arguments, without the program name. It is pure: the same Spec gives the same arguments on every
// node. Start adds the sandbox options.
func Argv(s Spec) []string {
	machine, _, _ := splitMachine(s.Machine)
	a := []string{
		"-name", "guest=" + escape(s.Name) + ",debug-threads=on",
		"-no-user-config", "-nodefaults",
		"-display", "none",
		"-machine", machine + strings.Join(s.machineOptions(), ""),
		"-accel", s.Accel,
		"-cpu", s.CPU,
		"-smp", s.smpOption(),
		"-m", s.memorySize(),
		"-rtc", cmp.Or(s.RTC, "base=utc"),
		"-boot", "menu=off,strict=on,reboot-timeout=1000",
	}
	for _, g := range s.Globals {
		a = append(a, "-global", g)
	}
	if s.Display {
		a = append(a, "-vnc", "none") // no listener until serveDisplay passes a socket
		if s.Keyboard != "" {
			a = append(a, "-k", s.Keyboard)
		}
	}
	if s.ServesSPICE {
		a = append(a, "-spice", spiceOptions)
	}
	a = append(a, s.memory()...)
	for _, id := range slices.Backward(s.pluggedCPUsAndDIMMs()) {
		a = append(a, argv(s.cpuOrDIMMParts(id))...)
	}
	a = append(a, s.firmware()...)
	a = append(a, identity(s)...)
	a = append(a, monitors(s)...)
	a = append(a, serials(s)...)
	a = append(a, devices(s)...)
	a = append(a, s.tpm()...)
	actions := s.Actions
	if s.hasPanicDevice() {
		// By default QEMU exits when the guest panics, which would prevent the guest's own reboot or crash dump.
		actions = append([]string{"panic=none"}, actions...)
	}
	if len(actions) > 0 {
		a = append(a, "-action", strings.Join(actions, ","))
	}
	if s.Incoming {
		a = append(a, "-incoming", "defer")
	}
	if s.Paused {
		a = append(a, "-S")
	}
	return append(a, s.Extra...)
}

func (s Spec) machineOptions() []string {
	var a []string
	add := func(o string) { a = append(a, ","+o) }
	if !s.Display {
		add("graphics=off") // firmware and boot loader print on the serial port instead
	}
	if s.NoACPI {
		add("acpi=off")
	}
	for _, o := range s.MachineOptions {
		add(o)
	}
	if s.HugePagesMiB > 0 && len(s.NUMA) == 0 {
		add("memory-backend=ram0")
	}
	if s.Firmware != "" {
		add("pflash0=firmware")
		if s.hasDisk(efiDisk) {
			add("pflash1=drive-" + efiDisk)
		}
	}
	return a
}

func (s Spec) smpOption() string {
	all, onBoard := s.Sockets*s.Cores, s.CPUs()
	if s.PluggedCPUs {
		onBoard = 1
	}
	text := fmt.Sprintf("cpus=%d,sockets=%d,cores=%d,threads=1", onBoard, s.Sockets, s.Cores)
	if onBoard < all {
		text += fmt.Sprintf(",maxcpus=%d", all)
	}
	return text
}

// firmware returns the arguments for the block nodes of the UEFI code.
func (s Spec) firmware() []string {
	if s.Firmware == "" {
		return nil
	}
	return argv([]Part{
		{
			KindNode,
			Argument{{"driver", "file"}, {"node-name", "firmware-file"}, {"filename", s.Firmware}, {"read-only", true}},
		},
		{
			KindNode,
			Argument{{"driver", "raw"}, {"node-name", "firmware"}, {"file", "firmware-file"}, {"read-only", true}},
		},
	})
}

func (s Spec) hasDisk(id string) bool {
	return slices.ContainsFunc(s.Disks, func(d Disk) bool { return d.ID == id })
}

func identity(s Spec) []string {
	var a []string
	if s.UUID != "" {
		a = append(a, "-uuid", s.UUID)
	}
	fields := make([]string, 0, len(s.SMBIOS))
	for _, f := range s.SMBIOS {
		fields = append(fields, ","+escape(f))
	}
	if len(fields) > 0 {
		a = append(a, "-smbios", "type=1"+strings.Join(fields, ""))
	}
	if s.VMGenID != "" {
		a = append(a, "-device", "vmgenid,guid="+s.VMGenID)
	}
	return a
}

func monitors(s Spec) []string {
	var a []string
	for _, m := range []struct{ id, path string }{{"qmp0", s.QMPSocket()}, {"qmp1", s.SpareSocket()}} {
		a = append(a, "-chardev", socket(m.id, m.path), "-mon", "chardev="+m.id+",mode=control")
	}
	return a
}

func serials(s Spec) []string {
	var a []string
	for n, where := range s.Serials {
		if where == "" {
			continue
		}
		id := "serial" + strconv.Itoa(n)
		chardev := "serial,id=" + id + ",path=" + escape(where)
		if where == "socket" {
			chardev = socket(id, s.SerialSocket(n)) + ",logfile=" + escape(s.SerialLog(n)) + ",logappend=off"
		}
		a = append(a, "-chardev", chardev,
			"-device", fmt.Sprintf("isa-serial,id=%s-port,index=%d,chardev=%s", id, n, id))
	}
	return a
}

// freeSerial returns the index of the first unused serial port.
func (s Spec) freeSerial() int {
	if n := slices.Index(s.Serials, ""); n >= 0 {
		return n
	}
	return len(s.Serials)
}

func socket(id, path string) string {
	return "socket,id=" + id + ",path=" + escape(path) + ",server=on,wait=off"
}

// devices returns the device arguments. Devices with a fixed PCI slot come first, because QEMU gives each of the others
// the lowest free slot.
func devices(s Spec) []string {
	var fixed, rest []string
	add := func(parts ...Part) {
		if len(parts) == 0 {
			return
		}
		if parts[len(parts)-1].Argument.text("addr") != "" {
			fixed = append(fixed, argv(parts)...)
		} else {
			rest = append(rest, argv(parts)...)
		}
	}
	if s.IOMMU != nil { // must precede the devices behind it
		fixed = argv([]Part{{KindDevice, s.IOMMU}})
	}
	fixed = append(fixed, argv(s.bridges())...)
	for _, c := range s.controllers() {
		add(c...)
	}
	if s.hasPanicDevice() {
		// Bits 0 and 1: PANICKED and CRASH_LOADED. Newer QEMU versions enable more events by default than older ones.
		add(Part{
			KindDevice,
			append(Argument{{"driver", "pvpanic-pci"}, {"id", "panic0"}, {"events", 3}}, s.pciOptions("panic0")...),
		})
	}
	if s.GuestAgent && s.AgentISA {
		rest = append(rest, "-chardev", socket("qga0", s.AgentSocket()),
			"-device", fmt.Sprintf("isa-serial,id=qga0,index=%d,chardev=qga0", s.freeSerial()))
	} else if s.GuestAgent {
		add(Part{
			KindDevice, append(Argument{{"driver", "virtio-serial-pci"}, {"id", "qga0"}}, s.pciOptions("qga0")...),
		})
		rest = append(rest, "-chardev", socket("qga0", s.AgentSocket()),
			"-device", "virtserialport,chardev=qga0,name=org.qemu.guest_agent.0")
	}
	rest = append(rest, argv(s.Devices)...)
	for _, d := range s.Disks {
		add(s.partsWithoutController(d)...)
	}
	for _, n := range s.NICs {
		add(s.NICParts(n)...)
	}
	return append(fixed, rest...)
}
