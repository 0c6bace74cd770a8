package pveconf

import (
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// form is the syntax of a string value that is not an enumeration.
type form struct {
	what   string // noun for error messages, such as "a host name"
	remedy string // remedy for error messages
	ok     func(string) bool
	// split splits a list, each element of which must satisfy ok. It is nil for a single value.
	split func(string) []string
}

// firstInvalid returns the first part of a value that does not satisfy f.ok.
func (f form) firstInvalid(value string) (part string, found bool) {
	parts := []string{value}
	if f.split != nil {
		parts = f.split(value)
	}
	i := slices.IndexFunc(parts, func(p string) bool { return !f.ok(p) })
	if i >= 0 {
		return parts[i], true
	}
	return value, len(parts) == 0
}

// splitAt returns a function that splits a list at sep.
func splitAt(sep string) func(string) []string {
	return func(s string) []string { return strings.Split(s, sep) }
}

var (
	dnsName = regexp.MustCompile(
		`^[a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?(\.[a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?)*$`,
	)
	machine = regexp.MustCompile(`^(pc|pc(-i440fx)?-\d+(\.\d+)+(\+(pve|sauh)\d+)?(\.pxe)?|q35|` +
		`pc-q35-\d+(\.\d+)+(\+(pve|sauh)\d+)?(\.pxe)?|virt(-\d+(\.\d+)+)?(\+pve\d+)?)$`)
	macAddr  = regexp.MustCompile(`^[0-9a-fA-F][02468aceACE](:[0-9a-fA-F]{2}){5}$`)
	uuidText = regexp.MustCompile(`^[a-fA-F0-9]{8}(-[a-fA-F0-9]{4}){3}-[a-fA-F0-9]{12}$`)
	bridge   = regexp.MustCompile(`^[-_.\w]{1,15}$`)
	volid    = regexp.MustCompile(
		`^[a-zA-Z][a-zA-Z0-9\-_.]*[a-zA-Z0-9]:(\S+|(iso|snippets|import)/[^\x00-\x1f]*\S)$`,
	)
	cpuType      = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9\-_.]*$`)
	cpuFlag      = regexp.MustCompile(`^[+-][a-zA-Z0-9\-_.]+$`)
	diskSize     = regexp.MustCompile(`^\d+(\.\d+)?[KMGT]?$`)
	urlEncoded   = regexp.MustCompile(`^([-a-zA-Z0-9_.!~*'()]|%[0-9a-fA-F]{2})*$`)
	wwn          = regexp.MustCompile(`^0x[0-9a-fA-F]{16}$`)
	scsiVendor   = regexp.MustCompile(`^[A-Za-z0-9\-_\s]{0,8}$`)
	scsiProduct  = regexp.MustCompile(`^[A-Za-z0-9\-_\s]{0,16}$`)
	word         = regexp.MustCompile(`^[a-zA-Z0-9-]+$`)
	parallelPort = regexp.MustCompile(`^(/dev/parport\d+|/dev/usb/lp\d+)$`)
	serialPort   = regexp.MustCompile(`^(/dev/[^,]+|socket)$`)
	startDate    = regexp.MustCompile(`^(now|\d{4}-\d{1,2}-\d{1,2}(T\d{1,2}:\d{1,2}:\d{1,2})?)$`)
	usbHost      = regexp.MustCompile(
		`^((0x)?[0-9A-Fa-f]{4}:(0x)?[0-9A-Fa-f]{4}|\d+-\d+(\.\d+)*|[Ss][Pp][Ii][Cc][Ee])$`,
	)
	pciAddress  = regexp.MustCompile(`^([0-9a-fA-F]{4,}:)?[0-9a-fA-F]{2}:[0-9a-fA-F]{2}(\.[0-9a-fA-F])?$`)
	pciID       = regexp.MustCompile(`^0x[0-9a-fA-F]{4}$`)
	mdevType    = regexp.MustCompile(`^[^/.:;,]+$`)
	fileName    = regexp.MustCompile(`^[^,;]+$`)
	hvVendor    = regexp.MustCompile(`^[a-zA-Z0-9]{1,12}$`)
	guestTag    = regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9_.+-]*$`)
	bootDisk    = regexp.MustCompile(`^(ide|sata|scsi|virtio)\d+$`)
	bootLegacy  = regexp.MustCompile(`^[acdn]{1,4}$`)
	qemuVersion = regexp.MustCompile(`^\d+(\.\d+)+$`)
	runningCPU  = regexp.MustCompile(`^[+\w\-.=,]+$`)
	runningMTU  = regexp.MustCompile(`^net\d+=\d+(,net\d+=\d+)*$`)
)

// formOf returns a form by its name in the tables, which is the schema's format name, or Sauh's own name for a pattern.
func formOf(name string) (form, bool) {
	for _, forms := range []func(string) form{deviceForm, systemForm, networkForm, textForm, containerForm} {
		if f := forms(name); f.ok != nil {
			return f, true
		}
	}
	return form{}, false
}

// deviceForm has the forms for volumes and devices.
func deviceForm(name string) form {
	switch name {
	case "pve-volume-id-or-qm-path":
		return form{
			what:   "a volume",
			remedy: "use storage:name (such as nas:100/vm-100-disk-0.qcow2), an absolute path or none",
			ok: func(s string) bool {
				return volid.MatchString(s) || isPath(s) || s == "none" || s == "cdrom"
			},
		}
	case "pve-volume-id-or-absolute-path":
		return form{
			what: "a volume or a file", remedy: "use storage:name or an absolute path", ok: func(s string) bool {
				return volid.MatchString(s) || isPath(s)
			},
		}
	case "pve-volume-id":
		return form{
			what: "a volume", remedy: "use storage:name, such as nas:snippets/guest.yaml", ok: volid.MatchString,
		}
	case "disk-size":
		return form{what: "a size", remedy: "use a number followed by K, M, G or T, such as 4G", ok: isSize}
	case "wwn":
		return form{what: "a World Wide Name", remedy: "use 0x followed by 16 hexadecimal digits", ok: wwn.MatchString}
	case "scsi-vendor":
		return form{
			what: "a vendor", remedy: "use at most 8 letters, digits, '-', '_' and spaces", ok: scsiVendor.MatchString,
		}
	case "scsi-product":
		return form{
			what: "a product", remedy: "use at most 16 letters, digits, '-', '_' and spaces",
			ok: scsiProduct.MatchString,
		}
	case "serial-port":
		return form{
			what: "a serial port", remedy: "use socket or a device such as /dev/ttyS0", ok: serialPort.MatchString,
		}
	case "parallel-port":
		return form{
			what: "a parallel port", remedy: "use a device such as /dev/parport0 or /dev/usb/lp0",
			ok: parallelPort.MatchString,
		}
	case "usb-host":
		return form{
			what: "a USB device", remedy: "use vendor:product (such as 046d:c52b), a port (such as 1-1.4) or spice",
			ok: usbHost.MatchString,
		}
	case "pci-addresses":
		return form{
			what:   "a PCI address",
			remedy: "use an address such as 0000:01:00.0, and separate multiple addresses with ';'",
			ok:     pciAddress.MatchString, split: splitAt(";"),
		}
	case "pci-id":
		return form{what: "a PCI ID", remedy: "use 0x followed by four hexadecimal digits", ok: pciID.MatchString}
	case "mdev":
		return form{
			what: "a mediated device", remedy: "use a device type such as i915-GVTg_V5_4", ok: mdevType.MatchString,
		}
	case "file-name":
		return form{what: "a file name", remedy: "use a name without ',' or ';'", ok: fileName.MatchString}
	case "boot-legacy":
		return form{what: "a boot order", remedy: "use a form such as order=virtio0;net0", ok: bootLegacy.MatchString}
	case "pve-qm-bootdisk":
		return form{what: "a disk", remedy: "use a device such as virtio0", ok: bootDisk.MatchString}
	}
	return form{}
}

// systemForm has the forms for machine and CPU options.
func systemForm(name string) form {
	switch name {
	case "machine-type":
		return form{
			what: "a machine type", remedy: "use pc, q35 or a versioned type such as pc-i440fx-10.0",
			ok: machine.MatchString,
		}
	case "cpu-model":
		return form{
			what: "a CPU model", remedy: "use letters, digits, '-', '_' and '.', such as x86-64-v2-AES",
			ok: cpuType.MatchString,
		}
	case "cpu-flags":
		return form{
			what: "a CPU flag", remedy: "use +flag or -flag, separated by ';'", ok: cpuFlag.MatchString,
			split: splitAt(";"),
		}
	case "phys-bits":
		return form{what: "a number of address bits", remedy: "use an integer from 8 to 64, or host", ok: isPhysBits}
	case "hv-vendor-id":
		return form{what: "a vendor ID", remedy: "use at most 12 letters and digits", ok: hvVendor.MatchString}
	case "uuid":
		return form{
			what: "a UUID", remedy: "use a form such as 6e2c5f0a-3f0e-4a57-9c0d-1d2b8a5f7c11", ok: uuidText.MatchString,
		}
	case "generation-id":
		return form{
			what: "a generation ID", remedy: "use a UUID, 1 to generate one, or 0 to disable it",
			ok: func(s string) bool {
				return s == "0" || s == "1" || uuidText.MatchString(s)
			},
		}
	case "pve-cpuset":
		return form{
			what: "a CPU number or range", remedy: "use numbers and ranges such as 0,4-7", ok: isRange,
			split: splitAt(","),
		}
	case "ranges":
		return form{
			what: "a number or range", remedy: "use numbers and ranges such as 0-3;8", ok: isRange, split: splitAt(";"),
		}
	case "pve-hotplug-features":
		return form{
			what:   "a hotplug feature",
			remedy: "use a comma-separated list of network, disk, cpu, memory, usb and cloudinit, or just 1 or 0",
			ok: func(s string) bool {
				return inList("network disk cpu memory usb cloudinit", s)
			}, split: splitHotplug,
		}
	case "start-date":
		return form{what: "a date", remedy: "use now, 2006-06-17 or 2006-06-17T16:01:21", ok: startDate.MatchString}
	case "qemu-version":
		return form{what: "a QEMU version", remedy: "use a version such as 10.0.2", ok: qemuVersion.MatchString}
	case "running-cpu":
		return form{
			what: "a QEMU CPU specification", remedy: "use letters, digits and '+', '-', '_', '.', '=', ','",
			ok: runningCPU.MatchString,
		}
	}
	return form{}
}

// networkForm has the forms for host names and addresses.
func networkForm(name string) form {
	switch name {
	case "dns-name":
		return form{what: "a host name", remedy: "use letters, digits, '-' and '.'", ok: dnsName.MatchString}
	case "mac-addr":
		return form{
			what:   "a unicast MAC address",
			remedy: "use six hexadecimal bytes with an even first byte, such as BC:24:11:00:00:01",
			ok:     macAddr.MatchString,
		}
	case "pve-bridge-id":
		return form{
			what: "a bridge name", remedy: "use at most 15 letters, digits, '-', '_' and '.'", ok: bridge.MatchString,
		}
	case "running-mtu":
		return form{
			what: "a list of MTUs", remedy: "use a form such as net0=1500,net1=9000", ok: runningMTU.MatchString,
		}
	case "ipv4":
		return form{what: "an IPv4 address", remedy: "use an address such as 192.0.2.1", ok: func(s string) bool {
			a, ok := ipAddr(s)
			return ok && a.Is4()
		}}
	case "ipv6":
		return form{what: "an IPv6 address", remedy: "use an address such as 2001:db8::1", ok: func(s string) bool {
			a, ok := ipAddr(s)
			return ok && a.Is6()
		}}
	case "ipv4-config":
		return form{
			what: "an IPv4 address in CIDR notation", remedy: "use an address such as 192.0.2.10/24, dhcp or manual",
			ok: func(s string) bool {
				p, ok := ipPrefix(s)
				return s == "dhcp" || s == "manual" || ok && p.Addr().Is4()
			},
		}
	case "ipv6-config":
		return form{
			what:   "an IPv6 address in CIDR notation",
			remedy: "use an address such as 2001:db8::10/64, dhcp, auto or manual", ok: func(s string) bool {
				p, ok := ipPrefix(s)
				return s == "dhcp" || s == "auto" || s == "manual" || ok && p.Addr().Is6()
			},
		}
	case "address-list":
		return form{
			what: "an address", remedy: "use IP addresses or host names, separated by spaces or ','",
			ok: func(s string) bool {
				_, ok := ipAddr(s)
				return ok || dnsName.MatchString(s)
			}, split: SplitList,
		}
	}
	return form{}
}

// textForm has the forms for identifiers and encoded text.
func textForm(name string) form {
	switch name {
	case "pve-configid":
		return form{
			what: "a name", remedy: "start with a letter, followed by one or more letters, digits, '-' or '_'",
			ok: configID.MatchString,
		}
	case "pve-storage-id":
		return form{
			what: "a storage name", remedy: "start with a letter, followed by letters, digits, '-', '_' or '.'",
			ok: storageID.MatchString,
		}
	case "word":
		return form{what: "a word", remedy: "use letters, digits and '-'", ok: word.MatchString}
	case "urlencoded":
		return form{
			what: "URL-encoded", remedy: "percent-encode all characters except letters, digits and -_.!~*'()",
			ok: urlEncoded.MatchString,
		}
	case "pve-tag-list":
		return form{
			what: "a tag", remedy: "use letters, digits, '_', '-', '+' and '.', and separate multiple tags with ';'",
			ok: guestTag.MatchString, split: SplitList,
		}
	}
	return form{}
}

func isPath(s string) bool {
	return strings.HasPrefix(s, "/") && !strings.Contains(s, "\t") && !strings.HasSuffix(s, " ") && s != "/"
}

func isSize(s string) bool {
	_, err := parseSize("", s)
	return err == nil
}

// SplitList splits where Proxmox VE splits its lists: at commas, semicolons and blanks.
func SplitList(s string) []string {
	return strings.FieldsFunc(s, func(r rune) bool { return strings.ContainsRune(",; \t\r\n\x00", r) })
}

// Range is First to Last, both included.
type Range struct{ First, Last int }

func isRange(s string) bool {
	_, ok := parseRange(s)
	return ok
}

// parseRange reads "4" or "4-7".
func parseRange(s string) (Range, bool) {
	first, last, both := strings.Cut(s, "-")
	if !both {
		last = first
	}
	a, err1 := strconv.ParseUint(first, 10, 16)
	b, err2 := strconv.ParseUint(last, 10, 16)
	return Range{int(a), int(b)}, err1 == nil && err2 == nil && a <= b
}

// parseRanges parses ranges that isRange has validated.
func parseRanges(parts []string) []Range {
	var out []Range
	for _, p := range parts {
		if r, ok := parseRange(p); ok {
			out = append(out, r)
		}
	}
	return out
}

// merged sorts ranges and joins those that overlap or touch, which bounds their number regardless of the input's
// length.
func merged(in []Range) []Range {
	slices.SortFunc(in, func(a, b Range) int { return a.First - b.First })
	var out []Range
	for _, r := range in {
		if n := len(out) - 1; n >= 0 && r.First <= out[n].Last+1 {
			out[n].Last = max(out[n].Last, r.Last)
			continue
		}
		out = append(out, r)
	}
	return out
}

func isPhysBits(s string) bool {
	n, err := strconv.ParseUint(s, 10, 8)
	return s == "host" || err == nil && n >= 8 && n <= 64
}

// splitHotplug lists the features; "1" stands for the default, "0" for none.
func splitHotplug(s string) []string {
	if s == "0" || s == "1" {
		return []string{"network", "disk", "usb"}
	}
	return SplitList(s)
}

func ipAddr(s string) (netip.Addr, bool) {
	a, err := netip.ParseAddr(s)
	return a, err == nil && a.Zone() == ""
}

func ipPrefix(s string) (netip.Prefix, bool) {
	p, err := netip.ParsePrefix(s)
	return p, err == nil
}
