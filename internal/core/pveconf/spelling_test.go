package pveconf_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
)

func TestNormalizeAcceptsProxmoxVEValueVariants(t *testing.T) {
	uuid := strings.Repeat("a", 36)
	for _, test := range [][3]string{
		{"cpulimit", ".5", "0.5"},
		{"cpulimit", "+2", "2"},
		{"cpulimit", "1.50", "1.50"},
		{"migrate_downtime", "1e-1", "0.1"},
		{"net0", "virtio,rate=.5", "virtio,rate=0.5"},
		{"scsi0", "nas:8,size=32GiB,mbps=2.", "nas:8,mbps=2,size=32G"},
		{"scsi0", "nas:8,serial=" + uuid, "nas:8,serial=" + uuid},
		{"sata0", "nas:8,serial=" + uuid + uuid[:24], "nas:8,serial=" + uuid + uuid[:24]},
		{"boot", "order=;scsi0;;net0 ide2;scsi0;", "order=scsi0;net0;ide2"},
		{"affinity", "0-1, 4,", "0-1,4"},
		{"smbios1", "serial=YQ,base64=1", "base64=1,serial=YQ=="},
		{"smbios1", "serial=YQ", "serial=YQ"},
		{"startup", "up=5,order=1", "up=5,order=1"},
	} {
		key, given, want := test[0], test[1], test[2]
		got := pveconf.Normalize(key, given)
		if err := pveconf.Validate(key, got); err != nil || got != want {
			t.Errorf("%s: %q became %q (%v), want %q", key, given, got, err, want)
		}
	}
	for _, test := range [][2]string{
		{"cpulimit", "NaN"}, {"cpulimit", "0x1p1"}, {"boot", "order=;"}, {"affinity", ","},
	} {
		if got := pveconf.Normalize(test[0], test[1]); pveconf.Validate(test[0], got) == nil {
			t.Errorf("%s: the invalid %q became the valid %q", test[0], test[1], got)
		}
	}
}
