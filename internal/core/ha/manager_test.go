package ha_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func TestManagerFencesUnresponsiveNodeAndRecoversGuests(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.guest(101, "n3", pveconf.HAStopped)
	d.guest(102, "n1", pveconf.HAStarted)
	d.view("wake 2s")

	d.now = 3 * time.Second
	d.unresponsive("n3", 3500*time.Millisecond)
	d.view("wake 3.1s")

	d.now = 11 * time.Second
	d.unresponsive("n3", 11*time.Second)
	// Fencing raises n3's epoch (its fencing counter) to 5.
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3", "status vm:101 fence on n3")
	d.reason("fence n3", "n3 is fenced: n3 was unresponsive for a whole lease")

	d.now += 10 * time.Millisecond
	d.done("fence n3", 1001) // recoveries wait for a view that shows the fencing
	d.fenced("n3", 1001)
	d.view("recover vm:100 n3→n2 [live 1001 conf 100 prot 200 node 2]",
		"recover vm:101 n3→n1 [live 1001 conf 101 prot 201 node 1]")
	d.reason("recover vm:100", "vm:100 is recovered from n3 to n2: n3 is fenced (epoch 5); n2 has 0 other guests and "+
		"would have 12 % of its memory allocated, which makes it the best eligible node")

	d.done("recover vm:100", 1002)
	d.moved(100, "n2", 1002)
	d.view("wake 13.01s") // n2 is watched from now on
	d.done("recover vm:101", 1003, "wake 13.01s")
	d.view("wake 13.01s") // a stale view does not repeat the recovery
	d.moved(101, "n1", 1003)
	d.view("wake 13.01s")
}

func TestManagerNeverFencesBeforeLeaseExpiry(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	for _, silence := range []time.Duration{4, 8, 10} {
		d.now += time.Second
		d.unresponsive("n3", silence*time.Second)
		d.view("wake " + (d.now + 100*time.Millisecond).String())
	}
	// A late Tick changes nothing: only the lease observer can allow a takeover.
	d.now += time.Hour
	d.send(ha.Tick{}, "wake "+(d.now+100*time.Millisecond).String())
}

func TestRenewalBeforeFencingPreventsRecovery(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.unresponsive("n3", 11*time.Second)
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
	d.failed("fence n3", ha.FailConflict, "changed by someone else", "wake 250ms")
	d.unresponsive("n3", 0)
	d.member("n3").LiveRevision = 1001
	d.view("wake 2.5s")
}

func TestManagerOnlyPollsWithoutQuorumOrLease(t *testing.T) {
	for _, lost := range []string{"quorum", "lease"} {
		t.Run(lost, func(t *testing.T) {
			d := newManagerDialogue(t)
			d.guest(100, "n3", pveconf.HAStarted)
			d.unresponsive("n3", time.Minute)
			d.v.Quorate, d.v.LeaseValid = lost != "quorum", lost != "lease"
			d.view("wake 1s")
			d.now = second
			d.send(ha.Tick{}, "wake 2s")
			d.v.Quorate, d.v.LeaseValid = true, true
			d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
		})
	}
}

// After a reboot, ha/manager may still name the node, and its records are from the previous boot. Its old shutdown
// record must not be taken as current.
func TestManagerIgnoresOwnRecordsFromPreviousBoot(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n1", pveconf.HAStarted)
	d.v.Policy.Shutdown = ha.ShutdownMigrate
	d.v.Statuses[100] = ha.StatusRecord{State: ha.StatusStarted, Node: "n1", Revision: 300}
	self := d.member("n1")
	self.Mode = ha.NodeMode{Shutdown: ha.NodeShutdown, BootID: self.Live.BootID}
	d.v.LeaseValid = false
	d.view("wake 1s")
	d.v.LeaseValid, self.Live.BootID = true, "boot-n1-again"
	d.view()
}

func TestManagerNeverFencesItsOwnNode(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n1", pveconf.HAStarted)
	d.unresponsive("n1", time.Minute)
	d.view()
}

func TestFencedManagerDecidesNothing(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.unresponsive("n3", time.Minute)
	d.fenced("n1", 1001)
	d.view("wake 1s")
}

