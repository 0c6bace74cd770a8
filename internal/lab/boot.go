package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/moby/sys/mountinfo"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab/watchdog"
)

// runInit is pid 1 of a node. It sets the node up, starts the units and writes "ok" to ready. It returns only on a
// fatal error, which stops the node.
func runInit(specFile, ready *os.File) error {
	var spec bootSpec
	if err := json.NewDecoder(specFile).Decode(&spec); err != nil {
		return fmt.Errorf("read boot configuration: %w", err)
	}
	_ = specFile.Close()
	if err := unix.Sethostname([]byte(spec.Node)); err != nil {
		return fmt.Errorf("set hostname: %w", err)
	}
	if err := setUpMounts(spec); err != nil {
		return err
	}
	if err := setUpNetwork(spec); err != nil {
		return err
	}
	if err := setUpCgroups(); err != nil {
		return err
	}
	reaper := sys.NewReaper()
	if err := runNodeBootScript(reaper); err != nil {
		return err
	}
	units, err := startUnits(spec.Units, reaper)
	if err != nil {
		return err
	}
	if _, err := ready.WriteString("ok"); err != nil {
		return err
	}
	_ = ready.Close()
	return units.run(context.Background())
}

// setUpNetwork configures the network as the installer would: eth0 in the bridge vmbr0 with the management address, and
// eth1 with the cluster address.
func setUpNetwork(spec bootSpec) error {
	err := setSysctls([][2]string{
		// Skip duplicate address detection: addresses in the lab are unique.
		{"net/ipv6/conf/all/accept_dad", "0"},
		{"net/ipv6/conf/default/accept_dad", "0"},
		{"net/ipv4/ip_forward", "0"},
		{"net/mptcp/enabled", "1"},
		{"net/bridge/bridge-nf-call-iptables", "0"},
		{"net/bridge/bridge-nf-call-ip6tables", "0"},
		{"net/bridge/bridge-nf-call-arptables", "0"},
	})
	if err != nil {
		return err
	}
	if err := setUpLoopback(); err != nil {
		return err
	}
	if err := addBridge("vmbr0", hardwareAddress(Mgmt, spec.Index)); err != nil {
		return err
	}
	bridge, err := netlink.LinkByName("vmbr0")
	if err != nil {
		return fmt.Errorf("find vmbr0: %w", err)
	}
	for _, nic := range []string{"eth0", "eth1"} {
		link, err := netlink.LinkByName(nic)
		if err == nil && nic == "eth0" {
			err = netlink.LinkSetMaster(link, bridge)
		}
		if err == nil {
			err = netlink.LinkSetUp(link)
		}
		if err != nil {
			return fmt.Errorf("set up %s: %w", nic, err)
		}
	}
	if err := addAddress("vmbr0", MgmtAddress(spec.Index)); err != nil {
		return err
	}
	if err := addAddress("eth1", ClusterAddress(spec.Index)); err != nil {
		return err
	}
	return applyUplink()
}

// setUpCgroups moves init out of the node's root cgroup, so that the root can delegate controllers.
func setUpCgroups() error {
	for _, name := range []string{initScope, systemSlice} {
		if err := os.Mkdir(filepath.Join(cgroupRoot, name), 0o755); err != nil {
			return fmt.Errorf("create cgroup: %w", err)
		}
	}
	if err := sys.JoinCgroup(filepath.Join(cgroupRoot, initScope)); err != nil {
		return fmt.Errorf("enter %s: %w", initScope, err)
	}
	return sys.DelegateControllers(cgroupRoot)
}

// setUpMounts builds the node's file systems in its private run directory and pivots into them.
func setUpMounts(spec bootSpec) error {
	if err := sys.PrivateMounts(); err != nil {
		return err
	}
	run := filepath.Join(runPath(spec.Dir), spec.Node)
	root := filepath.Join(run, "root")
	_, err := os.Stat(layerPath(run, 0, "upper"))
	firstBoot := err != nil
	for i, layer := range spec.Layers {
		for _, d := range []string{"upper", "work"} {
			if err := os.MkdirAll(layerPath(run, i, d), 0o755); err != nil {
				return err
			}
		}
		// An overlay's root has the mode of its upper directory, and /var/tmp must stay writable for everyone.
		if info, err := os.Stat(layer); err == nil && info.Mode()&os.ModeSticky != 0 {
			if err := os.Chmod(layerPath(run, i, "upper"), info.Mode()); err != nil {
				return err
			}
		}
	}
	if err := sys.MountAll(nodeMounts(spec)); err != nil {
		return err
	}
	if err := coverTrigger(run, root); err != nil {
		return err
	}
	if err := makeDevices(filepath.Join(root, "dev")); err != nil {
		return err
	}
	if err := makeDiskNodes(run, filepath.Join(root, "dev"), spec); err != nil {
		return err
	}
	// systemd creates it on a real node, and zfs-fuse exits silently without it.
	if err := os.Mkdir(filepath.Join(root, "run/lock"), 0o755); err != nil {
		return err
	}
	if err := writeNames(root, spec); err != nil {
		return err
	}
	if err := sys.PivotRoot(root); err != nil {
		return err
	}
	if firstBoot { // the host's defaults would redirect or prune the node's backups, and run the host's hook script
		if err := os.Remove("/etc/vzdump.conf"); err != nil && !os.IsNotExist(err) {
			return err
		}
	}
	if err := prepareContainers(); err != nil {
		return err
	}
	return linkPrograms("/usr/local/sbin")
}

