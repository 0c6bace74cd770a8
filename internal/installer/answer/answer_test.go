package answer_test

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/installer"
	"sauh.dev/sauh/internal/installer/answer"
	"sauh.dev/sauh/internal/installer/installertest"
	"sauh.dev/sauh/internal/testutil"
)

const valid = `[global]
keyboard = "fr-ch"
country = "id"
fqdn = "n2.example.com"
mailto = "root@example.com"
timezone = "Asia/Jakarta"
root-password = "top secret"

[network]
source = "from-answer"
cidr = "192.0.2.12/24"
gateway = "192.0.2.1"
dns = "192.0.2.2"
filter.ID_NET_NAME = "eno[!2]"

[disk-setup]
filesystem = "xfs"
disk-list = ["sda"]

[cluster]
cidr = "10.10.10.2/24"
filter.ID_NET_NAME = "*2"
create = "demo"
`

const static = `source = "from-answer"
cidr = "192.0.2.12/24"
gateway = "192.0.2.1"
dns = "192.0.2.2"
filter.ID_NET_NAME = "eno[!2]"`

var join = fmt.Sprintf("join = %q\npassword = %q\nfingerprint = %q", installertest.Member, installertest.Password,
	strings.ToLower(installertest.Fingerprint))

// edited returns the valid file with the given old, new pairs replaced.
func edited(t *testing.T, pairs ...string) string {
	text := valid
	for i := 0; i < len(pairs); i += 2 {
		if !strings.Contains(text, pairs[i]) {
			t.Fatalf("the file has no %q", pairs[i])
		}
		text = strings.Replace(text, pairs[i], pairs[i+1], 1)
	}
	return text
}

func plan(t *testing.T, s *installertest.Server, text string, reinstall bool) (*installer.Plan, error) {
	t.Helper()
	file, err := answer.Parse([]byte(text))
	if err != nil {
		return nil, err
	}
	p, err := file.Plan(t.Context(), s.Machine, reinstall)
	if changes := s.Changes(); len(changes) > 0 {
		t.Errorf("planning ran %q", changes)
	}
	return p, err
}

func TestEquivalentAnswerFilesGiveSamePlan(t *testing.T) {
	s := installertest.New(t)
	want := &installer.Plan{
		Disk: s.Devices[0], Node: "n2", Domain: "example.com", Password: "top secret", TimeZone: "Asia/Jakarta",
		Keyboard: "ch:fr", Gateway: netip.MustParseAddr("192.0.2.1"), DNS: netip.MustParseAddr("192.0.2.2"),
		Mgmt:        installer.Link{NIC: "eno1", Address: netip.MustParsePrefix("192.0.2.12/24")},
		Cluster:     installer.Link{NIC: "eno2", Address: netip.MustParsePrefix("10.10.10.2/24")},
		ClusterName: "demo", HAProfile: "default",
	}
	for _, text := range []string{
		valid,
		"\ufeff" + strings.ReplaceAll(valid, "\n", "\r\n"),
		edited(t, "root-password", "root_password", "disk-list", "disk_list"),
		edited(t, `disk-list = ["sda"]`, `filter.DEVNAME = "*da"`),
		edited(t, `disk-list = ["sda"]`, `filter = {ID_SERIAL = "A*", ID_WWN = "*"}`),
		edited(t, `disk-list = ["sda"]`, "filter-match = 'all'\nfilter = {ID_SERIAL = 'A*', DEVNAME = '/dev/*'}"),
	} {
		got := testutil.Value(plan(t, s, text, false))(t)
		if diff := cmp.Diff(want, got, cmpopts.EquateComparable(netip.Addr{}, netip.Prefix{})); diff != "" {
			t.Errorf("%s\n%s", text, diff)
		}
	}
	if !testutil.Value(plan(t, s, edited(t, `"xfs"`, `"ext4"`), false))(t).Ext4 {
		t.Error("the plan ignores the file system")
	}
	if notices := testutil.Value(answer.Parse([]byte(valid)))(t).Notices; len(notices) != 2 {
		t.Errorf("got the notices %q, want one each for country and mailto", notices)
	}
}

