package pveconf_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const storageCfg = `# the disks of the house
dir: local
	path /var/lib/vz
	content iso,vztmpl,backup

dir: nas
	path /mnt/nas
	shared 1
	# measured in spring
	content images
	prune-backups keep-all=1
	late-writes no
	nodes n1,n2
	is_mountpoint yes

nfs: old
	server 10.0.0.9
	export /vol1
	path /mnt/pve/old
	disable

cifs: older
	server 10.0.0.9
	share vms

zfspool: tank
	pool tank/vms
	sparse

lvmthin: local-lvm
	thinpool data
	vgname pve

lvm: slow
	vgname slow
	saferemove 1
	content images

lvm: san
	vgname san
	shared 1
	content images

rbd: fast
	monhost 10.10.2.1
	nodes n1

# no more
`

// ignoreLineNumbers is a comparison option that ignores line numbers.
func ignoreLineNumbers() cmp.Option {
	return cmp.Options{
		cmpopts.IgnoreFields(pveconf.Option{}, "Line"), cmpopts.IgnoreFields(pveconf.Section{}, "Line"),
		cmpopts.EquateEmpty(),
	}
}

func TestSectionFileIsPrintedAsItWasRead(t *testing.T) {
	f, err := pveconf.ParseSections([]byte(storageCfg))
	if err != nil {
		t.Fatal(err)
	}
	got, err := f.Print()
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(storageCfg, string(got)); diff != "" {
		t.Errorf("printed file differs (-want +got):\n%s", diff)
	}
}

func TestParseSectionsRecordsLineNumbers(t *testing.T) {
	got, err := pveconf.ParseSections(
		[]byte("\n\nnode-affinity: db-near\r\n    nodes n1:2,n2\r\n\tresources vm:100,vm:101\n\tstrict\n"),
	)
	if err != nil {
		t.Fatal(err)
	}
	want := pveconf.SectionFile{Sections: []pveconf.Section{{
		Type: "node-affinity", ID: "db-near", Line: 3,
		Options: []pveconf.Option{
			{Key: "nodes", Value: "n1:2,n2", Line: 4},
			{Key: "resources", Value: "vm:100,vm:101", Line: 5},
			{Key: "strict", Line: 6},
		},
	}}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("sections differ (-want +got):\n%s", diff)
	}
}

func TestSectionOptionsAreChangedInPlace(t *testing.T) {
	s := pveconf.Section{
		Type: "vm", ID: "100",
		Options: []pveconf.Option{{Key: "state", Value: "started"}, {Key: "comment", Value: "a"}},
	}
	f := pveconf.SectionFile{
		Sections: []pveconf.Section{s.With("state", "stopped").With("group", "g1").Without("comment")},
	}
	got, err := f.Print()
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff("vm: 100\n\tstate stopped\n\tgroup g1\n", string(got)); diff != "" {
		t.Errorf("printed file differs (-want +got):\n%s", diff)
	}
	if v, _ := s.Get("state"); v != "started" {
		t.Errorf("With changed the section it was called on: state %q", v)
	}
}

