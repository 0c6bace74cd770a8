//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab/integrity"
	"sauh.dev/sauh/internal/testutil"
)

// neverStale runs an action during which the replica must never be marked stale (possibly lacking acknowledged writes).
func (s *integrityGuest) neverStale(action func()) {
	s.r.t.Helper()
	attempted := testutil.Value(s.r.job(syncJob))(s.r.t).State
	since := time.Now()
	action()
	s.mustBeInSync()
	for _, node := range []string{"n1", "n2"} {
		s.r.NeverLogged(node, agentUnit, since, "cannot stay in sync")
	}
	// Try, the start of the last replication cycle, changes whenever the replica is marked stale or the job is
	// reversed.
	if now := testutil.Value(s.r.job(syncJob))(s.r.t).State; now.Source == attempted.Source &&
		now.Try != attempted.Try {
		s.r.t.Errorf("the replica was stale at %v", time.Unix(now.Try, 0))
	}
}

// addToHA makes the guest HA-managed.
func (s *integrityGuest) addToHA() {
	if s.row.isVM() {
		s.WithHA()
		return
	}
	s.r.Must("n1", "ha add ct:100")
	(&haContainer{guest: s.guest}).mustRunOn("n1")
}

// mustRecover cuts the power of a node, which is the guest's or about to be, and waits until HA runs it on the other
// one.
func (s *integrityGuest) mustRecover(lost string) {
	s.r.t.Helper()
	s.r.PowerOff(lost)
	if s.node == lost {
		s.node, s.other = s.other, s.node
	}
	s.r.Eventually("the guest runs on "+s.node, waitTimeout, func() error {
		if row, err := s.FindAt(s.node); err != nil || row.Node != s.node || row.Status != "running" {
			return fmt.Errorf("it is %+v (%w)", row, err)
		}
		return nil
	})
}

// powerOnFailedNode powers on the node that mustRecover switched off, and waits until its replica is in sync.
func (s *integrityGuest) powerOnFailedNode() {
	s.r.PowerOn(s.other)
	s.mustBeInSync()
	s.r.AwaitHealthy()
}

// awaitOwner returns as soon as the guest has been reassigned to a node.
func (s *integrityGuest) awaitOwner(node string) {
	s.r.t.Helper()
	ctx := s.r.ctx(waitTimeout)
	for tick := time.Tick(5 * time.Millisecond); ; <-tick {
		if job, err := s.r.job(syncJob); err == nil && job.Source == node {
			return
		}
		testutil.Must(s.r.t, ctx.Err())
	}
}

func TestPlannedOperationsKeepASynchronousReplicaInSync(t *testing.T) {
	overlap(t)
	for _, row := range firstRows(1, syncQcow2, syncCTRaw) {
		t.Run(row.name, func(t *testing.T) {
			s := newSynchronous(t, row)
			s.step("restart", func() {
				s.neverStale(func() { s.runWhileStopped("set 100 --set description=restarted") })
			})
			s.step("start after a crash", func() {
				s.neverStale(func() {
					w := s.start(busyLoad)
					s.mustWrite(w, 200)
					testutil.Must(s.r.t, s.cgroup(s.node).Kill())
					s.MustBe("stopped", s.node, waitTimeout)
					s.r.Eventually("the guest starts", waitTimeout, func() error {
						return s.r.asError(s.node, s.command("start 100"))
					})
					s.mustHaveContent(w.Stop().Latest(), 1)
				})
			})
			s.addToHA()
			restart := func(node string, signal syscall.Signal) {
				s.neverStale(func() {
					s.underLoad(busyLoad, 0, func() {
						s.r.Logged(s.node, agentUnit, s.r.Signal(node, agentUnit, signal), "in sync with node "+s.other)
						s.r.AwaitAgents(node)
					})
				})
				s.r.AwaitHealthy()
			}
			s.step("agents", func() {
				restart(s.node, syscall.SIGKILL)
				restart(s.other, syscall.SIGTERM)
				if row.format == "raw" {
					restart(s.other, syscall.SIGKILL)
				} else {
					restart(s.node, syscall.SIGTERM)
				}
			})
			s.step("migrate", func() { s.neverStale(func() { s.migrateUnder(busyLoad) }) })
		})
	}
}

func TestAStoppedGuestGetsASynchronousReplica(t *testing.T) {
	overlap(t)
	for _, row := range firstRows(1, syncZFS, syncCTQcow2) {
		t.Run(row.name, func(t *testing.T) {
			s := newIntegrityGuest(open(t), row)
			want := s.underLoad(busyLoad, 0, func() {}).Instant(time.Now(), time.Now())
			s.must("shutdown 100")
			s.r.Must("n1", "replication add 100 --to n2 --mode sync --rate 1")
			s.awaitReplica(model.SyncSyncing)
			s.must("disk resize 100 %s +8M", row.disk) // an operation interrupts the sync
			s.r.Must("n1", "replication set "+syncJob+" --delete rate")
			s.awaitReplica(model.SyncInSync)
			s.r.PowerOff("n1")
			s.r.Eventually("the guest fails over", waitTimeout, func() error {
				return s.r.asError("n3", s.command("failover 100 --to n2 --node-is-off --start"))
			})
			s.node, s.other = "n2", "n1"
			s.mustHaveContent(want, 1)
		})
	}
}

