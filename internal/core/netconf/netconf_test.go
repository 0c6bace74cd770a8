package netconf_test

import (
	"errors"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"pgregory.net/rapid"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
)

func sample(t testing.TB) string {
	text, err := os.ReadFile("testdata/interfaces")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func parse(text string) *netconf.Config {
	c, err := netconf.Parse(text, func(string, string, bool) ([]netconf.Source, error) {
		return []netconf.Source{
			{Name: "/etc/network/interfaces.d/san", Text: "auto san\niface san\n bridge-ports ens9"},
		}, nil
	})
	if err != nil {
		panic(err)
	}
	return c
}

func host() netconf.Host {
	h := netconf.Host{Links: map[string]string{"vmbr0": "bridge"}, Guests: map[string][]string{"vmbr0": {"tap100i0"}}}
	h.Peers = map[netip.Addr]string{netip.MustParseAddr("192.0.2.99"): "n2"}
	for _, nic := range []string{"eno1", "eno2", "ens5", "ens6", "ens7", "ens9"} {
		h.Links[nic] = "eth"
	}
	return h
}

// run executes edits such as "create bond0 bond slaves=ens5,ens6; set ens5 mtu=; remove bond0".
func run(c *netconf.Config, script string) (_ *netconf.Config, err error) {
	for step := range strings.SplitSeq(script, "; ") {
		words, p := strings.Split(step, " "), netconf.Params{}
		for _, w := range words {
			if key, value, ok := strings.Cut(w, "="); ok {
				p[key] = value
			}
		}
		switch words[0] {
		case "create":
			c, err = c.Create(host(), words[1], words[2], p)
		case "set":
			c, err = c.Update(host(), words[1], "", p)
		case "move":
			c, err = c.MoveToBridge(host(), words[1], words[2], "02:00:00:00:00:01")
		default:
			c, err = c.Remove(host(), words[1])
		}
		if err != nil {
			return nil, err
		}
	}
	return c, nil
}

func mustRun(t *testing.T, c *netconf.Config, script string) *netconf.Config {
	t.Helper()
	c, err := run(c, script)
	if err != nil {
		t.Fatalf("%s: %v", script, err)
	}
	return c
}

func diff(want, got any) string {
	return cmp.Diff(want, got, cmpopts.EquateComparable(netip.Prefix{}, netip.Addr{}), cmpopts.EquateEmpty())
}

func TestParseInterfacesWithAnyLineEndingOrBOM(t *testing.T) {
	want := []netconf.Interface{
		{
			Name: "san", Kind: "bridge", File: "/etc/network/interfaces.d/san", Autostart: true, Method: "manual",
			Ports: []string{"ens9"},
		},
		{Name: "lo", Kind: "loopback", Autostart: true, Method: "loopback"},
		{
			Name: "eno1", Kind: "eth", Autostart: true, Method: "static", Method6: "static",
			Addresses: []netip.Prefix{netip.MustParsePrefix("192.0.2.11/24"), netip.MustParsePrefix("2001:db8::11/64")},
			Gateways:  []netip.Addr{netip.MustParseAddr("192.0.2.1")},
			Options: []string{
				"broadcast 192.0.2.255", "dns-nameservers 192.0.2.1",
				"post-up ip route add 198.51.100.0/24 via 192.0.2.2",
			},
		},
		{Name: "eno2", Kind: "eth", Autostart: true, Method: "manual"},
		{
			Name: "vmbr0", Kind: "bridge", Autostart: true, Method: "manual", Ports: []string{"eno2"},
			Comment: "guests",
			Options: []string{"bridge_stp off"},
		},
	}
	text := sample(t)
	for _, variant := range []string{
		text, strings.ReplaceAll(text, "\n", "\r\n"), strings.ReplaceAll(text, "\n", "\r"),
		"\ufeff" + strings.TrimSpace(text),
	} {
		if d := diff(want, parse(variant).Interfaces()); d != "" {
			t.Error(d)
		}
	}
}

func TestAnEditChangesOnlyItsLines(t *testing.T) {
	const bridge = "\tbridge-stp off\n\tbridge-fd 0\n\tbridge-ports-condone-regex ^(tap|veth)[0-9]+i[0-9]+$\n"
	for script, changes := range map[string][]string{
		"set eno1 cidr=192.0.2.11/24 autostart=1": nil,
		"create vmbr1 bridge; remove vmbr1":       nil,
		"set eno1 cidr=192.0.2.12/24":             {"192.0.2.11\n    netmask 255.255.255.0", "192.0.2.12/24"},
		"set eno1 cidr=": {
			"inet static\n    address 192.0.2.11\n    netmask 255.255.255.0\n    broadcast 192.0.2.255\n" +
				"    gateway 192.0.2.1",
			"inet manual",
		},
		"set eno1 mtu=9000": {
			"via 192.0.2.2\n", "via 192.0.2.2\n    mtu 9000\n", "netmask 64\n", "netmask 64\n    mtu 9000\n",
		},
		"set eno2 autostart=0": {"auto lo eno2", "auto lo"},
		"set vmbr0 bridge_ports=ens7 mtu=9000 comments=": {
			"eno2\n\tbridge_stp   off\n#guests\n",
			"ens7\n\tbridge_stp   off\n\tmtu 9000\n\niface ens7 inet manual\n\tmtu 9000\n",
		},
		"set vmbr0 address=10.0.0.1 netmask=255.0.0.0 cidr6=fd00::1/64": {
			"vmbr0 inet manual", "vmbr0 inet static", "#guests", "\taddress 10.0.0.1/8\n\taddress fd00::1/64\n#guests",
		},
		"create bond0 bond slaves=ens5,ens6 bond_mode=802.3ad bond_xmit_hash_policy=layer3+4; " +
			"set bond0 bond_mode=active-backup bond-primary=ens5; create bond0.20 vlan autostart=1 " +
			"cidr=10.9.2.11/24; create vmbr1 bridge bridge_ports=bond0 bridge_vlan_aware=1": {
			"#guests\n", "#guests\n\niface bond0 inet manual\n\tbond-slaves ens5 ens6\n\tbond-mode active-backup\n" +
				"\tbond-miimon 100\n\tbond-primary ens5\n\niface ens5 inet manual\n\niface ens6 inet manual\n\n" +
				"auto bond0.20\niface bond0.20 inet static\n\taddress 10.9.2.11/24\n\n" +
				"iface vmbr1 inet manual\n\tbridge-ports bond0\n\tbridge-vlan-aware yes\n\tbridge-vids 2-4094\n" +
				bridge,
		},
	} {
		for _, eol := range []string{"\n", "\r\n"} {
			ends := strings.NewReplacer("\n", eol)
			got := mustRun(t, parse(ends.Replace(sample(t))), script).String()
			if d := cmp.Diff(ends.Replace(strings.NewReplacer(changes...).Replace(sample(t))), got); d != "" {
				t.Errorf("%s: %s", script, d)
			}
		}
	}
}

func TestABridgeTakesOverTheSettingsOfANIC(t *testing.T) {
	before := parse(sample(t))
	after := parse(mustRun(t, before, "move eno1 vmbr1").String())
	old, _ := before.Interface("eno1")
	nic, _ := after.Interface("eno1")
	bridge, _ := after.Interface("vmbr1")
	if d := diff(netconf.Interface{Name: "eno1", Kind: "eth", Autostart: true, Method: "manual"}, nic); d != "" {
		t.Error(d)
	}
	old.Name, old.Kind, old.Ports = "vmbr1", "bridge", []string{"eno1"}
	old.Options = append(old.Options, "bridge-stp off", "bridge-fd 0",
		"bridge-ports-condone-regex ^(tap|veth)[0-9]+i[0-9]+$",
		"hwaddress 02:00:00:00:00:01")
	if d := diff(old, bridge); d != "" {
		t.Error(d)
	}
}

func TestInvalidInputIsRefusedByField(t *testing.T) {
	for script, want := range map[string]string{
		"create vmbr0 bridge": "iface: interface already exists",
		"create a234567890123456 bridge": "iface: \"a234567890123456\" is not " +
			"a valid",
		"create a\nb bridge":                    "iface: \"a\\nb\" is not a valid",
		"create tap100i1 bridge":                "iface: the name tap100i1 is reserved",
		"create ens5 bridge":                    "iface: ens5 already exists",
		"create br.5 bridge":                    "iface: ifupdown2 treats",
		"create vmbr1 OVSBridge":                "type: ",
		"create vmbr1 bridge ovs_tag=5":         "ovs_tag: this setting is not supported",
		"create vmbr1 bridge slaves=ens5":       "slaves: applies only to a bond",
		"create vmbr1 bridge bridge_ports=ens8": "bridge_ports: vmbr1 uses ens8",
		"create vmbr1 bridge bridge_ports=eno2": "bridge_ports: " +
			"eno2 cannot be part of both",
		"create vmbr1 bridge bridge_ports=ens9": "bridge_ports: " +
			"ens9 cannot be part of both",
		"create vmbr1 bridge bridge_ports=eno1": "bridge_ports: eno1 cannot both have " +
			"an address",
		"create vmbr1 bridge bridge_ports=vmbr0": "bridge_ports: vmbr0 has type bridge",
		"create vmbr1 bridge bridge_ports=vmbr1.5": "bridge_ports: vmbr1 would be built " +
			"on itself",
		"create vmbr1 bridge bridge_vlan_aware=1 bridge_vids=9-5":            "bridge_vids: \"9-5\"",
		"create bond0 bond slaves=ens5 bond_mode=balance-slb":                "bond_mode: ",
		"create b0 bond slaves=ens5 bond_mode=balance-tlb bond-primary=ens6": "bond-primary: the primary",
		"create ens5.4095 vlan":                                      "iface: the VLAN ID",
		"create ens5.5 vlan vlan-id=6":                               "vlan-id: the name ens5.5 implies",
		"create vlan5 vlan":                                          "vlan-raw-device: specify",
		"create ens5.5 vlan mtu=9000":                                "mtu: the MTU 9000 of ens5.5 exceeds",
		"create ens5.5 vlan; create vlan5 vlan vlan-raw-device=ens5": "vlan-id: ens5.5 and vlan5",
		"set eno2 cidr=10.0.0.1/8":                                   "cidr: eno2 cannot both",
		"set ens5 cidr=192.0.2.99/24": "cidr: 192.0.2.99 is an address of " +
			"node n2",
		"set ens5 cidr=10.0.0.1":                        "cidr: \"10.0.0.1\" is not a valid",
		"set ens5 cidr6=10.0.0.1/8":                     "cidr6: ",
		"set ens5 address=10.0.0.1 netmask=255.0.255.0": "netmask: ",
		"set ens5 cidr=10.0.0.2/8 gateway=10.0.0.1":     "gateway: eno1 and ens5 would both",
		"create ens8:1 alias":                           "iface: an alias",
		"create eno1:x alias":                           "iface: an alias",
		"create eno1:1 bridge":                          "iface: an alias",
		"set ens5 mtu=100":                              "mtu: ",
		"set ens5 comments=a\rup":                       "comments: use text without",
		"set ens5 comments=a\\":                         "comments: remove \\",
		"set ens5 comments6=${x}":                       "comments6: remove ${",
		"set san mtu=1400": "iface: san is defined in " +
			"/etc/network/interfaces.d/san",
		"set lo mtu=1400": "iface: Sauh does not edit",
		"set vmbr0 bridge_vlan_aware=1": "bridge_vlan_aware: " +
			"running guests use vmbr0 (tap100i0)",
		"remove vmbr0": "iface: running guests use vmbr0",
		"remove eno2":  "iface: eno2 is used by vmbr0",
		"remove vmbr9": "iface: interface does not exist",
	} {
		c := parse(sample(t))
		if _, err := run(c, script); !errors.Is(err, model.ErrInvalid) || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", script, err, want)
		}
		if c.String() != sample(t) {
			t.Errorf("%q changed the configuration", script)
		}
	}
}

