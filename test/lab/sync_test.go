//go:build lab

package labtest

import (
	"errors"
	"flag"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/testutil"
)

var syncFaults = flag.Int("sync-faults", 3, "how often the primary and the synchronous replica each fail")

const syncJob = "100-0"

var (
	syncQcow2 = integrityRow{"qcow2", "own", "qcow2", 8 * units.GiB, "scsi1", webOptions}
	syncRaw   = integrityRow{"raw", "own", "raw", 8 * units.GiB, "virtio1", ""}
	syncZFS   = integrityRow{"zfs", "tank", "raw", 256 * units.MiB, "scsi1", webOptions}

	syncCTRaw   = integrityRow{"ct-raw", "own", "raw", 2 * units.GiB, "mp0", ",mp=/data,backup=1"}
	syncCTQcow2 = integrityRow{"ct-qcow2", "own", "qcow2", 2 * units.GiB, "mp0", ",mp=/data,backup=1"}
	syncCTZFS   = integrityRow{"ct-zfs", "tank", "raw", 256 * units.MiB, "mp0", ",mp=/data,backup=1"}
)

// newSynchronous creates a guest on n1, and sets up a synchronous replica on n2 while the guest writes.
func newSynchronous(t *testing.T, row integrityRow) *integrityGuest {
	s := newIntegrityGuest(open(t), row)
	s.underLoad(busyLoad, 0, func() {
		s.r.Must("n1", "replication add 100 --to n2 --mode sync")
		s.mustBeInSync()
	})
	return s
}

// awaitReplica waits until the replication job goes from the guest's node to the other one, and has the given status.
func (s *integrityGuest) awaitReplica(status string) (state model.ReplicationState) {
	s.r.t.Helper()
	s.r.Eventually("the replica on "+s.other+" is "+status, waitTimeout, func() error {
		job, err := s.r.job(syncJob)
		state = job.State
		if err == nil && (state.Synchronous.Status != status || state.Source != s.node || job.Target != s.other) {
			err = fmt.Errorf("the job is %+v", job)
		}
		return err
	})
	return state
}

// mustBeInSync waits until the replica is in sync, compares it with the guest's disks, and returns the bytes that the
// last resync sent.
func (s *integrityGuest) mustBeInSync() (sent int64) {
	s.r.t.Helper()
	state := s.awaitReplica(model.SyncInSync)
	s.r.Must(s.node, "replication verify "+syncJob)
	return state.Bytes
}

// fullResyncs counts the resyncs on the guest's node that had no dirty bitmap, and so compared all blocks.
func (s *integrityGuest) fullResyncs() int {
	log := s.r.Must(s.node, "api get /nodes/"+s.node+"/replication/"+syncJob+"/log limit=500").out
	return strings.Count(log, "comparing all")
}

// withoutFullResync runs an action after which only the written blocks may need a resync.
func (s *integrityGuest) withoutFullResync(action func()) {
	s.r.t.Helper()
	before := map[string]int{s.node: s.fullResyncs()}
	action()
	s.mustBeInSync()
	if known, ok := before[s.node]; ok && s.fullResyncs() > known {
		s.r.t.Error("the resync compared the whole disk")
	}
}

func (s *integrityGuest) step(name string, f func()) { s.r.step(name, f) }

