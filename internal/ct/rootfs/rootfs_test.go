package rootfs

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/crypt"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/inroot"
	"sauh.dev/sauh/internal/testutil"
)

// files maps paths to contents. "-> TARGET" is a symbolic link.
type files map[string]string

func (f files) with(more files) files {
	f = maps.Clone(f)
	maps.Copy(f, more)
	return f
}

func program(machine byte) string {
	return "\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00" + string([]byte{machine, 0})
}

var (
	systemdFiles = files{
		"usr/lib/systemd/systemd": "", "sbin/init": "-> /usr/lib/systemd/systemd",
		"usr/lib/systemd/system/systemd-networkd.service": "", "usr/lib/systemd/system/container-getty@.service": "",
	}
	debian = systemdFiles.with(files{
		"etc/os-release": "-> ../usr/lib/os-release", "usr/lib/os-release": "ID=debian\n", "sbin/ifup": "",
	})
	ubuntu = systemdFiles.with(files{"etc/os-release": "ID=ubuntu\nID_LIKE=debian\n", "etc/netplan/10-lxc.yaml": ""})
	alpine = files{"etc/os-release": `ID="alpine"`, "bin/busybox": "", "sbin/init": "-> /bin/busybox", "sbin/ifup": ""}

	node = fstest.MapFS{
		"etc/resolv.conf":                 {Data: []byte("nameserver 127.0.0.53\nsearch node.test\n")},
		"run/systemd/resolve/resolv.conf": {Data: []byte("nameserver 192.0.2.53\n")},
		"usr/share/zoneinfo/Asia/Tokyo":   {Data: []byte("TZif Tokyo")},
		"etc/localtime":                   {Data: []byte("../usr/share/zoneinfo/Asia/Tokyo"), Mode: fs.ModeSymlink},
	}
	eth0 = NIC{Name: "eth0", IP: "192.0.2.10/24", Gateway: "192.0.2.1"}
)

type container struct {
	t    *testing.T
	root *os.File
}

func newContainer(t *testing.T, content files) container {
	if !testutil.Privileged() {
		t.Skip("setting owners requires root")
	}
	dir := t.TempDir()
	for name, text := range content {
		name = filepath.Join(dir, name)
		testutil.Must(t, os.MkdirAll(filepath.Dir(name), 0o755))
		if target, isLink := strings.CutPrefix(text, "-> "); isLink {
			testutil.Must(t, os.Symlink(target, name))
		} else {
			testutil.Must(t, os.WriteFile(name, []byte(text), 0o640))
		}
	}
	root := testutil.Value(os.OpenFile(dir, unix.O_PATH, 0))(t)
	t.Cleanup(func() { root.Close() })
	return container{t, root}
}

func (c container) path(name string) string { return filepath.Join(c.root.Name(), name) }

func (c container) files() files {
	all := files{}
	dir := os.DirFS(c.root.Name())
	testutil.Must(c.t, fs.WalkDir(dir, ".", func(name string, e fs.DirEntry, err error) error {
		if target, notLink := fs.ReadLink(dir, name); notLink == nil {
			all[name] = "-> " + target
		} else if err == nil && e.Type().IsRegular() {
			all[name] = string(testutil.Value(fs.ReadFile(dir, name))(c.t))
		}
		return err
	}))
	return all
}

func (c container) try(s Settings) error { return tree{inroot.New(c.root)}.configure(s, node) }

// configure also checks that a second run changes nothing.
func (c container) configure(s Settings) {
	c.t.Helper()
	testutil.Must(c.t, c.try(s))
	first := c.files()
	testutil.Must(c.t, c.try(s))
	if diff := cmp.Diff(first, c.files()); diff != "" {
		c.t.Errorf("the second run changed files:\n%s", diff)
	}
}

// want compares some files, with "<" and ">" for the markers. "" is a missing file.
func (c container) want(want files) {
	c.t.Helper()
	got, short := c.files(), strings.NewReplacer(beginMarker, "<", endMarker, ">")
	for name, text := range want {
		if diff := cmp.Diff(text, short.Replace(got[name])); diff != "" {
			c.t.Errorf("%s:\n%s", name, diff)
		}
	}
}