func TestSuspiciousButValidInputIsStagedWithNote(t *testing.T) {
	for _, c := range [][3]string{ // the edit, a part of the file, and a part of the only note
		{
			"set eno1 cidr=192.0.2.10/32; create vmbr1 bridge cidr=192.0.2.10/32",
			"vmbr1 inet static\n\taddress 192.0.2.10/32",
		},
		{"create vmbr1 bridge cidr=192.0.2.11/32", "address 192.0.2.11/32"},
		{"set ens5 cidr=192.0.2.11/25", "address 192.0.2.11/25", "eno1 and ens5 both have"},
		{"set ens5 cidr=10.0.0.0/24", "address 10.0.0.0/24", "network or broadcast"},
		{"set eno1 cidr=10.0.0.2/8", "gateway 192.0.2.1", "outside the subnet"},
		{"set ens5 gateway6=fe80::1", "gateway fe80::1"},
		{"set ens5 gateway6=fd00::1", "gateway fd00::1", "no static address"},
		{
			"create eno1:1 alias cidr=10.0.0.2/8 autostart=1",
			"auto eno1:1\niface eno1:1 inet static\n\taddress 10.0.0.2/8",
		},
		{"create ens8 eth; create vmbr1 bridge bridge_ports=ens8", "bridge-ports ens8", "no NIC ens8"},
		{"create b0 bond", "bond-slaves none", "has no NICs"},
		{"create b0 bond slaves=ens5,ens5; create b1 bond slaves=b0,ens6", "bond-slaves ens5\n"},
		{"create b0 bond slaves=ens5; set ens5 mtu=9000", "mtu 9000", "give both the same"},
		{"create b0 bond slaves=ens5; create ens5.7 vlan", "iface ens5.7", "bypasses the bond"},
		{"set ens5 comments=C:\\a\r\n\nup", "#C:\\a\n#\n#up\n"},
	} {
		got := parse(mustRun(t, parse(sample(t)), c[0]).String())
		notes := got.Notes(host())
		if !strings.Contains(got.String(), c[1]) || len(notes) != min(1, len(c[2])) ||
			!strings.Contains(strings.Join(notes, ""), c[2]) {
			t.Errorf("%q: got the notes %q for\n%s", c[0], notes, got)
		}
	}
}