func TestInvalidLinesReportNumberAndReason(t *testing.T) {
	storages := func(s string) error { _, err := pveconf.ParseStorages([]byte(s)); return err }
	resources := func(s string) error { _, err := pveconf.ParseHAResources([]byte(s)); return err }
	tests := []struct {
		name, text string
		parse      func(string) error
		want       string
	}{
		{
			"header", "dir: nas\n\tpath /a\nrubbish\n", storages,
			`line 3: section: invalid section header "rubbish"; use "type: id", and indent the lines that belong to ` +
				`the section`,
		},
		{
			"option first", "\tpath /a\n", storages,
			`line 1: path: appears before the first section; add a header such as "dir: nas" above it`,
		},
		{
			"option twice", "dir: nas\n\tpath /a\n\tpath /b\n", storages,
			`line 3: path: already set in line 2; remove one of the two`,
		},
		{
			"key", "dir: nas\n\t=path /a\n", storages,
			`line 2: key: invalid key "=path"; start with a letter, followed by letters, digits, '-' or '_'`,
		},
		{
			"carriage return", "vm: 100\n\tcomment a\rb\n", resources,
			`line 2: line: contains a carriage return; put one key and its value on each line`,
		},
		{
			"section twice", "vm: 100\n\nvm: 100\n", resources,
			`line 3: section: vm: 100 is already defined in line 1; remove one of the two`,
		},
		{
			"storage twice", "dir: nas\n\tpath /a\nnfs: nas\n", storages,
			`line 3: storage: nas is already defined in line 1; rename one of the two`,
		},
		{
			"storage name", "dir: -nas\n\tpath /a\n", storages,
			`line 1: storage: invalid storage name "-nas"; use at least two letters, digits, '-', '_' or '.', ` +
				`starting with a letter and ending with a letter or digit`,
		},
		{
			"path missing", "# c\ndir: nas\n", storages,
			`line 2: path: storage nas requires an absolute path, such as /mnt/nas`,
		},
		{
			"path relative", "dir: nas\n\tpath mnt\n", storages,
			`line 2: path: storage nas requires an absolute path, such as /mnt/nas`,
		},
		{
			"boolean", "dir: nas\n\tpath /a\n\tshared maybe\n", storages,
			`line 3: shared: "maybe" is not a boolean; use 1 or 0`,
		},
		{
			"content", "dir: nas\n\tpath /a\n\tcontent images,pictures\n", storages,
			`line 3: content: invalid content type "pictures"; use images, rootdir, vztmpl, iso, backup, snippets, ` +
				`import, none`,
		},
		{
			"nodes", "dir: nas\n\tpath /a\n\tnodes n1,N2\n", storages,
			`line 3: nodes: invalid node name "N2"; separate names with commas`,
		},
		{
			"late writes", "dir: nas\n\tpath /a\n\tlate-writes 1\n", storages,
			`line 3: late-writes: invalid value "1"; use yes, or no if a node's writes can never reach the storage ` +
				`after its guests have been killed`,
		},
		{
			"mount point", "dir: nas\n\tpath /a\n\tis_mountpoint mnt\n", storages,
			`line 3: is_mountpoint: invalid value "mnt"; use yes, no or the path of the mount point`,
		},
		{
			"NFS client", "nfs: nas\n\tserver 10.0.0.9\n\texport /vms\n\tclient fuse\n", storages,
			`line 4: client: invalid value "fuse"; use kernel to mount storage nas on the nodes, ` +
				`or qemu for QEMU's built-in NFS client`,
		},
		{"guest id", "vm: 99\n", resources, `line 1: vm: invalid guest ID "99"; use a number from 100 to 999999999`},
		{
			"state", "vm: 100\n\tstate run\n", resources,
			`line 2: state: invalid state "run"; use started, stopped, disabled or ignored`,
		},
		{
			"auto-rebalance", "ct: 100\n\tauto-rebalance maybe\n", resources,
			`line 2: auto-rebalance: "maybe" is not a boolean; use 1 or 0`,
		},
		{
			"group", "vm: 100\n\tgroup 1\n", resources,
			`line 2: group: invalid group name "1"; start with a letter, followed by one or more letters, digits, ` +
				`'-' or '_'`,
		},
		{
			"type", "v1: 100\n", resources,
			`line 1: type: invalid HA resource type "v1"; use lowercase letters, such as vm`,
		},
		{
			"count", "vm: 100\n\tmax_restart -1\n", resources,
			`line 2: max_restart: invalid number of attempts "-1"; use 0 or more`,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			err := tt.parse(tt.text)
			if err == nil {
				t.Fatal("no error")
			}
			if !errors.Is(err, model.ErrInvalid) {
				t.Errorf("%v is not model.ErrInvalid", err)
			}
			if diff := cmp.Diff(tt.want, err.Error()); diff != "" {
				t.Errorf("sentence differs (-want +got):\n%s", diff)
			}
		})
	}
}

func TestPrintRejectsValuesThatDoNotRoundTrip(t *testing.T) {
	tests := map[string]pveconf.Section{
		"value of two lines": {
			Type: "vm", ID: "100", Options: []pveconf.Option{{Key: "comment", Value: "a\n\nvm: 101"}},
		},
		"id with a space":   {Type: "vm", ID: "1 0"},
		"key with a colon":  {Type: "vm", ID: "100", Options: []pveconf.Option{{Key: "a:b"}}},
		"comment without #": {Type: "vm", ID: "100", Comments: []string{"vm: 7"}},
	}
	for name, s := range tests {
		t.Run(name, func(t *testing.T) {
			if text, err := (pveconf.SectionFile{Sections: []pveconf.Section{s}}).Print(); err == nil {
				t.Errorf("printed %q", text)
			}
		})
	}
}