func TestEveryOperationKeepsASynchronousReplica(t *testing.T) {
	overlap(t)
	for _, row := range []integrityRow{syncQcow2, syncZFS} {
		t.Run(row.name, func(t *testing.T) {
			s := newSynchronous(t, row)
			s.step("verify", func() { s.underLoad(busyLoad, 0, func() { s.mustBeInSync() }) })
			s.step("migrate", func() {
				s.migrateUnder(busyLoad)
				if s.mustBeInSync(); s.fullResyncs() > 0 ||
					strings.Contains(s.lastTaskLog(s.other, "qmigrate"), "disks copied") {
					s.r.t.Error("the migration or the resync after it read the whole disks")
				}
			})
			s.step("snapshot", func() {
				taken := s.runLive("snapshot 100 one")
				s.mustBeInSync()
				s.migrateUnder(busyLoad)
				s.mustBeInSync()
				s.must("rollback 100 one --start") // to the snapshot that the replica took
				s.mustHaveContent(taken.instant, 1)
				s.mustBeInSync()
				s.runLive("snapshots delete 100 one")
				s.mustBeInSync()
			})
			s.step("resize", func() { s.withoutFullResync(s.resize) })
			if row == syncQcow2 || allRows() {
				s.step("restart", func() {
					s.withoutFullResync(func() { s.runWhileStopped("set 100 --set description=restarted") })
				})
				s.step("offline", func() {
					s.runWhileStopped("migrate 100 --to %s", s.other)
					s.node, s.other = s.other, s.node
					s.mustBeInSync()
				})
				s.step("clone", func() {
					s.clone()
					s.mustBeInSync()
				})
			}
			if row == syncQcow2 {
				s.step("hibernate", func() { s.withoutFullResync(s.hibernate) })
				s.step("backup", func() {
					s.backUp()
					s.mustBeInSync()
				})
				s.step("third node", func() {
					s.underLoad(busyLoad, 0, func() { s.must("migrate 100 --online --to n3") })
					s.node = "n3"
					s.mustBeInSync()
				})
			}
			s.step("remove", func() {
				s.underLoad(busyLoad, 0, func() { s.r.Must(s.node, "replication remove "+syncJob) })
				if left := s.r.Must(s.other, "storage content "+row.storage).out; strings.Contains(left, "vm-100-") {
					s.r.t.Errorf("the replicas still exist:\n%s", left)
				}
			})
		})
	}
}

// nodeFault makes a node fail, and returns a function that repairs it.
type nodeFault func(r *testLab, node string) (undo func())

var nodeFaults = []nodeFault{
	func(r *testLab, node string) func() {
		r.PowerOff(node)
		return func() { r.PowerOn(node) }
	},
	func(r *testLab, node string) func() {
		r.Unplug(node)
		return func() { r.Plug(node) }
	},
	func(r *testLab, node string) func() { // the node's QEMU and qemu-storage-daemon keep running
		r.Signal(node, agentUnit, syscall.SIGSTOP)
		return func() { r.Signal(node, agentUnit, syscall.SIGCONT) }
	},
}

// Run it with -sync-faults 20 for a longer search.
func TestSynchronousReplicationLosesNoWrite(t *testing.T) {
	overlap(t)
	for _, row := range []integrityRow{syncRaw, syncCTRaw} {
		t.Run(row.name, func(t *testing.T) { newSynchronous(t, row).surviveFaults() })
	}
}

func (s *integrityGuest) surviveFaults() {
	if s.row.isVM() {
		s.WithHA()
	} else {
		s.r.Must("n1", "ha add ct:100")
		(&haContainer{guest: s.guest}).mustRunOn("n1")
	}
	rounds := *syncFaults
	// the other faults differ from a VM's only in the fencing, which ctha_test.go tests
	if !s.row.isVM() && !allRows() {
		rounds = (rounds + len(nodeFaults) - 1) / len(nodeFaults)
	}
	for i := range rounds {
		fault := nodeFaults[i%len(nodeFaults)]
		s.step(fmt.Sprintf("primary %d", i), func() {
			w := s.start(busyLoad)
			s.mustWrite(w, 200)
			undo := fault(s.r, s.node)
			s.node, s.other = s.other, s.node
			s.r.Eventually("the guest runs on "+s.node, waitTimeout, func() error {
				if row, err := s.FindAt(s.node); err != nil || row.Node != s.node || row.Status != "running" {
					return fmt.Errorf("it is %+v (%w)", row, err)
				}
				return nil
			})
			s.mustHaveContent(w.Stop().Latest(), 1)
			undo()
			if sent := s.mustBeInSync(); sent > s.data.UsedBytes()/2 {
				s.r.t.Errorf("the old primary got %d of %d bytes", sent, s.data.UsedBytes())
			}
			s.r.AwaitHealthy()
		})
		s.step(fmt.Sprintf("replica %d", i), func() {
			s.withoutFullResync(func() {
				done := s.underLoad(busyLoad, 0, func() {
					undo := fault(s.r, s.other)
					if s.awaitReplica(model.SyncStale).Failures == 0 {
						s.r.t.Error("the failure was not recorded")
					}
					undo()
					s.awaitReplica(model.SyncInSync)
				})
				s.r.Record("pause after a replica's failure", done.LongestPause())
			})
			s.r.AwaitHealthy()
		})
	}
}