func TestInapplicableSettingIsDroppedWithWarning(t *testing.T) {
	before := mustRun(t, parse(sample(t)), "create b0 bond slaves=ens5")
	for _, c := range [][3]string{
		{"vmbr0", "bridge_vids", "5"}, {"b0", "bond-primary", "ens5"}, {"b0", "bond_xmit_hash_policy", "layer2"},
	} {
		after := mustRun(t, before, "set "+c[0]+" "+c[1]+"="+c[2])
		notes := netconf.EditNotes(host(), before, after, c[0], netconf.Params{c[1]: c[2]})
		if after.String() != before.String() || len(notes) != 1 || !strings.Contains(notes[0], "no effect") {
			t.Errorf("%s: got the notes %q for\n%s", c[1], notes, after)
		}
	}
}

func TestTheNodesAddressMayMoveButNotDisappear(t *testing.T) {
	current, keep := parse(sample(t)), []netip.Addr{netip.MustParseAddr("192.0.2.11")}
	const bond = "set eno1 cidr= cidr6=; create bond0 bond slaves=eno1 cidr=192.0.2.11/24"
	for script, valid := range map[string]bool{
		"set eno1 cidr=": false, "set eno1 autostart=0": false, bond: false, bond + " autostart=1": true,
		bond + "; create bond0.5 vlan autostart=1": true,
	} {
		if err := netconf.CheckApply(host(), current, mustRun(t, current, script), keep); (err == nil) != valid {
			t.Errorf("%s: got %v", script, err)
		}
	}
}

