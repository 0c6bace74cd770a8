package lxc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/host/sys"
)

const (
	// helperArgument makes the program run [runHelper] instead of its main function.
	helperArgument = "container-helper"
	hookJob        = "hook"
	mknodJob       = "mknod"
)

// The helper starts before the rest of the program is initialized, which saves time and memory.
func init() { //nolint:gochecknoinits // see above
	if len(os.Args) >= 4 && os.Args[1] == helperArgument {
		if err := runHelper(os.Args[2], os.Args[3], os.Args[4:]); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
}

// runHelper runs the reboot hook or the mknod server for the container whose runtime directory is dir. It does not
// depend on the agent (Sauh's per-node service).
func runHelper(job, dir string, args []string) error {
	var st state
	text, err := os.ReadFile(filepath.Join(dir, stateFile))
	if err == nil {
		err = json.Unmarshal(text, &st)
	}
	switch {
	case err != nil:
		return fmt.Errorf("read the container's state: %w", err)
	case job == mknodJob:
		return serveMknod(st.Spec.IDMap, os.NewFile(3, "socket"))
	case job == hookJob && len(args) > 0 && args[0] == "stop":
		return st.Spec.beforeReboot(args[1:])
	case job == hookJob && len(args) > 0 && args[0] == "start":
		return st.Spec.afterReboot(os.Getenv("LXC_PID"))
	}
	return fmt.Errorf("unknown job %q", job)
}

func (s Spec) helperCommand(job string) ([]string, error) {
	program, err := os.Executable()
	return []string{program, helperArgument, job, s.path()}, err
}

// prepareRuntime sets up what LXC's configuration refers to, and completes the Spec.
func (l *launch) prepareRuntime(ctx context.Context) error {
	s := &l.Spec
	s.BootNICs, s.LXCPath = s.NICs, publicPath(ctx, *s)
	if err := errors.Join(os.WriteFile(s.path(hookFile), nil, 0o600), s.createFstab()); err != nil {
		return err
	}
	for _, e := range l.Exports {
		if slices.ContainsFunc(s.Mounts, func(m Mount) bool { return m.Key == e.Key && m.Quota }) {
			if err := s.appendToFstab(s.deviceEntry(e.Key, e.Loop)); err != nil {
				return err
			}
		}
	}
	if err := filterDevices(*s, l.Cgroup); err != nil || !s.createsDevices() {
		return err
	}
	if !HasAppArmor() {
		l.Logf("NOTE: this node has no AppArmor, so the feature mknod does not apply to `sauh ct exec` and `enter`")
	}
	return errors.Join(s.writeMknodFilter(HasAppArmor()), s.startMknod(l.Cgroup.Child(startCgroup)))
}

// publicPath returns LXC's default path, under which its tools find a running container by name. Sauh stores nothing
// there. It is "" if that directory is missing, or if one of the user's own containers has that name.
func publicPath(ctx context.Context, s Spec) string {
	out, err := exec.CommandContext(ctx, "lxc-config", "lxc.lxcpath").Output()
	path := strings.TrimSpace(string(out))
	if _, missing := os.Stat(path); err != nil || missing != nil || !filepath.IsAbs(path) {
		return ""
	}
	dir := filepath.Join(path, s.VMID.String())
	if _, err := os.Lstat(filepath.Join(dir, configFile)); err == nil {
		return ""
	}
	if conn, err := new(net.Dialer).DialContext(ctx, "unix", "@"+dir+"/command"); err == nil {
		conn.Close()
		return ""
	}
	return path
}

// toolArgs are the arguments with which LXC's programs find the container.
func (s Spec) toolArgs() []string {
	if s.LXCPath == "" {
		return []string{"-P", s.RunDir, "-n", s.VMID.String()}
	}
	return []string{"-P", s.LXCPath, "-n", s.VMID.String(), "--rcfile", s.path(configFile)}
}

// createFstab creates the file of mounts that LXC reads at each boot, as the container's root. LXC takes only one
// such file, so it starts with the content of the user's.
func (s Spec) createFstab() (err error) {
	var text []byte
	if own := s.rawValue("lxc.mount.fstab"); own != "" {
		if text, err = os.ReadFile(own); err != nil {
			return fmt.Errorf("lxc.mount.fstab: %w", err)
		}
	}
	_, gid := s.IDMap.root()
	file := s.path(fstabFile)
	return errors.Join(os.WriteFile(file, append(text, '\n'), 0o600), os.Chown(file, 0, gid), os.Chmod(file, 0o640))
}

func (s Spec) appendToFstab(entry string) error {
	f, err := os.OpenFile(s.path(fstabFile), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(entry + "\n")
	return errors.Join(err, f.Close())
}

// enableHook makes LXC run [runHelper] around a reboot. Until then, the script is empty.
func (s Spec) enableHook() error {
	argv, err := s.helperCommand(hookJob)
	if err != nil {
		return err
	}
	var script strings.Builder
	script.WriteString(`test "$1" = start -o "$LXC_TARGET" = reboot || exit 0` + "\nexec")
	for _, arg := range argv {
		script.WriteString(" " + shellQuote(arg))
	}
	return sys.WriteFile(s.path(hookFile), []byte(script.String()+` "$@"`+"\n"))
}

func shellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// beforeReboot moves the container's NICs back to the node, so that those added since the start survive the destruction
// of its network namespace. It also creates placeholders for removed NICs that LXC still expects. The namespace is
// named in args or in the environment.
func (s Spec) beforeReboot(args []string) error {
	path := os.Getenv("LXC_NET_NS")
	for _, arg := range args {
		if rest, ok := strings.CutPrefix(arg, "net:"); ok {
			path = rest
		}
	}
	err := withNetworkAt(path, func(c containerNetwork) (err error) {
		for _, n := range s.NICs {
			err = errors.Join(err, c.unplug(n))
		}
		return err
	})
	for _, n := range s.BootNICs {
		if _, missing := netlink.LinkByName(n.Host); missing != nil {
			pair := netlink.NewVeth(netlink.NewLinkAttrs())
			pair.Name, pair.PeerName = n.Host, n.Peer
			err = errors.Join(err, netlink.LinkAdd(pair))
		}
	}
	return err
}

// afterReboot reapplies the hostname and NIC changes made since the start. LXC has set the container up, and init does
// not run yet.
func (s Spec) afterReboot(pid string) error {
	uts, err := os.Open("/proc/" + pid + "/ns/uts")
	if err != nil {
		return err
	}
	defer uts.Close()
	changed := slices.DeleteFunc(slices.Clone(s.NICs), func(n NIC) bool {
		was, ok := findNIC(s.BootNICs, n.Key)
		return ok && was.Name == n.Name && was.MAC == n.MAC && was.atBoot().Equal(n.atBoot())
	})
	return errors.Join(s.setHostname(uts), withNetworkAt("/proc/"+pid+"/ns/net", func(c containerNetwork) (err error) {
		for _, n := range s.BootNICs {
			if _, has := findNIC(s.NICs, n.Key); !has {
				err = errors.Join(err, deleteLink(n.Host))
			}
		}
		for _, n := range changed { // all of them first, because they may have exchanged their names
			err = errors.Join(err, c.unplug(n))
		}
		for _, n := range changed {
			err = errors.Join(err, c.plug(n, n.atBoot()))
		}
		return err
	}))
}

func withNetworkAt(path string, f func(containerNetwork) error) error {
	ns, err := os.Open(path)
	if err != nil {
		return err
	}
	defer ns.Close()
	return withNetwork(ns, f)
}
