package pveconf_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestFileNamesKeepTheirSpecialCharacters(t *testing.T) {
	for _, volume := range []string{
		"nas:iso/Setup Disc (1).iso", "nas:iso/[x64] C++ Übung 日本.ISO", "nas:iso/a=b 100%.iso", "/mnt/My Images/a.iso",
	} {
		value := pveconf.Normalize("ide2", volume+",media=cdrom")
		g, err := pveconf.ParseGuest([]byte("ide2: " + value + "\n"))
		if err != nil {
			t.Fatal(err)
		}
		if d := g.Drives(); len(d) != 1 || d[0].Volume != volume || !d[0].CDROM || !g.References(volume) {
			t.Errorf("%s: %+v", volume, d)
		}
	}
	for key, value := range map[string]string{
		"hookscript": "nas:snippets/my hook, v2.sh", "cicustom": "user=nas:snippets/web (new).yaml,meta=nas:snippets/m",
		"scsi0": "nas:0,import-from=nas:import/My Server.ova/disk 1.vmdk",
	} {
		if err := pveconf.Validate(key, value); err != nil {
			t.Error(err)
		}
	}
}

func TestInvalidNamesAreRefused(t *testing.T) {
	for _, c := range [][3]string{
		{"ide2", "nas:iso/Disc 1,2.iso,media=cdrom", "a file name cannot contain a comma"},
		{"scsi0", "nas:0,import-from=/mnt/a,b.vmdk", "write the comma as %2C"},
		{"cicustom", "user=nas:snippets/a,b.yaml", "a file name cannot contain a comma"},
		{"scsi0", "nas:32 ssd", "is not a volume"},
		{"ide2", "nas:iso/a\tb.iso", "is not a volume"},
	} {
		if err := pveconf.Validate(c[0], c[1]); err == nil || !strings.Contains(err.Error(), c[2]) {
			t.Errorf("%s: %v", c[1], err)
		}
	}
}