func TestCheckApplyRejectsAnotherNodesAddress(t *testing.T) {
	staged := parse(sample(t) + "\nauto ens5\niface ens5\n address 192.0.2.99/24\n")
	if err := netconf.CheckApply(host(), parse(sample(t)), staged, nil); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("got %v", err)
	}
}

func TestVLANMissingFromBridgeVIDsGetsWarning(t *testing.T) {
	for tag, want := range map[string]int{"1": 0, "10": 0, "11": 1, "150": 0, "200": 1} {
		c := mustRun(t, parse(sample(t)),
			"create vmbr1 bridge bridge_ports=ens5 bridge_vlan_aware=1 bridge_vids=10,100-199; create vmbr1."+tag+
				" vlan autostart=1")
		if notes := c.Notes(host()); len(notes) != want {
			t.Errorf("VLAN %s: got %q", tag, notes)
		}
	}
}

func TestAReloadKeepsTapsAndIncludesHotplugInterfaces(t *testing.T) {
	got := parse("source x\nallow-hotplug eno1 usb0\niface eno1 inet dhcp\n# note\niface br0\n bridge-ports none\n" +
		" bridge-ports-condone-regex ^veth\n").ForReload(host())
	const tap = "^(tap|veth)[0-9]+i[0-9]+$\n"
	want := "auto san\niface san\n bridge-ports ens9\n bridge-ports-condone-regex " + tap +
		"auto eno1\niface eno1 inet dhcp\niface br0\n bridge-ports none\n bridge-ports-condone-regex ^veth|" + tap
	if d := cmp.Diff(want, got); d != "" {
		t.Error(d)
	}
}

