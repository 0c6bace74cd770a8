package pveimport_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveimport"
)

// mapped applies a mapping to the guests 100, 101 and so on. nas is a directory, tank has block devices.
func mapped(m pveimport.Mapping, volumes string, files ...string) (guests []*pveimport.Guest) {
	m.Targets = map[string]pveimport.Target{"nas": {}, "tank": {Block: true}}
	for id := range strings.FieldsSeq(volumes) {
		name, _, _ := strings.Cut(id, ":")
		m.Targets[name] = pveimport.Target{Block: m.Targets[name].Block, Volumes: append(m.Targets[name].Volumes, id)}
	}
	for i, file := range files {
		guests = append(guests, &pveimport.Guest{ID: model.VMID(100 + i), File: []byte(file)})
	}
	m.Apply(guests)
	return guests
}

func toNAS() pveimport.Mapping {
	return pveimport.Mapping{Storages: map[string]string{"fast": "nas", "slow": "nas", "zfs": "tank"}}
}

func TestEveryKindOfReferenceIsMapped(t *testing.T) {
	const file = `#scsi9: fast:vm-100-disk-9 is a remark
cdrom: fast:iso/Setup Disc (1).iso,media=cdrom
cicustom: user=fast:snippets/a b.yaml,meta=other:snippets/m
efidisk0: fast:vm-100-disk-1,efitype=4m
hookscript: slow:snippets/hook.sh
ide0: fast:vm-100-cloudinit,media=cdrom
ide3: none,media=cdrom
name: fast
scsi0: cache=none,file=fast:vm-100-disk-0,format=raw
scsi1: /dev/disk/by-path/pci-0:1,format=raw
tpmstate0: zfs:vm-100-disk-2
unused0: slow:100/vm-100-disk-3.qcow2
vmstatestorage: slow

[PENDING]
sata0: fast:vm-100-disk-4

[before]
vmstate: fast:vm-100-state-before
`
	want := strings.NewReplacer(
		"fast:vm-100-disk-9", "fast:vm-100-disk-9", "fast:iso", "nas:iso", "fast:snippets", "nas:snippets",
		"fast:vm-100-disk-1", "nas:100/vm-100-disk-1.raw", "slow", "nas", "fast:vm-100-cloudinit",
		"nas:100/vm-100-cloudinit.raw",
		"fast:vm-100-disk-0,format=raw", "nas:100/vm-100-disk-0.raw", "zfs:", "tank:", "fast:vm-100-disk-4",
		"nas:100/vm-100-disk-4.raw",
		"fast:vm-100-state-before", "nas:100/vm-100-state-before.raw",
	).Replace(file)
	g := mapped(toNAS(), "", file)[0]
	if diff := cmp.Diff(want, string(g.File)); diff != "" || len(g.Problems) > 0 {
		t.Errorf("%v (-want +got):\n%s", g.Problems, diff)
	}
}

func TestVolumeIsMappedToItsCopyOnTargetStorage(t *testing.T) {
	const clone = "nas:900/base-900-disk-0.raw/100/vm-100-disk-0.qcow2"
	for _, c := range []struct{ old, present, want string }{
		{
			"fast:vm-100-disk-0", "nas:100/vm-100-disk-0.raw nas:100/vm-100-disk-0-fast.raw",
			"nas:100/vm-100-disk-0-fast.raw",
		},
		{"fast:vm-100-disk-0", "nas:100/vm-100-disk-0.qcow2", "nas:100/vm-100-disk-0.qcow2"},
		{"fast:base-900-disk-0/vm-100-disk-0", "nas:100/vm-100-disk-0.raw", "nas:100/vm-100-disk-0.raw"},
		{
			"fast:vm-100-disk-0.qcow2", "nas:100/vm-100-disk-0.raw nas:100/vm-100-disk-0.qcow2",
			"nas:100/vm-100-disk-0.qcow2",
		},
		{"fast:900/base-900-disk-0.raw/100/vm-100-disk-0.qcow2", clone, clone},
		{clone, "nas:100/vm-100-disk-0.qcow2", "nas:100/vm-100-disk-0.qcow2"},
		{"nas:100/vm-100-disk-0.vmdk", "", "nas:100/vm-100-disk-0.vmdk"},
		{"nas:100/vm-100-disk-0.vmdk", "nas:100/vm-100-disk-0.qcow2", "nas:100/vm-100-disk-0.qcow2"},
		{"nas:100/haos_ova-9.5.qcow2", "", "nas:100/vm-100-haos_ova-9.5.qcow2"},
		{"zfs:base-900-disk-0/vm-100-disk-0", "tank:vm-100-disk-0", "tank:base-900-disk-0/vm-100-disk-0"},
		{"zfs:100/vm-100-disk-0.qcow2", "tank:vm-100-disk-0", "tank:vm-100-disk-0"},
		{"zfs:iso/a.iso", "", "zfs:iso/a.iso"},
		{"slow:iso/a.iso", "slow:iso/a.iso", "slow:iso/a.iso"},
	} {
		if got := string(mapped(toNAS(), c.present, "scsi0: "+c.old+"\n")[0].File); got != "scsi0: "+c.want+"\n" {
			t.Errorf("%s beside %q: %s", c.old, c.present, got)
		}
	}
}

