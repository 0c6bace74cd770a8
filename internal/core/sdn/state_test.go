package sdn_test

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/testutil"
)

func sampleFiles() sdn.Files {
	return sdn.Files{
		"simple: nat\n\tdhcp dnsmasq\n\tipam pve\n\tdnszone Lab.Example\n\nvlan: lan\n\tbridge vmbr0\n\tnodes n1\n\n" +
			"vxlan: wide\n\tpeers 192.0.2.1,192.0.2.2\n\tmtu 1400\n",
		"vnet: va\n\tzone nat\n\nvnet: vb\n\tzone lan\n\ttag 20\n\tvlanaware 0\n\nvnet: vc\n\tzone wide\n\ttag 20\n",
		"subnet: nat-10.1.0.0-24\n\tvnet va\n\tgateway 10.1.0.1\n\tsnat 1\n\tnat-allow 192.0.2.53\n" +
			"\tdhcp-range start-address=10.1.0.10,end-address=10.1.0.19\n" +
			"\tdhcp-range end-address=10.1.0.39,start-address=10.1.0.30\n\n" +
			"subnet: lan-192.0.2.0-24\n\tvnet vb\n\tgateway 192.0.2.254\n\nsubnet: wide-2001:db8::-64\n\tvnet vc\n",
	}
}

func sampleEnvironment() sdn.Environment {
	return sdn.Environment{Hosts: []string{"n1", "n2"}, Interfaces: []sdn.Interface{
		{Node: "n1", Name: "vmbr0", Addresses: []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}},
		{Node: "n2", Name: "eno2", Addresses: []netip.Prefix{netip.MustParsePrefix("10.100.0.2/24")}},
	}}
}

func appliedSample(t *testing.T) sdn.State {
	t.Helper()
	s := sdn.State{Pending: sampleFiles()}
	testutil.Must(t, s.Apply(sampleEnvironment()))
	return s
}

func wantRefusal(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %q", err, text)
	}
}

func TestConfigFilesResolveToNetworks(t *testing.T) {
	ip, prefix := netip.MustParseAddr, netip.MustParsePrefix
	want := []sdn.Network{
		{Name: "va", Zone: "nat", Type: sdn.Simple, DHCP: true, Domain: "lab.example", Subnets: []sdn.Subnet{{
			Prefix: prefix("10.1.0.0/24"), Gateway: ip("10.1.0.1"), SNAT: true,
			Allow: []netip.Prefix{prefix("192.0.2.53/32")},
			Ranges: []sdn.Range{
				{Start: ip("10.1.0.10"), End: ip("10.1.0.19")}, {Start: ip("10.1.0.30"), End: ip("10.1.0.39")},
			},
		}}},
		{
			Name: "vb", Zone: "lan", Type: sdn.VLAN, Nodes: []string{"n1"}, Tag: 20, Bridge: "vmbr0",
			Subnets: []sdn.Subnet{{Prefix: prefix("192.0.2.0/24"), Gateway: ip("192.0.2.254")}},
		},
		{
			Name: "vc", Zone: "wide", Type: sdn.VXLAN, Tag: 20, MTU: 1400,
			Peers:   []netip.Addr{ip("192.0.2.1"), ip("192.0.2.2")},
			Subnets: []sdn.Subnet{{Prefix: prefix("2001:db8::/64")}},
		},
	}
	diff := cmp.Diff(want, appliedSample(t).Applied.Networks, cmpopts.EquateComparable(netip.Addr{}, netip.Prefix{}),
		cmpopts.EquateEmpty())
	if diff != "" {
		t.Error(diff)
	}
}

