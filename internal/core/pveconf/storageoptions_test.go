package pveconf_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestFileOptionsAreReadAndInvalidValuesCountAsAbsent(t *testing.T) {
	for options, want := range map[string]pveconf.FileOptions{
		"format qcow2;preallocation falloc":                 {Format: "qcow2", Preallocation: "falloc"},
		"format vmdk;preallocation lots":                    {},
		"content-dirs iso=cds/,snippets=/a/b,backup=bak":    {ISODir: "cds", SnippetDir: "a/b", BackupDir: "bak"},
		"content-dirs iso=../etc":                           {},
		"content-dirs iso=cds,vztmpl=snippets":              {ISODir: "cds", TemplateDir: "snippets/vztmpl"},
		"content-dirs iso=snippets":                         {},
		"content-dirs import=images/100":                    {},
		"mkdir 0":                                           {NoBasePath: true, NoSubdirs: true, BasePathSet: true},
		"mkdir 0;create-subdirs 1":                          {NoBasePath: true, BasePathSet: true},
		"create-base-path 1;create-subdirs 0;mkdir perhaps": {NoSubdirs: true, BasePathSet: true},
	} {
		all, err := pveconf.ParseStorages(
			[]byte("dir: nas\n\tpath /mnt\n\t" + strings.ReplaceAll(options, ";", "\n\t")),
		)
		if err != nil {
			t.Fatalf("%s: %v", options, err)
		}
		if diff := cmp.Diff(want, all[0].Files); diff != "" {
			t.Errorf("%s (-want +got):\n%s", options, diff)
		}
	}
}

func TestIgnoredStorageSettingsAreReported(t *testing.T) {
	const file = `dir: quiet
	path /mnt/a
	format qcow2
	content-dirs iso=cds
	prune-backups keep-all=1
	snapshot-as-volume-chain 0
	bwlimit move=100

dir: loud
	path /mnt/b
	Shared 1
	is-mountpoint yes
	format qcow3
	content-dirs images=vms
	prune-backups keep-last=3
	colour blue

nfs: vms
	server 10.0.0.9
	export /srv
	shared 1

zfspool: tank
	pool tank
	shared 1

rbd: fast
	krbd 0
	data-pool ec

pbs: vault
	disable
	datastore main
`
	var got []string
	for _, l := range pveconf.IgnoredStorageSettings([]byte(file)) {
		got = append(got, l.What+": "+l.Why)
	}
	want := []string{
		"storage loud: Shared: unknown option; write it as shared",
		"storage loud: is-mountpoint: unknown option; write it as is_mountpoint",
		`storage loud: format: "qcow3" is not valid; use raw or qcow2`,
		"storage loud: content-dirs: disks are always in the directory images; move them there",
		"storage loud: colour: storage type dir has no such option",
		"storage tank: shared: storage type zfspool has no such option",
		"storage fast: data-pool: new disks store their data in the pool itself",
		`storage vault: it stays inactive: storage type "pbs" is not supported by this version; use one of dir, nfs, ` +
			"zfspool, lvm, lvmthin, rbd, kopia",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
