package qemu

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// FromConfig converts a guest configuration to a Spec for this node. runDir is the directory for its sockets, and accel
// is the node's accelerator (KVM or TCG). For a template, an unsupported device or a missing volume, it returns a
// user-facing error that names the configuration key.
func FromConfig(ctx context.Context, id model.VMID, g *pveconf.Guest, runDir, accel string, r Resolver) (Spec, error) {
	if g.Template() {
		return Spec{}, model.Invalidf("template", "guest %s is a template and cannot be started: clone it", id)
	}
	if !g.KVM() {
		accel = TCG
	}
	machine, err := r.Machine(ctx, g.Machine())
	if err != nil {
		return Spec{}, fmt.Errorf("machine type of guest %s: %w", id, err)
	}
	s := Spec{
		VMID: id, Name: cmp.Or(g.Name(), "VM"+id.String()), RunDir: runDir, User: id.User(), Accel: accel,
		Machine: withLayout(machine), NoACPI: !g.ACPI(),
		Sockets: g.Sockets(), Cores: g.Cores(), UUID: g.SMBIOS().UUID, VMGenID: g.VMGenID(), Serials: serialPorts(g),
		GuestAgent: g.Agent(), AgentISA: g.AgentOptions().Type == "isa", Paused: g.Freeze(), SCSIController: g.SCSIHW(),
	}
	for _, p := range g.SMBIOS().Fields {
		s.SMBIOS = append(s.SMBIOS, p.Key+"="+p.Value)
	}
	if s.CPU, err = cpuOf(accel, g, r); err != nil {
		return Spec{}, err
	}
	if s.Extra, err = splitArgs(g.Args()); err != nil {
		return Spec{}, err
	}
	s.setPeripherals(g)
	s.adoptProxmoxUSB()
	for _, step := range []func() error{
		func() error { return s.setVCPUs(g) },
		func() error { s.setHotplug(g, r.Host()); return s.setMemory(g) },
		func() error { return s.setMachine(g) },
		func() error { return s.addDisks(ctx, g, r) },
		func() error { return s.addNICs(g, r) },
	} {
		if err := step(); err != nil {
			return Spec{}, err
		}
	}
	s.enableNICQueues(r.Host())
	s.setBootOrder(g.BootDevices())
	s.disableVhostIfUnusable(r.Host())
	s.disableUSO()
	return s, nil
}

func (s *Spec) setVCPUs(g *pveconf.Guest) error {
	s.CPULimit, s.CPUUnits, s.Affinity = g.CPULimit(), g.CPUUnits(), numbersOf(g.Affinity())
	all := s.Sockets * s.Cores
	if n := g.VCPUs(); n > all {
		return tooManyCPUs(n, all)
	} else if n < all {
		s.VCPUs = n
	}
	return nil
}

// serialPorts returns the serial ports. Port 0 always exists, because it may be the guest's only console.
func serialPorts(g *pveconf.Guest) []string {
	ports := make([]string, 4)
	ports[0] = "socket"
	for _, key := range g.Serials() {
		_, n, _ := pveconf.SplitIndex(key)
		ports[n], _ = g.Get(key)
	}
	for len(ports) > 1 && ports[len(ports)-1] == "" {
		ports = ports[:len(ports)-1]
	}
	return ports
}

func (s *Spec) addDisks(ctx context.Context, g *pveconf.Guest, r Resolver) error {
	for _, c := range g.Drives() {
		if c.Volume == noMedium && !c.CDROM {
			continue
		}
		d, err := DiskFromConfig(ctx, c, r)
		if err != nil {
			return err
		}
		s.addDiskNotes(c, d)
		s.Disks = append(s.Disks, d)
	}
	if e, ok := g.EFIDisk(); ok && s.Firmware != "" {
		// The firmware writes byte by byte. Without the page cache, each write would go to the storage.
		c := pveconf.Disk{Key: efiDisk, Volume: e.Volume, Format: e.Format, Cache: "writeback"}
		d, err := DiskFromConfig(ctx, c, r)
		if err != nil {
			return err
		}
		d.Bytes = variablesBytes(e)
		s.Disks = append(s.Disks, d)
	}
	return s.addTPM(ctx, g, r)
}

// addDiskNotes adds a note for each disk option that has no effect.
func (s *Spec) addDiskNotes(c pveconf.Disk, d Disk) {
	if c.AIO != "" && c.AIO != d.aio() {
		s.addNote("%s: aio=%s is not available for this disk; using aio=threads", d.ID, c.AIO)
	}
	if c.IOThread && !s.wantsIOThread(d) {
		s.addNote("%s: iothread has no effect on this controller: use virtio[n], or scsihw: %s", d.ID, scsiSingle)
	}
	if len(c.Serial) > 20 && busType(d) != "scsi" {
		s.addNote("%s: the guest sees only the first 20 bytes of serial", d.ID)
	}
	if len(c.Model) > 40 {
		s.addNote("%s: the guest sees only the first 40 bytes of model", d.ID)
	}
	if c.Queues > 0 && s.SCSIController != scsiSingle {
		s.addNote("%s: queues has no effect on this controller: use scsihw: %s", d.ID, scsiSingle)
	}
}

