package pveconf

import (
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// containerFamily turns "mp12" into "mp[n]" if the number is in range, and leaves other keys alone.
func containerFamily(key string) string {
	family, n, ok := SplitIndex(key)
	if limit, numbered := containerIndexLimit(family); ok && numbered && n <= limit {
		return family + "[n]"
	}
	return key
}

func containerIndexLimit(family string) (int, bool) {
	switch family {
	case "net":
		return 31, true
	case "mp", "dev", "unused":
		return 255, true
	}
	return 0, false
}

// containerKey describes a key of a container's configuration.
func containerKey(key string) (option, bool) {
	o := option{name: containerFamily(key)}
	if strings.HasSuffix(key, "[n]") {
		return o, false
	}
	switch o.name {
	case "description", "digest", "hookscript", "onboot", "parent", "protection", "snapstate", "snaptime", "startup",
		"tags", "template":
		return keyOption(key)
	case "rootfs", "mp[n]", "net[n]", "dev[n]", "unused[n]", "features":
		o.kind = kindStructured
	case "console", "debug", "unprivileged":
		o.kind = kindBoolean
	case "arch":
		o.enum = "amd64 i386 arm64 armhf riscv32 riscv64"
	case "cmode":
		o.enum = "shell console tty"
	case "lock":
		// Proxmox VE has no lock "clone" for containers. Sauh needs it to undo an interrupted clone.
		o.enum = "backup clone create destroyed disk fstrim migrate mounted rollback snapshot snapshot-delete"
	case "ostype":
		o.enum = "debian devuan ubuntu centos fedora opensuse archlinux alpine gentoo nixos unmanaged"
	case "cores":
		o.kind, o.low, o.high = kindInteger, "1", "8192"
	case "cpulimit":
		o.kind, o.low, o.high = kindNumber, "0", "8192"
	case "cpuunits":
		o.kind, o.low, o.high = kindInteger, "0", "500000"
	case "memory":
		o.kind, o.low, o.high, o.unit = kindInteger, "16", "16777216", "MiB"
	case "swap":
		o.kind, o.low, o.high, o.unit = kindInteger, "0", "16777216", "MiB"
	case "tty":
		o.kind, o.low, o.high = kindInteger, "0", "6"
	case "hostname":
		o.form, o.maxLen = "dns-name", 255
	case "entrypoint", "env", "nameserver", "searchdomain", "timezone":
		o.form = "ct-" + key
	default:
		return o, false
	}
	return o, true
}

// containerOptions returns the options of a structured key, and the one that a value without a name belongs to.
func containerOptions(key string) (all []option, unnamed string) {
	flag := func(name string) option { return option{name: name, kind: kindBoolean} }
	volume := []option{
		{name: "volume", form: "ct-volume", required: true},
		{name: "idmap", form: "ct-idmap"},
		{name: "mountoptions", form: "ct-mountoptions"},
		{name: "size", form: "disk-size"},
		flag("acl"), flag("quota"), flag("replicate"), flag("ro"), flag("shared"),
	}
	switch containerFamily(key) {
	case "rootfs":
		return volume, "volume"
	case "mp[n]":
		return append(volume, option{name: "mp", form: "ct-path", required: true}, flag("backup"),
			flag("keepattrs")), "volume"
	case "unused[n]":
		return []option{{name: "volume", form: "pve-volume-id", required: true}}, "volume"
	case "dev[n]":
		return []option{
			{name: "path", form: "ct-device", required: true},
			{name: "mode", form: "ct-mode"},
			{name: "uid", kind: kindInteger, low: "0", high: "4294967294"},
			{name: "gid", kind: kindInteger, low: "0", high: "4294967294"},
			flag("deny-write"),
		}, "path"
	case "features":
		return []option{
			{name: "mount", form: "ct-filesystems"},
			flag("force_rw_sys"), flag("fuse"), flag("keyctl"), flag("mknod"), flag("nesting"),
		}, ""
	case "net[n]":
		return []option{
			{name: "name", form: "ct-interface", required: true},
			{name: "bridge", form: "pve-bridge-id"},
			{name: "hwaddr", form: "mac-addr"},
			{name: "ip", form: "ipv4-config"},
			{name: "ip6", form: "ipv6-config"},
			{name: "gw", form: "ipv4"},
			{name: "gw6", form: "ipv6"},
			{name: "mtu", kind: kindInteger, low: "64", high: "65535"},
			{name: "rate", kind: kindNumber, low: "0"},
			{name: "tag", kind: kindInteger, low: "1", high: "4094"},
			{name: "trunks", form: "ct-trunks"},
			{name: "type", enum: "veth"},
			flag("firewall"), flag("host-managed"), flag("link_down"),
		}, ""
	}
	return optionsOf(key), defaultOption(key)
}

func containerFormat(key string) Format {
	all, unnamed := containerOptions(key)
	f := formatWith(key, all)
	f.Default = unnamed
	return f
}

// readContainerOptions splits and checks the value of a structured key.
func readContainerOptions(key, value string) (options, error) {
	all, _ := containerOptions(key)
	return readOptionsWith(key, value, all, containerFormat(key))
}

var (
	envEntry      = regexp.MustCompile(`^[^=\x00-\x20\x7f]+=[^\x00-\x08\x0a-\x1f\x7f]*$`)
	timezoneName  = regexp.MustCompile(`^[A-Za-z][\w+-]*(/[\w+-]+){0,2}$`)
	interfaceName = regexp.MustCompile(`^\w[-_.\w]{0,14}$`)
	fileMode      = regexp.MustCompile(`^0[0-7]{3}$`)
	filesystem    = regexp.MustCompile(`^\w+$`)
)

// containerForm has the forms that only containers use.
func containerForm(name string) form {
	switch name {
	case "ct-volume":
		return form{
			what:   "a volume",
			remedy: "use STORAGE:SIZE_IN_GIB for a new volume, STORAGE:NAME, or a directory of the node",
			ok:     func(s string) bool { return volid.MatchString(s) || isCleanPath(s) },
		}
	case "ct-path":
		return form{
			what: "a mount path", remedy: `use mp=PATH with a path such as /srv/data, without "." and ".."`,
			ok: func(s string) bool { return isCleanPath("/" + strings.TrimPrefix(s, "/")) },
		}
	case "ct-device":
		return form{what: "a device", remedy: "use a path such as /dev/net/tun", ok: func(s string) bool {
			return isCleanPath(s) && strings.HasPrefix(s, "/dev/")
		}}
	case "ct-idmap":
		return form{
			what: "an ID map", ok: func(s string) bool { _, ok := parseMountIDs(s); return ok },
			remedy: "use passthrough, or ranges TYPE:CONTAINER:DISK:COUNT that do not overlap, " +
				"such as u:1000:1005:1;g:50:100:1",
		}
	case "ct-mode":
		return form{what: "a file mode", remedy: "use four octal digits, such as 0660", ok: fileMode.MatchString}
	case "ct-mountoptions":
		const known = "discard lazytime noatime nodev noexec nosuid"
		return form{
			what: "a mount option", remedy: "separate any of " + strings.ReplaceAll(known, " ", ", ") + " with ';'",
			ok: func(s string) bool { return inList(known, s) }, split: splitAt(";"),
		}
	case "ct-filesystems":
		return form{
			what: "a file system type", remedy: "use a list such as nfs;cifs", ok: filesystem.MatchString,
			split: SplitList,
		}
	case "ct-interface":
		return form{
			what: "an interface name", remedy: "use name=eth0, or another name of at most 15 characters",
			ok: func(s string) bool {
				return interfaceName.MatchString(s) && s != "lo"
			},
		}
	case "ct-trunks":
		return form{
			what: "a VLAN ID", remedy: "use a list such as 10;20", split: splitAt(";"), ok: func(s string) bool {
				r, ok := parseRange(s)
				return ok && r.First >= 1 && r.Last <= 4094
			},
		}
	case "ct-entrypoint":
		return form{
			what: "a command", remedy: "use a program and its arguments, without control characters", ok: isPrintable,
		}
	case "ct-env":
		return form{
			what: "a variable", remedy: "use NAME=VALUE, and separate several with NUL", ok: envEntry.MatchString,
			split: splitAt("\x00"),
		}
	case "ct-nameserver":
		return form{
			what: "an IP address", remedy: "use addresses separated by spaces", split: SplitList,
			ok: func(s string) bool {
				a, err := netip.ParseAddr(s)
				return err == nil && (a.Zone() == "" || interfaceName.MatchString(a.Zone()))
			},
		}
	case "ct-searchdomain":
		return form{
			what: "a domain", remedy: "use domain names separated by spaces", ok: dnsName.MatchString, split: SplitList,
		}
	case "ct-timezone":
		return form{
			what: "a time zone", remedy: "use host, or a name such as Asia/Jakarta", ok: timezoneName.MatchString,
		}
	}
	return form{}
}

func isPrintable(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(r rune) bool { return unicode.IsControl(r) && r != '\t' })
}

// isCleanPath accepts an absolute path below the root that has no "." or ".." in it.
func isCleanPath(s string) bool {
	dots := slices.ContainsFunc(strings.Split(s, "/"), func(part string) bool { return part == "." || part == ".." })
	return isPath(s) && isPrintable(s) && !dots && path.Clean(s) != "/"
}