func TestParseStorages(t *testing.T) {
	got, err := pveconf.ParseStorages([]byte(storageCfg))
	if err != nil {
		t.Fatal(err)
	}
	want := []pveconf.Storage{
		{ID: "local", Type: "dir", Path: "/var/lib/vz", Content: []string{"iso", "vztmpl", "backup"}},
		{
			ID: "nas", Type: "dir", Path: "/mnt/nas", Shared: true, Content: []string{"images"},
			Nodes: []string{"n1", "n2"}, Mountpoint: "/mnt/nas",
		},
		{
			ID: "old", Type: "nfs", Path: "/mnt/pve/old", Server: "10.0.0.9", Export: "/vol1", Shared: true,
			LateWrites: true, Disable: true,
			Content: []string{"images"},
		},
		{
			ID: "older", Type: "cifs", Unsupported: `storage type "cifs" is not supported by this version; ` +
				`use one of dir, nfs, zfspool, lvm, lvmthin, rbd, kopia`,
		},
		{ID: "tank", Type: "zfspool", Pool: "tank/vms", Sparse: true, Content: []string{"images", "rootdir"}},
		{ID: "local-lvm", Type: "lvmthin", Group: "pve", ThinPool: "data", Content: []string{"images", "rootdir"}},
		{ID: "slow", Type: "lvm", Group: "slow", SafeRemove: true, Content: []string{"images"}},
		{
			ID: "san", Type: "lvm", Group: "san", Content: []string{"images"},
			Unsupported: "shared LVM is not supported: concurrent changes from two nodes corrupt a volume group, " +
				"and this version has no lock to prevent them; use a separate volume group on each node, " +
				"or use Ceph or NFS",
		},
		{
			ID: "fast", Type: "rbd", Pool: "rbd", Monitors: "10.10.2.1", Shared: true, LateWrites: true,
			Content: []string{"images"}, Nodes: []string{"n1"},
		},
	}
	if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(pveconf.Storage{}, "Section"),
		cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("storages differ (-want +got):\n%s", diff)
	}
	for node, wanted := range map[string]bool{"n1": true, "n3": false} {
		if got[1].OnNode(node) != wanted {
			t.Errorf("nas on %s: got %v, want %v", node, !wanted, wanted)
		}
	}
	if got[2].OnNode("n1") || got[3].OnNode("n1") {
		t.Error("a disabled or an unsupported storage is used on n1")
	}
}

func TestLateWritesDefaultsToOnForSharedDirectory(t *testing.T) {
	tests := map[string]bool{
		"shared 1":                    true,
		"shared 1\n\tlate-writes no":  false,
		"shared 1\n\tlate-writes yes": true,
		"shared 0":                    false,
	}
	for lines, want := range tests {
		got, err := pveconf.ParseStorages([]byte("dir: nas\n\tpath /a\n\t" + lines + "\n"))
		if err != nil {
			t.Fatal(err)
		}
		if got[0].LateWrites != want {
			t.Errorf("%q: late writes %v, want %v", lines, got[0].LateWrites, want)
		}
	}
}

func TestStoragesArePrintedWithUnknownKeysAndTypes(t *testing.T) {
	storages, err := pveconf.ParseStorages([]byte(storageCfg))
	if err != nil {
		t.Fatal(err)
	}
	storages[0].Disable = true
	storages[1].LateWrites = true
	storages[1].Nodes = nil
	storages = append(storages, pveconf.Storage{
		ID: "new", Type: "dir", Path: "/srv/new", Shared: true, Content: []string{"images"},
	})
	got, err := pveconf.PrintStorages(storages)
	if err != nil {
		t.Fatal(err)
	}
	want := strings.NewReplacer(
		"content iso,vztmpl,backup\n", "content iso,vztmpl,backup\n\tdisable 1\n",
		"\tlate-writes no\n", "", "\tnodes n1,n2\n", "",
		"\n# no more\n",
		"\ndir: new\n\tpath /srv/new\n\tcontent images\n\tshared 1\n\tlate-writes no\n").Replace(storageCfg)
	if diff := cmp.Diff(want, string(got)); diff != "" {
		t.Errorf("storage.cfg differs (-want +got):\n%s", diff)
	}
	again, err := pveconf.ParseStorages(got)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(storages, again, cmpopts.IgnoreFields(pveconf.Storage{}, "Section"),
		cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("storages read again differ (-want +got):\n%s", diff)
	}
}

func TestStorageSourceIsParsed(t *testing.T) {
	for text, key := range map[string]string{
		"nfs: nas\n\texport /srv\n":                       "server",
		"nfs: nas\n\tserver nas\n\texport srv\n":          "export",
		"nfs: nas\n\tserver nas:/srv\n\texport /srv\n":    "server",
		"nfs: nas\n\tserver n\n\texport /s\n\tpath mnt\n": "path",
		"zfspool: tank\n":                                 "pool",
		"lvm: vms\n":                                      "vgname",
		"lvmthin: vms\n\tvgname vms\n":                    "thinpool",
		"lvmthin: vms\n\tthinpool data\n":                 "vgname",
	} {
		_, err := pveconf.ParseStorages([]byte(text))
		var invalid *model.InvalidError
		if !errors.As(err, &invalid) || invalid.Param != key {
			t.Errorf("%q: got %v, want an error about %s", text, err, key)
		}
	}
}