func TestAStaleReplicaIsNeverUsedSilently(t *testing.T) {
	s := newSynchronous(t, syncRaw)
	r := s.r
	s.step("agents and networks", func() {
		s.underLoad(busyLoad, 0, func() {
			for _, node := range []string{"n1", "n2"} {
				for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
					since := r.Signal(node, agentUnit, signal)
					r.Logged("n1", agentUnit, since, "in sync with node n2")
					r.AwaitAgents(node)
					r.NeverLogged("n1", agentUnit, since, "writes wait until the agent runs again")
				}
			}
			r.AwaitPaths()
			r.UnplugNetwork("n2", lab.Cluster)
		})
		r.Plug("n2")
		s.mustBeInSync()
	})
	s.step("damage", func() {
		v, _ := s.volume(s.id)
		path := strings.TrimSpace(r.Must("n2", "pvesm path "+v.ID).out)
		r.Shell("n2", "dd if=/dev/urandom bs=4k count=1 seek=2000001 conv=notrunc,fsync status=none of="+path)
		r.Refused("n1", "replication verify "+syncJob, "the replica differs", "virtio1")
		r.Must("n1", "replication run "+syncJob)
		s.mustBeInSync()
	})
	s.step("strict", s.pausesWhenStrict)
	s.step("both fail", func() {
		s.WithHA()
		r.Shell("n2", "mount --bind /bin/false $(command -v qemu-storage-daemon)")
		r.killReplicaServer("n2")
		s.underLoad(busyLoad, 0, func() { s.awaitReplica(model.SyncStale) })
		r.Refused("n1", "vm migrate 100 --online --to n2", "not in sync")
		r.PowerOff("n1")
		r.Eventually("HA reports why it does not recover the guest", waitTimeout, func() error {
			if status := r.Sauh("n3", "ha status").out; !strings.Contains(status, "is not in sync") {
				return errors.New(status)
			}
			return nil
		})
		r.Eventually("n2 sees that n1 is offline", waitTimeout, func() error { return r.votes("n2", 3, 2, 2) })
		r.Refused("n3", "vm failover 100 --to n2", "stale", "--accept-loss")
		r.Shell("n2", "umount $(command -v qemu-storage-daemon)")
		r.Eventually("the guest fails over", waitTimeout, func() error {
			return r.asError("n3", "vm failover 100 --to n2 --accept-loss")
		})
		s.node, s.other = "n2", "n1"
		s.MustBe("running", "n2", waitTimeout)
		r.PowerOn("n1")
		r.Eventually("the job refuses to overwrite the newer disks", waitTimeout, func() error {
			if job, err := r.job(syncJob); err != nil || !strings.Contains(job.State.Error, "is not a replica") {
				return fmt.Errorf("it is %+v (%w)", job, err)
			}
			return nil
		})
		for _, v := range testutil.Value(r.API("n3").Content(r.ctx(waitTimeout), "n1", "own"))(r.t) {
			r.HowTo("sync-replication.md", "Restore replication after an accepted loss").Run("n1", "tank:vm-100-disk-0",
				v.ID)
		}
		r.Must("n2", "replication run "+syncJob)
		s.mustBeInSync()
	})
}

func (s *integrityGuest) pausesWhenStrict() {
	r := s.r
	r.Must(s.node, "replication set "+syncJob+" --strict")
	s.underLoad(integrity.Load{Writers: 2, Rate: 50, NewClusters: 32}, 0, func() {
		r.PowerOff(s.other)
		r.Eventually("the guest is paused", waitTimeout, func() error {
			if row, err := s.FindAt(s.node); err != nil || row.QMPStatus != "paused" {
				return fmt.Errorf("it is %+v (%w)", row, err)
			}
			return nil
		})
		r.Refused(s.node, s.command("resume 100"), "--strict=false")
		r.PowerOn(s.other)
	})
	r.Must(s.node, "replication set "+syncJob+" --strict=false")
	s.mustBeInSync()
	r.AwaitHealthy()
}