// DiskFromConfig converts a disk's configuration to a Disk for this node. Errors are as for FromConfig.
func DiskFromConfig(ctx context.Context, c pveconf.Disk, r Resolver) (Disk, error) {
	d := Disk{
		ID: c.Key, Volume: c.Volume, Discard: c.Discard, ReadOnly: c.ReadOnly, CDROM: c.CDROM,
		IOThread: c.IOThread, Queues: c.Queues, SSD: c.SSD, Limits: c.Limits, Passthrough: c.SCSIBlock,
		Serial: c.Serial, Model: c.Model, Vendor: c.Vendor, Product: c.Product, WWN: c.WWN,
		// By default an I/O error pauses the guest, and QMP cont retries the request. A full or lost storage then does
		// not damage the guest's file system.
		WError: cmp.Or(c.WError, "stop"), RError: cmp.Or(c.RError, "stop"),
		WriteThrough: c.Cache == "writethrough" || c.Cache == "directsync",
		NoFlush:      c.Cache == "unsafe",
	}
	if err := checkLimits(c); err != nil {
		return Disk{}, err
	}
	if storage.IsBase(c.Volume) && !c.ReadOnly && !c.CDROM {
		return Disk{}, model.Invalidf(c.Key,
			"%s is a base volume for linked clones and must not be written to: use a clone of it", c.Volume)
	}
	if c.CDROM && busType(d) == "virtio" {
		return Disk{}, model.Invalidf(c.Key, "a virtio disk cannot be a CD-ROM drive: use ide[n], sata[n] or scsi[n]")
	}
	if d.Empty() {
		return d, nil
	}
	if err := d.resolve(ctx, c, r); err != nil {
		return Disk{}, err
	}
	if !c.CDROM && !c.NoDetectZeroes && !d.Passthrough {
		d.DetectZeroes = "on"
		if c.Discard {
			d.DetectZeroes = "unmap"
		}
	}
	return d, nil
}

// resolve sets the path, format, cache mode and AIO mode of d's image on this node.
func (d *Disk) resolve(ctx context.Context, c pveconf.Disk, r Resolver) error {
	var features storage.Features
	switch {
	// the guest's user would become the owner of a shared file
	case storage.IsMedia(c.Volume) && !c.CDROM && !c.ReadOnly:
		return model.Invalidf(c.Key, "%s is a shared read-only image, not a writable disk: add media=cdrom", c.Volume)
	case c.Volume == hostCDROM:
		d.Path, d.Format = "/dev/cdrom", storage.Raw
	case filepath.IsAbs(c.Volume):
		d.Path, d.Format = c.Volume, formatByName(c.Volume)
		d.NoTray = c.CDROM && lacksTray(c.Volume)
	default:
		image, err := r.Attach(ctx, c.Volume)
		if err != nil {
			return fmt.Errorf("%s: %w", c.Key, err)
		}
		d.Path, d.Format, features = image.Path, image.Format, r.Features(c.Volume)
		// The guest controls the first bytes of a raw volume. Opened as qcow2, they could make QEMU open arbitrary
		// backing files.
		if c.Format != "" && c.Format != string(d.Format) {
			return model.Invalidf(c.Key,
				"%s has format %s, but the configuration specifies format=%s: remove the format option",
				c.Volume, d.Format, c.Format)
		}
	}
	d.Format = cmp.Or(storage.Format(c.Format), d.Format)
	if d.Format != storage.Raw && d.Format != storage.QCOW2 {
		return model.Invalidf(c.Key, "format %s is not supported: use raw or qcow2", d.Format)
	}
	d.Direct = wantsDirect(c) && r.Direct(d.Path)
	if c.Shared && !features.Shared { // the guard does not know this disk's storage as a shared one
		return nil
	}
	if d.AIO = c.AIO; c.AIO == "" {
		d.DefaultAIO = aioThreads
	}
	*d = d.withAIO(features, r.Host().IOURing)
	return nil
}

// checkLimits rejects I/O limits that QEMU would reject only after the start.
func checkLimits(c pveconf.Disk) error {
	l := c.Limits
	for _, k := range []struct {
		name             string
		all, read, write pveconf.Limit
	}{{"mbps", l.Bytes, l.ReadBytes, l.WriteBytes}, {"iops", l.IOPS, l.ReadIOPS, l.WriteIOPS}} {
		if (k.all.PerSecond > 0 || k.all.Burst > 0) && (k.read != pveconf.Limit{} || k.write != pveconf.Limit{}) {
			return model.Invalidf(c.Key, "%s limits reads and writes together: remove either it or %s_rd and %s_wr",
				k.name, k.name, k.name)
		}
		for suffix, l := range map[string]pveconf.Limit{"": k.all, "_rd": k.read, "_wr": k.write} {
			if l.Burst > 0 && l.Burst < l.PerSecond || l.Burst > 0 && l.PerSecond == 0 {
				return model.Invalidf(c.Key, "%s%s_max requires %s%s and must be greater than it",
					k.name, suffix, k.name, suffix)
			}
		}
	}
	return nil
}