func TestRemovalsListLeftoversOfIfup(t *testing.T) {
	from := mustRun(t, parse(sample(t)+"\niface ens7 inet dhcp\n"),
		"create vlan5 vlan vlan-raw-device=ens5; create vmbr1 bridge bridge_ports=ens5.7; "+
			"create vmbr2 bridge cidr=10.0.0.1/8 autostart=1")
	to := mustRun(t, from, "set vlan5 vlan-raw-device=ens6; remove vmbr1; remove ens7; set eno1 cidr=; "+
		"set vmbr2 autostart=0")
	want := netconf.Removal{
		Stop: []string{"ens7"}, Links: []string{"vlan5", "vmbr1", "ens5.7"},
		Addresses: map[string][]netip.Prefix{
			"eno1": {netip.MustParsePrefix("192.0.2.11/24")}, "vmbr2": {netip.MustParsePrefix("10.0.0.1/8")},
		},
		Gateways: map[string][]netip.Addr{"eno1": {netip.MustParseAddr("192.0.2.1")}},
	}
	if d := diff(want, netconf.Removals(from, to)); d != "" {
		t.Error(d)
	}
}

// Files are random sequences of valid, misplaced and broken lines.
func TestEditPreservesUnrelatedLinesOfRandomFiles(t *testing.T) {
	pieces := append(strings.SplitAfter(sample(t), "\n"), "iface", "iface ens5\n", "auto\n", "\\", "\r\n", "#", "\xff",
		" address x\n", " netmask\n", "auto ens5\n", "iface ens5 inet dhcp\n", "iface ens5 inet6 auto\n", " mtu 1400\n")
	rapid.Check(t, func(t *rapid.T) {
		text := strings.Join(rapid.SliceOfN(rapid.SampledFrom(pieces), 0, 40).Draw(t, "lines"), "")
		before := parse(text)
		if before.String() != text {
			t.Fatalf("parsing changed the text to %q", before)
		}
		name := rapid.SampledFrom([]string{"eno1", "ens5", "vmbr0"}).Draw(t, "name")
		setting := rapid.SampledFrom([]string{
			"cidr=10.1.1.1/24", "cidr6=fd00::1/64", "mtu=1300", "comments=x", "comments6=x", "autostart=1",
			"autostart=0",
		}).Draw(t, "setting")
		after, err := run(before, "set "+name+" "+setting)
		if err != nil {
			return
		}
		after = parse(after.String())
		after.ForReload(host())
		others := func(c *netconf.Config) []netconf.Interface {
			list := slices.DeleteFunc(c.Interfaces(), func(i netconf.Interface) bool {
				return i.Name == name || i.Name == "eno2" // the port of vmbr0 may get a stanza
			})
			for n := range list {
				// deleting an "auto" line can attach a comment to another stanza
				list[n].Comment, list[n].Comment6 = "", ""
			}
			return list
		}
		if d := diff(others(before), others(after)); d != "" {
			t.Fatalf("other interfaces changed: %s", d)
		}
		if again, err := run(after, "set "+name+" "+setting); err != nil || again.String() != after.String() {
			t.Fatalf("the edit did not take effect: %v\n%s\n%s", err, after, again)
		}
		rest := after.String()
		for l := range strings.Lines(text) {
			if l = strings.TrimSpace(l); strings.HasPrefix(l, "dns-") || strings.HasPrefix(l, "map") {
				_, next, ok := strings.Cut(rest, l)
				if rest = next; !ok {
					t.Fatalf("%q is lost", l)
				}
			}
		}
	})
}
