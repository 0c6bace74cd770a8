package setup_test

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/lvmfilter"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/setup"
	"sauh.dev/sauh/internal/setup/setuptest"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/apttest"
)

const (
	interfaces = "/etc/network/interfaces"
	dropIn     = "/etc/systemd/system/sauh-guard.service.d/10-init.conf"
	agentJSON  = "/etc/sauh/agent.json"
)

func twoNetworks() setup.Options {
	return setup.Options{Node: "n1", Mgmt: "10.9.1.11", Cluster: "10.9.2.11/24", ClusterNIC: "ens5"}
}

// prepare applies a plan and returns its warnings. It checks that a second run has nothing to do, both with the same
// options and without options.
func prepare(t *testing.T, d *setuptest.Debian, o setup.Options) string {
	t.Helper()
	plan, err := d.Plan(t.Context(), o)
	testutil.Must(t, err)
	testutil.Must(t, plan.Apply(t.Context(), func(setup.Step) {}))
	for _, o := range []setup.Options{o, {}} {
		if again, err := d.Plan(t.Context(), o); err != nil || len(again.Steps) > 0 {
			t.Fatalf("a second run with %+v has work left: %+v, %v", o, again, err)
		}
	}
	return strings.Join(plan.Warnings, "\n")
}

func contains(t *testing.T, text string, want ...string) {
	t.Helper()
	for _, w := range want {
		if !strings.Contains(text, w) {
			t.Errorf("%q is missing from:\n%s", w, text)
		}
	}
}

func wantRefused(t *testing.T, d *setuptest.Debian, o setup.Options, want string) {
	t.Helper()
	before, changes := d.Files(), len(d.Changes)
	_, err := d.Plan(t.Context(), o)
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%+v: got %v, want %q", o, err, want)
	}
	if diff := cmp.Diff(before, d.Files()); diff != "" || len(d.Changes) > changes {
		t.Errorf("%+v changed the machine: %v\n%s", o, d.Changes, diff)
	}
}

