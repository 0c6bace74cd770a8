package qemu

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// setPeripherals adds the devices that need no host resources.
func (s *Spec) setPeripherals(g *pveconf.Guest) {
	if mib, set := g.BalloonMiB(); !set || mib > 0 {
		s.device("balloon0", "virtio-balloon-pci", Option{"free-page-reporting", true})
	}
	s.setDisplay(g)
	if w, ok := g.Watchdog(); ok {
		s.setWatchdog(w)
	}
	if r, ok := g.RNG(); ok {
		s.setRNG(r)
	}
	if a, ok := g.Audio(); ok {
		s.setAudio(a)
	}
}

// device adds a device at its fixed PCI address.
func (s *Spec) device(id, driver string, options ...Option) {
	a := append(Argument{{"driver", driver}, {"id", id}}, options...)
	s.Devices = append(s.Devices, Part{KindDevice, append(a, s.pciOptions(id)...)})
}

// setDisplay adds the display and a USB tablet. With a relative mouse, the guest's pointer would drift away from the
// console user's.
func (s *Spec) setDisplay(g *pveconf.Guest) {
	v := g.VGA()
	if v.Type == "none" || strings.HasPrefix(v.Type, "serial") {
		return
	}
	s.Display, s.Keyboard = true, g.Keyboard()
	s.SPICE = strings.HasPrefix(v.Type, "qxl") || strings.HasPrefix(v.Type, "virtio")
	driver := map[string]string{
		"cirrus": "cirrus-vga", "vmware": "vmware-svga", "virtio": "virtio-vga", "virtio-gl": "virtio-vga",
	}[v.Type]
	if _, set := g.Get("vga"); !set && g.WindowsVersion() == 5 {
		driver = "cirrus-vga" // Windows XP has a driver for it
	}
	a := Argument{{"driver", cmp.Or(driver, "VGA")}, {"id", "vga"}}
	switch {
	case v.Type == "virtio-gl":
		s.addNote(
			"vga: virtio-gl requires host GPU rendering, which this version does not support; using virtio instead",
		)
	case strings.HasPrefix(v.Type, "qxl"):
		s.addNote("vga: %s: this version has no QXL device; the guest gets one std display, which SPICE shows", v.Type)
	}
	switch {
	case v.MemoryMiB > 0 && driver == "virtio-vga":
		a = append(a, Option{"max_hostmem", v.MemoryMiB << 20})
	case v.MemoryMiB > 0:
		a = append(a, Option{"vgamem_mb", v.MemoryMiB})
	}
	if driver == "" && g.WindowsVersion() > 0 && g.BIOS() == "seabios" {
		a = append(a, Option{"edid", false}) // otherwise Windows offers only one resolution
	}
	if s.q35() {
		a = append(a, Option{"bus", "pcie.0"}, Option{"addr", "0x1"})
	} else {
		a = append(a, s.pciOptions("vga")...)
	}
	s.Devices = append(s.Devices, Part{KindDevice, a})
	if on, set := g.Tablet(); on && (set || !strings.HasPrefix(v.Type, "qxl")) {
		s.setTablet()
	}
}

func (s Spec) usbController() Part {
	if s.q35() {
		return Part{KindDevice, Argument{{"driver", "usb-ehci"}, {"id", "usb"}, {"bus", "pcie.0"}, {"addr", "0x1d"}}}
	}
	return Part{
		KindDevice, Argument{{"driver", "piix3-usb-uhci"}, {"id", "usb"}, {"bus", "pci.0"}, {"addr", "0x1.0x2"}},
	}
}

func (s *Spec) setTablet() {
	s.Devices = append(s.Devices, s.usbController(),
		Part{KindDevice, Argument{{"driver", "usb-tablet"}, {"id", "tablet"}, {"bus", "usb.0"}, {"port", "1"}}})
}

func (s *Spec) setWatchdog(w pveconf.Watchdog) {
	if w.Model == "ib700" { // an ISA device, without a PCI address
		s.Devices = append(s.Devices, Part{KindDevice, Argument{{"driver", "ib700"}, {"id", "watchdog0"}}})
	} else {
		s.device("watchdog0", "i6300esb")
	}
	if w.Action != "" {
		s.Actions = append(s.Actions, "watchdog="+w.Action)
	}
}

func (s *Spec) setRNG(r pveconf.RNG) {
	s.Devices = append(s.Devices, Part{
		KindObject, Argument{{"qom-type", "rng-random"}, {"id", "rng0"}, {"filename", r.Source}},
	})
	options := []Option{{"rng", "rng0"}}
	if r.MaxBytes > 0 {
		options = append(options, Option{"max-bytes", int(r.MaxBytes)}, Option{"period", int(r.PeriodMS)})
	}
	s.device("rng0", "virtio-rng-pci", options...)
}

// setAudio adds a sound card whose output is discarded, for programs that do not start without one.
func (s *Spec) setAudio(a pveconf.Audio) {
	if a.Driver != "none" {
		s.addNote("audio0: driver=%s is not supported by this version; the guest's audio output is discarded", a.Driver)
	}
	s.Devices = append(s.Devices, Part{KindAudio, Argument{{"driver", "none"}, {"id", "audio0"}}})
	if a.Device == "AC97" {
		s.device("audio0", a.Device, Option{"audiodev", "audio0"})
		return
	}
	s.device("audio0", a.Device)
	for i, codec := range []string{"hda-micro", "hda-duplex"} {
		s.Devices = append(s.Devices, Part{KindDevice, Argument{
			{"driver", codec},
			{"id", fmt.Sprintf("audio0-codec%d", i)},
			{"bus", "audio0.0"},
			{"cad", i},
			{"audiodev", "audio0"},
		}})
	}
}

var (
	usesEHCI   = regexp.MustCompile(`,bus=ehci\.0(,|$)`)
	definesUSB = regexp.MustCompile(`,id=(ehci|usb)(,|$)`)
)

// adoptProxmoxUSB lets args use ehci.0, which is Proxmox VE's name for the USB bus of a q35 machine.
func (s *Spec) adoptProxmoxUSB() {
	if !s.q35() || !slices.ContainsFunc(s.Extra, usesEHCI.MatchString) ||
		slices.ContainsFunc(s.Extra, definesUSB.MatchString) {
		return
	}
	for i, word := range s.Extra {
		s.Extra[i] = usesEHCI.ReplaceAllString(word, ",bus=usb.0$1")
	}
	if !slices.ContainsFunc(s.Devices, func(p Part) bool { return p.ID() == "usb" }) {
		s.Devices = append(s.Devices, s.usbController())
	}
}