// prepareContainers sets up what containers need on a real node.
func prepareContainers() error {
	// A user namespace may mount proc and sysfs only if they are fully visible somewhere. The lab mounts over files in
	// the usual ones, so mount a second, uncovered pair.
	const hidden = "/run/lab-uncovered"
	if err := os.Mkdir(hidden, 0o700); err != nil {
		return err
	}
	for _, kind := range []string{"proc", "sysfs"} {
		m := sys.Mount{
			Source: kind, Target: filepath.Join(hidden, kind), Type: kind,
			Flags: unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC,
		}
		if err := m.Do(); err != nil {
			return err
		}
	}
	for _, file := range []string{"/etc/subuid", "/etc/subgid"} {
		if err := os.WriteFile(file, []byte("root:100000:65536\n"), 0o644); err != nil {
			return err
		}
	}
	// Make the mounts shared, as systemd does, so that the containers' mount namespaces do not keep a storage mounted.
	return unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, "")
}

// CompatiblePrograms returns the Proxmox VE commands that are on the PATH of lab nodes.
func CompatiblePrograms() []string {
	return []string{
		"qm", "pct", "pvesm", "pvecm", "ha-manager", "pvesr", "pveum", "pveceph", "pvesh", "qmrestore", "vzdump",
		"pveversion", "pveam", "pvenode", "pvereport", "pvesubscription", "pve-firewall",
	}
}

// linkPrograms creates the links of `sauh compat install`. They replace what the host has under these names.
func linkPrograms(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for _, name := range CompatiblePrograms() {
		link := filepath.Join(dir, name)
		if err := errors.Join(remove(link), os.Symlink("/usr/local/bin/sauh", link)); err != nil {
			return err
		}
	}
	return nil
}

// coverTrigger mounts the lab's file over /proc/sysrq-trigger, through which a node could otherwise reset the host. Not
// every kernel has that file.
func coverTrigger(run, root string) error {
	target := filepath.Join(root, "proc/sysrq-trigger")
	if !exists(target) {
		return nil
	}
	return sys.Mount{Source: filepath.Join(run, "dev", watchdog.TriggerFile), Target: target, Flags: unix.MS_BIND}.Do()
}

func layerPath(run string, i int, what string) string {
	return filepath.Join(run, "layers", fmt.Sprint(i), what)
}

// nodeMounts returns a node's mounts, in order. The root is an overlay on the host's root whose changes are kept in
// memory. Persistent data (state, logs, configuration) is bind-mounted from the lab's directory.
func nodeMounts(spec bootSpec) []sys.Mount {
	const restricted = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	run := filepath.Join(runPath(spec.Dir), spec.Node)
	state := filepath.Join(nodesPath(spec.Dir), spec.Node)
	in := func(path string) string { return filepath.Join(run, "root", path) }
	bind := func(source, target string) sys.Mount {
		return sys.Mount{Source: source, Target: in(target), Flags: unix.MS_BIND}
	}
	var mounts []sys.Mount
	for i, layer := range spec.Layers {
		mounts = append(mounts, sys.Mount{
			Source: "overlay", Target: in(layer), Type: "overlay",
			Data: fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s,index=off", layer, layerPath(run, i, "upper"),
				layerPath(run, i, "work")),
		})
	}
	mounts = append(mounts,
		sys.Mount{Source: "proc", Target: in("proc"), Type: "proc", Flags: restricted},
		sys.Mount{Source: "sysfs", Target: in("sys"), Type: "sysfs", Flags: restricted},
		sys.Mount{Source: "cgroup2", Target: in(cgroupRoot), Type: "cgroup2", Flags: restricted},
		sys.Mount{Source: "dev", Target: in("dev"), Type: "tmpfs", Flags: unix.MS_NOSUID, Data: "mode=755"},
		sys.Mount{
			Source: "devpts", Target: in("dev/pts"), Type: "devpts", Flags: unix.MS_NOSUID | unix.MS_NOEXEC,
			Data: "newinstance,ptmxmode=0666,mode=0620,gid=5",
		},
		sys.Mount{Source: "shm", Target: in("dev/shm"), Type: "tmpfs", Flags: unix.MS_NOSUID | unix.MS_NODEV},
		sys.Mount{
			Source: "run", Target: in("run"), Type: "tmpfs", Flags: unix.MS_NOSUID | unix.MS_NODEV, Data: "mode=755",
		},
		sys.Mount{
			Source: "tmp", Target: in("tmp"), Type: "tmpfs", Flags: unix.MS_NOSUID | unix.MS_NODEV, Data: "mode=1777",
		},
		bind(filepath.Join(state, "lib"), "var/lib/sauh"),
		bind(filepath.Join(state, "log"), "var/log/sauh"),
		bind(filepath.Join(state, "log", "ceph"), "var/log/ceph"),
		bind(filepath.Join(state, "etc"), "etc/sauh"),
		bind(filepath.Join(state, "ceph"), "var/lib/ceph"),
		bind(localPath(spec.Dir, spec.Node), LocalPath),
		bind(nasPath(spec.Dir), "srv/nas"),
		bind(binaryPath(spec.Dir), "usr/local/bin/sauh"),
		bind(filepath.Join(run, "boot_id"), "proc/sys/kernel/random/boot_id"),
		bind(filepath.Join(run, "dev", watchdog.File), "dev/watchdog"),
		bind(filepath.Join(run, "dev", watchdog.File), "dev/watchdog0"),
	)
	if exists(systemUUID) {
		mounts = append(mounts, bind(filepath.Join(run, "product_uuid"), systemUUID))
	}
	if !isPrivateMount(spec.Dir) {
		// Hide the other nodes' state.
		mounts = append(mounts, sys.Mount{
			Source: "none", Target: in(spec.Dir), Type: "tmpfs", Flags: restricted | unix.MS_RDONLY,
		})
	}
	return mounts
}

