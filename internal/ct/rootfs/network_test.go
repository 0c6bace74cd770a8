package rootfs

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// system returns a distribution with systemd and some units. Those that begin with "+" are enabled.
func system(release string, units ...string) files {
	f := files{"usr/lib/systemd/systemd": "", "sbin/init": "-> /usr/lib/systemd/systemd", "etc/os-release": release}
	for _, unit := range units {
		unit, enabled := strings.CutPrefix(unit, "+")
		if f["usr/lib/systemd/system/"+unit+".service"] = ""; enabled {
			f[wantedUnits[1:]+unit+".service"] = "-> /usr/lib/systemd/system/" + unit + ".service"
		}
	}
	return f
}

const rockyRelease = "ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n"

var (
	rocky8 = system(rockyRelease).with(files{networkScript[1:]: "", "sbin/ifup": ""})
	rocky9 = system(rockyRelease, "NetworkManager").with(files{
		"usr/lib64/NetworkManager/1.48.10-2.el9/libnm-settings-plugin-ifcfg-rh.so": "",
	})
	rocky10 = system(rockyRelease, "+NetworkManager")
	leap    = system("ID=opensuse-leap\n", "wicked").with(files{"sbin/ifup": ""})
	gentoo  = files{"etc/gentoo-release": "", "sbin/init": "", "sbin/agetty": "", "etc/init.d/net.lo": ""}
	nixos   = files{"nix/store/x-bash/bin/bash": "", "sbin/init": "#!/nix/store/x-bash/bin/bash\n"}

	// routedNIC has gateways outside its subnets.
	routedNIC = NIC{
		Name: "eth1", IP: "192.0.2.10/32", Gateway: "192.0.2.1", IP6: "2001:db8::10/128", Gateway6: "2001:db8::1",
	}
)

// configureLog configures the container and returns what that has logged.
func (c container) configureLog(s Settings) string {
	var log strings.Builder
	s.Logf = func(format string, args ...any) { fmt.Fprintf(&log, format+"\n", args...) }
	testutil.Must(c.t, c.try(s))
	return log.String()
}

func TestEachFamilyAndItsNetworkServiceAreDetected(t *testing.T) {
	for _, c := range []struct {
		want    string
		content files
	}{
		{"centos network-scripts", rocky8},
		{"centos NetworkManager", rocky9},
		{"centos NetworkManager", rocky10.with(rocky8)},
		{"centos ", system("ID=rocky").with(files{"sbin/ifup": ""})},
		{"centos ", system("ID=ol\nID_LIKE=fedora")},
		{"centos ", system(`ID="openEuler"`)},
		{"centos ", files{"etc/redhat-release": ""}},
		{"fedora networkd", system("ID=fedora", "NetworkManager", "systemd-networkd")},
		{"fedora NetworkManager", system("ID=fedora", "+NetworkManager", "systemd-networkd")},
		{"fedora ", system("ID=fedora", "systemd-networkd").with(files{unitDir + networkdUnit: "-> /dev/null"})},
		{"opensuse wicked", leap},
		{"opensuse networkd", system("ID=sles", "wicked", "+systemd-networkd")},
		{"archlinux networkd", system("ID=manjaro\nID_LIKE=arch", "systemd-networkd")},
		{"gentoo netifrc", gentoo},
		{"gentoo networkd", gentoo.with(system("ID='gentoo'", "systemd-networkd"))},
		{"devuan ifupdown", files{
			"etc/devuan_version": "", "etc/debian_version": "", "sbin/init": "", "sbin/ifup": "",
		}},
		{"nixos networkd", nixos},
		{"nixos ", nixos.with(files{unitDir + "dhcpcd.service": ""})},
	} {
		if s := testutil.Value(Detect(newContainer(t, c.content).root))(t); s.OSType+" "+s.Network != c.want {
			t.Errorf("got %+v, want %q", s, c.want)
		}
	}
	_, err := Detect(newContainer(t, nixos.with(files{"nix/store/x-bash/bin/bash": program(243)})).root)
	if !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a script for a foreign architecture gives %v", err)
	}
}