func TestManagerWakesWhenTimedDisarmEnds(t *testing.T) {
	tests := map[string]struct {
		mode    ha.Mode
		request ha.NodeRequest
		want    []string
	}{
		"the cluster": {
			ha.Mode{Disarm: ha.DisarmFreeze, Until: 1010}, ha.NodeRequest{}, []string{"wake 10s"},
		},
		"a node": {
			ha.Mode{}, ha.NodeRequest{Disarm: ha.DisarmIgnore, Until: 1007}, []string{"wake 7s"},
		},
		"both: the earlier end applies": {
			ha.Mode{Disarm: ha.DisarmFreeze, Until: 1010},
			ha.NodeRequest{Disarm: ha.DisarmIgnore, Until: 1007},
			[]string{"wake 7s"},
		},
		"far deadline, in case clocks change": {
			ha.Mode{Disarm: ha.DisarmFreeze, Until: 1 << 62}, ha.NodeRequest{}, []string{"wake 1m0s"},
		},
		"indefinitely": {
			ha.Mode{Disarm: ha.DisarmFreeze}, ha.NodeRequest{Disarm: ha.DisarmIgnore}, nil,
		},
		"already rearmed": {ha.Mode{Disarm: ha.DisarmFreeze, Until: 1000}, ha.NodeRequest{}, nil},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			d := newManagerDialogue(t)
			d.v.Unix, d.v.Mode = 1000, tt.mode
			d.member("n3").Request = tt.request
			d.view(tt.want...)
			w := newWorkerDialogue(t)
			w.v.Unix, w.v.Mode, w.v.Request = 1000, tt.mode, tt.request
			w.view(tt.want...)
		})
	}
}

func TestManagerLeavesANodeWithoutHAGuestsAlone(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HADisabled)
	d.guest(101, "n3", pveconf.HAIgnored)
	d.v.Guests = append(d.v.Guests, ha.Guest{VMID: 102, Node: "n3", Revision: 102, MemoryMiB: 512})
	d.unresponsive("n3", time.Minute)
	d.view()
	d.fenced("n3", 1001)
	d.view()
}

func TestManagerReportsGuestWithoutSelfFencing(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.guest(101, "n3", pveconf.HAStarted)
	d.guest(102, "n3", pveconf.HAStarted)
	// Without a protection record, the guest is not registered with the guard (the node's self-fencing daemon).
	delete(d.v.Protected, 101)
	d.v.Protected[102] = ha.Protected{Node: "n2", Revision: 202}
	d.unresponsive("n3", time.Minute)
	d.fenced("n3", 1001)
	d.view("recover vm:100 n3→n1 [live 1001 conf 100 prot 200 node 1]", "status vm:101 recovery on n3",
		"status vm:102 recovery on n3")
	d.reason("status vm:101", "vm:101 is recovery: vm:101 cannot be recovered: it was not guarded on n3")
}

func TestManagerDoesNotFenceForUnplaceableGuests(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.v.Guests[0].MemoryMiB = 20000
	d.unresponsive("n3", time.Minute)
	d.view("status vm:100 recovery on n3")
	d.reason("status vm:100", "vm:100 is recovery: no eligible node: "+
		"n1 has 15360 MiB free of 16384 MiB (0 MiB configured, 1024 MiB reserved), but the guest needs 20000 MiB; "+
		"n2 has 15360 MiB free of 16384 MiB (0 MiB configured, 1024 MiB reserved), but the guest needs 20000 MiB; "+
		"n3 is unresponsive")
}

func TestManagerRetriesWhenTargetAppears(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.fenced("n3", 1001)
	d.v.Members[0].Storages, d.v.Members[1].Storages = nil, nil
	d.view("status vm:100 recovery on n3")
	d.done("status vm:100", 1002)
	d.now = time.Minute
	d.view() // the status is pending, and not written twice
	d.v.Revision = 1002
	d.v.Statuses[100] = ha.StatusRecord{
		Revision: 1002,
		State:    ha.StatusRecovery, Node: "n3", Reason: "no eligible node: n1 has no storage nas; " +
			"n2 has no storage nas; n3 is fenced",
	}
	d.view() // and it is up to date
	d.v.Members[1].Storages = []string{"nas"}
	d.view("recover vm:100 n3→n2 [live 1001 conf 100 prot 200 node 2]")
}

func TestReregisteredNodeKeepsUnrecoveredGuests(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.guest(101, "n3", pveconf.HAStarted)
	d.fenced("n3", 1001)
	d.view("recover vm:100 n3→n1 [live 1001 conf 100 prot 200 node 1]",
		"recover vm:101 n3→n2 [live 1001 conf 101 prot 201 node 2]")
	d.done("recover vm:100", 1002)
	d.failed("recover vm:101", ha.FailConflict, "changed by someone else", "wake 250ms")
	d.moved(100, "n1", 1002)
	m := d.member("n3")
	m.Live.Fenced, m.LiveRevision, m.SinceRenewal = false, 1003, 0
	d.v.Revision = 1003
	d.now = time.Second
	d.view("wake 3.5s") // vm:101 stays where it is; n3 is watched as before
}

