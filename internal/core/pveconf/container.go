package pveconf

import (
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Container holds the settings that only containers have. Those that VMs have too are methods of [Guest].
type Container struct {
	Hostname string // "" if it is not set
	Arch     string
	OSType   string // "" if it is not set
	// Unprivileged is false without the key, as in Proxmox VE. A new container always gets the key.
	Unprivileged bool
	Cores        int // 0 is all of the node's
	SwapMiB      int64
	TTYs         int
	Console      bool
	ConsoleMode  string // "tty", "console" or "shell"
	Debug        bool
	Entrypoint   string // a command line; "" is /sbin/init
	Env          []string
	Timezone     string // "host", a name, or "" to leave the container's alone
	// Nameservers and SearchDomains are the node's if both are empty.
	Nameservers, SearchDomains []string
	Features                   Features
	// Mounts are rootfs and then mp[n] by number.
	Mounts  []Mount
	NICs    []ContainerNIC
	Devices []Device
	// Raw are the lxc.* lines in the order of the file. A key may repeat.
	Raw []Prop
}

// Features are the container's exceptions from its confinement.
type Features struct {
	Nesting, Keyctl, FUSE, Mknod, WritableSys bool
	// Mount lists the file system types that it may mount.
	Mount []string
}

// Mount is rootfs or mp[n].
type Mount struct {
	Disk
	// Path is where the container sees it: absolute and clean, "/" for rootfs.
	Path    string
	Options []string // such as "noatime"
	IDs     MountIDs
	// KeepAttrs gives it the owner and the mode of the directory that it covers.
	KeepAttrs, Quota bool
}

// Bind reports whether the mount is a path of the node instead of a volume.
func (m Mount) Bind() bool { return strings.HasPrefix(m.Volume, "/") }

// ContainerNIC is net[n] of a container.
type ContainerNIC struct {
	Net
	Name string // inside the container
	// IP and IP6 are an address in CIDR notation, "dhcp", "manual", "auto" (IP6 only), or "".
	IP, IP6, Gateway, Gateway6 string
	// HostManaged makes the node configure the addresses, for a container without an init system.
	HostManaged bool
}

// Device is dev[n], a device of the node.
type Device struct {
	Key, Path string
	Mode      uint32
	UID, GID  int
	ReadOnly  bool
}

// Container returns the container's settings, with Proxmox VE's defaults.
func (g *Guest) Container() Container {
	c := Container{
		Hostname: g.value("hostname", ""), Arch: g.value("arch", "amd64"), OSType: g.value("ostype", ""),
		Unprivileged: g.flag("unprivileged", false), Cores: int(g.number("cores", 0)), SwapMiB: g.number("swap", 512),
		TTYs: int(g.number("tty", 2)), Console: g.flag("console", true), ConsoleMode: g.value("cmode", "tty"),
		Debug: g.flag("debug", false), Entrypoint: g.value("entrypoint", ""), Timezone: g.value("timezone", ""),
		Nameservers: SplitList(g.value("nameserver", "")), SearchDomains: SplitList(g.value("searchdomain", "")),
		Env:    strings.FieldsFunc(g.value("env", ""), func(r rune) bool { return r == 0 }),
		Mounts: g.mounts(), NICs: g.each(ParseContainerNIC, "net"), Devices: g.each(parseDevice, "dev"),
	}
	c.Features, _ = g.one("features", ParseFeatures)
	for _, l := range g.lines {
		if isRawKey(l.key) {
			c.Raw = append(c.Raw, Prop{l.key, l.value})
		}
	}
	return c
}

func (g *Guest) mounts() []Mount { return slices.Clone(g.parsedMounts.get(g.lines, g.parseMounts)) }

func (g *Guest) parseMounts() []Mount {
	all := g.each(ParseMount, "mp")
	if root, ok := g.one("rootfs", func(value string) (Mount, error) { return ParseMount("rootfs", value) }); ok {
		all = slices.Insert(all, 0, root)
	}
	return all
}

// IsMountKey reports whether key is rootfs or mp[n].
func IsMountKey(key string) bool { return key == "rootfs" || containerFamily(key) == "mp[n]" }

// ParseMount reads the value of rootfs or mp[n].
func ParseMount(key, value string) (Mount, error) {
	os, err := readContainerOptions(key, value)
	if err != nil {
		return Mount{}, err
	}
	ids, _ := parseMountIDs(os.text("idmap")) // its form has been checked
	return Mount{
		Key: key, Volume: os.text("volume"), Size: os.size(), ReadOnly: os.flag("ro"), Shared: os.flag("shared"),
		NoBackup: os.off("backup"), NoReplicate: os.off("replicate"),
		Discard: slices.Contains(os.list("mountoptions"), "discard"), Props: os.Props,
		Path: path.Clean("/" + os.text("mp")), Options: os.list("mountoptions"), IDs: ids,
		KeepAttrs: os.flag("keepattrs"), Quota: os.flag("quota"),
	}, nil
}

// ParseContainerNIC reads the value of a container's net[n].
func ParseContainerNIC(key, value string) (ContainerNIC, error) {
	os, err := readContainerOptions(key, value)
	if err != nil {
		return ContainerNIC{}, err
	}
	gateway := func(name, address string) string { // a gateway without an address is ignored; see Unmet
		if os.text(address) == "" {
			return ""
		}
		return os.text(name)
	}
	return ContainerNIC{
		Key: key, Model: "veth", MAC: strings.ToUpper(os.text("hwaddr")), Bridge: os.text("bridge"),
		Firewall: os.flag("firewall"), LinkDown: os.flag("link_down"), MTU: int(os.integer("mtu")),
		Tag: int(os.integer("tag")), Trunks: merged(parseRanges(os.list("trunks"))), Rate: os.number("rate"),
		Props: os.Props,
		Name:  os.text("name"), IP: os.text("ip"), IP6: os.text("ip6"), Gateway: gateway("gw", "ip"),
		Gateway6: gateway("gw6", "ip6"), HostManaged: os.flag("host-managed"),
	}, nil
}

// ParseFeatures reads the value of features.
func ParseFeatures(value string) (Features, error) {
	os, err := readContainerOptions("features", value)
	return Features{
		Nesting: os.flag("nesting"), Keyctl: os.flag("keyctl"), FUSE: os.flag("fuse"), Mknod: os.flag("mknod"),
		WritableSys: os.flag("force_rw_sys"), Mount: SplitList(os.text("mount")),
	}, err
}

func parseDevice(key, value string) (Device, error) {
	os, err := readContainerOptions(key, value)
	mode, bad := strconv.ParseUint(os.text("mode"), 8, 32)
	if bad != nil {
		mode = 0o660
	}
	return Device{
		Key: key, Path: os.text("path"), Mode: uint32(mode), UID: int(os.integer("uid")), GID: int(os.integer("gid")),
		ReadOnly: os.flag("deny-write"),
	}, err
}

// rawLine is a line that goes into LXC's own configuration. Its value may be empty, which resets a list.
var rawLine = regexp.MustCompile(`^(lxc\.[a-zA-Z0-9_.-]+)\s*[:=]\s*(.*?)\s*$`)

func isRawKey(key string) bool { return strings.HasPrefix(key, "lxc.") }

// envKey is how Proxmox VE stores env: one line for each variable.
const envKey = "lxc.environment.runtime"

// foldEnv reads a line of env or of envKey into the one entry env, and reports whether it did.
func (g *Guest) foldEnv(l line) bool {
	i := g.find("env")
	switch {
	case l.key == envKey && envEntry.MatchString(l.value):
	case l.key == "env" && i >= 0 && strings.HasPrefix(g.lines[i].raw, envKey):
	default:
		return false
	}
	if l.key = "env"; i < 0 {
		g.lines = append(g.lines, l)
	} else {
		g.lines[i].value += "\x00" + l.value
		g.lines[i].raw += l.raw
	}
	return true
}

// AddRaw appends an lxc.* line.
func (g *Guest) AddRaw(key, value string) error {
	if m := rawLine.FindStringSubmatch(key + ":"); !g.container || m == nil || m[1] != key || !isPrintable(value) {
		return model.Invalidf(key, "%s is not a valid value of a raw LXC key", quote(value))
	}
	g.insert(g.end(), line{key: key, value: strings.TrimSpace(value)})
	return nil
}

// unsupportedByContainers lists the keys that containers do not have.
func unsupportedByContainers(g *Guest) []string {
	var out []string
	for _, key := range g.Keys() {
		if !KeysOf(model.CT).Known(key) {
			out = append(out, key)
		}
	}
	slices.Sort(out)
	return out
}
