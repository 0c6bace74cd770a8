package lxc

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// hostInfo is what LXC's configuration depends on besides the Spec.
type hostInfo struct {
	// cgroup is the guest's cgroup, relative to the root of the hierarchy.
	cgroup   string
	appArmor bool
	pids     bool // the controller is available
	// lxcfs has the directory of lxcfs if it is running, and is otherwise empty.
	lxcfs string
}

const (
	shareDir = "/usr/share/lxc/config"
	// maxProcesses leaves most of a node's process IDs to others; systemd raises their number to 4194304.
	maxProcesses = 32768
)

// configWriter builds LXC's configuration. It rejects control characters, so that a value cannot inject a line.
type configWriter struct {
	text strings.Builder
	err  error
}

func (w *configWriter) set(key, value string) {
	if strings.ContainsFunc(key+value, func(r rune) bool { return unicode.IsControl(r) && r != '\t' }) {
		w.err = model.Invalidf(key, "%q contains a control character", value)
	}
	w.text.WriteString(strings.TrimSpace(key+" = "+value) + "\n")
}

// config returns LXC's configuration file.
func (s Spec) config(h hostInfo) (string, error) {
	w := &configWriter{}
	for _, p := range s.includes() {
		w.set(p.Key, p.Value)
	}
	for _, r := range s.IDMap {
		kind := map[bool]string{false: "u", true: "g"}[r.Group]
		w.set("lxc.idmap", fmt.Sprintf("%s %d %d %d", kind, r.Container, r.Host, r.Count))
	}
	w.set("lxc.uts.name", s.utsName())
	if s.Arch != "" {
		w.set("lxc.arch", s.Arch)
	}
	w.set("lxc.rootfs.path", "dir:"+s.path(mountDir, "root"))
	w.set("lxc.cgroup.dir.monitor", filepath.Join(h.cgroup, monitorCgroup))
	// Without it, the monitor leaves the guest's cgroup when the container stops or reboots.
	w.set("lxc.cgroup.dir.monitor.pivot", filepath.Join(h.cgroup, startCgroup))
	w.set("lxc.cgroup.dir.container", filepath.Join(h.cgroup, payloadCgroup, "lxc"))
	w.set("lxc.cgroup.dir.container.inner", "ns")
	if h.pids {
		w.set("lxc.cgroup2.pids.max", strconv.Itoa(maxProcesses))
	}
	w.set("lxc.tty.max", strconv.Itoa(s.TTYs))
	if !s.Console {
		w.set("lxc.console.path", "none")
	}
	s.writeOutputConfig(w)
	s.writeConfinement(w, h)
	writeLXCFS(w, h)
	for _, d := range s.allDevices() {
		w.set("lxc.mount.entry", s.deviceEntry(d.Key, d.Path))
	}
	if len(s.Entrypoint) > 0 || !slices.Contains([]string{"", "/sbin/init"}, s.rawValue("lxc.init.cmd")) {
		w.set("lxc.mount.entry", "shm dev/shm tmpfs nosuid,nodev,create=dir 0 0") // otherwise init mounts it
	}
	s.writeNICs(w)
	w.set("lxc.environment", "TERM=linux")
	for _, e := range s.Env {
		if name, _, ok := strings.Cut(e, "="); !ok || name == "" { // LXC would pass on the node's variable
			return "", model.Invalidf("env", "%q is not of the form NAME=VALUE", e)
		}
		w.set("lxc.environment", `"`+e+`"`) // LXC removes the quotes, and keeps trailing spaces
	}
	for _, p := range s.Raw {
		w.set(p.Key, p.Value)
	}
	w.set("lxc.cgroup2.devices.allow", "a") // it empties LXC's list; see deviceRule
	w.set("lxc.mount.fstab", s.path(fstabFile))
	w.set("lxc.hook.start-host", "/bin/sh "+shellQuote(s.path(hookFile))+" start")
	w.set("lxc.hook.stop", "/bin/sh "+shellQuote(s.path(hookFile))+" stop")
	return w.text.String(), w.err
}

// includes are the distribution's defaults.
func (s Spec) includes() []pveconf.Prop {
	lines := []pveconf.Prop{{Key: "lxc.include", Value: shareDir + "/common.conf"}}
	if len(s.IDMap) > 0 {
		lines = append(lines, pveconf.Prop{Key: "lxc.include", Value: shareDir + "/userns.conf"})
	}
	return lines
}

// rawValue returns the last value of a key in Spec.Raw, the user's own lxc.* lines, or "".
func (s Spec) rawValue(key string) (value string) {
	for _, p := range s.Raw {
		if p.Key == key {
			value = unquote(p.Value)
		}
	}
	return value
}

// utsName is the hostname that the kernel gets.
func (s Spec) utsName() string {
	const maxHostname = 64 // the kernel's limit
	name := cmp.Or(s.rawValue("lxc.uts.name"), s.Hostname)
	if len(name) > maxHostname {
		name, _, _ = strings.Cut(name[:maxHostname], ".")
	}
	return name
}