func TestHARecoversAGuestWhosePowerIsCutInAPlannedOperation(t *testing.T) {
	overlap(t)
	for _, row := range firstRows(1, syncRaw, syncCTRaw) {
		t.Run(row.name, func(t *testing.T) {
			s := newSynchronous(t, row)
			s.addToHA()
			migrate := func(req api.MigrateRequest) {
				req.Target, req.Online, req.Restart = s.other, row.isVM(), !row.isVM()
				if !row.isVM() {
					testutil.Value(s.r.API("n3").For(model.CT).Migrate(s.r.ctx(waitTimeout), s.node, s.id, req))(s.r.t)
				} else if m := s.Begin(s.node, req); req.BandwidthKiB != 0 {
					m.awaitData("precopy")
				}
			}
			powerOffDuring := func(name string, operation func() (lost string)) {
				s.step(name, func() {
					w := s.start(busyLoad)
					s.mustWrite(w, 200)
					s.mustRecover(operation())
					s.mustHaveContentAfterRestarts(w.Stop().Latest())
					s.powerOnFailedNode()
				})
			}
			powerOffDuring("target of a migration", func() string {
				migrate(api.MigrateRequest{})
				s.awaitOwner(s.other)
				return s.other
			})
			if row.isVM() {
				powerOffDuring("source of a migration", func() string {
					migrate(api.MigrateRequest{BandwidthKiB: crawlBandwidth})
					return s.node
				})
				powerOffDuring("agent restart", func() string {
					s.r.Logged(s.node, agentUnit, s.r.Signal(s.node, agentUnit, syscall.SIGKILL), "in sync with node")
					return s.node
				})
			}
			powerOffDuring("start", func() string {
				since := time.Now()
				testutil.Must(s.r.t, s.cgroup(s.node).Kill())
				s.r.Logged(s.node, agentUnit, since, "comparing all") // HA has started it, and it does not run yet
				return s.node
			})
		})
	}
}

// mustHaveContentAfterRestarts is mustHaveContent for a guest that may have booted more than once.
func (s *integrityGuest) mustHaveContentAfterRestarts(want integrity.Expectation) {
	s.r.t.Helper()
	s.mustVerify("disk", func() (integrity.Report, error) { return s.data.Verify(s.r.ctx(waitTimeout), want) })
}

func TestAFailoverDuringAResyncReturnsToTheLastConsistentState(t *testing.T) {
	overlap(t)
	for _, row := range firstRows(1, syncQcow2, syncZFS) {
		t.Run(row.name, func(t *testing.T) {
			s := newSynchronous(t, row)
			r := s.r
			snapshots := func() string {
				if row == syncZFS {
					return r.Shell("n2", "zfs list -H -t snapshot -o name")
				}
				return r.Shell("n2", "qemu-img snapshot -l -U "+s.ownPath(row.disk))
			}
			// fallBehind leaves the replica in a long resync, and returns its expected content from before that.
			fallBehind := func() integrity.Expectation {
				const filled = "own:100/vm-100-disk-9.raw"
				before := s.underLoad(busyLoad, 0, func() {}).Instant(time.Now(), time.Now())
				r.Must("n1", "replication set "+syncJob+" --rate 1")
				r.Must("n1", "pvesm alloc own 100 vm-100-disk-9.raw 512M --format raw")
				r.Shell("n1", "yes | head -c 512M >"+strings.TrimSpace(r.Must("n1", "pvesm path "+filled).out))
				s.must("set 100 --set virtio2=%s", filled)
				s.awaitReplica(model.SyncSyncing)
				s.underLoad(busyLoad, 0, func() {}) // these reach the replica
				return before
			}
			s.runLive("snapshot 100 own")
			s.mustBeInSync()
			r.Eventually("the replica has only the guest's snapshot", waitTimeout, func() error {
				if all := snapshots(); strings.Contains(all, "resync_") || !strings.Contains(all, "own") {
					return fmt.Errorf("it has\n%s", all)
				}
				return nil
			})

			before := fallBehind()
			r.Logged("n1", agentUnit, r.Signal("n2", agentUnit, syscall.SIGKILL), "only one copy")
			r.AwaitAgents("n2")
			s.awaitReplica(model.SyncSyncing)
			r.PowerOff("n1")
			r.Eventually("the guest fails over", waitTimeout, func() error {
				return r.asError("n3", "vm failover 100 --to n2 --node-is-off --accept-loss --start")
			})
			s.node, s.other = "n2", "n1"
			s.mustHaveContentAfterRestarts(before)
			if all := snapshots(); strings.Contains(all, "resync_") || !strings.Contains(all, "own") {
				t.Errorf("the guest's disk has the snapshots\n%s", all)
			}
			s.must("rollback 100 own")
		})
	}
}