// lacksTray reports whether path is a block device other than an optical drive.
func lacksTray(path string) bool {
	const opticalMajor = 11 // SCSI_CDROM_MAJOR, which SATA and USB drives have too
	var st unix.Stat_t
	return strings.HasPrefix(path, "/dev/") && unix.Stat(path, &st) == nil &&
		st.Mode&unix.S_IFMT == unix.S_IFBLK && unix.Major(st.Rdev) != opticalMajor
}

func formatByName(path string) storage.Format {
	if strings.HasSuffix(path, ".qcow2") {
		return storage.QCOW2
	}
	return storage.Raw
}

func (s *Spec) addNICs(g *pveconf.Guest, r Resolver) error {
	for _, c := range g.Nets() {
		n, err := NICFromConfig(s.VMID, c, r)
		if err != nil {
			return err
		}
		if c.Queues > 1 && n.Queues == 0 {
			s.addNote("%s: queues has no effect on this NIC model: use virtio", n.ID)
		}
		// a temporary guest that tests whether a backup boots
		n.Isolated = n.Bridge == "" && g.Lock() == pveconf.LockCreate
		s.NICs = append(s.NICs, n)
	}
	return nil
}

// NICFromConfig converts the configuration of a NIC of guest id to a NIC for this node. Errors are as for FromConfig.
func NICFromConfig(id model.VMID, c pveconf.Net, r Resolver) (NIC, error) {
	if c.MAC == "" {
		return NIC{}, model.Invalidf(c.Key, "the NIC has no MAC address: specify one, for example virtio=BC:24:11:…")
	}
	n := NIC{
		ID: c.Key, Device: nicDriver(c.Model), MAC: c.MAC, Bridge: c.Bridge, LinkDown: c.LinkDown,
		Tag: c.Tag, Trunks: c.Trunks, RateBytes: int64(c.Rate * 1e6),
	}
	if c.Bridge == "" {
		if c.Tag > 0 || c.Trunks != nil {
			return NIC{}, model.Invalidf(c.Key,
				"a NIC without a bridge cannot use VLANs: set bridge=vmbr0, or remove tag and trunks")
		}
		return n, nil
	}
	if n.Device == virtioNet {
		n.Queues = c.Queues
	}
	_, index, _ := pveconf.SplitIndex(c.Key)
	n.Tap = TapName(id, index)
	bridgeMTU := r.MTU(c.Bridge)
	if n.MTU = c.MTU; n.MTU <= 1 {
		n.MTU = bridgeMTU
	}
	if bridgeMTU > 0 && n.MTU > bridgeMTU {
		return NIC{}, model.Invalidf(c.Key, "mtu=%d exceeds the MTU %d of bridge %s", n.MTU, bridgeMTU, c.Bridge)
	}
	return n, nil
}

// setBootOrder numbers the devices from 100, as Proxmox VE does. Without an
// order the first disk comes first.
func (s *Spec) setBootOrder(order []string) {
	if order == nil && len(s.Disks) > 0 {
		order = []string{s.Disks[0].ID}
	}
	for i := range s.Disks {
		s.Disks[i].BootIndex = bootIndex(order, s.Disks[i].ID)
	}
	for i := range s.NICs {
		s.NICs[i].BootIndex = bootIndex(order, s.NICs[i].ID)
	}
}

func bootIndex(order []string, id string) int {
	if i := slices.Index(order, id); i >= 0 {
		return 100 + i
	}
	return 0
}

// splitArgs splits the key args as a shell would, without any expansion.
func splitArgs(s string) ([]string, error) {
	var words []string
	var word strings.Builder
	inWord, quote := false, rune(0)
	escaped := false
	for _, c := range s {
		switch {
		case escaped:
			word.WriteRune(c)
			escaped = false
		case c == '\\' && quote != '\'':
			inWord, escaped = true, true
		case quote != 0 && c == quote:
			quote = 0
		case quote != 0:
			word.WriteRune(c)
		case c == '\'' || c == '"':
			inWord, quote = true, c
		case c == ' ' || c == '\t':
			if inWord {
				words = append(words, word.String())
				word.Reset()
			}
			inWord = false
		default:
			inWord = true
			word.WriteRune(c)
		}
	}
	if quote != 0 || escaped {
		return nil, model.Invalidf("args", "unterminated quote or trailing backslash")
	}
	if inWord {
		words = append(words, word.String())
	}
	return words, nil
}