func TestSSHKeysAreInstalledOnePerLine(t *testing.T) {
	const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIC7TSMBdLjgbQNDtchQgUxPSYIF9312M3u6OrWQUlNnE"
	text := edited(t, "[network]", fmt.Sprintf("root-ssh-keys = [%q, %q]\n[network]", key+" laptop\n", " "+key+" desk"))
	got := testutil.Value(plan(t, installertest.New(t), text, false))(t).SSHKeys
	if want := key + " laptop\n" + key + " desk\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFilterMatchWithoutAFilterGivesANotice(t *testing.T) {
	file := testutil.Value(answer.Parse([]byte(edited(t, "disk-list", "filter-match = 'all'\ndisk-list"))))(t)
	if notices := strings.Join(file.Notices, "\n"); !strings.Contains(notices, "filter-match has no effect") {
		t.Errorf("got the notices %q", notices)
	}
}

func TestAnInvalidFileNamesTheFieldAndShowsNoPassword(t *testing.T) {
	key := func(valid time.Duration) string {
		return fmt.Sprintf("join-key = %q", installertest.Key(time.Now().Add(valid)))
	}
	const create, disks, password = `create = "demo"`, `disk-list = ["sda"]`, `root-password = "top secret"`
	for _, c := range [][]string{
		{"global.fqdn: \"n_2.", "n2.", "n_2."},
		{"global.fqdn: is missing", `fqdn = "n2.example.com"`, ""},
		{"global.fqnd: unknown field", "fqdn", "fqnd"},
		{"global.fqdn.source: requires", `fqdn = "n2.example.com"`, `fqdn.source = "from-dhcp"`},
		{"global.keyboard: \"us\" is not supported; use en-us, de", "fr-ch", "us"},
		{"global.timezone:", "Asia/Jakarta", "../../etc/passwd"},
		{"global.root-password: the password must", "top secret", `top secret\nbin:x`},
		{"global.root-password: must be one text", `"top secret"`, "12345678"},
		{"global.root-password: is set twice", password, password + "\nroot_password = 'top secret'"},
		{"global.root-password-hashed: is not a complete", password, `root-password-hashed = "$6$top secret"`},
		{"global.root-ssh-keys:", password, password + "\nroot-ssh-keys = ['ssh-rsa']"},
		{"global.reboot-on-error: must be true or false", password, password + "\nreboot-on-error = 'no'"},
		{`line 7: "root-password"`, `"top secret"`, "top secret"},
		{"line 7 contains the typographic quote", `"top secret"`, "“top secret”"},
		{"network.cidr: \"192.0.2.12\" is not", "2.12/24", "2.12"},
		{"network.cidr: 192.0.2.255 is the network or broadcast", "2.12/24", "2.255/24"},
		{"network.cidr: another machine on eno1", "2.12/24", "2.11/24"},
		{"network.cidr: requires source", "from-answer", "from-dhcp"},
		{"network.gateway: the gateway must", `"192.0.2.1"`, `"192.0.3.1"`},
		{"network.dns:", `"192.0.2.2"`, `"ns1"`},
		{"network.filter: is missing", `filter.ID_NET_NAME = "eno[!2]"`, ""},
		{"network.filter: matches eno1 and eno2", "eno[!2]", "*"},
		{`network.filter: matches none of this machine's 2 devices: eno1 has ID_NET_NAME="eno1"`, "eno[!2]", "wlan0"},
		{"network.filter.ID_NET_NAME: is not a pattern", "eno[!2]", "eno["},
		{"disk-setup.filesystem: \"zfs\" is not supported", `"xfs"`, "'zfs'\nzfs.raid = 'raid1'"},
		{"disk-setup.lvm.hdsize: use a size in GiB of at least 8", disks, disks + "\nlvm.hdsize = 2"},
		{"disk-setup.lvm.hdsize: must be a number", disks, disks + "\nlvm.hdsize = '20G'"},
		{"disk-setup.lvm.size: unknown field", disks, disks + "\nlvm.size = 20"},
		{"network.vlan.vid: is not supported; install on one NIC", static, static + "\nvlan.vid = 5"},
		{"disk-setup.disk-list: name exactly one", `"sda"`, `"sda", "sdb"`},
		{"disk-setup.disk-list: name exactly one", disks, ""},
		{"disk-setup.disk-list: must be a list", `["sda"]`, `"sda"`},
		{`disk-setup.disk-list: "sdc" is not among this machine's disks [sda sdb]`, "sda", "sdc"},
		{"disk-setup.disk-list: /dev/sdb  4000 GiB  [red]HDD  B2 holds data (ceph_bluestore)", "sda", "sdb"},
		{"disk-setup.filter: matches sda and sdb", disks, `filter = {ID_SERIAL = "A1", DEVNAME = "*b"}`},
		{"first-boot.source: is missing", create, "[first-boot]\nordering = 'fully-up'"},
		{"first-boot.ordering: \"late\" is not", create, "[first-boot]\nsource = 'from-iso'\nordering = 'late'"},
		{"first-boot.url: must be an http", create, "[first-boot]\nsource = 'from-url'"},
		{"[post-installation-webhook]: is not supported", create, "[post-installation-webhook]\nurl = 'x'"},
		{"cluster.cidr: the cluster network must not overlap", "10.10.10.2/24", "192.0.2.99/25"},
		{"cluster.cidr: requires the NIC", `filter.ID_NET_NAME = "*2"`, ""},
		{"cluster.filter: eno1 is the NIC of the management", "*2", "*1"},
		{"cluster.create:", "demo", "my cluster"},
		{"cluster.ha-profile:", create, create + "\nha-profile = 'quick'"},
		{"cluster.join: use only one", create, create + "\n" + join},
		{"cluster.fingerprint: is missing", create, "join = 'n1'\npassword = 'top secret'"},
		{"cluster.join: authentication failure", create, join, installertest.Password, "top secret"},
		{"cluster.join-key: invalid join key", create, "join-key = 'sauh1-abc'"},
		{"cluster.join-key: the join key has expired", create, key(-time.Hour)},
		{
			"cluster.join-key: a node of cluster demo has the address 10.10.10.1", create, key(time.Hour), "10.2/24",
			"10.1/24",
		},
		{"line 7 is not valid", password, `root-password: "top secret=="`},
		{"line 7 is not valid", password, "top secret=="},
		{`line 19: "overwrite"`, disks, disks + "\noverwrite = True"},
		{"country: is in no section", "[global]", ""},
		{"[networks]: unknown section", "[network]", "[networks]"},
		{"global.fqdn: would be the node's name", "n2.example.com", "from-dhcp"},
		{"global.root-password: is a password hash", "top secret", "$6$salt$" + strings.Repeat("a", 86)},
		{"global.root-ssh-keys: entry 1: is empty", password, password + "\nroot-ssh-keys = ['']"},
		{"network.cidr: /32 is not a usable prefix length", "2.12/24", "2.12/32"},
		{"network.cidr: 169.254.1.2 is a loopback, link-local", "192.0.2.12", "169.254.1.2"},
		{"network.gateway: the gateway must", `"192.0.2.1"`, `"192.0.2.0"`},
		{"network.gateway: the gateway must", `"192.0.2.1"`, `"192.0.2.255"`},
		{"network.dns: 127.0.0.53 is a loopback", `"192.0.2.2"`, `"127.0.0.53"`},
		{"network.filter: must name a udev property, as in filter.ID_NET_NAME", "filter.ID_NET_NAME", "filter"},
		{"network.filter.ID_NET_NAME_MAC: cannot match", `NAME = "eno[!2]"`, `NAME_MAC = "*080027AABB01"`},
		{"network.filter.ID_NET_NAME_MAC: cannot match", `NAME = "eno[!2]"`, `NAME_MAC = "*08:00:27:aa:bb:01"`},
		{"network.filter.ID_NET_NAME_MAC: cannot match", `NAME = "eno[!2]"`, `NAME_MAC = "080027aabb01"`},
		{"network.filter: matches none", `NAME = "eno[!2]"`, `NAME_MAC = "enx080027aabb01"`},
		{"cluster.join: this is not a member's", create, join, installertest.Member, "192.0.2.300"},
		{"cluster.join: this is not a member's", create, join, installertest.Member, "root:top secret@n1"},
		{"cluster.fingerprint: is missing", create, "join = '1.pve_a.example.com.'\npassword = 'top secret'"},
		{"network.filter: matches none", `NAME = "eno[!2]"`, `NAME_MAC = "*080027[aA][aA]bb01"`},
		{"cluster.join: 192.0.2.12 is this node's own", create, join, installertest.Member, "192.0.2.12"},
		{"console.serial:", create, "[console]\nserial = 'com1'"},
	} {
		_, err := plan(t, installertest.New(t), edited(t, c[1:]...), false)
		if text := fmt.Sprint(err); !strings.HasPrefix(text, c[0]) || strings.Contains(text, "top secret") {
			t.Errorf("%q: got %v, want %s", c[1:], err, c[0])
		}
	}
}

