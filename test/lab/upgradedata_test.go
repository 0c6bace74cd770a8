//go:build lab

package labtest

import (
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/testutil"
)

// This test covers what the stored fixtures of cmd/sauh cannot hold. The previous release creates VM 100 on ZFS,
// replicated from n1 to n2; VM 102 on Ceph; container 103 with a mount point that is replicated from n2 to n1; and
// backups of the running guests 100 and 103, on which the backups after the upgrade build. The backups are restored as
// guest 101.
func TestAnUpgradeKeepsContainersCephReplicasAndBackups(t *testing.T) {
	previous, current := previousRelease(t), testutil.Value(binary("SAUH_BIN", "sauh"))(t)
	r := openPrevious(t, previous)
	vm := newIntegrityGuest(r, integrityRow{"zfs", "tank", "raw", 256 * units.MiB, "virtio1", ""})
	r.Must("n1", "storage set tank --content images,rootdir")
	ct := r.ProbeContainer(103, "n2", map[string]string{"mp0": "tank:0.0625,mp=/data,backup=1"})
	files := &dataContainer{r: r, id: ct.id}

	r.Shell("n1", "echo correct-horse | sauh storage add kopia repo --path /srv/nas/repo --shared")
	type backup struct {
		ofVM, ofCT string
		disk       integrity.Expectation
		sums       string
	}
	load := integrity.Load{Writers: 2, Rate: 24, NewClusters: 32}
	backUp := func() (b backup) {
		b.disk = vm.underLoad(load, 0, func() { b.ofVM = r.newBackup("n1", "100 --storage repo") }).instant
		files.write("file", 1<<20)
		b.ofCT, b.sums = r.newBackup("n2", "103 --storage repo"), files.sums
		return b
	}
	backups := []backup{backUp()}

	mustSync := func(full bool) {
		t.Helper()
		for job, node := range map[string]string{"100-0": "n1", "103-0": "n2"} {
			if full {
				r.SyncedAfter(job, 0)
			} else {
				r.SyncNow(node, job)
			}
			log := r.Must(node, "api get /nodes/"+node+"/replication/"+job+"/log").out
			if strings.Contains(log, "full sync") != full {
				t.Errorf("want a full sync: %v, but job %s logged\n%s", full, job, log)
			}
		}
	}
	r.Must("n1", "replication add 100 --to n2 --schedule "+distantSchedule())
	r.Must("n2", "replication add 103 --to n1 --schedule "+distantSchedule())
	mustSync(true)

	r.setUpOwnCeph("fast", "")
	onCeph := r.onCeph(102, "n2").WithHA()
	cephBoot, cephWrites := onCeph.MustRespond(waitTimeout).BootID, onCeph.StartWriteVerifier()
	ctBoot, ctWrites := ct.MustRespond(waitTimeout).BootID, ct.StartWriteVerifier()
	undisturbed := func() {
		t.Helper()
		r.AwaitHealthy()
		onCeph.mustBeRegisteredWithGuard()
		cephWrites.MustProgress(waitTimeout)
		ctWrites.MustProgress(waitTimeout)
		files.mustHaveData("n2")
		if onCeph.MustRespond(waitTimeout).BootID != cephBoot || ct.MustRespond(waitTimeout).BootID != ctBoot {
			t.Fatal("the VM on Ceph or the container was restarted")
		}
	}
	migrate := func(from, to string) {
		t.Helper()
		onCeph.Migrate(from, to, true)
		onCeph.AwaitMigration(to, waitTimeout)
		undisturbed()
	}

	for _, n := range r.names {
		vm.underLoad(load, 0, func() { r.upgradeAgent(n, previous, current) })
		undisturbed()
		mustSync(false)
		if n == "n1" { // the Ceph guest migrates between the releases, in both directions
			migrate("n2", "n1")
			migrate("n1", "n3")
		}
	}
	backups = append(backups, backUp()) // of the processes that the upgraded agent has adopted
	migrate("n3", "n1")

	ctWrites.MustBeIntact() // stops the client, which must not reach a restored copy
	ct.Power("shutdown")
	ct.MustLeaveNothing()
	for _, b := range backups {
		r.Must("n3", "backup restore "+b.ofCT+" 101 --storage nas --start") // with the address of the original
		(&dataContainer{r: r, id: 101, sums: b.sums}).mustHaveData("n3")
		r.Must("n3", "ct stop 101")
		r.Must("n3", "ct destroy 101")
		r.Must("n1", "backup restore "+b.ofVM+" 101 --storage nas")
		vm.copyMustHaveContent(b.disk)
	}
	ct.Power("start")
	files.mustHaveData("n2")
	files.migrate("n2", "n1")
	files.mustHaveData("n1")
	ctWrites.verify()

	since := time.Now()
	vm.failOver() // cuts the power of n1
	onCeph.MustStartElsewhere("n1", since)
	cephWrites.MustProgress(waitTimeout)
	cephWrites.MustBeIntact()
}
