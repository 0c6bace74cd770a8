package pveconf_test

import (
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestOnlyAMountPointWithoutTheBackupOptionIsOmittedByDefault(t *testing.T) {
	g, err := pveconf.ParseAt(model.CT.ConfigKey("n1", 100), []byte("rootfs: nas:vm-100-disk-0\n"+
		"mp0: nas:vm-100-disk-1,mp=/a\nmp1: nas:vm-100-disk-2,mp=/b,backup=0\n"+
		"mp2: nas:vm-100-disk-3,mp=/c,backup=1\nmp3: /srv,mp=/d\n"))
	testutil.Must(t, err)
	var got string
	for _, d := range g.BackupCandidates() {
		if d.ByDefault {
			got += d.Key
		}
	}
	if got != "mp0" {
		t.Errorf("got %q, want mp0", got)
	}
}