func TestTheRedHatFamilyGetsIfcfgFiles(t *testing.T) {
	dir := redHatDir[1:]
	const dns = "DNS1=192.0.2.53\nDOMAIN=\"a.test b.test\"\n>\n"
	for service, content := range map[string]files{
		networkScriptLink: rocky8, wantedUnits + "NetworkManager.service": rocky9,
	} {
		c := newContainer(t, content.with(files{
			dir +
				"ifcfg-eth0": "DEVICE=eth0\nBOOTPROTO=dhcp\nONBOOT=yes\nTYPE=Ethernet\nDHCP_HOSTNAME=LXC_NAME\n" +
				"ZONE=dmz\n",
			dir + "route-eth1": "10.0.0.0/8 via 192.0.2.1\n", redHatGlobals[1:]: "NETWORKING=yes\nHOSTNAME=LXC_NAME\n",
		}))
		c.configure(Settings{
			OSType: Ubuntu, Hostname: "web.a.test", SearchDomains: []string{"a.test", "b.test"},
			NICs: []NIC{eth0, routedNIC, {Name: "eth2", IP: "dhcp", IP6: "dhcp"}},
		})
		c.want(files{
			dir + "ifcfg-eth0": "ZONE=dmz\n<\nDEVICE=eth0\nONBOOT=yes\nBOOTPROTO=none\nIPADDR=192.0.2.10\n" +
				"NETMASK=255.255.255.0\nGATEWAY=192.0.2.1\n" + dns,
			dir +
				"ifcfg-eth1": "<\nDEVICE=eth1\nONBOOT=yes\nBOOTPROTO=none\nIPADDR=192.0.2.10\n" +
				"NETMASK=255.255.255.255\n" +
				"GATEWAY=192.0.2.1\nIPV6INIT=yes\nIPV6_AUTOCONF=no\nIPV6ADDR=2001:db8::10/128\n" + dns,
			dir + "ifcfg-eth2":  "<\nDEVICE=eth2\nONBOOT=yes\nBOOTPROTO=dhcp\nIPV6INIT=yes\nDHCPV6C=yes\n" + dns,
			dir + "route-eth1":  "<\n192.0.2.1 dev eth1\ndefault via 192.0.2.1 dev eth1\n>\n10.0.0.0/8 via 192.0.2.1\n",
			dir + "route6-eth1": "<\n2001:db8::1 dev eth1\ndefault via 2001:db8::1 dev eth1\n>\n",
			redHatGlobals[1:]:   "<\nNETWORKING=yes\nNETWORKING_IPV6=yes\nHOSTNAME=web.a.test\n>\n",
			"etc/hostname":      "web.a.test\n", "etc/network/interfaces": "",
		})
		if c.files()[service[1:]] == "" {
			t.Errorf("%s is missing", service)
		}
		c.configure(Settings{})
		c.want(files{dir + "ifcfg-eth0": "ZONE=dmz\nDEVICE=eth0\n", dir + "route-eth1": "10.0.0.0/8 via 192.0.2.1\n"})
		if left := testutil.Value(os.ReadDir(c.path(dir)))(t); len(left) != 2 {
			t.Errorf("without NICs, these files remain: %v", left)
		}
	}
}

func TestNetworkManagerWithoutIfcfgGetsKeyfiles(t *testing.T) {
	file := keyfileDir[1:] + "eth0.nmconnection"
	c := newContainer(t, rocky10.with(files{file: "mine"}))
	c.configure(Settings{Nameservers: []string{"192.0.2.2", "2001:db8::2"}, NICs: []NIC{
		{Name: "eth0", IP: eth0.IP, Gateway: eth0.Gateway, IP6: "auto"},
	}})
	c.want(files{
		file: managedHeader +
			"\n[connection]\nid=eth0\ntype=ethernet\ninterface-name=eth0\nautoconnect-priority=100\n\n" +
			"[ipv4]\nmethod=manual\naddress1=192.0.2.10/24\ngateway=192.0.2.1\ndns=192.0.2.2\n" +
			"dns-search=node.test\n\n" +
			"[ipv6]\nmethod=auto\ndns=2001:db8::2\ndns-search=node.test\n",
		deviceSettings[1:]: managedHeader +
			"\n[device-sauh]\nmatch-device=interface-name:eth0\nmanaged=1\nkeep-configuration=no\n",
	})
	if mode := testutil.Value(os.Stat(c.path(file)))(t).Mode(); mode != 0o600 {
		t.Errorf("the mode is %v", mode)
	}
	c.configure(Settings{NICs: []NIC{{Name: "eth0", IP: "manual"}}})
	c.want(files{file: "mine", deviceSettings[1:]: ""})
}

