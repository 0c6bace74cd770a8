//go:build lab

package labtest

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// killReplicaServer kills the qemu-storage-daemon processes that write the synchronous replicas on a node.
func (r *testLab) killReplicaServer(node string) {
	for _, pid := range testutil.Value(r.unitPIDs(node, agentUnit))(r.t) {
		if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)); strings.HasPrefix(string(name), "qemu-storage") {
			testutil.Must(r.t, syscall.Kill(pid, syscall.SIGKILL))
		}
	}
}

// A witness is a node that votes in etcd but runs no guests. The guest must end up registered with the guard (the
// node's self-fencing daemon).
func TestAnHAGuestMovesToSynchronousReplicasOnTwoNodesWithAWitness(t *testing.T) {
	r := fresh(t, "witness", 3)
	r.names = r.names[:2]
	r.BuildCluster()
	r.names = nodes()
	steps := r.HowTo("cluster-size.md", "Add a witness")
	steps.Run("n3", "KEY", steps.Run("n1"))
	r.AwaitHealthy()
	r.ownStorage()
	s := &integrityGuest{guest: r.Guest(100).On("n1").WithHA(), row: syncRaw, node: "n1", other: "n2"}
	l := s.StartWriteVerifier()
	r.Must("n3", "replication add 100 --to n2 --move-to own")
	s.mustBeInSync()
	r.Eventually("the guard covers the guest", waitTimeout, func() error {
		if st, err := s.HA(); err != nil || st.Status != "started" || !s.registeredWithGuard("n1") {
			return fmt.Errorf("it is %+v (%w)", st, err)
		}
		return nil
	})

	r.Must("n1", "ha maintenance on n1")
	s.node, s.other = "n2", "n1"
	s.mustBeInSync()
	r.Must("n1", "ha maintenance off n1")
	s.MustBe("running", "n1", waitTimeout)
	s.node, s.other = "n1", "n2"
	s.mustBeInSync()

	l.MustProgress(waitTimeout)
	r.PowerOff("n1")
	s.MustBe("running", "n2", waitTimeout)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

func TestAJobChangesItsModeAndReusesItsReplicas(t *testing.T) {
	overlap(t)
	for _, row := range firstRows(1, syncQcow2, syncZFS) {
		t.Run(row.name, func(t *testing.T) {
			s := newIntegrityGuest(open(t), row)
			mustReuse := func(sent int64) {
				t.Helper()
				if sent > s.data.UsedBytes()/2 {
					t.Errorf("the job sent %d of %d bytes", sent, s.data.UsedBytes())
				}
			}
			s.replicate()
			s.r.SyncNow("n1", syncJob)
			s.r.Must("n3", "replication set "+syncJob+" --mode sync")
			mustReuse(s.mustBeInSync())
			s.runLive("snapshot 100 one")
			s.mustBeInSync()
			s.migrateUnder(busyLoad)
			s.mustBeInSync()

			s.runLive("snapshots delete 100 one")
			s.r.Must("n3", "replication set "+syncJob+" --mode scheduled --schedule "+distantSchedule())
			if first := s.r.SyncedAfter(syncJob, 0); row != syncZFS { // the two pools have no snapshot in common
				mustReuse(first.Bytes)
			}
			s.migrateUnder(busyLoad) // which uses the replicas, and verifies the data
		})
	}
}

func TestGuestSurvivesAFullOrLostSynchronousReplica(t *testing.T) {
	r := open(t)
	r.Shell("n2", "mount -t tmpfs -o size=400m small /var/lib/vz")
	s := newIntegrityGuest(r, syncRaw)
	r.Must("n1", "replication add 100 --to n2 --mode sync")
	s.mustBeInSync()
	s.step("full", func() {
		s.underLoad(busyLoad, 0, func() {
			r.Shell("n2", "cat /dev/zero >/var/lib/vz/filler || true")
			if reason := s.awaitReplica(model.SyncStale).Error; !strings.Contains(reason, "no space") {
				r.t.Errorf("the job reports %q", reason)
			}
			if reported := r.Sauh("n3", "doctor").out; !strings.Contains(reported, "job "+syncJob+" to n2 is") {
				r.t.Errorf("doctor output:\n%s", reported)
			}
			r.Shell("n2", "rm /var/lib/vz/filler")
		})
		s.mustBeInSync()
	})
	s.step("during a migration", func() {
		s.underLoad(busyLoad, 0, func() {
			m := s.Begin("n1", api.MigrateRequest{Target: "n2", Online: true, BandwidthKiB: crawlBandwidth})
			m.awaitData("precopy")
			r.killReplicaServer("n2")
			s.MustOnlyBeOn("n1")
		})
		s.mustBeInSync()
	})
}
