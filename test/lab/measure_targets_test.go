//go:build lab && measure

package labtest

import (
	"maps"
	"slices"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
)

// baseline is what this machine needs without any fault.
type baseline struct {
	command time.Duration // for a command that reads the cluster's status
	start   time.Duration // for `vm start`
	stall   time.Duration // between two acknowledged writes of a guest, at most
}

func measureBaseline(t *testing.T) (b baseline) {
	r := open(t)
	g := r.Guest(100).On("n2")
	l := g.StartWriteVerifier()
	for range 20 {
		b.command = max(b.command, r.Must("n1", "cluster status").took)
	}
	r.waitOut(5 * time.Second)
	b.stall = longestStall(l.MustBeIntact())
	for range 3 {
		r.Must("n1", "vm stop 100")
		b.start = max(b.start, r.Must("n1", "vm start 100").took)
	}
	t.Logf("baseline: command %v, start %v, stall %v", b.command, b.start, b.stall)
	return b
}

// limits are upper bounds for the figures that a functional test records, by name.
type limits map[string]time.Duration

// mustMeet runs a functional test and compares its figures with their limits.
func (l limits) mustMeet(t *testing.T, test func(*testing.T)) {
	clear(figures)
	test(t)
	for _, name := range slices.Sorted(maps.Keys(l)) {
		got, recorded := figures[name]
		got, limit := got.Round(time.Millisecond), l[name].Round(time.Millisecond)
		switch {
		case !recorded:
			t.Errorf("the test did not record %q", name)
		case got > limit:
			t.Errorf("%s: %v, limit %v: missed", name, got, limit)
		default:
			t.Logf("%s: %v, limit %v", name, got, limit)
		}
	}
}

// TestMeasureSpeedTargets has the limits of the durations that the functional tests only record. Each is a configured
// or documented time plus the baseline of this run. measure_test.go has the failovers by lease and Redfish.
func TestMeasureSpeedTargets(t *testing.T) {
	var b baseline
	if !t.Run("baseline", func(t *testing.T) { b = measureBaseline(t) }) {
		return
	}
	if b == (baseline{}) {
		t.Fatal(
			"the limits need the baseline: select it too, as in -run 'TestMeasureSpeedTargets/(baseline|migration)'",
		)
	}
	const (
		elsewhere = "QEMU started elsewhere"
		downtime  = time.Second      // the users' limit for a migration
		election  = 2 * time.Second  // the longest time that etcd takes to replace its leader
		pathLoss  = 30 * time.Second // the manual's limit for a guest whose node has lost its storage
		cephStall = 8 * time.Second  // while Ceph loses its leading monitor, its active manager and an OSD at once
	)
	p, h := lease.DefaultParams(), ha.DefaultParams()
	recovery := p.Renew + 2*b.start // from the moment at which a node may be fenced
	byLease, frozen := p.TakeoverDelay()+recovery, p.Lease
	for _, c := range []struct {
		name string
		test func(*testing.T)
		want limits
	}{
		{"migration", TestLiveMigration, limits{"downtime": downtime + b.stall}},
		{"large local disk", TestLiveCopiesOfALargeDiskLoseNoWrites, limits{
			"pause in a move": downtime, "pause in a migration": downtime,
		}},
		{"migration by post-copy", TestBusyGuestMigratesByPostcopy, limits{"downtime": 3*downtime + b.stall}},
		{
			"migration over both networks", TestMultipathMigrationSurvivesLossOfOneNetwork,
			limits{"copy resumed": 3*p.Renew + b.stall},
		},
		{
			"migration to an offline node", TestImpossibleMigrationIsRefusedAndChangesNothing,
			limits{"migration refused": p.Renew + b.command},
		},
		{"quorum loss", TestWithoutAQuorumReadsWorkAndWritesAreRefused, limits{
			"write refused": 3*p.Renew/2 + b.command, "guest frozen": frozen, "guest stall": 2*p.Renew + b.stall,
			"writes accepted again": p.Lease/2 + b.command,
		}},
		{"agent restart", TestGuestsSurviveAgentRestartAndAreAdopted, limits{
			"guest adopted": 2*p.Renew + b.command, "guest stall": p.Renew + b.stall,
		}},
		{"QEMU exit", TestQEMUExitIsDetected, limits{"QEMU exit noticed": p.Renew + b.command}},
		{"QEMU exit under HA", TestCrashedHAGuestIsRestarted, limits{"QEMU exit noticed": p.Renew + b.command}},
		{"stopped agent", TestGuestOfHungAgentIsFrozenBeforeRecovery, limits{
			"guest frozen": frozen, elsewhere: byLease, "old QEMU killed": p.Renew + b.command,
		}},
		{"stopped agent and QEMU", TestResumedOwnerCannotWriteAfterRecovery, limits{elsewhere: byLease}},
		{
			"killed guard", TestANodeWhoseGuardDiesIsResetByTheWatchdog,
			limits{"node reset": lease.GuardParams().Watchdog + b.start},
		},
		{
			"stopped guard", TestANodeWhoseGuardHangsIsResetByTheWatchdog,
			limits{"node reset": lease.GuardParams().Watchdog + b.start},
		},
		{"shutdown", TestAShutdownFailsOverWithoutWaitingForTheLease, limits{elsewhere: p.Lease/2 + b.start}},
		{
			"IPMI and cut cables", TestIsolatedNodeIsFencedByIPMI,
			limits{elsewhere: h.FenceDelay + h.ConfirmOff + recovery},
		},
		{"Redfish hangs", TestFencingFallsBackToTheLeaseWhenTheBMCHangs, limits{elsewhere: byLease}},
		{"full storage", TestAGuestWaitsWhileItsStorageIsFull, limits{
			"guest resumed": p.Lease + b.stall, "guest stall": p.Lease/2 + b.stall,
		}},
		{"ZFS replica", TestReplicaFailoverLosesNoMoreThanReported, limits{"loss overstated": 4*p.Renew + b.stall}},
		{"NFS", TestGuestOnNFSSurvivesNodeFailure, limits{elsewhere: byLease + election}},
		{"NFS unreachable", TestPartitionedOwnersOnNFSNeverWriteAgain, limits{elsewhere: pathLoss + b.start}},
		{"Ceph", TestGuestOnCephSurvivesNodeFailure, limits{elsewhere: byLease + election}},
		{"Ceph and a hung node", TestCephRefusesAHungNodeAndServesOneThatReturned, limits{
			elsewhere: byLease + election, "old QEMU refused": 2*p.Lease + b.stall,
		}},
		{"Ceph unreachable", TestGuestLeavesTheOnlyNodeThatCannotReachCeph, limits{elsewhere: pathLoss + b.start}},
		{"Ceph without its leader", TestGuestSurvivesLossOfCephLeader, limits{"guest stall": cephStall + b.stall}},
	} {
		t.Run(c.name, func(t *testing.T) { c.want.mustMeet(t, c.test) })
	}
}

// In ten minutes, every retry has reached its longest interval.
func TestMeasureALongNetworkOutage(t *testing.T) {
	open(t).recoversWithin(resumeLimit, "networks-gone-long", networkOutage(10*time.Minute))
}