func TestMachineIsNotReinstalledUnlessRequested(t *testing.T) {
	overwriting := edited(t, `["sda"]`, "['sda']\noverwrite = true")
	for _, mark := range []installer.Disk{{Label: "sauh-boot"}, {Label: "sauh-root"}, {PartLabel: "sauh-root"}} {
		for disk := range 2 { // also if the disks have changed their names
			s := installertest.New(t)
			s.Devices[disk].Children = []installer.Disk{mark}
			if _, err := plan(t, s, overwriting, false); !errors.Is(err, answer.ErrInstalled) {
				t.Errorf("with %+v on disk %d: %v", mark, disk, err)
			}
			if _, err := plan(t, s, valid, true); (err == nil) != (disk == 0) {
				t.Errorf("reinstalling on sda, with Sauh on disk %d: %v", disk, err)
			}
		}
	}
	s := installertest.New(t)
	s.Devices[0].Children = []installer.Disk{{PartLabel: "sauh-unfinished", FSType: "ext4"}}
	testutil.Value(plan(t, s, valid, false))(t)
	s.Devices[0].Children = []installer.Disk{{Name: "sda1"}}
	if _, err := plan(t, s, valid, false); !strings.Contains(fmt.Sprint(err), "holds data") {
		t.Errorf("with a partition of unknown contents: %v", err)
	}
	testutil.Value(plan(t, s, overwriting, false))(t)
}