func TestInvalidConfigurationIsRefused(t *testing.T) {
	const subnet, ranged = "subnet: nat-10.2.0.0-24;vnet va;", "gateway 10.2.0.1;dhcp-range start-address="
	for section, want := range map[string]string{
		"evpn: e1":                                        "no evpn zones",
		"vlan: nat;bridge vmbr1":                          "defined twice",
		"simple: toolongname":                             "not a valid name",
		"simple: z1;ipam netbox":                          "no external IPAM",
		"simple: z1;dns powerdns":                         "no DNS plugins",
		"simple: z1;peers 192.0.2.1":                      "not an option of type simple",
		"simple: z1;dhcp dnsmasq;dnszone a/b":             "not a DNS domain",
		"simple: z1;nodes n9":                             "n9 is not a node",
		"simple: z1;mtu 1,500":                            "not a number",
		"vlan: z1":                                        "needs the name of the bridge",
		"vxlan: z1;peers 192.0.2.1,2001:db8::1":           "mixes IPv4 and IPv6",
		"vnet: eno2;zone nat":                             "node n2 already has an interface",
		"vnet: lo;zone nat":                               "reserved",
		"vnet: v1;zone none":                              "zone none does not exist",
		"vnet: v1;zone nat;tag 5":                         "has no tag",
		"vnet: v1;zone wide":                              "tag: is missing",
		"vnet: v1;zone wide;tag 20":                       "already used by VNet vc",
		"vnet: v1;zone lan;tag 20":                        "already used by VNet vb",
		"vnet: v1;zone lan;tag 5000":                      "not a VLAN ID",
		"vnet: v1;zone nat;isolate-ports":                 "cannot isolate",
		"subnet: wide-10.0.0.0-12;vnet vc":                "overlaps 10.1.0.0/24 of network va",
		"subnet: nat-10.100.0.128-25;vnet va":             "a network of node n2",
		"subnet: nat-127.1.0.0-24;vnet va":                "reserved addresses",
		"subnet: wide-10.2.0.0-24;vnet va":                "is in zone nat",
		"vnet: v1;zone nat;vlanaware maybe":               "not a boolean",
		subnet + "gateway fd00::1":                        "IPv6",
		subnet + "gateway 10.3.0.1":                       "not a host address",
		subnet + "gateway 10.2.0.255":                     "not a host address",
		subnet + "nat-allow 192.0.2.1":                    "only to NAT",
		subnet + ranged + "10.2.0.9":                      "not a range",
		subnet + ranged + "10.2.0.9,end-address=10.2.1.9": "use at most 10.2.0.1-10.2.0.254",
		subnet + ranged + "10.2.0.9,end-address=10.2.0.8": "ends before",
	} {
		s := appliedSample(t)
		typ, _, _ := strings.Cut(section, ":")
		k := map[string]sdn.Kind{"vnet": sdn.VNetKind, "subnet": sdn.SubnetKind}[typ]
		s.Pending[k] += strings.ReplaceAll(section, ";", "\n\t") + "\n"
		t.Run(section, func(t *testing.T) { wantRefusal(t, s.Apply(sampleEnvironment()), want) })
	}
}