func TestInvalidStorageIsNotPrinted(t *testing.T) {
	_, err := pveconf.PrintStorages([]pveconf.Storage{{ID: "nas", Type: "dir", Path: "relative"}})
	if !errors.Is(err, model.ErrInvalid) {
		t.Errorf("got %v, want an invalid path", err)
	}
}

const resourcesCfg = `vm: 100
	state started
	group prefer-n1
	comment the ledger's guest

vm: 101
	max_restart 3
	failback 0
	auto-rebalance 0
	state stopped

ct: 102
	state started
`

func TestParseHAResources(t *testing.T) {
	got, err := pveconf.ParseHAResources([]byte(resourcesCfg))
	if err != nil {
		t.Fatal(err)
	}
	want := []pveconf.HAResource{
		{
			Type: "vm", ID: "100", VMID: 100, State: pveconf.HAStarted, MaxRestart: 1, MaxRelocate: 1, Failback: true,
			AutoRebalance: true, Group: "prefer-n1", Comment: "the ledger's guest",
		},
		{Type: "vm", ID: "101", VMID: 101, State: pveconf.HAStopped, MaxRestart: 3, MaxRelocate: 1},
		{
			Type: "ct", ID: "102", VMID: 102, State: pveconf.HAStarted, MaxRestart: 1, MaxRelocate: 1, Failback: true,
			AutoRebalance: true,
		},
	}
	if diff := cmp.Diff(want, got, cmpopts.IgnoreFields(pveconf.HAResource{}, "Section")); diff != "" {
		t.Errorf("resources differ (-want +got):\n%s", diff)
	}
	if got[1].SID() != "vm:101" {
		t.Errorf("sid %q", got[1].SID())
	}
}

func TestPrintHAResources(t *testing.T) {
	resources, err := pveconf.ParseHAResources([]byte(resourcesCfg))
	if err != nil {
		t.Fatal(err)
	}
	same, err := pveconf.PrintHAResources(resources)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(resourcesCfg, string(same)); diff != "" {
		t.Errorf("unchanged file differs (-want +got):\n%s", diff)
	}
	resources[0].State = pveconf.HADisabled
	resources[0].Comment = ""
	resources = append(resources, pveconf.HAResource{
		Type: "vm", ID: "103", VMID: 103, State: pveconf.HAStarted, MaxRestart: 1, MaxRelocate: 1, Failback: true,
		AutoRebalance: true,
	})
	got, err := pveconf.PrintHAResources(resources)
	if err != nil {
		t.Fatal(err)
	}
	want := strings.Replace(resourcesCfg, "\tstate started\n\tgroup prefer-n1\n\tcomment the ledger's guest\n",
		"\tstate disabled\n\tgroup prefer-n1\n", 1) +
		"\nvm: 103\n\tstate started\n"
	if diff := cmp.Diff(want, string(got)); diff != "" {
		t.Errorf("changed file differs (-want +got):\n%s", diff)
	}
}

func TestHAStateEnabledIsAliasOfStarted(t *testing.T) {
	got, err := pveconf.ParseHAResources([]byte("vm: 100\n\tstate enabled\nvm: 101\n"))
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range got {
		if r.State != pveconf.HAStarted {
			t.Errorf("%s: state %s, want started", r.SID(), r.State)
		}
	}
}

func TestNamesOfHAResourcesAreParsed(t *testing.T) {
	for _, sid := range []string{"vm:100", "ct:100", "100"} {
		if id, err := pveconf.ParseSID(sid); err != nil || id != 100 {
			t.Errorf("%q: got %d, %v", sid, id, err)
		}
	}
	_, err := pveconf.ParseSID("fa:100")
	if err == nil ||
		err.Error() != `sid: invalid HA resource ID "fa:100"; use vm:<guest ID> or ct:<guest ID>, such as vm:100` {
		t.Errorf("fa:100: got %v", err)
	}
}

func FuzzPrintedSectionsAreReadAsTheSame(f *testing.F) {
	f.Add(storageCfg)
	f.Add(resourcesCfg)
	f.Add("a: b\n c  d \t e\n#x\n\n y")
	f.Fuzz(func(t *testing.T, text string) {
		first, err := pveconf.ParseSections([]byte(text))
		if err != nil {
			return
		}
		printed, err := first.Print()
		if err != nil {
			t.Fatalf("print what was read: %v", err)
		}
		second, err := pveconf.ParseSections(printed)
		if err != nil {
			t.Fatalf("read what was printed: %v\n%s", err, printed)
		}
		if diff := cmp.Diff(first, second, ignoreLineNumbers()); diff != "" {
			t.Errorf("read again differs (-first +second):\n%s", diff)
		}
	})
}
