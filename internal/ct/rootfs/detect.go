// Package rootfs identifies the operating system in a container's root file system and configures it: hostname,
// network, DNS, time zone, terminals, root's credentials and the machine's identity.
//
// Invariants: the file system is untrusted. All access goes through package inroot with size limits, and no program
// from it is run. Content that Sauh did not write is kept, and a file is written only if it changes. Every function
// takes the root directory of a mount that is not idmapped, of a container that is not running.
// Start reading at [Configure].
package rootfs

import (
	"cmp"
	"debug/elf"
	"encoding/binary"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/inroot"
)

// The values of ostype.
const (
	Debian    = "debian"
	Devuan    = "devuan"
	Ubuntu    = "ubuntu"
	Alpine    = "alpine"
	CentOS    = "centos" // Red Hat Enterprise Linux and its relatives
	Fedora    = "fedora"
	OpenSUSE  = "opensuse"
	ArchLinux = "archlinux"
	Gentoo    = "gentoo"
	NixOS     = "nixos"
	Unmanaged = "unmanaged"
)

// The init systems.
const (
	Systemd  = "systemd"
	BusyBox  = "busybox"
	SysVinit = "sysvinit" // or any other program
)

// System describes the operating system of a container.
type System struct {
	// OSType is Unmanaged for a distribution that Sauh cannot configure.
	OSType string
	// Name is the distribution's own name, for logs. It is printable ASCII and may be empty.
	Name string
	// Arch is Proxmox VE's name of the architecture. It is the node's if there is neither an init nor a shell.
	Arch string
	// Init is Systemd, BusyBox, SysVinit, or "" if there is no /sbin/init.
	Init string
	// HaltSignal and RebootSignal are what init expects, spelled as in LXC's configuration. They are "" without an
	// init.
	HaltSignal, RebootSignal string
	// Network is a service such as Ifupdown, or "" if the container cannot configure its own interfaces.
	Network string
}

// Detect identifies the operating system. It returns model.ErrInvalid if the node cannot run its programs.
func Detect(root *os.File) (System, error) {
	t := tree{inroot.New(root)}
	s := t.system()
	if s.Arch != runtime.GOARCH && (s.Arch != "i386" || runtime.GOARCH != "amd64") {
		return System{}, model.Errorf(model.ErrInvalid, "the container's programs are built for architecture %s, "+
			"which this node cannot run; use a template for %s", s.Arch, runtime.GOARCH)
	}
	return s, nil
}

func (t tree) system() System {
	release := t.osRelease()
	s := System{OSType: t.osType(release), Arch: t.architecture(), Init: t.initSystem()}
	if s.OSType == NixOS && t.lexists("/sbin/init") { // a script that runs systemd
		s.Init = Systemd
	}
	s.Name = strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return -1
		}
		return r
	}, release["PRETTY_NAME"])
	s.Name = s.Name[:min(len(s.Name), 100)]
	switch s.Init {
	case Systemd:
		s.HaltSignal, s.RebootSignal = "SIGRTMIN+3", "SIGINT"
	case BusyBox:
		s.HaltSignal, s.RebootSignal = "SIGUSR2", "SIGTERM"
	case SysVinit:
		s.HaltSignal, s.RebootSignal = "SIGPWR", "SIGINT"
	}
	s.Network = t.networkService(s.OSType, s.Init)
	return s
}

// osRelease returns the variables of os-release(5), and none if it cannot be read.
func (t tree) osRelease() map[string]string {
	text, err := t.ReadFile("/etc/os-release", 64<<10)
	if err != nil {
		text, _ = t.ReadFile("/usr/lib/os-release", 64<<10)
	}
	variables := map[string]string{}
	for _, line := range lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		variables[name] = strings.Trim(value, `"'`)
	}
	return variables
}

// Managed reports whether [Configure] sets up systems of a type.
func Managed(osType string) bool {
	return slices.Contains([]string{
		Debian, Devuan, Ubuntu, Alpine, CentOS, Fedora, OpenSUSE, ArchLinux, Gentoo, NixOS,
	}, osType)
}

func (t tree) osType(release map[string]string) string {
	aliases := map[string]string{
		"rhel": CentOS, "rocky": CentOS, "almalinux": CentOS, "ol": CentOS, "openeuler": CentOS,
		"suse": OpenSUSE, "sles": OpenSUSE, "arch": ArchLinux,
	}
	for id := range strings.FieldsSeq(strings.ToLower(release["ID"] + " " + release["ID_LIKE"])) {
		id, _, _ = strings.Cut(id, "-") // such as opensuse-leap
		if id = cmp.Or(aliases[id], id); Managed(id) {
			return id
		}
	}
	for _, marker := range [][2]string{ // a derivative comes before its base
		{"/etc/alpine-release", Alpine},
		{"/etc/devuan_version", Devuan},
		{"/etc/debian_version", Debian},
		{"/etc/SuSE-release", OpenSUSE},
		{"/etc/SuSE-brand", OpenSUSE},
		{"/etc/fedora-release", Fedora},
		{"/etc/redhat-release", CentOS},
		{"/etc/centos-release", CentOS},
		{"/etc/openEuler-release", CentOS},
		{"/etc/arch-release", ArchLinux},
		{"/etc/gentoo-release", Gentoo},
		{"/etc/NIXOS", NixOS},
	} {
		if t.Exists(marker[0]) {
			return marker[1]
		}
	}
	if t.Exists("/nix/store") && t.lexists("/sbin/init") { // its first boot fills /etc
		return NixOS
	}
	return Unmanaged
}

func (t tree) architecture() string {
	for _, program := range []string{"/sbin/init", "/bin/sh", "/bin/busybox", t.interpreter("/sbin/init")} {
		if arch := t.architectureOf(program); arch != "" {
			return arch
		}
	}
	return runtime.GOARCH
}

// interpreter returns the program that runs a script, or "".
func (t tree) interpreter(script string) string {
	if line, isScript := strings.CutPrefix(t.readSmallFile(script), "#!"); isScript {
		return keyword(line)
	}
	return ""
}

// architectureOf reads only the fixed start of the ELF header. It returns "" for any other file.
func (t tree) architectureOf(program string) string {
	f, err := t.Open(program)
	if err != nil {
		return ""
	}
	defer f.Close()
	var header [20]byte
	if _, err := io.ReadFull(f, header[:]); err != nil || string(header[:4]) != elf.ELFMAG {
		return ""
	}
	machine := elf.Machine(binary.LittleEndian.Uint16(header[18:]))
	if elf.Data(header[elf.EI_DATA]) == elf.ELFDATA2MSB {
		machine = elf.Machine(binary.BigEndian.Uint16(header[18:]))
	}
	switch machine {
	case elf.EM_X86_64:
		return "amd64"
	case elf.EM_386:
		return "i386"
	case elf.EM_AARCH64:
		return "arm64"
	case elf.EM_ARM:
		return "armhf"
	default:
		return strings.ToLower(strings.TrimPrefix(machine.String(), "EM_"))
	}
}

func (t tree) initSystem() string {
	program, err := t.Stat("/sbin/init")
	if err != nil {
		return ""
	}
	is := func(name string) bool {
		other, err := t.Stat(name)
		return err == nil && os.SameFile(program, other)
	}
	switch {
	case is("/lib/systemd/systemd") || is("/usr/lib/systemd/systemd"):
		return Systemd
	case is("/bin/busybox"):
		return BusyBox
	}
	return SysVinit
}
