package vzdump_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

func TestSavedConfigHasOnlyTheCurrentSettingsAndMapsTheDisks(t *testing.T) {
	conf, err := pveconf.ParseGuest([]byte(`#qmdump#map:scsi9:drive-scsi9:other:raw:
scsi0: nas:100/vm-100-disk-0.qcow2,size=1G
scsi1: nas:100/vm-100-disk-1.raw,backup=0
scsi2: /dev/disk/by-path/pci-0000:00:1f.2
ide2: nas:iso/a.iso,media=cdrom
tpmstate0: tank:vm-100-disk-2,version=v2.0
lock: backup
parent: one
template: 1
unused0: nas:100/vm-100-disk-3.raw

[PENDING]
memory: 64

[one]
memory: 32
`))
	testutil.Must(t, err)
	file := vzdump.SavedConfig(conf, map[string]string{"scsi2": "qcow2"})
	want := `#qmdump%23map%3Ascsi9%3Adrive-scsi9%3Aother%3Araw%3A
ide2: nas:iso/a.iso,media=cdrom
scsi0: nas:100/vm-100-disk-0.qcow2,size=1G
scsi1: nas:100/vm-100-disk-1.raw,backup=0
scsi2: /dev/disk/by-path/pci-0000:00:1f.2
tpmstate0: tank:vm-100-disk-2,version=v2.0
template: 1
#vzdump#origin:sauh
#qmdump#map:scsi0:drive-scsi0:nas:qcow2:
#qmdump#map:scsi2:drive-scsi2::qcow2:
#qmdump#map:tpmstate0:drive-tpmstate0-backup:tank:raw:
`
	if diff := cmp.Diff(want, string(file)); diff != "" {
		t.Error(diff)
	}
	saved, err := vzdump.ParseSavedConfig(model.VM, file)
	testutil.Must(t, err)
	if saved.Foreign || len(saved.Disks) != 3 || saved.Config.Description() != conf.Description() {
		t.Errorf("read back %+v with the description %q", saved, saved.Config.Description())
	}
}

func TestParseSavedConfigReadsWhatProxmoxVEWrites(t *testing.T) {
	const file = `#a note
memory: 64
future: 1
parent: one
scsi0: local-lvm:vm-100-disk-0,future=1,size=4M
unused0: local-lvm:vm-100-disk-1

[special:cloudinit]
name: old
#qmdump#map:scsi0:drive-scsi0:local-lvm::
`
	for name, text := range map[string]string{
		"plain": file, "CRLF": strings.ReplaceAll(file, "\n", "\r\n"), "BOM": "\ufeff" + file,
		"no final newline": strings.TrimSpace(file),
	} {
		saved, err := vzdump.ParseSavedConfig(model.VM, []byte(text))
		testutil.Must(t, err)
		want := "#a note\nmemory: 64\nscsi0: local-lvm:vm-100-disk-0,size=4M\n"
		disks := []vzdump.SavedDisk{{Key: "scsi0", Device: "drive-scsi0", Storage: "local-lvm"}}
		if got := string(saved.Config.Bytes()); got != want || !cmp.Equal(saved.Disks, disks) || !saved.Foreign ||
			len(saved.Dropped) != 2 {
			t.Errorf("%s: got %q and %+v", name, got, saved)
		}
	}
}

func TestAnInvalidSavedOptionCanBeSkipped(t *testing.T) {
	file := []byte("name: a\ncores: many\n")
	if _, err := vzdump.ParseSavedConfig(model.VM, file); err == nil || !strings.Contains(err.Error(), "cores") {
		t.Errorf("got %v, want an error about cores", err)
	}
	saved, err := vzdump.ParseSavedConfig(model.VM, file, "cores")
	testutil.Must(t, err)
	if got := string(saved.Config.Bytes()); got != "name: a\n" {
		t.Errorf("got %q", got)
	}
}

func TestSavedContainerConfigMarksBackedUpMountPoints(t *testing.T) {
	const text = "mp0: nas:a,mp=/a\nmp1: nas:b,mp=/b,backup=0\nmp2: /srv,mp=/c\nrootfs: nas:r\n"
	missing := func(file []byte) (keys string) {
		for _, d := range testutil.Value(vzdump.ParseSavedConfig(model.CT, file))(t).Missing() {
			keys += d.Key
		}
		return keys
	}
	conf := testutil.Value(pveconf.ParseKind(model.CT, []byte(text)))(t)
	file := vzdump.SavedConfig(conf, nil)
	if want := strings.Replace(text, "mp=/a", "mp=/a,backup=1", 1); string(file) != want ||
		string(conf.Bytes()) != text {
		t.Errorf("saved %q, want %q; the guest has %q", file, want, conf.Bytes())
	}
	if now, earlier := missing(file), missing([]byte(text)); now != "mp1mp2" || earlier != "mp0mp1mp2" {
		t.Errorf("a new backup lacks %s, and one of an earlier release %s", now, earlier)
	}
}