func TestManagerIssuesOneRecoveryPerGuest(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.fenced("n3", 1001)
	d.view("recover vm:100 n3→n1 [live 1001 conf 100 prot 200 node 1]")
	d.guest(101, "n1", pveconf.HAStarted) // n2 would now be the better target
	d.view()
	d.send(ha.Tick{})
	d.failed("recover vm:100", ha.FailUnready, "no quorum", "wake 250ms")
	d.now = 250 * time.Millisecond
	d.send(ha.Tick{}, "recover vm:100 n3→n2 [live 1001 conf 100 prot 200 node 2]")
}

func TestPlacementCountsPendingRecoveries(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.v.Guests[0].MemoryMiB = 10000
	d.fenced("n3", 1001)
	d.view("recover vm:100 n3→n1 [live 1001 conf 100 prot 200 node 1]")
	d.guest(101, "n3", pveconf.HAStarted)
	d.view("recover vm:101 n3→n2 [live 1001 conf 101 prot 201 node 2]")
}

func TestManagerAbortsMigrationFromFencedSource(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.v.Intents[100] = ha.Intent{Revision: 300, VMID: 100, Source: "n3", Target: "n2", SourceEpoch: 4, TargetEpoch: 4}
	d.unresponsive("n3", 8*time.Second)
	d.view("wake 100ms") // missed renewals decide nothing: the target may still commit
	d.unresponsive("n3", 11*time.Second)
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
	d.done("fence n3", 1001)
	d.fenced("n3", 1001)
	d.view("clear intent vm:100 [intent 300]")
	d.reason("clear intent", "the migration of guest 100 is aborted: source node n3 was fenced (epoch 5)")
	d.done("clear intent", 1002)
	delete(d.v.Intents, 100)
	d.v.Revision = 1002
	d.view("recover vm:100 n3→n1 [live 1001 conf 100 prot 200 node 1]")
}

func TestTargetThatCommittedFirstKeepsGuest(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.v.Intents[100] = ha.Intent{Revision: 300, VMID: 100, Source: "n3", Target: "n2", SourceEpoch: 4, TargetEpoch: 4}
	d.fenced("n3", 1001)
	d.view("clear intent vm:100 [intent 300]")
	d.failed("clear intent", ha.FailConflict, "changed by someone else", "wake 250ms")
	delete(d.v.Intents, 100)
	d.moved(100, "n2", 1002)
	d.now = time.Second
	d.view("wake 3s")
}

func TestManagerAbortsMigrationToFencedTarget(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n2", pveconf.HAStarted)
	d.v.Intents[100] = ha.Intent{Revision: 300, VMID: 100, Source: "n2", Target: "n3", SourceEpoch: 4, TargetEpoch: 4}
	d.fenced("n3", 1001)
	d.view("clear intent vm:100 [intent 300]", "wake 2s")
	d.reason("clear intent", "the migration of guest 100 is aborted: target node n3 was fenced (epoch 5)")
}

func TestManagerAbortsMigrationToFencedTargetThatRejoined(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n2", pveconf.HAStarted)
	d.v.Intents[100] = ha.Intent{Revision: 300, VMID: 100, Source: "n2", Target: "n3", SourceEpoch: 4, TargetEpoch: 3}
	d.view("clear intent vm:100 [intent 300]", "wake 2s")
}

func TestManagerLeavesAHealthyMigrationAlone(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n2", pveconf.HAStarted)
	d.v.Intents[100] = ha.Intent{Revision: 300, VMID: 100, Source: "n2", Target: "n3", SourceEpoch: 4, TargetEpoch: 4}
	d.view("wake 2s")
}

func TestUnresponsiveManagerIsReplaced(t *testing.T) {
	d := newManagerDialogue(t)
	d.v.Manager.Node = "n3"
	d.guest(100, "n3", pveconf.HAStarted)
	d.view("wake 2s")
	d.now = 2500 * time.Millisecond
	d.send(ha.Tick{}, "take manager as n1 term 2 [manager 5]")
	d.reason("take manager", "n1 becomes the HA manager: n3, the previous manager, has been unresponsive for 3s")
	// The new manager continues at once: n3's lease has expired, so it is fenced.
	d.now = 11 * time.Second
	d.unresponsive("n3", 11*time.Second)
	d.view()
	d.done("take manager", 1001, "wake "+d.now.String())
	d.v.Manager, d.v.ManagerRevision, d.v.Revision = model.Manager{Node: "n1", Term: 2}, 1001, 1001
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
}