func TestAStockDebianBecomesANode(t *testing.T) {
	d := setuptest.New(t)
	d.Write("/etc/lvm/lvm.conf", "devices {\n}\n")
	o := twoNetworks()
	o.NTP, o.Peers = []string{"ntp.example.com"}, []string{"n1=10.9.1.11", "n2=10.9.1.12"}
	contains(t, prepare(t, d, o), "softdog")

	files := d.Files()
	contains(t, files[interfaces], "iface ens4 inet manual\n\n",
		"auto vmbr0\niface vmbr0 inet static\n\taddress 10.9.1.11/24\n\tgateway 10.9.1.1\n\tbridge-ports ens4\n",
		"bridge-fd 0", "hwaddress 52:54:00:09:01:11", "auto ens5\niface ens5 inet static\n\taddress 10.9.2.11/24\n")
	contains(t, files["/etc/hosts"], "localhost\n", "10.9.1.11\tn1\n10.9.1.12\tn2\n")
	contains(t, files["/etc/hostname"], "n1\n")
	contains(t, files[dropIn], "ExecStartPre=-modprobe softdog\n")
	contains(t, files[lvmfilter.LocalFile], lvmfilter.Rules)
	contains(t, files["/etc/chrony/sources.d/sauh.sources"], "server ntp.example.com iburst\n")
	contains(t, files["/var/backups/sauh/20300102-030405"+interfaces], setuptest.Interfaces)
	config, err := nodeconfig.LoadConfig(d.Root + agentJSON)
	want := nodeconfig.Config{
		Node: "n1", Mgmt: "10.9.1.11", Cluster: "10.9.2.11", Bridge: "vmbr0", LocalStorage: "/var/lib/vz",
	}
	if diff := cmp.Diff(want, config); err != nil || diff != "" {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	if diff := cmp.Diff([]string{
		"reload", "hostname n1", "systemctl try-restart chrony", "systemctl daemon-reload",
		"systemctl enable --now sauh-guard sauh-agent sauh-drain",
	}, d.Changes); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestWithoutOptionsTheNodeHasOneNetworkAndAWarning(t *testing.T) {
	d := setuptest.New(t)
	d.Write("/etc/hosts", "127.0.1.1 debian.example.com debian other # mine\n::1 localhost")
	contains(t, prepare(t, d, setup.Options{}), "only one network")
	contains(t, d.Files()[agentJSON], `"node": "debian"`, `"cluster": "10.9.1.11"`)
	if got, want := d.Files()["/etc/hosts"],
		"127.0.1.1\tother # mine\n::1 localhost\n10.9.1.11\tdebian.example.com debian\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestInvalidOptionsAreRefusedByFlag(t *testing.T) {
	d := setuptest.New(t)
	for want, o := range map[string]setup.Options{
		`node: "N 1"`:                          {Node: "N 1"},
		`node: "localhost"`:                    {Node: "localhost"},
		`mgmt: "127.0.0.1"`:                    {Mgmt: "127.0.0.1"},
		"mgmt: no interface":                   {Mgmt: "10.9.1.12"},
		`cluster: "x"`:                         {Cluster: "x"},
		"add --cluster-nic":                    {Cluster: "10.9.2.11/24"},
		"cluster-nic: also specify":            {Cluster: "10.9.2.11", ClusterNIC: "ens5"},
		"cluster-nic: this machine":            {Cluster: "10.9.2.11/24", ClusterNIC: "ens9"},
		"cluster-nic: ens4 has the management": {Cluster: "10.9.2.11/24", ClusterNIC: "ens4"},
		"cluster-nic: vmbr0 already":           {Cluster: "10.9.2.11/24", ClusterNIC: "vmbr0"},
		"is in the management network":         {Cluster: "10.9.1.12/24", ClusterNIC: "ens5"},
		"network or broadcast address":         {Cluster: "10.9.2.0/24", ClusterNIC: "ens5"},
		"bridge: ens5 is not a bridge":         {Bridge: "ens5"},
		`bridge: "a b"`:                        {Bridge: "a b"},
		`watchdog: "/dev/watchdog7"`:           {Watchdog: "/dev/watchdog7"},
		`local-storage: "vz"`:                  {LocalStorage: "vz"},
		"/etc/hosts is not a directory":        {LocalStorage: "/etc/hosts"},
		`ntp: "a\nb"`:                          {NTP: []string{"a\nb"}},
		`peer: "n2" is not NAME=ADDRESS`:       {Peers: []string{"n2"}},
		"peer: n2=10.9.1.11 repeats":           {Peers: []string{"n2=10.9.1.11"}},
	} {
		wantRefused(t, d, o, want)
	}
}

func TestAMemberKeepsItsNameAddressesAndSettings(t *testing.T) {
	d := setuptest.New(t)
	prepare(t, d, twoNetworks())
	const released = `{"node": "n1", "mgmt": "10.9.1.11", "cluster": "10.9.2.11", "bridge": "vmbr0", "mounts": []}`
	d.Write(agentJSON, released)
	testutil.Must(t, nodeconfig.SaveJSON(d.Root+"/var/lib/sauh/member.json", nodeconfig.Membership{
		Node: model.Node{Name: "n1", Mgmt: "10.9.1.11", Cluster: "10.9.2.11"}, Cluster: model.Cluster{Name: "demo"},
	}))
	d.Write("/proc/sys/kernel/hostname", "other")
	contains(t, prepare(t, d, setup.Options{}), "not changed on a cluster member")
	contains(t, d.Files()[agentJSON], released)
	wantRefused(t, d, setup.Options{Node: "n2"}, "node: this node is registered in cluster demo with n1")
	wantRefused(t, d, setup.Options{Mgmt: "10.9.2.11"}, "mgmt: this node is registered")
	wantRefused(t, d, setup.Options{Cluster: setup.None}, "cluster: this node is registered")
	wantRefused(t, d, setup.Options{LocalStorage: "/srv"}, "sauh storage add")
}

func TestAMistakeCanBeCorrectedBeforeTheNodeJoins(t *testing.T) {
	d := setuptest.New(t)
	prepare(t, d, twoNetworks())
	d.Write(agentJSON, strings.Replace(d.Files()[agentJSON], "{", `{"mounts": ["/etc/pve"],`, 1))
	prepare(t, d, setup.Options{Cluster: "10.9.2.12/24", ClusterNIC: "ens5"})
	contains(t, d.Files()[agentJSON], "10.9.2.12", "/etc/pve")
	contains(t, strings.Join(d.Changes, "\n"), "systemctl restart sauh-agent")
}

func TestADHCPAddressIsRefusedWithTheStanzaToUse(t *testing.T) {
	d := setuptest.New(t)
	d.Write(interfaces, "allow-hotplug ens4\niface ens4 inet dhcp\n")
	wantRefused(t, d, setup.Options{}, "comes from DHCP")
	wantRefused(t, d, setup.Options{}, "'iface ens4 inet static' with 'address 10.9.1.11/24' and 'gateway 10.9.1.1'")
}

func TestInet6AutoStanzaIsRewrittenForIfupdown2(t *testing.T) {
	d := setuptest.New(t)
	d.Write(interfaces, setuptest.Interfaces+"iface ens4 inet6 auto\n")
	prepare(t, d, setup.Options{})
	if text := d.Files()[interfaces]; strings.Contains(text, "inet6 auto") {
		t.Errorf("ifupdown2 rejects this:\n%s", text)
	}
}

func TestOtherNetworkManagerIsReportedAndLeftAlone(t *testing.T) {
	d := setuptest.New(t)
	d.Write("/run/systemd/netif/links/2", "NETWORK_FILE=/run/systemd/network/10-netplan-ens4.network\n")
	wantRefused(t, d, twoNetworks(),
		"netplan manages this machine's interfaces: create the bridge vmbr0 and the address 10.9.2.11")

	d.Links[0].Name, d.Links[0].Kind = "br0", "bridge"
	d.Links = append(d.Links, network.Interface{
		Name: "bond0", Kind: "bond", Addresses: []netip.Prefix{netip.MustParsePrefix("10.9.2.11/24")},
	})
	prepare(t, d, setup.Options{Cluster: "10.9.2.11"})
	contains(t, d.Files()[agentJSON], `"bridge": "br0"`)
	if d.Files()[interfaces] != setuptest.Interfaces || d.Changes[0] == "reload" {
		t.Errorf("the network was changed: %v", d.Changes)
	}
}

func TestAFailedReloadRestoresTheNetwork(t *testing.T) {
	for want, inject := range map[string]func(*setuptest.Debian) error{
		"no such module":         func(*setuptest.Debian) error { return errors.New("no such module") },
		"did not create":         func(d *setuptest.Debian) error { d.Links = d.Links[:1]; return nil },
		"default route was lost": func(d *setuptest.Debian) error { d.Links[1].Gateways = nil; return nil },
	} {
		d := setuptest.New(t)
		d.Sabotage = func() error { return inject(d) }
		before := d.Files()
		plan, err := d.Plan(t.Context(), twoNetworks())
		testutil.Must(t, err)
		if err = plan.Apply(t.Context(), func(setup.Step) {}); err == nil {
			t.Fatalf("%s: no error", want)
		}
		contains(t, err.Error(), want, "the previous network was restored")
		if diff := cmp.Diff(before, d.Files()); diff != "" || len(d.Links) != 1 || len(d.Links[0].Addresses) != 1 {
			t.Errorf("%s: links %+v, files:\n%s", want, d.Links, diff)
		}
	}
}

func TestSetupResumesAfterCrashFollowingNetworkReload(t *testing.T) {
	d := setuptest.New(t)
	prepare(t, d, twoNetworks())
	want := d.Files()[interfaces]
	d.Write(interfaces, setuptest.Interfaces)
	prepare(t, d, twoNetworks())
	contains(t, d.Files()[interfaces], want)
}

func TestAFileThatChangedAfterThePlanIsNotOverwritten(t *testing.T) {
	d := setuptest.New(t)
	plan, err := d.Plan(t.Context(), twoNetworks())
	testutil.Must(t, err)
	d.Write("/etc/hosts", "mine")
	if err := plan.Apply(t.Context(), func(setup.Step) {}); err == nil || d.Files()["/etc/hosts"] != "mine" {
		t.Errorf("got %v and %q", err, d.Files()["/etc/hosts"])
	}
}

func TestTheGuardsUnitLoadsTheFirstUsableWatchdog(t *testing.T) {
	d := setuptest.New(t)
	for _, w := range [][3]string{{"watchdog0", "mei_wdt", "120"}, {"watchdog1", "iTCO_wdt", "2"}} {
		dir := "/sys/class/watchdog/" + w[0]
		d.Write("/dev/"+w[0], "")
		d.Write(dir+"/min_timeout", w[2])
		d.Write(dir+"/device/driver/bind", "")
		testutil.Must(t, os.Symlink("../../module/"+w[1], filepath.Join(d.Root, dir, "device/driver/module")))
	}
	prepare(t, d, setup.Options{})
	contains(t, d.Files()[dropIn], "modprobe iTCO_wdt\n")
	contains(t, prepare(t, d, setup.Options{Watchdog: "/dev/watchdog0"}), "takes effect at the next boot")
	contains(t, d.Files()[dropIn], "modprobe mei_wdt\n", "guard --watchdog /dev/watchdog0\n")
	contains(t, prepare(t, d, setup.Options{Watchdog: setup.None}), "nothing fences")
	contains(t, d.Files()[dropIn], "[Service]\nExecStart=\nExecStart=/usr/bin/sauh guard --watchdog none\n")
}

func TestAWatchdogWithoutADeviceLinkCountsAsHardware(t *testing.T) {
	for identity, software := range map[string]bool{"i6300ESB timer": false, "Software Watchdog": true} {
		d := setuptest.New(t)
		d.Write("/sys/class/watchdog/watchdog0/identity", identity)
		if out := prepare(t, d, setup.Options{}); strings.Contains(out, "no hardware watchdog") != software {
			t.Errorf("with %s, init printed:\n%s", identity, out)
		}
	}
}

func TestAnAdministratorsLVMFilterStays(t *testing.T) {
	d := setuptest.New(t)
	d.Write("/etc/lvm/lvm.conf", `devices { global_filter = [ "r|/dev/sdz|" ] }`)
	contains(t, prepare(t, d, setup.Options{}), "at the start of global_filter in /etc/lvm/lvm.conf")
	if text, ok := d.Files()[lvmfilter.LocalFile]; ok {
		t.Errorf("the filter is overridden by:\n%s", text)
	}
}

func TestAMachineIsPreparedForContainers(t *testing.T) {
	d := setuptest.New(t)
	prepare(t, d, twoNetworks())
	testutil.Must(t, os.Remove(filepath.Join(d.Root, "usr/bin/lxc-start")))
	d.Write("/usr/bin/apt-get", "")
	d.Write("/etc/subuid", "ann:100000:65536")
	d.Units["is-active lxc-net"] = true
	run := d.Run
	d.Run = func(ctx context.Context, argv ...string) ([]byte, error) {
		if argv[0] == "env" {
			return nil, errors.New("no mirror for " + argv[len(argv)-1])
		}
		return run(ctx, argv...)
	}
	plan := testutil.Value(d.Plan(t.Context(), setup.Options{}))(t)
	testutil.Must(t, plan.Apply(t.Context(), func(setup.Step) {}))
	contains(t, strings.Join(plan.Warnings, "\n"), "no mirror for lxc; to run containers")
	contains(t, strings.Join(d.Changes, "\n"), "systemctl stop lxc-net")
	contains(t, d.Files()["/etc/subuid"], "ann:100000:65536\nroot:100000:65536\n")

	d.Write("/var/lib/lxc/own/config", "")
	for _, s := range testutil.Value(d.Plan(t.Context(), setup.Options{}))(t).Steps {
		if strings.Contains(s.Summary, "lxc-net") {
			t.Errorf("the administrator's containers would lose their bridge: %s", s.Summary)
		}
	}
}

func TestNICsKeepTheirNames(t *testing.T) {
	d := setuptest.New(t)
	d.Write("/usr/sbin/update-initramfs", "")
	for name, c := range map[string]struct{ mac, origin, unbonded string }{
		"ens4":            {"52:54:00:09:01:11", "0", ""},
		"ens5":            {"52:54:00:09:01:11", "3", "52:54:00:09:01:12"},
		"enp1s0v0":        {"02:00:00:00:00:01", "1", ""},
		"enx020000000002": {"02:00:00:00:00:02", "0", ""},
		"enP1s1":          {"02:00:00:00:00:03", "0", ""},
		"eth0":            {"02:00:00:00:00:03", "0", ""},
	} {
		for file, text := range map[string]string{
			"device": "", "address": c.mac, "addr_assign_type": c.origin, "bonding_slave/perm_hwaddr": c.unbonded,
		} {
			d.Write("/sys/class/net/"+name+"/"+file, text)
		}
		if !strings.HasPrefix(name, "ens") {
			d.Links = append(d.Links, network.Interface{Name: name, Kind: "eth"})
		}
	}
	prepare(t, d, twoNetworks())
	files := d.Files()
	maps.DeleteFunc(files, func(name, _ string) bool { return !strings.HasSuffix(name, ".link") })
	contains(t, files["/etc/systemd/network/90-sauh-ens4.link"], "MACAddress=52:54:00:09:01:11\n", "Name=ens4\n")
	contains(t, files["/etc/systemd/network/90-sauh-ens5.link"], "MACAddress=52:54:00:09:01:12\n", "Name=ens5\n")
	contains(t, d.Changes[len(d.Changes)-1], "update-initramfs -u")
	if len(files) != 2 {
		t.Errorf("got the link files %q", files)
	}
}

func TestPinningANICKeepsItsLinkSettings(t *testing.T) {
	const dir, stock = "/etc/systemd/network/", "/usr/lib/systemd/network/99-default.link"
	for _, c := range []struct{ applied, own string }{
		{stock, ""},
		{dir + "95-jumbo.link", dir + "95-jumbo.link"},
		{stock, dir + "99-default.link"},
		{stock, dir + "99-default.link.d/mtu.conf"},
	} {
		d := setuptest.New(t)
		d.Write("/sys/class/net/ens4/device", "")
		d.Write("/sys/class/net/ens4/addr_assign_type", "0")
		udev := "ID_NET_LINK_FILE=" + c.applied + "\nID_NET_NAME_SLOT=ens4\nID_NET_NAME_PATH="
		d.Udev = map[string]string{"ens4": udev + "enp0s4\n"}
		if c.own != "" {
			d.Write(c.own, "[Link]\nMTUBytes=9000\n")
		}
		warnings := prepare(t, d, twoNetworks())
		d.Udev["ens4"] = udev + "enp1s4\n"
		prepare(t, d, twoNetworks())
		if pin := d.Files()[dir+"90-sauh-ens4.link"]; c.own == "" {
			contains(t, pin, "\nName=ens4\nAlternativeName=enp0s4\n")
		} else if pin != "" || !strings.Contains(warnings, "ens4 is not pinned, because "+c.own) {
			t.Errorf("%+v: got the link file %q and the warnings %q", c, pin, warnings)
		}
	}
}

func TestTheRepositoryNeedsAnAddressAndAPublicKey(t *testing.T) {
	d, publisher := setuptest.New(t), apttest.NewPublisher(t)
	public := publisher.Run("gpg", "--armor", "--export")
	d.Write("/public", "\ufeff"+strings.ReplaceAll(public, "\n", "\r\n"))
	d.Write("/both", public+publisher.Run("gpg", "--armor", "--export-secret-keys"))
	const address = "https://example.test/sauh"
	for _, c := range [][3]string{
		{address, "", "repository-key: specify"},
		{address, "/missing", "no such file"},
		{address, "/both", "has a private key"},
		{address, "/etc/hosts", "not an OpenPGP public key"},
		{"", "/public", "not the address"},
		{"example.test/sauh", "/public", "not the address"},
		{"file:sauh", "/public", "not the address"},
		{address + " x", "/public", "not the address"},
		{address + "\nTrusted: yes", "/public", "not the address"},
		{"https://ann:secret@example.test", "/public", "auth.conf.d"},
	} {
		if c[1] != "" {
			c[1] = d.Root + c[1]
		}
		wantRefused(t, d, setup.Options{Repository: c[0], RepositoryKey: c[1]}, c[2])
	}
	prepare(t, d, setup.Options{Repository: "file:/mnt/sauh", RepositoryKey: d.Root + "/public"})
	prepare(t, d, setup.Options{Repository: address})
	contains(t, d.Files()["/etc/apt/sources.list.d/sauh.sources"], "URIs: "+address+"\n")
	contains(t, d.Files()["/etc/apt/keyrings/sauh.asc"], public)
	contains(t, d.Changes[len(d.Changes)-1], "apt-get", "sauh.sources")
}
