//go:build lab

package labtest

import (
	"strings"
	"testing"
)

func TestHAMigratesAReplicatedGuestWithItsSnapshots(t *testing.T) {
	r := open(t)
	r.startZFS("n1")
	r.startZFS("n3")
	r.Must("n1", "storage add zfspool tank --pool tank --nodes n1,n3")
	g := r.Guest(149).On("n1")
	r.Must("n1", "vm disk move 149 virtio0 --delete --storage tank")
	r.Must("n1", "vm snapshot 149 first")
	r.Refused("n1", "vm migrate 149 --to n3 --online", "has snapshots", "sauh replication add 149 --to n3")
	r.Must("n1", "replication add 149 --to n3 --schedule "+distantSchedule())
	r.Must("n1", "replication run 149-0") // waits for the first sync
	g.WithHA()
	boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	r.Must("n1", "vm snapshot 149 second --vmstate")
	r.Refused("n2", "ha migrate vm:149 --to n2", "n2 has no current replica", "choose n3")

	mustMigrate := func(from, to string) {
		t.Helper()
		g.AwaitMigration(to, waitTimeout)
		r.AwaitReversed("149-0", to, from)
		for _, node := range []string{from, to} {
			have := r.Shell(node, "zfs list -H -t snapshot -o name -r tank")
			if !strings.Contains(have, "disk-0@first") || !strings.Contains(have, "disk-0@second") {
				t.Errorf("after the move to %s, %s has the snapshots\n%s", to, node, have)
			}
		}
		if log := r.Must(to, "api get /nodes/"+to+"/replication/149-0/log").out; strings.Contains(log, "full sync") {
			t.Errorf("the reversed job did not use the old disk:\n%s", log)
		}
	}
	r.Must("n2", "ha maintenance on n1")
	mustMigrate("n1", "n3")
	r.Must("n2", "ha maintenance off n1")
	mustMigrate("n3", "n1")
	r.Must("n2", "ha migrate vm:149 --to n3")
	mustMigrate("n1", "n3")

	r.Must("n2", "ha maintenance on n1")
	r.Must("n2", "ha maintenance on n3")
	if status := r.Must("n2", "ha status").out; !strings.Contains(status, "cannot leave: n1 is in maintenance mode") {
		t.Errorf("the status does not say why the guest stays:\n%s", status)
	}
	r.Must("n2", "ha maintenance off n3")
	r.Must("n2", "ha maintenance off n1")
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("a migration restarted the guest")
	}
	l.MustProgress(waitTimeout)
	l.MustBeIntact()

	r.Must("n2", "ha relocate vm:149 --to n1")
	mustMigrate("n3", "n1")
	if now := g.MustRespond(waitTimeout).BootID; now == boot {
		t.Error("the relocation did not restart the guest")
	}
	l.verify()

	r.Must("n2", "ha remove vm:149")
	r.Must("n2", "node drain n1")
	g.MustBe("running", "n3", waitTimeout)
	r.AwaitReversed("149-0", "n3", "n1")
	r.Must("n2", "ha maintenance off n1")
	l.verify()
	r.Must("n3", "vm rollback 149 second")
	if now := g.MustRespond(waitTimeout).BootID; now != boot {
		t.Error("the guest did not resume from the snapshot's memory")
	}
}