func TestNewManagerContinuesRecovery(t *testing.T) {
	d := newManagerDialogue(t)
	d.v.Manager.Node = "n3"
	d.guest(100, "n2", pveconf.HAStarted) // recovered by the old manager
	d.guest(101, "n3", pveconf.HAStarted) // not yet
	d.fenced("n3", 990)
	d.view("take manager as n1 term 2 [manager 5]")
	d.done("take manager", 1001, "wake 1ns")
	d.v.Manager, d.v.ManagerRevision, d.v.Revision = model.Manager{Node: "n1", Term: 2}, 1001, 1001
	d.view("recover vm:101 n3→n1 [live 990 conf 101 prot 201 node 1]", "wake 2s")
}

func TestAgentThatLosesManagerElectionStandsBy(t *testing.T) {
	d := newManagerDialogue(t)
	d.v.Manager.Node = "n3"
	d.unresponsive("n3", 4*time.Second)
	d.view("take manager as n1 term 2 [manager 5]")
	d.failed("take manager", ha.FailConflict, "changed by someone else", "wake 250ms")
	d.v.Manager, d.v.ManagerRevision = model.Manager{Node: "n2", Term: 2}, 1001
	d.view("wake 2s")
	d.now = 2500 * time.Millisecond
	d.unresponsive("n2", 3*time.Second)
	d.view("take manager as n1 term 3 [manager 1001]")
}

func TestUnavailableManagerLosesManagerKey(t *testing.T) {
	tests := []struct {
		name   string
		change func(d *managerDialogue)
		want   string
	}{
		{"no record", func(d *managerDialogue) {
			d.v.Manager, d.v.ManagerRevision = model.Manager{}, 0
		}, "n1 becomes the HA manager: the cluster has no manager"},
		{"removed", func(d *managerDialogue) {
			d.v.Members = d.v.Members[:2]
		}, "n1 becomes the HA manager: n3, the previous manager, is not a cluster member"},
		{
			"fenced", func(d *managerDialogue) { d.fenced("n3", 1000) },
			"n1 becomes the HA manager: n3, the previous manager, is fenced",
		},
		{"left", func(d *managerDialogue) {
			d.member("n3").Live.CleanShutdown = true
		}, "n1 becomes the HA manager: n3, the previous manager, has stopped"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			d := newManagerDialogue(t)
			d.v.Manager.Node = "n3"
			tt.change(d)
			d.step(0, ha.View{}) // an empty view decides nothing
			d.dialogue.last = d.step(0, d.v)
			d.reason("take manager", tt.want)
		})
	}
}

func TestManagerReportsAGuestOfANodeThatWasRemoved(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n9", pveconf.HAStarted)
	d.view("status vm:100 recovery on n9")
	d.reason("status vm:100", "vm:100 is recovery: vm:100 cannot be recovered: n9 is not a cluster member, "+
		"so the guest configuration must be moved manually")
}

func TestManagerAvoidsUnhealthyTargets(t *testing.T) {
	d := newManagerDialogue(t)
	d.v.Members = append(d.v.Members, member("n4", 4, 40), member("n5", 5, 0))
	d.guest(100, "n3", pveconf.HAStarted)
	d.guest(101, "n1", pveconf.HAStarted) // n1 has the most
	d.fenced("n3", 1001)
	d.unresponsive("n2", 3*time.Second)
	d.member("n4").Live.CleanShutdown = true
	d.view("recover vm:100 n3→n1 [live 1001 conf 100 prot 200 node 1]")
}

func TestManagerRecoversGuestsOfNodeThatLeft(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	m := d.member("n3")
	m.Live.CleanShutdown, m.TakeoverAllowed, m.Why = true, true, "it stopped cleanly with no running guests"
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
	fence := d.take("fence n3").(ha.FenceNode)
	if want := (model.Live{BootID: "boot-n3", Epoch: 5, Seq: 7, Fenced: true, By: "n1"}); fence.NewLive != want {
		t.Errorf("got %+v, want %+v", fence.NewLive, want)
	}
}

func TestStoppedGuestOutsideHAUsesNoCapacity(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	for i, node := range []string{"n1", "n2"} {
		d.v.Guests = append(d.v.Guests, ha.Guest{
			VMID: model.VMID(200 + i), Node: node, Revision: 300, MemoryMiB: 15360,
		})
	}
	d.unresponsive("n3", time.Minute)
	d.view("status vm:100 recovery on n3") // they may be running
	d.done("status vm:100", 1002)
	d.v.Revision = 1002
	d.v.Guests[2].Idle = true
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
}