func TestOpenSUSEGetsWickedFiles(t *testing.T) {
	dir := suseDir[1:]
	c := newContainer(t, leap.with(files{dir + "ifcfg-eth1": "STARTMODE='auto'\nBOOTPROTO='dhcp'\nMTU=1400\n"}))
	c.configure(Settings{NICs: []NIC{{Name: "eth0", IP: "dhcp", IP6: "auto"}, routedNIC}})
	c.want(files{
		dir + "ifcfg-eth0": "<\nSTARTMODE=auto\nBOOTPROTO=dhcp4\n>\n",
		dir + "ifcfg-eth1": "MTU=1400\n<\nSTARTMODE=auto\nBOOTPROTO=static\nIPADDR_1=192.0.2.10/32\n" +
			"IPADDR_2=2001:db8::10/128\n>\n",
		dir + "ifroute-eth1": "<\n192.0.2.1/32 - - eth1\ndefault 192.0.2.1 - eth1\n2001:db8::1/128 - - eth1\n" +
			"default 2001:db8::1 - eth1\n>\n",
		wantedUnits[1:] + "wicked.service": "-> /usr/lib/systemd/system/wicked.service",
	})
	c.configure(Settings{})
	c.want(files{dir + "ifcfg-eth0": "", dir + "ifcfg-eth1": "MTU=1400\n", dir + "ifroute-eth1": ""})
}

func TestGentooGetsNetifrcVariablesAndLoginPrompts(t *testing.T) {
	const own, service = "config_eth0=\"dhcp\"\nroutes_eth0=\"10.0.0.0/8 via 192.0.2.9\"\n",
		"etc/runlevels/default/net."
	c := newContainer(t, gentoo.with(files{
		netifrcFile[1:]: own, "etc/conf.d/hostname": "hostname=\"localhost\"\n",
		"etc/inittab": "pf::powerfail:/sbin/halt\n",
	}))
	c.configure(Settings{Hostname: "web.a.test", TTYs: 1, NICs: []NIC{eth0, routedNIC, {Name: "lan-2", IP6: "auto"}}})
	c.want(files{
		"etc/conf.d/hostname": "<\nhostname=\"web\"\n>\n", "etc/init.d/net.eth1": "-> net.lo",
		service + "eth1": "-> /etc/init.d/net.eth1",
		"etc/inittab":    "pf::powerfail:/sbin/halt\n<\ns1:2345:respawn:/sbin/agetty 38400 tty1\n>\n",
	})
	out, err := exec.Command("sh", "-c",
		`. "$0"; echo $config_eth0, $routes_eth0, $config_eth1, $routes_eth1, $config_lan_2`,
		c.path(netifrcFile)).Output()
	const want = "192.0.2.10/24, default via 192.0.2.1 10.0.0.0/8 via 192.0.2.9, 192.0.2.10/32 2001:db8::10/128, " +
		"-host 192.0.2.1 dev eth1 default via 192.0.2.1 -6 -host 2001:db8::1 dev eth1 -6 default via 2001:db8::1 " +
		", null\n"
	if err != nil || string(out) != want {
		t.Errorf("the shell reads %q, %v", out, err)
	}
	c.configure(Settings{})
	c.want(files{netifrcFile[1:]: own, service + "eth0": "-> /etc/init.d/net.eth0", service + "eth1": ""})
}

func TestNixOSGetsAnAddressAndKeepsItsStore(t *testing.T) {
	const units = "nix/store/x-units/"
	c := newContainer(t, nixos.with(files{
		"etc/systemd/system": "-> /" + units, units + networkdUnit: "",
		"usr/lib/systemd/system/container-getty@.service": "",
	}))
	notes := c.configureLog(Settings{Timezone: "host", TTYs: 2, NICs: []NIC{eth0}})
	if !strings.Contains(notes, "time.timeZone") {
		t.Errorf("the notes are %q", notes)
	}
	got := c.files()
	if !strings.Contains(got["etc/systemd/network/eth0.network"], "Address=192.0.2.10/24") ||
		got["etc/localtime"] != "" ||
		len(testutil.Value(os.ReadDir(c.path(units)))(t)) != 1 {
		t.Errorf("the files are %q", got)
	}
	if s := testutil.Value(Detect(c.root))(t); s.HaltSignal != "SIGRTMIN+3" {
		t.Errorf("got %+v", s)
	}
}

