package installer

import (
	"cmp"
	"crypto/rand"
	_ "embed" // for the first boot's script
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
)

//go:embed first-boot.sh
var firstBootScript string

// firstBootDir holds the script of the first boot and its input, until the script deletes them.
const firstBootDir = "/var/lib/sauh-first-boot"

const firstBootUnit = `[Unit]
Description=Set up this machine as a Sauh node
ConditionPathExists=` + firstBootDir + `/settings
Wants=network-online.target
After=network-online.target

[Service]
Type=exec
ExecStart=/bin/sh ` + firstBootDir + `/run
`

// writeFiles writes the configuration of the new system.
func (i *installation) writeFiles() error {
	machineID := make([]byte, 16)
	_, _ = rand.Read(machineID) // never fails
	public := map[string]string{
		"/etc/machine-id":                             fmt.Sprintf("%x\n", machineID),
		"/etc/hostname":                               i.Node + "\n",
		"/etc/hosts":                                  i.hosts(),
		"/etc/fstab":                                  i.fstab(),
		"/etc/network/interfaces":                     i.interfaces(),
		"/etc/resolv.conf":                            i.resolvConf(),
		"/etc/default/grub.d/sauh.cfg":                i.grubSettings(),
		"/etc/issue.d/sauh-setup.issue":               "Sauh is setting up this node. This takes a minute or two.\n\n",
		"/etc/systemd/system/sauh-first-boot.service": firstBootUnit,
		// Clear the console first, or a new certificate fingerprint would appear below the old one.
		"/etc/issue.d/00-clear.issue": "\x1b[H\x1b[J",
	}
	private := map[string]string{
		firstBootDir + "/run": firstBootScript, firstBootDir + "/settings": i.firstBootSettings(),
	}
	if i.Keyboard != "" {
		layout, variant, _ := strings.Cut(i.Keyboard, ":")
		public["/etc/default/keyboard"] = fmt.Sprintf("XKBMODEL=pc105\nXKBLAYOUT=%q\nXKBVARIANT=%q\n", layout, variant)
	}
	if i.SSHKeys != "" {
		private["/root/.ssh/authorized_keys"] = i.SSHKeys
	} else { // root is the only user
		public["/etc/ssh/sshd_config.d/sauh-iso.conf"] = "PermitRootLogin yes\n"
	}
	for mode, files := range map[fs.FileMode]map[string]string{0o755: public, 0o700: private} {
		for name, text := range files {
			if err := writeFile(i.path(target+name), text, mode); err != nil {
				return err
			}
		}
	}
	for name, to := range map[string]string{
		"/etc/localtime": "/usr/share/zoneinfo/" + i.TimeZone,
		"/etc/systemd/system/multi-user.target.wants/sauh-first-boot.service": "../sauh-first-boot.service",
	} {
		path := i.path(target + name)
		if err := cmp.Or(os.MkdirAll(filepath.Dir(path), 0o755), os.RemoveAll(path), os.Symlink(to, path)); err != nil {
			return err
		}
	}
	return i.writeHook()
}

// writeFile creates missing directories with dirMode. The file is world-readable if dirMode is, and private otherwise.
func writeFile(path, text string, dirMode fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), dirMode); err != nil {
		return err
	}
	if dirMode&0o004 == 0 {
		return sys.WriteFile(path, []byte(text))
	}
	return sys.WritePublicFile(path, []byte(text))
}

func (i *installation) fstab() string {
	root := "xfs defaults 0 0"
	if i.Ext4 {
		root = "ext4 errors=remount-ro 0 1"
	}
	return fmt.Sprintf("UUID=%s / %s\nUUID=%s /boot ext4 %[5]s 0 2\nUUID=%[4]s /boot/efi vfat umask=0077,%[5]s 0 2\n",
		i.rootUUID, root, i.bootUUID, i.espUUID, "nofail,x-systemd.device-timeout=10min")
}

func (p *Plan) hosts() string {
	names := p.Node
	if p.Domain != "" {
		names = p.Node + "." + p.Domain + " " + p.Node
	}
	return fmt.Sprintf("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n%s\t%s\n",
		p.Mgmt.Address.Addr(), names)
}

// interfaces returns /etc/network/interfaces with only the management address. `sauh init` adds the bridge and the
// cluster network.
func (p *Plan) interfaces() string {
	family := "inet"
	if p.Mgmt.Address.Addr().Is6() {
		family = "inet6"
	}
	text := fmt.Sprintf("source /etc/network/interfaces.d/*\n\nauto lo\niface lo inet loopback\n\n"+
		"auto %[1]s\niface %[1]s %s static\n\taddress %s\n", p.Mgmt.NIC, family, p.Mgmt.Address)
	if p.Gateway.IsValid() {
		text += fmt.Sprintf("\tgateway %s\n", p.Gateway)
	}
	return text
}

func (p *Plan) resolvConf() (text string) {
	if p.Domain != "" {
		text = "search " + p.Domain + "\n"
	}
	if p.DNS.IsValid() {
		text += fmt.Sprintf("nameserver %s\n", p.DNS)
	}
	return text
}

// grubSettings returns the GRUB configuration. The menu timeout is short because, after a reset, the cluster is waiting
// for this node.
func (i *installation) grubSettings() string {
	// In a VM, the kernel's test of the timer can panic if the host is busy, and systemd's SSH over VSOCK prints
	// errors.
	text := "GRUB_TIMEOUT=2\nGRUB_TERMINAL=console\nGRUB_CMDLINE_LINUX_DEFAULT=\"quiet no_timer_check " +
		"systemd.ssh_auto=0\"\n"
	if i.Serial == "" {
		return text
	}
	text += fmt.Sprintf("GRUB_CMDLINE_LINUX=\"console=tty0 console=%s,115200\"\n", i.Serial)
	if !i.uefi { // UEFI's console includes the serial port
		text += fmt.Sprintf("GRUB_TERMINAL=\"console serial\"\nGRUB_SERIAL_COMMAND=\"serial --unit=%s "+
			"--speed=115200\"\n",
			strings.TrimPrefix(i.Serial, "ttyS"))
	}
	return text
}

// firstBootSettings are the variables of first-boot.sh.
func (p *Plan) firstBootSettings() string {
	cluster := "none"
	if p.Cluster.NIC != "" {
		cluster = p.Cluster.Address.String()
	}
	var text strings.Builder
	for _, v := range [][2]string{
		{"NODE", p.Node},
		{"MGMT", p.Mgmt.Address.Addr().String()},
		{"CLUSTER", cluster},
		{"CLUSTER_NIC", p.Cluster.NIC},
		{"CLUSTER_NAME", p.ClusterName},
		{"HA_PROFILE", p.HAProfile},
		{"JOIN_KEY", p.JoinKey},
	} {
		fmt.Fprintf(&text, "%s='%s'\n", v[0], strings.ReplaceAll(v[1], "'", `'\''`))
	}
	return text.String()
}