func TestDHCPLeaseBecomesStaticAddress(t *testing.T) {
	s := installertest.New(t)
	s.Leases["eno2"] = installer.Lease{Address: netip.MustParsePrefix("10.0.0.5/24")}
	text := edited(t, static, "", `fqdn = "n2.example.com"`, `fqdn = {source = "from-dhcp", domain = "lan"}`)
	text, _, _ = strings.Cut(text, "[cluster]")
	p := testutil.Value(plan(t, s, text, false))(t)
	if got, want := fmt.Sprint(p.Mgmt, p.Gateway, p.DNS, " ", p.Node, ".", p.Domain),
		"{eno1 192.0.2.50/24} 192.0.2.1 192.0.2.2 leased.lan"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	s.Leases["eno2"] = s.Leases["eno1"]
	if _, err := plan(t, s, text, false); !strings.HasPrefix(fmt.Sprint(err), "network.filter: is needed") {
		t.Errorf("with two gateways: %v", err)
	}
	clear(s.Leases)
	if _, err := plan(t, s, text, false); !strings.HasPrefix(fmt.Sprint(err), "network.source: no DHCP server") {
		t.Errorf("without a lease: %v", err)
	}
}

func TestMemberPasswordIsExchangedForJoinKey(t *testing.T) {
	for _, member := range []string{installertest.Member, "https://" + installertest.Member + ":8006/"} {
		text := edited(t, `create = "demo"`, join, installertest.Member, member)
		p := testutil.Value(plan(t, installertest.New(t), text, false))(t)
		if !strings.HasPrefix(p.JoinKey, "sauh1-") || strings.Contains(fmt.Sprint(*p), installertest.Password) {
			t.Errorf("through %s: got %+v", member, *p)
		}
	}
}

func TestTheManualsExampleIsValid(t *testing.T) {
	page := testutil.Value(os.ReadFile("../../../docs/reference/answer-file.md"))(t)
	examples := regexp.MustCompile("(?s)```toml\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	if p := testutil.Value(plan(t, installertest.New(t), examples[0][1], false))(t); p.ClusterName != "demo" {
		t.Errorf("got %+v", *p)
	}
	joining := strings.NewReplacer(`create = "demo"`, examples[1][1], "2.21/24", "2.22/24").Replace(examples[0][1])
	testutil.Value(answer.Parse([]byte(joining)))(t)
}

func TestSyntaxErrorNamesAnyDocumentedField(t *testing.T) {
	page := testutil.Value(os.ReadFile("../../../docs/reference/answer-file.md"))(t)
	names := 0
	for _, cell := range regexp.MustCompile("(?m)^\\| `[a-z][^|]*").FindAllString(string(page), -1) {
		for _, name := range strings.FieldsFunc(cell, func(r rune) bool { return strings.ContainsRune("|`, ", r) }) {
			names++
			if _, err := answer.Parse([]byte(name + " = ?")); !strings.HasPrefix(fmt.Sprint(err),
				`line 1: "`+name+`"`) {
				t.Errorf("%s: got %v", name, err)
			}
		}
	}
	if names == 0 {
		t.Error("the manual lists no fields")
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(valid))
	f.Add([]byte("[global]\nfqdn.source = 1\n[network]\nfilter = []\n[[cluster]]"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if file, err := answer.Parse(data); err == nil && file == nil {
			t.Error("neither a file nor an error")
		}
	})
}