func (s Spec) writeConfinement(w *configWriter, h hostInfo) {
	f := s.Features
	w.set("lxc.seccomp.profile", s.path(seccompFile))
	// common.conf would show the node's FUSE connections, through which a privileged container could abort them.
	w.set("lxc.mount.entry", "")
	w.set("lxc.mount.auto", "")
	sys := "sys:mixed"
	if f.WritableSys {
		sys = "sys:rw"
	}
	w.set("lxc.mount.auto", "proc:mixed "+sys+" cgroup:rw:force")
	if f.Nesting { // the kernel lets a user namespace mount them only if they are fully visible somewhere
		w.set("lxc.mount.entry", "proc dev/.lxc/proc proc create=dir,optional 0 0")
		w.set("lxc.mount.entry", "sys dev/.lxc/sys sysfs create=dir,optional 0 0")
	}
	if s.createsDevices() {
		w.set("lxc.seccomp.notify.proxy", "unix:"+s.mknodSocket())
		w.set("lxc.seccomp.profile", s.path(mountDir, seccompFile)) // see writeMknodFilter
	}
	if !h.appArmor {
		w.set("lxc.apparmor.profile", "unconfined")
		return
	}
	w.set("lxc.apparmor.profile", "generated")
	if f.Nesting {
		w.set("lxc.apparmor.allow_nesting", "1")
	}
	if f.FUSE {
		w.set("lxc.apparmor.raw", "mount fstype=fuse,")
		w.set("lxc.apparmor.raw", "mount fstype=fuse.*,")
	}
	for _, kind := range f.Mount {
		w.set("lxc.apparmor.raw", "mount fstype="+kind+",")
	}
}

// writeLXCFS mounts the files of lxcfs without its hook. LXC runs these hooks with the container's environment and
// before it confines the container, so a variable such as PATH or LD_PRELOAD would run the container's code on the
// node.
func writeLXCFS(w *configWriter, h hostInfo) {
	for _, hook := range []string{"pre-mount", "mount", "autodev"} {
		w.set("lxc.hook."+hook, "")
	}
	if h.lxcfs == "" {
		return
	}
	const files = "proc/cpuinfo proc/diskstats proc/loadavg proc/meminfo proc/stat proc/swaps proc/uptime " +
		"sys/devices/system/cpu/online"
	for name := range strings.FieldsSeq(files) {
		w.set("lxc.mount.entry", filepath.Join(h.lxcfs, name)+" "+name+" none bind,optional 0 0")
	}
}

// deviceEntry returns the fstab line that bind-mounts the device node mnt/dev/KEY in the container.
func (s Spec) deviceEntry(key, path string) string {
	target := strings.NewReplacer(`\`, `\134`, " ", `\040`, "\t", `\011`).Replace(strings.TrimPrefix(path, "/"))
	return s.path(mountDir, "dev", key) + " " + target + " none bind,create=file 0 0"
}

// numbersNICsByPosition reports whether LXC's index of a NIC is its position, as in earlier releases, instead of the
// number in its key, as in Proxmox VE. It is true if the newer numbering could change the meaning of a line in
// Spec.Raw: one that refers to a NIC by a position that differs from its number, or that defines an additional NIC with
// that number.
func (s Spec) numbersNICsByPosition() bool {
	for i, n := range s.NICs {
		number := strings.TrimPrefix(n.Key, "net")
		if number != strconv.Itoa(i) && slices.ContainsFunc(s.Raw, func(p pveconf.Prop) bool {
			return strings.HasPrefix(p.Key, fmt.Sprintf("lxc.net.%d.", i)) || p.Key == "lxc.net."+number+".type" ||
				p.Key == "lxc.include"
		}) {
			return true
		}
	}
	return false
}

func (s Spec) writeNICs(w *configWriter) {
	if len(s.NICs) == 0 {
		w.set("lxc.net.0.type", "empty")
	}
	family := map[bool]string{true: "ipv4", false: "ipv6"}
	byPosition := s.numbersNICsByPosition()
	for i, n := range s.NICs {
		prefix := "lxc.net." + strings.TrimPrefix(n.Key, "net") + "."
		if byPosition {
			prefix = fmt.Sprintf("lxc.net.%d.", i)
		}
		w.set(prefix+"type", "phys")
		w.set(prefix+"link", n.Peer)
		w.set(prefix+"name", n.Name)
		w.set(prefix+"flags", "up")
		if n.MAC != "" {
			w.set(prefix+"hwaddr", n.MAC)
		}
		for _, a := range n.atBoot().Addresses {
			w.set(prefix+family[a.Addr().Is4()]+".address", a.String())
		}
		for _, g := range n.atBoot().Gateways {
			w.set(prefix+family[g.Is4()]+".gateway", g.String())
		}
	}
}

// seccomp returns the container's system call filter, which extends the distribution's.
func (s Spec) seccomp(common string) string {
	text := strings.TrimRight(common, "\n") + "\n[all]\n"
	if len(s.IDMap) > 0 && !s.Features.Keyctl {
		// ENOSYS, which systemd tolerates. Containers with the same ID map would share their users' keyrings.
		text += "keyctl errno 38\nadd_key errno 38\nrequest_key errno 38\n"
	}
	return text
}
