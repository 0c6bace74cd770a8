package pveconf

import (
	"testing"

	"sauh.dev/sauh/internal/core/model"
)

func TestLocalResourcesBlockMigrationOrRecovery(t *testing.T) {
	const migrations = Migration | LiveMigration
	for _, c := range []struct {
		kind model.GuestKind
		conf string
		want Move
	}{
		{model.VM, "scsi0: nas:100/vm-100-disk-0.raw\nide2: none,media=cdrom\nserial0: socket\n", 0},
		{model.VM, "scsi1: /dev/disk/by-path/pci-0000:00:17.0-ata-1\n", Recovery | migrations},
		{model.VM, "scsi1: /dev/sdb\n\n[PENDING]\nscsi1: /dev/sdc\n", Recovery | migrations},
		{model.VM, "scsi1: /dev/sdb,shared=1\n", migrations},
		{model.VM, "ide2: cdrom,media=cdrom\n", migrations},
		{model.VM, "serial1: /dev/ttyS0\n", LiveMigration},
		{model.CT, "mp0: nas:200/vm-200-disk-1.raw,mp=/srv\nlxc.init.cwd: /srv\n", 0},
		{model.CT, "mp0: /srv,mp=/srv,shared=1,ro=1\n", 0},
		{model.CT, "mp0: /srv,mp=/srv,shared=1\n", Recovery},
		{model.CT, "mp0: /srv,mp=/srv,ro=1\n", Recovery | migrations},
		{model.CT, "memory: 64\n\n[pve:pending]\ndev0: /dev/sdb\n", Recovery},
	} {
		g, err := ParseKind(c.kind, []byte(c.conf))
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range []Move{Recovery, Migration, LiveMigration} {
			if got, want := g.Ties(m), min(int(c.want&m), 1); len(got) != want {
				t.Errorf("%q, move %d: got %+v, want %d ties", c.conf, m, got, want)
			}
		}
	}
}
