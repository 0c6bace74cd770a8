package lxc

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// host is what LXC's configuration depends on besides the Spec.
type host struct {
	// cgroup is the guest's, relative to the root of the hierarchy.
	cgroup   string
	appArmor bool
	pids     bool // the controller is available
	// devices has the type and number, such as "c 10:200", by key.
	devices map[string]string
	// lxcfs has the directory of lxcfs if it is running, and is otherwise empty.
	lxcfs string
}

const (
	shareDir = "/usr/share/lxc/config"
	// maxProcesses leaves most of a node's process IDs to others; systemd raises their number to 4194304.
	maxProcesses = 32768
)

// configWriter builds LXC's configuration. A value cannot add a line.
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
func (s Spec) config(h host) (string, error) {
	w := &configWriter{}
	w.set("lxc.include", shareDir+"/common.conf")
	if len(s.IDMap) > 0 {
		w.set("lxc.include", shareDir+"/userns.conf")
	}
	for _, r := range s.IDMap {
		kind := map[bool]string{false: "u", true: "g"}[r.Group]
		w.set("lxc.idmap", fmt.Sprintf("%s %d %d %d", kind, r.Container, r.Host, r.Count))
	}
	const maxHostname = 64 // the kernel's limit
	hostname := s.Hostname
	if len(hostname) > maxHostname {
		hostname, _, _ = strings.Cut(hostname[:maxHostname], ".")
	}
	w.set("lxc.uts.name", hostname)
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
	s.writeDevices(w, h)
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
	return w.text.String(), w.err
}

func (s Spec) writeConfinement(w *configWriter, h host) {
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
	if f.FUSE {
		w.set("lxc.mount.entry", s.path(mountDir, "dev", "fuse")+" dev/fuse none bind,create=file 0 0")
	} else if len(s.IDMap) == 0 {
		w.set("lxc.cgroup2.devices.deny", "c 10:229 rwm")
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
// before it confines the container, so a variable such as PATH or LD_PRELOAD would run the container's code on the node.
func writeLXCFS(w *configWriter, h host) {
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

func (s Spec) writeDevices(w *configWriter, h host) {
	// An unprivileged container cannot create device nodes, so it usually needs no list of allowed devices. A rule that
	// denies writing would not do: LXC lets an open for reading and writing pass it.
	listed := len(s.IDMap) == 0
	if !listed && slices.ContainsFunc(s.Devices, func(d pveconf.Device) bool { return d.ReadOnly }) {
		listed = true
		w.set("lxc.cgroup2.devices.deny", "a")
		// null, zero, full, random, urandom, tty, console, ptmx, fuse and pseudo terminals
		for number := range strings.FieldsSeq("1:3 1:5 1:7 1:8 1:9 5:0 5:1 5:2 10:229 136:*") {
			w.set("lxc.cgroup2.devices.allow", "c "+number+" rwm")
		}
	}
	for _, d := range s.Devices {
		target := strings.NewReplacer(`\`, `\134`, " ", `\040`, "\t", `\011`).Replace(strings.TrimPrefix(d.Path, "/"))
		w.set("lxc.mount.entry", s.path(mountDir, "dev", d.Key)+" "+target+" none bind,create=file 0 0")
		if listed {
			w.set("lxc.cgroup2.devices.allow", h.devices[d.Key]+map[bool]string{false: " rw", true: " r"}[d.ReadOnly])
		}
	}
}

func (s Spec) writeNICs(w *configWriter) {
	if len(s.NICs) == 0 {
		w.set("lxc.net.0.type", "empty")
	}
	family := func(address string) string {
		if strings.Contains(address, ":") {
			return "ipv6"
		}
		return "ipv4"
	}
	for i, n := range s.NICs {
		prefix := fmt.Sprintf("lxc.net.%d.", i)
		w.set(prefix+"type", "phys")
		w.set(prefix+"link", n.Peer)
		w.set(prefix+"name", n.Name)
		w.set(prefix+"flags", "up")
		if n.MAC != "" {
			w.set(prefix+"hwaddr", n.MAC)
		}
		for _, a := range n.Addresses {
			w.set(prefix+family(a)+".address", a)
		}
		for _, g := range n.Gateways {
			w.set(prefix+family(g)+".gateway", g)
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