func TestDetectIdentifiesDistributionInitAndNetwork(t *testing.T) {
	for want, content := range map[string]files{
		"debian systemd SIGRTMIN+3 ifupdown": debian,
		"debian systemd SIGRTMIN+3 networkd": debian.with(files{wantedUnits + networkdUnit: "-> /x"}),
		"ubuntu systemd SIGRTMIN+3 networkd": ubuntu,
		"alpine busybox SIGUSR2 ifupdown":    alpine,
		"unmanaged sysvinit SIGPWR ":         {"etc/os-release": "ID=void", "sbin/init": ""},
		"unmanaged   ":                       {"app": ""},
	} {
		s := testutil.Value(Detect(newContainer(t, content).root))(t)
		if got := strings.Join([]string{s.OSType, s.Init, s.HaltSignal, s.Network}, " "); got != want ||
			s.Arch != runtime.GOARCH {
			t.Errorf("got %+v, want %q", s, want)
		}
	}
	_, err := Detect(newContainer(t, alpine.with(files{"bin/busybox": program(243)})).root)
	if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), "architecture riscv") {
		t.Errorf("a foreign architecture gives %v", err)
	}
}

func TestDebianKeepsTheAdministratorsContent(t *testing.T) {
	const lo = "auto lo\niface lo inet loopback\n\n"
	c := newContainer(t, debian.with(files{
		"etc/network/interfaces": lo +
			"allow-hotplug eth0\niface eth0 inet dhcp\n\tpost-up mine\n\niface wg0 inet manual\n",
		"etc/hosts": "127.0.0.1 localhost\n127.0.1.1 LXC_NAME\n# --- BEGIN PVE ---\n10.0.0.1 old\n" +
			"# --- END PVE ---\n10.0.0.2 db\n",
		"etc/resolv.conf": "nameserver 10.0.0.3\noptions ndots:2\n",
		"etc/timezone":    "Etc/UTC\n", "usr/share/zoneinfo/Europe/Vienna": "TZif",
	}))
	c.configure(Settings{
		Hostname: "web.example.test", Nameservers: []string{"192.0.2.2"}, Timezone: "Europe/Vienna",
		NICs: []NIC{eth0, {Name: "eth1", IP: "dhcp", IP6: "auto"}},
	})
	c.want(files{
		"etc/network/interfaces": lo + "allow-hotplug eth0\niface eth0 inet static\n\t<\n\taddress 192.0.2.10\n" +
			"\tnetmask 255.255.255.0\n\tgateway 192.0.2.1\n\t>\n\tpost-up mine\n\niface wg0 inet manual\n\n" +
			"auto eth0\n\n" +
			"auto eth1\niface eth1 inet dhcp\n\t<\n\t>\n\niface eth1 inet6 auto\n\t<\n\t>\n",
		"etc/hosts":       "127.0.0.1 localhost\n<\n192.0.2.10 web.example.test web\n>\n10.0.0.2 db\n",
		"etc/resolv.conf": "options ndots:2\n<\nsearch node.test\nnameserver 192.0.2.2\n>\n",
		"etc/hostname":    "web\n", "etc/timezone": "Europe/Vienna\n",
		"etc/localtime": "-> /usr/share/zoneinfo/Europe/Vienna",
	})
	c.configure(Settings{Hostname: "new", NICs: []NIC{{Name: "eth0", IP: "manual"}}})
	c.want(files{
		"etc/network/interfaces": lo +
			"allow-hotplug eth0\niface eth0 inet manual\n\tpost-up mine\n\niface wg0 inet manual\n\nauto eth0\n\n",
		"etc/hosts":       "127.0.0.1 localhost\n<\n127.0.1.1 new.node.test new\n>\n10.0.0.2 db\n",
		"etc/resolv.conf": "options ndots:2\n<\nsearch node.test\nnameserver 192.0.2.53\n>\n",
	})
}

func TestSLAACNeedsNoMethodWhereIfupdown2LacksIt(t *testing.T) {
	for addon, method := range map[string]string{"dhcp.py": "manual", "auto.py": "auto"} {
		c := newContainer(t, debian.with(files{"usr/share/ifupdown2/addons/" + addon: ""}))
		c.configure(Settings{Hostname: "web", NICs: []NIC{{Name: "eth0", IP6: "auto"}}})
		if got := c.files()["etc/network/interfaces"]; !strings.Contains(got, "iface eth0 inet6 "+method+"\n") {
			t.Errorf("with %s, want the method %s:\n%s", addon, method, got)
		}
	}
}

