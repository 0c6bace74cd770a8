package installer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
)

const (
	// Medium is where the initramfs mounts the ISO.
	Medium = "/run/sauh-iso/medium"

	// The scripts in packaging/iso also use the first three labels.
	mediumLabel = "SAUH_INSTALL"
	// bootLabel is on the file system of /boot.
	bootLabel = "sauh-boot"
	// rootLabel names the root partition. In an installation without a partition for /boot, it is on its file system
	// too.
	rootLabel = "sauh-root"
	// unfinishedLabel names the root partition until the installation is complete.
	unfinishedLabel = "sauh-unfinished"
	// answerLabel is Proxmox VE's label for the file system with answer.toml. Letter case is ignored.
	answerLabel = "proxmox-ais"

	// minDiskBytes leaves some GiB for the store (the cluster's etcd), logs and updates. VirtualBox's smallest
	// suggestion is 8 GiB.
	minDiskBytes = 8 * units.GiB
	// biosSectorBytes is the only sector size that GRUB for BIOS supports.
	biosSectorBytes = 512
)

// Machine is the machine that runs the installer.
type Machine struct {
	// Root is "/" except in tests.
	Root string
	// Run runs a program and returns its standard output. input may be nil.
	Run func(ctx context.Context, input io.Reader, argv ...string) ([]byte, error)
	// DHCP requests a lease until ctx is done. It configures nothing.
	DHCP func(ctx context.Context, nic string) (Lease, error)
	// Fingerprint and FetchKey contact a member of a cluster.
	Fingerprint func(ctx context.Context, host string) (string, error)
	FetchKey    func(ctx context.Context, r api.PasswordJoin, valid time.Duration) (api.JoinKey, error)
}

// ThisMachine fails unless the machine was booted from the ISO.
func ThisMachine() (Machine, error) {
	if _, err := os.Stat(Medium + "/sauh/system.squashfs"); err != nil {
		return Machine{},
			errors.New("this program installs only from the Sauh ISO; use --check FILE to check an answer file")
	}
	return Machine{
		Root: "/", Run: sys.OutputWithInput, DHCP: requestLease,
		Fingerprint: client.MemberFingerprint, FetchKey: client.FetchJoinKey,
	}, nil
}

func (m Machine) path(name string) string { return filepath.Join(m.Root, name) }

func (m Machine) hasUEFI() bool {
	_, err := os.Stat(m.path("/sys/firmware/efi"))
	return err == nil
}

// run runs programs in order, until one fails.
func (m Machine) run(ctx context.Context, commands ...[]string) error {
	for _, argv := range commands {
		if _, err := m.Run(ctx, nil, argv...); err != nil {
			return err
		}
	}
	return nil
}

// Properties returns what udev knows about a device in /sys/class, such as "block/sda".
func (m Machine) Properties(ctx context.Context, device string) (map[string]string, error) {
	out, err := m.Run(ctx, nil, "udevadm", "info", "--query=property", "--path=/sys/class/"+device)
	properties := map[string]string{}
	for line := range strings.Lines(string(out)) {
		if key, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok {
			properties[key] = value
		}
	}
	return properties, err
}

// Disk is a block device as lsblk describes it.
type Disk struct {
	Name, Type, Model, Serial string
	SizeBytes                 int64 `json:"size"`
	ReadOnly                  bool  `json:"ro"`
	FSType, Label, PartLabel  string
	PTType, MountPoint        string
	Children                  []Disk
	SectorBytes               int `json:"log-sec"`
	// Unbootable is set by [Machine.Disks] if the machine's firmware does not support the sector size.
	Unbootable bool `json:"-"`
}

// Path returns the device file.
func (d Disk) Path() string { return "/dev/" + d.Name }

// all returns the disk and everything on it.
func (d Disk) all() []Disk {
	out := []Disk{d}
	for _, c := range d.Children {
		out = append(out, c.all()...)
	}
	return out
}

func (d Disk) has(match func(Disk) bool) bool { return slices.ContainsFunc(d.all(), match) }

// Installed reports whether the disk holds a complete installation, even one with a damaged file system.
func (d Disk) Installed() bool {
	return d.has(func(d Disk) bool { return d.Label == bootLabel || d.Label == rootLabel || d.PartLabel == rootLabel })
}

// Contents lists the kinds of data on the disk. It is empty for a blank disk and for an unfinished installation.
func (d Disk) Contents() string {
	if d.Installed() {
		return "Sauh"
	}
	if d.has(func(d Disk) bool { return d.PartLabel == unfinishedLabel }) {
		return ""
	}
	var kinds []string
	for _, part := range d.all() {
		if part.FSType != "" && !slices.Contains(kinds, part.FSType) {
			kinds = append(kinds, part.FSType)
		}
	}
	if len(kinds) == 0 && len(d.Children) > 0 {
		return d.PTType + " partitions"
	}
	return strings.Join(kinds, ", ")
}