// hostLayers returns the host's mount points that are visible in nodes: the root and all other disk or network file
// systems.
func hostLayers(mounts []*mountinfo.Info) []string {
	disks := " ext2 ext3 ext4 xfs btrfs zfs f2fs bcachefs overlay nfs nfs4 virtiofs 9p "
	layers := []string{"/"}
	for _, m := range mounts {
		// These characters would need escaping in the options of an overlay mount.
		if m.Mountpoint == "/" || strings.ContainsAny(m.Mountpoint, " \t\n\\,:") {
			continue
		}
		if strings.Contains(disks, " "+m.FSType+" ") && !isPrivateMount(m.Mountpoint) {
			layers = append(layers, m.Mountpoint)
		}
	}
	slices.Sort(layers) // parents first
	return layers
}

// skipHidden filters out the mounts of single files, and those that another mount covers.
func skipHidden(m *mountinfo.Info) (skip, stop bool) {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, m.Mountpoint, unix.AT_NO_AUTOMOUNT|unix.AT_STATX_DONT_SYNC,
		unix.STATX_TYPE|unix.STATX_MNT_ID, &st)
	return err != nil || st.Mnt_id != uint64(m.ID) || st.Mode&unix.S_IFMT != unix.S_IFDIR, false
}

// isPrivateMount reports whether a node has its own file system at or above path.
func isPrivateMount(path string) bool {
	for _, p := range []string{"/proc", "/sys", "/dev", "/run", "/tmp"} {
		if path == p || strings.HasPrefix(path, p+"/") {
			return true
		}
	}
	return false
}

// makeDevices fills a node's /dev. Of the host's devices it gets those that QEMU, FUSE and containers need.
func makeDevices(dir string) error {
	for _, d := range []struct {
		name         string
		major, minor uint32
	}{{"null", 1, 3}, {"zero", 1, 5}, {"full", 1, 7}, {"random", 1, 8}, {"urandom", 1, 9}, {"tty", 5, 0}} {
		if err := sys.Device(filepath.Join(dir, d.name), d.major, d.minor); err != nil {
			return err
		}
	}
	for _, name := range []string{"kvm", "net/tun", "fuse", "vhost-net", "vhost-vsock", "userfaultfd", "loop-control"} {
		if err := sys.CopyDevice(filepath.Join(dir, name), filepath.Join("/dev", name)); err != nil {
			return err
		}
	}
	for name, to := range map[string]string{
		"ptmx": "pts/ptmx", "fd": "/proc/self/fd",
		"stdin": "/proc/self/fd/0", "stdout": "/proc/self/fd/1", "stderr": "/proc/self/fd/2",
	} {
		if err := os.Symlink(to, filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// writeNames writes the node's /etc/hostname and /etc/hosts.
func writeNames(root string, spec bootSpec) error {
	if err := os.WriteFile(filepath.Join(root, "etc/hostname"), []byte(spec.Node+"\n"), 0o644); err != nil {
		return err
	}
	var b strings.Builder
	b.WriteString("127.0.0.1 localhost\n::1 localhost\n")
	for i := range spec.Nodes {
		fmt.Fprintf(&b, "%s %s\n", MgmtAddress(i+1), NodeName(i+1))
	}
	fmt.Fprintf(&b, "%s room\n", net.ParseIP(SupervisorAddress))
	return os.WriteFile(filepath.Join(root, "etc/hosts"), []byte(b.String()), 0o644)
}