func TestUbuntuGetsNetworkdFiles(t *testing.T) {
	const file, first = "etc/systemd/network/eth0.network", "etc/systemd/network/05-sauh-eth0.network"
	c := newContainer(t, ubuntu.with(files{
		"etc/resolv.conf": "-> ../run/stub", file: "the template's",
	}))
	c.configure(Settings{NICs: []NIC{{Name: "eth0", IP: "192.0.2.10/32", Gateway: "192.0.2.1", IP6: "dhcp"}}})
	c.want(files{
		file: "# Sauh rewrites this file at each start. Put your own settings in eth0.network.d/.\n" +
			"[Match]\nName=eth0\n\n[Network]\nDHCP=ipv6\nIPv6AcceptRA=yes\nDNS=192.0.2.53\nDomains=node.test\n\n" +
			"[Address]\nAddress=192.0.2.10/32\n\n[Route]\nGateway=192.0.2.1\nGatewayOnLink=yes\n",
		wantedUnits[1:] + networkdUnit: "-> /usr/lib/systemd/system/" + networkdUnit,
		"etc/resolv.conf":              "<\nsearch node.test\nnameserver 192.0.2.53\n>\n",
		first:                          "-> eth0.network", first + ".d": "-> eth0.network.d",
	})
	c.configure(Settings{TTYs: 1})
	c.want(files{
		file:         "the template's",
		first:        "",
		first + ".d": "",
		"etc/systemd/system/getty.target.wants/container-getty@1.service": "-> /usr/lib/systemd/system/container-getty@.service",
	})
}

func TestAlpineGetsLoginPromptsAndTheNodesTimeZone(t *testing.T) {
	c := newContainer(t,
		alpine.with(files{"etc/inittab": "::sysinit:/sbin/openrc\ntty6::respawn:/sbin/getty 38400 tty6\n"}))
	c.configure(Settings{TTYs: 1, Console: true, Timezone: "host"})
	c.want(files{
		"etc/inittab": "::sysinit:/sbin/openrc\n<\nconsole::respawn:/sbin/getty 38400 console\n" +
			"tty1::respawn:/sbin/getty 38400 tty1\n>\n",
		"etc/localtime": "TZif Tokyo",
	})
}

func TestUnmanagedContainersAndIgnoredFilesStayUnchanged(t *testing.T) {
	content := debian.with(files{"etc/machine-id": "old", "etc/shadow": "root:old:1::::::\n"})
	c := newContainer(t, content)
	c.configure(Settings{OSType: Unmanaged, Hostname: "web", NICs: []NIC{eth0}})
	testutil.Must(t, Initialize(c.root, Secrets{OSType: Unmanaged}))
	if diff := cmp.Diff(content, c.files()); diff != "" {
		t.Error(diff)
	}
	c = newContainer(t,
		debian.with(files{"etc/.pve-ignore.hosts": "", "etc/hosts": "mine", "etc/network/.pve-ignore.interfaces": ""}))
	c.configure(Settings{Hostname: "web", NICs: []NIC{eth0}})
	c.want(files{"etc/hosts": "mine", "etc/network/interfaces": "", "etc/hostname": "web\n"})
}

func TestInvalidSettingsWriteNothing(t *testing.T) {
	c := newContainer(t, alpine)
	for _, s := range []Settings{
		{Hostname: "a\nb"},
		{SearchDomains: []string{"a b"}},
		{Nameservers: []string{"fe80::1%a\nb"}},
		{Timezone: "../../etc/shadow"},
		{OSType: "plan9"},
		{NICs: []NIC{eth0, eth0}},
		{NICs: []NIC{{Name: "../x"}}},
		{NICs: []NIC{{Name: "eth0", IP: "192.0.2.1"}}},
	} {
		if err := c.try(s); !errors.Is(err, model.ErrInvalid) || len(c.files()) != len(alpine) {
			t.Errorf("%+v gives %v and the files %v", s, err, c.files())
		}
	}
}

const publicKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA me"