func TestOptionsWithoutEffectAreStoredAsInProxmoxVEAndReported(t *testing.T) {
	const ranged = ";dhcp-range start-address=10.2.0.0,end-address=10.2.0.255"
	for section, want := range map[string]string{
		"simple: z1;dnszone a.example":            "zone z1: dnszone: has no effect",
		"vlan: z1;bridge vmbr0;dnszone a.example": "zone z1: dnszone: has no effect",
		"vnet: v1;zone lan;tag 7;vlanaware 1":     "does not nest VLANs",
		"subnet: wide-10.2.0.0-24;vnet vc;gateway 10.2.0.1" +
			ranged: "dhcp-range: has no effect: zone wide has no DHCP",
		"subnet: wide-10.2.0.0-24;vnet vc;gateway 10.2.0.1;dhcp-dns-server 10.2.0.2":           "zone wide has no DHCP",
		"subnet: lan-10.2.0.0-24;vnet vb" + ranged:                                             "VLAN's router",
		"subnet: lan-10.2.0.0-24;vnet vb;gateway 10.2.0.1;snat 1":                              "snat: has no effect",
		"subnet: nat-10.2.0.0-24;vnet va;snat 1":                                               "has no gateway",
		"subnet: nat-10.2.0.0-24;vnet va;dnszoneprefix office":                                 "share one DNS domain",
		"subnet: nat-fd00::-64;vnet va;gateway fd00::1":                                        "IPv6",
		"subnet: nat-fd00::-64;vnet va;dhcp-range start-address=fd00::10,end-address=fd00::20": "IPv6",
	} {
		s := appliedSample(t)
		typ, _, _ := strings.Cut(section, ":")
		k := map[string]sdn.Kind{"vnet": sdn.VNetKind, "subnet": sdn.SubnetKind}[typ]
		s.Pending[k] += strings.ReplaceAll(section, ";", "\n\t") + "\n"
		testutil.Must(t, sdn.CheckFile(k, nil, []byte(s.Pending[k])))
		testutil.Must(t, s.Apply(sampleEnvironment()))
		if got := s.Running.WithoutEffect(); len(got) != 1 || !strings.Contains(got[0].String(), want) {
			t.Errorf("%s: got %q, want %q", section, got, want)
		}
		for _, n := range s.Applied.Networks {
			for i, subnet := range n.Subnets {
				if i > 0 &&
					(subnet.SNAT || subnet.Ranges != nil || subnet.DNSServer.IsValid() || subnet.Gateway.Is6()) {
					t.Errorf("%s: the nodes get %+v", section, subnet)
				}
			}
			if n.VLANAware {
				t.Errorf("%s: network %s is VLAN-aware", section, n.Name)
			}
		}
	}
}

func TestASubnetMayHaveHostBitsAndARangeThatCoversIt(t *testing.T) {
	s := appliedSample(t)
	s.Pending[sdn.SubnetKind] = "subnet: nat-10.78.10.0-21\n\tvnet va\n\tgateway 10.78.8.1\n" +
		"\tdhcp-range start-address=10.78.8.0,end-address=10.78.15.255\n"
	testutil.Must(t, s.Apply(sampleEnvironment()))
	subnet := s.Applied.Networks[0].Subnets[0]
	last, _ := subnet.PickLast(func(netip.Addr) bool { return false })
	if subnet.Prefix.String() != "10.78.8.0/21" || last.String() != "10.78.15.254" {
		t.Errorf("got %s, whose last address is %s", subnet.Prefix, last)
	}
}

func TestOnlyAVLANAwareVNetTakesTaggedNICs(t *testing.T) {
	s, nic := appliedSample(t), sdn.NIC{Key: "net0", Tagged: true}
	s.Pending[sdn.VNetKind] += "\nvnet: trunk\n\tzone wide\n\ttag 30\n\tvlanaware true\n"
	testutil.Must(t, s.Apply(sampleEnvironment()))
	trunk, _ := s.Applied.Network("trunk")
	testutil.Must(t, nic.Check(trunk))
	plain, _ := s.Applied.Network("vc")
	wantRefusal(t, nic.Check(plain), "has no VLANs")
	s.Pending[sdn.SubnetKind] += "\nsubnet: wide-10.2.0.0-24\n\tvnet trunk\n"
	wantRefusal(t, s.Apply(sampleEnvironment()), "cannot have subnets")
}