// String describes the disk for display.
func (d Disk) String() string {
	text := fmt.Sprintf("%s  %.0f GiB  %s  %s", d.Path(), float64(d.SizeBytes)/float64(units.GiB), d.Model, d.Serial)
	return strings.TrimSpace(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return -1
		}
		return r
	}, text))
}

// Check returns a *Problem if the system cannot be installed on d, which is one of the machine's disks.
func (d Disk) Check(disks []Disk) error {
	// Refuse a second installation: a reset could boot the old one. Also, the device names may have changed, so that d
	// is a disk with guests' data.
	if other := slices.IndexFunc(disks, Disk.Installed); other >= 0 && !d.Installed() {
		return problem("Sauh is installed on %[1]s; choose that disk, or remove it, or first erase it with "+
			"'wipefs --all %[1]s' in the shell on Alt+F9", disks[other].Path())
	}
	if d.SizeBytes < minDiskBytes {
		return problem("%s is too small; use a disk of at least %d GiB", d.Path(), minDiskBytes/units.GiB)
	}
	if d.Unbootable {
		return problem("BIOS cannot boot from %s, which has sectors of %d bytes; boot the installer with UEFI, or "+
			"use another disk", d.Path(), d.SectorBytes)
	}
	return nil
}

func (m Machine) blockDevices(ctx context.Context) ([]Disk, error) {
	// A disk looks blank until udev has probed it.
	if err := m.run(ctx, []string{"udevadm", "settle"}); err != nil {
		return nil, err
	}
	out, err := m.Run(ctx, nil, "lsblk", "--json", "--bytes", "--tree", "--output",
		"NAME,TYPE,MODEL,SERIAL,SIZE,RO,FSTYPE,LABEL,PARTLABEL,PTTYPE,MOUNTPOINT,LOG-SEC")
	if err != nil {
		return nil, err
	}
	var list struct{ BlockDevices []Disk }
	if err := json.Unmarshal(out, &list); err != nil {
		return nil, fmt.Errorf("list the disks: %w", err)
	}
	return list.BlockDevices, nil
}

func (d Disk) holdsAnswer() bool { return strings.EqualFold(d.Label, answerLabel) }

// Disks returns the writable disks, without those of the ISO and of the answer file.
func (m Machine) Disks(ctx context.Context) ([]Disk, error) {
	disks, err := m.blockDevices(ctx)
	for i := range disks {
		disks[i].Unbootable = disks[i].SectorBytes > biosSectorBytes && !m.hasUEFI()
	}
	return slices.DeleteFunc(disks, func(d Disk) bool {
		return d.Type != "disk" || d.ReadOnly || d.SizeBytes == 0 ||
			d.has(func(d Disk) bool { return d.Label == mediumLabel || d.holdsAnswer() })
	}), err
}

// ErrNoAnswer means that no file system has the label of an answer file.
var ErrNoAnswer = errors.New("no answer file")

// ReadAnswer returns answer.toml from the file system labeled PROXMOX-AIS.
func (m Machine) ReadAnswer(ctx context.Context) ([]byte, error) {
	return m.readAttached(ctx, "answer.toml")
}

func (m Machine) readAttached(ctx context.Context, name string) ([]byte, error) {
	devices, err := m.blockDevices(ctx)
	if err != nil {
		return nil, err
	}
	devices = slices.DeleteFunc(devices, func(d Disk) bool { return !d.has(Disk.holdsAnswer) })
	switch len(devices) {
	case 0:
		return nil, ErrNoAnswer
	case 1:
	default:
		return nil, fmt.Errorf("%s and %s both have the label PROXMOX-AIS; remove one",
			devices[0].Path(), devices[1].Path())
	}
	parts := devices[0].all()
	device, dir := parts[slices.IndexFunc(parts, Disk.holdsAnswer)].Path(), m.path("/run/sauh-iso/answer")
	if err := m.run(ctx, []string{"mount", "--mkdir", "--read-only", device, dir}); err != nil {
		return nil, err
	}
	data, err := os.ReadFile(dir + "/" + name)
	if errors.Is(err, os.ErrNotExist) {
		err = fmt.Errorf("%s has the label PROXMOX-AIS, but no %s in its top directory", device, name)
	}
	return data, errors.Join(err, m.run(ctx, []string{"umount", dir}))
}