func TestInitializeSetsCredentialsAndANewIdentity(t *testing.T) {
	const hostKey = "etc/ssh/ssh_host_ed25519_key"
	c := newContainer(t, debian.with(files{
		"etc/shadow": "root::1:0:99999:7:::\nbin:*:1::::::\n", "etc/machine-id": "old\n",
		"var/lib/dbus/machine-id":  "old\n",
		"etc/ssh/ssh_host_rsa_key": "old", "root/.ssh/authorized_keys": "mine\n",
	}))
	testutil.Must(t, os.Chown(c.path(""), 100000, 100000)) // as in a volume of Proxmox VE
	testutil.Must(t, os.Chown(c.path("etc/shadow"), 100000, 100042))
	testutil.Must(t, Initialize(c.root, Secrets{Password: "a:b c", SSHKeys: "# comment\r\n" + publicKey + "\r\n"}))
	first := c.files()
	hash := strings.Split(first["etc/shadow"], ":")[1]
	if hash != crypt.SHA512("a:b c", strings.Split(hash, "$")[2]) ||
		!strings.HasSuffix(first["etc/shadow"], ":0:99999:7:::\nbin:*:1::::::\n") {
		t.Errorf("shadow is %q", first["etc/shadow"])
	}
	key := testutil.Value(ssh.ParsePrivateKey([]byte(first[hostKey])))(t)
	c.want(files{
		"root/.ssh/authorized_keys": "mine\n<\n" + publicKey + "\n>\n",
		"var/lib/dbus/machine-id":   first["etc/machine-id"],
		"etc/ssh/ssh_host_rsa_key":  "", hostKey + ".pub": string(ssh.MarshalAuthorizedKey(key.PublicKey())),
	})
	for name, want := range map[string][3]uint32{
		"etc/shadow": {0o640, 100000, 100042}, hostKey: {0o600, 100000, 100000},
	} {
		var st unix.Stat_t
		if unix.Stat(c.path(name), &st); [3]uint32{st.Mode & 0o777, st.Uid, st.Gid} != want {
			t.Errorf("%s has mode %o and owner %d:%d", name, st.Mode, st.Uid, st.Gid)
		}
	}
	testutil.Must(t, Initialize(c.root, Secrets{}))
	second := c.files()
	if second[hostKey] == first[hostKey] || second["etc/machine-id"] == first["etc/machine-id"] ||
		len(second["etc/machine-id"]) != 33 {
		t.Error("the identity is not new")
	}
	if !strings.HasPrefix(second["etc/shadow"], "root:*:") {
		t.Errorf("the template's password remains: %q", second["etc/shadow"])
	}
	for _, s := range []Secrets{{Password: "a\nb"}, {SSHKeys: "not a key"}} {
		if err := Initialize(c.root, s); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%+v gives %v", s, err)
		}
	}
}

func TestLinksDoNotLeadOutOfTheRoot(t *testing.T) {
	content := files{"hosts": "safe", "shadow": "root:safe:", "ssh_host_rsa_key": "safe", "machine-id": "safe"}
	outside := newContainer(t, content)
	for _, prefix := range []string{"-> ", "-> " + strings.Repeat("../", 20)} {
		to := prefix + outside.root.Name()
		for _, links := range []files{
			{"etc": to},
			{"root": to},
			{"etc/ssh": to, "etc/network": to, "root/.ssh": to},
			{"etc/hosts": to + "/hosts", "etc/shadow": to + "/shadow", "etc/machine-id": to + "/machine-id"},
		} {
			c := newContainer(t, links)
			// Each may fail, because inside the root the links lead nowhere.
			_ = c.try(Settings{OSType: Debian, Hostname: "web", NICs: []NIC{eth0}})
			_ = Initialize(c.root, Secrets{Password: "x", SSHKeys: publicKey})
			_ = ResetIdentity(c.root)
			for name, text := range c.files() {
				if strings.Contains(text, "safe") {
					t.Errorf("%s contains a file of the node", name)
				}
			}
		}
	}
	if diff := cmp.Diff(content, outside.files()); diff != "" {
		t.Error(diff)
	}
}

func TestSpecialAndHugeFilesAreRefused(t *testing.T) {
	for want, create := range map[string]func(name string) error{
		"not a regular file": func(name string) error { return unix.Mkfifo(name, 0o600) },
		"too large": func(name string) error {
			return errors.Join(os.WriteFile(name, nil, 0o600), os.Truncate(name, 1<<36))
		},
		"too many levels": func(name string) error { return os.Symlink(filepath.Base(name), name) },
	} {
		c := newContainer(t, files{"etc/debian_version": "", "sbin/ifup": ""})
		for _, name := range []string{"etc/hosts", "etc/os-release", "sbin/init"} {
			testutil.Must(t, create(c.path(name)))
		}
		err := c.try(Settings{Hostname: "web"})
		if err == nil || !strings.Contains(err.Error(), want) ||
			!strings.Contains(err.Error(), "/etc/.pve-ignore.hosts") {
			t.Errorf("got %v, want %q and a remedy", err, want)
		}
	}
}