func TestVolumeNameCollisionsAreReported(t *testing.T) {
	const one, both = "scsi0: fast:vm-100-disk-0\n", "fast:vm-100-disk-0 and slow:vm-100-disk-0"
	for want, files := range map[string][]string{
		both + " would both become nas:100/vm-100-disk-0.raw": {one + "scsi1: slow:vm-100-disk-0\n"},
		both + " would both":                               {one + "unused0: slow:vm-100-disk-0\n"},
		both + " would":                                    {one + "[s1]\nscsi0: slow:vm-100-disk-0\n"},
		both + " of guest 101 would":                       {one, "scsi0: slow:vm-100-disk-0\n"},
		"fast:vm-100-disk-0 and nas:100/vm-100-disk-0.raw": {one + "scsi1: nas:100/vm-100-disk-0.raw\n"},
		"fast:vm-100-disk-0 is also a disk of guest 101":   {one, one},
		"fast:snippets/u and slow:snippets/u of guest 101": {
			"hookscript: fast:snippets/u\n", "hookscript: slow:snippets/u\n",
		},
	} {
		for i, g := range mapped(toNAS(), "", files...) {
			if len(g.Problems) != 1 || i == 0 && !strings.HasPrefix(g.Problems[0], want) {
				t.Errorf("guest %s: %q, want %q", g.ID, g.Problems, want)
			}
		}
	}
	const iso = "ide2: fast:iso/a.iso,media=cdrom\n"
	for _, g := range mapped(toNAS(), "nas:100/vm-100-disk-0-fast.raw nas:100/vm-100-disk-0-slow.raw",
		one+iso+"scsi1: slow:vm-100-disk-0\n[s1]\n"+one, iso+"unused0: fast:vm-100-disk-0\n") {
		if len(g.Problems) > 0 || strings.Contains(string(g.File), "unused0") {
			t.Errorf("guest %s: %q\n%s", g.ID, g.Problems, g.File)
		}
	}
}

func TestEqualNamesOnTwoNodesCanBeDifferentFiles(t *testing.T) {
	file := []byte("hookscript: fast:snippets/u\nscsi1: /dev/sdb\n")
	guests := []*pveimport.Guest{{ID: 100, Node: "pve1", File: file}, {ID: 101, Node: "pve2", File: file}}
	toNAS().Apply(guests)
	for _, g := range guests {
		if len(g.Problems) > 0 || len(g.Notes) != 1 || !strings.Contains(g.Notes[0], "also uses fast:snippets/u") {
			t.Errorf("guest %s: problems %q, notes %q", g.ID, g.Problems, g.Notes)
		}
	}
}

func TestSingleVolumesAreMappedOrLeftOut(t *testing.T) {
	m := toNAS()
	m.Volumes = map[string]string{
		"fast:iso/a.iso": "none", "/dev/sdb": "none", "fast:snippets/u": "none", "san:0.0.1.lun": "tank:vm-100-lun",
	}
	g := mapped(m, "", "cicustom: user=fast:snippets/u\nide2: fast:iso/a.iso,media=cdrom,size=1G\nscsi0: "+
		"san:0.0.1.lun\nscsi1: /dev/sdb\n")[0]
	if got := string(g.File); got != "ide2: none,media=cdrom\nscsi0: tank:vm-100-lun\n" || len(g.Losses) != 3 {
		t.Errorf("%v\n%s", g.Losses, got)
	}
}

func TestAnnotateListsLostClusterSettingsPerGuest(t *testing.T) {
	cluster := pveimport.Cluster{
		"ha/resources.cfg": "vm: 100\n\tgroup rack1\n\nnot a section\nct: 101\n",
		"ha/rules.cfg":     "resource-affinity: apart\n\tresources vm:100,vm:1010\n\taffinity negative\n",
		"replication.cfg":  "\ufefflocal: 100-0\r\n\ttarget pve2\r\n\r\nlocal: 1010-0\r\n",
		"jobs.cfg": "vzdump: listed\n\tvmid 100,1010\n\texclude-path /a\n\texclude-path /b\n\nvzdump: rest\n\tall 1\n" +
			"\texclude 100\n\n" +
			"vzdump: pooled\n\tpool web\n\nvzdump: off\n\tall 1\n\tenabled 0\n\nvzdump: there\n\tall 1\n\tnode pve2\n" +
			"\nrealm-sync: ad\n\tall 1\n",
		"vzdump.cron": "PATH=/bin\n0 2 * * 6  root vzdump 100 102 --mode snapshot\n0 3 * * *  root vzdump --all " +
			"1 --exclude 100 --quiet 1\n",
		"user.cfg":        "pool:web:Shops:100,102:nas:\nacl:1:/vms/100,/vms/102:ann@pve,@ops:PVEVMUser:\n",
		"firewall/100.fw": "[OPTIONS]\nenable: 1\n",
	}
	for id, want := range map[model.VMID]string{
		100: "high availability|HA group rack1|HA rule apart|replication job 100-0|pool web|permissions of @ops, " +
			"ann@pve|backup job listed|backup job pooled|backup job in line 2 of vzdump.cron|firewall rules",
		101: "backup job rest|backup job in line 3 of vzdump.cron",
	} {
		g := &pveimport.Guest{ID: id, Node: "pve1", File: []byte("net0: virtio,firewall=1\n")}
		cluster.Annotate(g)
		var got []string
		for _, l := range g.Losses {
			got = append(got, l.What)
		}
		if diff := cmp.Diff(strings.Split(want, "|"), got); diff != "" {
			t.Errorf("guest %s (-want +got):\n%s", id, diff)
		}
	}
}

func TestACustomCPUModelIsReplacedByItsDefinition(t *testing.T) {
	cluster := pveimport.Cluster{
		"virtual-guest/cpu-models.conf": "cpu-model: office\n\tflags +aes;+avx\n\thidden 1\n" +
			"\treported-model Westmere\n",
	}
	g := &pveimport.Guest{ID: 100, File: []byte("cpu: custom-office,flags=-aes\n[s1]\ncpu: custom-other\n")}
	cluster.Annotate(g)
	if got := string(g.File); got != "cpu: Westmere,flags=+avx;-aes,hidden=1\n[s1]\ncpu: custom-other\n" {
		t.Error(got)
	}
}
