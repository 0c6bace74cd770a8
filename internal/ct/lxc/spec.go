package lxc

import (
	"cmp"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// Spec is everything that a container starts with, resolved for this node. It is stored as JSON, so that a restarted
// agent (Sauh's per-node service) can adopt the container.
type Spec struct {
	VMID model.VMID `json:"vmid"`
	// RunDir holds one directory per container. All users must be able to traverse it and its parents.
	RunDir   string `json:"run_dir"`
	Hostname string `json:"hostname"`
	Arch     string `json:"arch,omitempty"`
	// IDMap is empty for a privileged container.
	IDMap    IDMap            `json:"idmap,omitempty"`
	Limits   Limits           `json:"limits"`
	Features pveconf.Features `json:"features"`
	// Mounts start with the root file system.
	Mounts  []Mount          `json:"mounts"`
	NICs    []NIC            `json:"nics,omitempty"`
	Devices []pveconf.Device `json:"devices,omitempty"`
	TTYs    int              `json:"ttys"`
	Console bool             `json:"console"`
	// Entrypoint replaces /sbin/init.
	Entrypoint []string `json:"entrypoint,omitempty"`
	Env        []string `json:"env,omitempty"`
	// HaltSignal asks init to shut down, in LXC's spelling. The raw key lxc.signal.halt overrides it; "" is SIGPWR.
	HaltSignal string `json:"halt_signal,omitempty"`
	// Debug makes LXC log every step.
	Debug bool `json:"debug,omitempty"`
	// Raw are the user's own lxc.* lines. They come last in LXC's configuration.
	Raw []pveconf.Prop `json:"raw,omitempty"`

	// [Start] sets the remaining fields.

	// BootNICs are the NICs in LXC's configuration.
	BootNICs []NIC `json:"boot_nics,omitempty"`
	// LXCPath is the path under which LXC knows the container; "" is RunDir.
	LXCPath string `json:"lxc_path,omitempty"`
}

// Mount is a volume, or a directory or block device of the node.
type Mount struct {
	Key string `json:"key"` // "rootfs", "mp0"
	// Volume is the volume's ID, or the directory's path.
	Volume string `json:"volume"`
	// Image is zero for a directory.
	Image Image `json:"image,omitzero"`
	// Path is where the container sees it: absolute and clean.
	Path     string `json:"path"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// Options are any of discard, lazytime, noatime, nodev, noexec and nosuid.
	Options []string `json:"options,omitempty"`
	// IDs overrides the ID map of an unprivileged container.
	IDs pveconf.MountIDs `json:"ids,omitzero"`
	// KeepAttrs gives it the owner and the mode of the directory that it covers.
	KeepAttrs bool `json:"keep_attrs,omitempty"`
	// Quota prepares a writable volume of a privileged container for user and group quotas.
	Quota bool `json:"quota,omitempty"`
	// Direct asks for the kernel to access the image itself, which is only safe if no other node can write to it. In
	// [Process.Spec], it is set only for the volumes that qualified.
	Direct bool `json:"direct,omitempty"`
	// Gauge is set if the volume's driver is a storage.Viewer. Without it, only a file on XFS can be direct.
	Gauge *storage.Gauge `json:"gauge,omitempty"`
}

// Bind reports whether the mount is a directory or a block device of the node.
func (m Mount) Bind() bool { return m.Image == Image{} }

// mount returns the zero value if there is none with that key.
func (s Spec) mount(key string) Mount {
	if i := slices.IndexFunc(s.Mounts, func(m Mount) bool { return m.Key == key }); i >= 0 {
		return s.Mounts[i]
	}
	return Mount{}
}

// Node is the name of the volume's top block node in the storage daemon: "drive-rootfs", "drive-mp0".
func (m Mount) Node() string { return nodeName(m.Key) }

// NIC is a veth pair that exists before the start. LXC moves one end into the container, and back when it stops, so
// the node's end keeps its bridge, VLAN and filters when the container reboots.
type NIC struct {
	Key string `json:"key"` // "net0"
	// Host is the node's end. Peer is the other one, which is called Name in the container.
	Host string `json:"host"`
	Peer string `json:"peer"`
	Name string `json:"name"`
	MAC  string `json:"mac,omitempty"`
	// Setup is an opaque description of the NIC's other settings, which is stored for the caller.
	Setup string `json:"setup,omitempty"`
	// Static is applied at each boot if HostManaged is set. Otherwise the container configures its addresses itself.
	Static      Addressing `json:"static,omitzero"`
	HostManaged bool       `json:"host_managed,omitempty"`
}

// IDRange maps Count user or group IDs of a container to the node's.
type IDRange struct {
	Group     bool `json:"group,omitempty"`
	Container int  `json:"container"`
	Host      int  `json:"host"`
	Count     int  `json:"count"`
}

// IDMap is the ID mapping of an unprivileged container. The empty map is the identity.
type IDMap []IDRange

// DefaultIDMap is Proxmox VE's mapping, so that bind mounts keep their owners after an import.
func DefaultIDMap() IDMap {
	const first, count = 100000, 65536
	return IDMap{{false, 0, first, count}, {true, 0, first, count}}
}

// ParseIDRange reads the value of lxc.idmap.
func ParseIDRange(value string) (IDRange, error) {
	bad := model.Invalidf("lxc.idmap", "%q is not an ID range; use one such as `u 0 100000 65536`", value)
	fields := strings.Fields(value)
	if len(fields) != 4 || fields[0] != "u" && fields[0] != "g" {
		return IDRange{}, bad
	}
	r := IDRange{Group: fields[0] == "g"}
	for i, to := range []*int{&r.Container, &r.Host, &r.Count} {
		n, err := strconv.ParseUint(fields[i+1], 10, 32)
		if err != nil {
			return IDRange{}, bad
		}
		*to = int(n)
	}
	return r, nil
}

// toHost maps an ID of the container to the node's ID.
func (m IDMap) toHost(group bool, id int) (host int, ok bool) {
	for _, r := range m {
		if r.Group == group && id >= r.Container && id < r.Container+r.Count {
			return r.Host + id - r.Container, true
		}
	}
	return id, len(m) == 0
}

// covers reports whether an ID of the node belongs to the container.
func (m IDMap) covers(group bool, host int) bool {
	return len(m) == 0 || slices.ContainsFunc(m, func(r IDRange) bool {
		return r.Group == group && host >= r.Host && host < r.Host+r.Count
	})
}

// root returns the node's IDs of the container's root user.
func (m IDMap) root() (uid, gid int) {
	uid, _ = m.toHost(false, 0)
	gid, _ = m.toHost(true, 0)
	return uid, gid
}

// Validate rejects what no node could start.
func (s Spec) Validate() error {
	if len(s.Mounts) == 0 || s.Mounts[0].Path != "/" {
		return model.Invalidf("rootfs", "container %s has no root file system", s.VMID)
	}
	for i, m := range s.Mounts {
		if err := m.validate(s.Mounts[:i]); err != nil {
			return err
		}
	}
	for _, group := range []bool{false, true} {
		if host, ok := s.IDMap.toHost(group, 0); len(s.IDMap) > 0 && (!ok || host == 0) {
			return model.Invalidf("lxc.idmap", "user 0 and group 0 must be mapped, and not to the node's root")
		}
	}
	for i, n := range s.NICs {
		if slices.ContainsFunc(s.NICs[:i], func(o NIC) bool { return o.Name == n.Name }) {
			return model.Invalidf(n.Key, "another NIC is also called %s; choose another name", n.Name)
		}
	}
	for _, p := range s.Raw {
		for _, prefix := range []string{
			"lxc.cgroup.dir", "lxc.cgroup.relative", "lxc.rootfs", "lxc.ephemeral", "lxc.monitor",
		} {
			if strings.HasPrefix(p.Key, prefix) && p.Key != "lxc.rootfs.mount" {
				return model.Invalidf(p.Key,
					"Sauh manages the container's cgroups and root file system; remove this key")
			}
		}
		if p.Value = unquote(p.Value); p.Value != "" && deviceKey.MatchString(p.Key) {
			if _, _, err := parseDeviceRule(p); err != nil {
				return err
			}
		}
	}
	if _, err := s.haltSignal(); err != nil {
		return err
	}
	_, err := s.config(hostInfo{})
	return err
}

func (m Mount) validate(earlier []Mount) error {
	if !filepath.IsAbs(m.Path) || filepath.Clean(m.Path) != m.Path {
		return model.Invalidf(m.Key, "%q is not an absolute, clean path", m.Path)
	}
	for _, special := range []string{"/dev", "/proc", "/sys"} {
		if isBelow(m.Path, special) {
			return model.Invalidf(m.Key, "cannot mount on %s, because LXC manages %s; choose another path",
				m.Path, special)
		}
	}
	if i := slices.IndexFunc(earlier, func(o Mount) bool { return o.Path == m.Path }); i >= 0 {
		return model.Invalidf(m.Key, "%s is already the path of %s; choose another one", m.Path, earlier[i].Key)
	}
	if m.Bind() && m.Path == "/" {
		return model.Invalidf(m.Key, "the root file system must be a volume on a storage")
	}
	return nil
}

// allDevices are the devices that the container gets from the node.
func (s Spec) allDevices() []pveconf.Device {
	if !s.Features.FUSE {
		return s.Devices
	}
	return append(slices.Clone(s.Devices), pveconf.Device{Key: "fuse", Path: "/dev/fuse", Mode: 0o666})
}

// isBelow reports whether path is dir or lies in it.
func isBelow(path, dir string) bool {
	return path == dir || strings.HasPrefix(path, strings.TrimSuffix(dir, "/")+"/")
}

// haltSignal returns the signal that asks init to shut down.
func (s Spec) haltSignal() (syscall.Signal, error) {
	name := cmp.Or(s.HaltSignal, "SIGPWR")
	for _, p := range s.Raw {
		if p.Key == "lxc.signal.halt" {
			name = cmp.Or(p.Value, name)
		}
	}
	const rtMin, rtMax = 34, 64 // glibc's
	upper := strings.ToUpper(name)
	n := int(unix.SignalNum(upper))
	for prefix, base := range map[string]int{"": 0, "SIGRTMIN": rtMin, "SIGRTMAX": rtMax} {
		rest, ok := strings.CutPrefix(upper, prefix)
		if offset, err := strconv.Atoi(cmp.Or(rest, "0")); ok && err == nil {
			n = base + offset
		}
	}
	if n <= 0 || n > rtMax {
		return 0, model.Invalidf("lxc.signal.halt", "%q is not a signal; use a name such as SIGTERM", name)
	}
	return syscall.Signal(n), nil
}

// The files of a container, below its directory.
const (
	configFile  = "config"
	seccompFile = "seccomp"
	fstabFile   = "fstab"
	hookFile    = "hook"
	stateFile   = "state.json"
	logFile     = "lxc.log"
	pidFile     = "monitor.pid"
	socketDir   = "disk"    // accessible only to root
	exportDir   = "exports" // a tmpfs in the storage daemon's mount namespace
	mountDir    = "mnt"     // a tmpfs in the monitor's mount namespace
)

func (s Spec) path(names ...string) string {
	return filepath.Join(append([]string{s.RunDir, s.VMID.String()}, names...)...)
}

func (s Spec) qmpSocket() string { return s.path(socketDir, "qmp") }