func TestDisconnectingChangeNamesAffectedGuests(t *testing.T) {
	const subnet = "nat-10.1.0.0-24"
	w, ip := sampleEnvironment(), netip.MustParseAddr
	w.NICs = []sdn.Attachment{
		{VMID: 100, Node: "n2", Network: "va"},
		{VMID: 101, Node: "n1", Network: "va", Static: ip("10.1.0.5")},
		{VMID: 102, Node: "n1", Network: "vb"},
	}
	w.Leases = []sdn.Lease{
		{Network: "va", Address: ip("10.1.0.10"), VMID: 100}, {Network: "va", Address: ip("10.1.0.11"), VMID: 999},
	}
	w.Forwards = []sdn.Forward{{VMID: 100, Network: "va"}}
	for want, edit := range map[string]func(*sdn.Files) error{
		"network vb is in use by guest 102;": func(f *sdn.Files) error {
			return errors.Join(f.Remove(sdn.SubnetKind, "lan-192.0.2.0-24"), f.Remove(sdn.VNetKind, "vb"))
		},
		"network va is in use by guest 100;": func(f *sdn.Files) error {
			return f.Update(sdn.ZoneKind, "nat", sdn.Settings{"nodes": {"n1"}}, "")
		},
		": 10.1.0.10 (guest 100), 10.1.0.5 (guest 101);": func(f *sdn.Files) error {
			return f.Remove(sdn.SubnetKind, subnet)
		},
		": 10.1.0.10 (guest 100);": func(f *sdn.Files) error {
			return f.Update(sdn.SubnetKind, subnet, sdn.Settings{"gateway": {"10.1.0.10"}}, "")
		},
		"first remove those of guest 100": func(f *sdn.Files) error {
			return f.Update(sdn.SubnetKind, subnet,
				sdn.Settings{"gateway": nil, "snat": nil, sdn.AllowKey: nil, sdn.RangeKey: nil}, "")
		},
	} {
		s := appliedSample(t)
		wantRefusal(t, s.Edit(w, sdn.ZoneKind, "", edit), want)
		wantRefusal(t, s.Apply(w), want)
	}
	s := appliedSample(t)
	s.Pending[sdn.SubnetKind] = strings.Replace(s.Pending[sdn.SubnetKind], subnet, "nat-10.1.0.0-23", 1)
	testutil.Must(t, s.Apply(w)) // a subnet can grow
}

func TestAPrivateNetworkLeavesPendingChangesPending(t *testing.T) {
	s, w := appliedSample(t), sampleEnvironment()
	s.Pending[sdn.ZoneKind] += "\nevpn: copied\n"
	s.Pending[sdn.VNetKind] += "\nvnet: draft\n\tzone wide\n\ttag 10000\n"
	s.Pending[sdn.SubnetKind] += "\nsubnet: wide-10.100.1.0-24\n\tvnet draft\n"
	before := s
	testutil.Must(t, s.CreatePrivate(w, "office", netip.Prefix{}, true))
	n, _ := s.Applied.Network("office")
	if len(s.Applied.Networks) != 4 || n.Tag != 10001 || !n.DHCP || !n.Routed()[0].SNAT ||
		n.Subnets[0].Prefix.String() != "10.100.2.0/24" {
		t.Errorf("applied %+v", s.Applied)
	}
	if changes := testutil.Value(s.Changes())(t); len(changes) != 3 {
		t.Errorf("pending: %+v", changes)
	}
	for name, want := range map[string]string{
		"draft": "already exists", "wide": "zone wide", "vmbr0": "bridge", "a-b": "valid name",
	} {
		attempt := s
		wantRefusal(t, attempt.CreatePrivate(w, name, netip.Prefix{}, true), want)
	}
	for subnet, want := range map[string]string{
		"10.100.1.0/25": "network draft", "10.7.0.0/30": "/28 or larger", "10.7.0.1/24": "use 10.7.0.0/24",
	} {
		attempt := s
		wantRefusal(t, attempt.CreatePrivate(w, "more", netip.MustParsePrefix(subnet), true), want)
	}
	testutil.Must(t, s.DeleteNetwork(w, "office"))
	if s.Pending != before.Pending || s.Running != before.Running || len(s.Applied.Networks) != 3 {
		t.Errorf("left %+v", s)
	}
}

func TestCheckFileIgnoresReferencesAndExistingErrors(t *testing.T) {
	for k, text := range sampleFiles() {
		testutil.Must(t, sdn.CheckFile(sdn.Kind(k), nil, []byte(text)))
	}
	const old = "evpn: e1\n"
	testutil.Must(t, sdn.CheckFile(sdn.ZoneKind, []byte(old), []byte("simple: z1\n"+old)))
	err := sdn.CheckFile(sdn.ZoneKind, []byte(old), []byte(old+"simple: z1\n\tmtu big\n"))
	if wantRefusal(t, err, "line 3: mtu:"); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("%v is not ErrInvalid", err)
	}
}