func TestAContainerFromProxmoxKeepsItsDropInsClientIDAndPrecedence(t *testing.T) {
	dir := networkdDir[1:]
	c := newContainer(t, ubuntu.with(files{
		dir + "eth0.network":              "Description = Interface eth0 autoconfigured by PVE",
		dir + "eth0.network.d/route.conf": "mine",
		dir + "eth1.network":              "Description = Interface eth1 autoconfigured by PVE",
	}))
	c.configure(Settings{NICs: []NIC{{Name: "eth0", IP: "dhcp"}, {Name: "eth1", IP: "manual"}}})
	got := c.files()
	text := got[dir+"eth0.network"]
	if !strings.Contains(text, "DHCP=ipv4") || strings.Contains(text, "ClientIdentifier") {
		t.Errorf("eth0.network is %q", text)
	}
	if text := got[dir+"eth1.network"]; !strings.Contains(text, "Name=eth1") {
		t.Errorf("eth1.network is %q", text)
	}
	c.want(files{dir + "eth0.network.d/route.conf": "mine", dir + "05-sauh-eth0.network": ""})
}

func TestDropInsUnderSauhsOwnNameStillApply(t *testing.T) {
	first := networkdDir[1:] + "05-sauh-eth0.network"
	c := newContainer(t, ubuntu.with(files{first: managedHeader, first + ".d/route.conf": "mine"}))
	c.configure(Settings{NICs: []NIC{{Name: "eth0", IP: "dhcp"}}})
	c.want(files{first: "-> eth0.network", first + ".d/route.conf": "mine"})
	if text := string(testutil.Value(os.ReadFile(c.path(first)))(t)); !strings.Contains(text, "ClientIdentifier=mac") {
		t.Errorf("the file is %q", text)
	}
}

func TestAnAddressWithoutEffectIsReported(t *testing.T) {
	dhcp6 := NIC{Name: "eth0", IP6: "dhcp"}
	for _, c := range []struct {
		want    string
		content files
		nic     NIC
	}{
		{"ip6=dhcp has no effect on eth0", alpine, dhcp6},
		{"ip6=dhcp has no effect on eth0", gentoo, dhcp6},
		{"protects /etc/network/interfaces", debian.with(files{"etc/network/.pve-ignore.interfaces": ""}), eth0},
		{"protects " + networkdDir + "eth0.network", ubuntu.with(files{"etc/.pve-ignore.eth0.network": ""}), eth0},
		{"protects " + redHatDir + "ifcfg-eth0", rocky9.with(files{redHatDir + ".pve-ignore.ifcfg-eth0": ""}), eth0},
		{"eth0.network.d has no effect", ubuntu.with(files{
			networkdDir + "eth0.network.d/a.conf": "", networkdDir + "05-sauh-eth0.network.d/b.conf": "",
		}), eth0},
	} {
		if notes := newContainer(t, c.content).configureLog(Settings{NICs: []NIC{c.nic}}); !strings.Contains(notes,
			c.want) {
			t.Errorf("got %q, want %q", notes, c.want)
		}
	}
	if diff := cmp.Diff("", newContainer(t, rocky9).configureLog(Settings{NICs: []NIC{dhcp6}})); diff != "" {
		t.Error(diff)
	}
}

func TestInitializeEnablesServicesDisabledInTemplates(t *testing.T) {
	c := newContainer(t, rocky9.with(files{
		unitDir + "getty.target": "-> /dev/null", "var/lib/NetworkManager/secret_key": "x",
	}))
	testutil.Must(t, Initialize(c.root, Secrets{}))
	c.want(files{unitDir[1:] + "getty.target": "", "var/lib/NetworkManager/secret_key": ""})
	c = newContainer(t, alpine.with(files{"etc/alpine-release": "", "etc/init.d/networking": ""}))
	testutil.Must(t, Initialize(c.root, Secrets{}))
	c.want(files{"etc/runlevels/boot/networking": "-> /etc/init.d/networking"})
}
