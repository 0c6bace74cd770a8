package ha_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// loseStorage makes nodes report a storage as lost.
func (s *testCluster) loseStorage(storage string, nodes ...string) {
	for _, n := range nodes {
		s.store.set(model.HAHealthPrefix+n, ha.NodeHealth{Lost: []string{storage}})
	}
}

// regainStorage makes nodes report that they are healthy.
func (s *testCluster) regainStorage(nodes ...string) {
	for _, n := range nodes {
		s.store.set(model.HAHealthPrefix+n, ha.NodeHealth{})
	}
}

// oneGuestPerNode returns a cluster of three nodes with a running guest on each.
func oneGuestPerNode(t *testing.T) *testCluster {
	s := newTestCluster(t, "n1", "n2", "n3")
	for id, node := range map[model.VMID]string{101: "n1", 102: "n2", 103: "n3"} {
		s.guest(id, node, pveconf.HAStarted)
	}
	s.run(second)
	s.log = nil
	return s
}

func (s *testCluster) reason(id model.VMID, want string) {
	s.t.Helper()
	if got := s.status(id).Reason; got != want {
		s.t.Errorf("at %s: the reason of %s is %q, want %q", s.now, s.sid(id), got, want)
	}
}

func TestLocalCDPreventsNeitherRecoveryNorEvacuation(t *testing.T) {
	for name, fail := range map[string]func(*testCluster){
		"node":    func(s *testCluster) { s.die("n3") },
		"storage": func(s *testCluster) { s.loseStorage("nas", "n3") },
	} {
		t.Run(name, func(t *testing.T) {
			s := oneGuestPerNode(t)
			g := s.guests[103]
			g.Local, g.Dispensable = "ide2 is on storage local, which is not shared", true
			s.guests[103] = g
			s.run(second)
			fail(s)
			s.run(time.Minute)
			s.wantGuests("vm:101 n1 started running", "vm:102 n2 started running", "vm:103 n1 started running")
		})
	}
}

func TestEvacuationWaitsForOtherNodesReports(t *testing.T) {
	s := oneGuestPerNode(t)
	s.guest(104, "n3", pveconf.HAStarted)
	g := s.guests[104]
	g.Storages = nil
	s.guests[104] = g
	s.run(second)
	s.log = nil
	s.loseStorage("nas", "n3")
	s.run(ha.DefaultParams().EvacuateAfter)
	s.wantLog()
	s.run(second)
	s.wantGuests("vm:101 n1 started running", "vm:102 n2 started running", "vm:103 n1 started running",
		"vm:104 n3 started running")
	s.wantLog("stop vm:103 on n3", "vm:103 n3→n1", "start vm:103 on n1")
	s.run(5 * time.Minute)
	s.wantLog()
}

func TestABackupDoesNotKeepAGuestOnANodeThatLostItsStorage(t *testing.T) {
	s := oneGuestPerNode(t)
	g := s.guests[103]
	g.Lock = pveconf.LockBackup
	s.guests[103] = g
	s.loseStorage("nas", "n3")
	s.run(ha.DefaultParams().EvacuateAfter + 2*second)
	s.wantGuests("vm:101 n1 started running", "vm:102 n2 started running", "vm:103 n1 started running")
}

func TestNoGuestMovesWhenAllNodesLoseStorage(t *testing.T) {
	s := oneGuestPerNode(t)
	s.loseStorage("nas", "n2")
	s.run(3 * second)
	s.loseStorage("nas", "n3")
	s.run(2900 * time.Millisecond)
	s.loseStorage("nas", "n1")
	s.run(5 * time.Minute)
	s.wantLog()
	s.wantGuests("vm:101 n1 started running", "vm:102 n2 started running", "vm:103 n3 started running")
	for id := range s.guests {
		s.reason(id, "all eligible nodes have lost access to storage nas")
	}
	if n := len(s.status(102).Log); n > 4 {
		t.Errorf("%d decisions: %+v", n, s.status(102).Log)
	}
	s.regainStorage("n2") // the nodes also notice the end at different times
	s.run(3 * second)
	s.regainStorage("n1")
	s.run(2900 * time.Millisecond)
	s.regainStorage("n3")
	s.run(time.Minute)
	s.wantLog()
	for id := range s.guests {
		s.reason(id, "")
	}
}

func TestGuestsOfTwoNodesThatLoseTheStorageGoToTheThird(t *testing.T) {
	s := oneGuestPerNode(t)
	s.loseStorage("nas", "n1")
	s.run(4 * second)
	s.loseStorage("nas", "n2")
	s.run(8 * second)
	s.wantGuests("vm:101 n3 started running", "vm:102 n3 started running", "vm:103 n3 started running")
	s.wantLog("stop vm:101 on n1", "vm:101 n1→n3", "start vm:101 on n3", "stop vm:102 on n2", "vm:102 n2→n3",
		"start vm:102 on n3")
}

// A node that was isolated, or whose fault began later, reports the storage as unconfirmed before it is sure of a loss.
func TestNoGuestMovesToNodeWithUnconfirmedStorage(t *testing.T) {
	s := oneGuestPerNode(t)
	for _, n := range []string{"n2", "n3"} {
		s.store.set(model.HAHealthPrefix+n, ha.NodeHealth{Unconfirmed: []string{"nas"}})
	}
	s.loseStorage("nas", "n1")
	s.run(time.Minute)
	s.wantLog()
	s.wantGuests("vm:101 n1 started running", "vm:102 n2 started running", "vm:103 n3 started running")
	s.regainStorage("n3")
	s.run(second)
	s.wantGuests("vm:101 n3 started running", "vm:102 n2 started running", "vm:103 n3 started running")
	s.die("n3") // recovered guests still go there if there is no other node
	s.run(time.Minute)
	s.wantGuests("vm:101 n2 started running", "vm:102 n2 started running", "vm:103 n2 started running")
}

// An accepted request would stop the guest, and then be withdrawn.
func TestARequestToMoveToANodeThatHasNotConfirmedTheStorageIsRefused(t *testing.T) {
	const want = "n2 has not confirmed access to storage nas; retry shortly, or check the storage on n2"
	for name, health := range map[string]ha.NodeHealth{
		"in doubt":  {Unconfirmed: []string{"nas"}},
		"returning": {Lost: []string{"nas"}, Returning: []string{"nas"}},
	} {
		t.Run(name, func(t *testing.T) {
			s, relocate := oneGuestPerNode(t), ha.Command{Kind: ha.CommandRelocate, Target: "n2"}
			s.store.set(model.HAHealthPrefix+"n2", health)
			if got, _ := s.assess().Refusal(101, relocate); got != want {
				t.Errorf("refusal %q, want %q", got, want)
			}
			s.command(101, relocate)
			s.run(second)
			s.wantLog("refused vm:101: " + want)
			s.regainStorage("n2")
			s.command(101, relocate)
			s.run(second)
			s.wantLog("stop vm:101 on n1", "vm:101 n1→n2", "start vm:101 on n2")
		})
	}
}

// partnersOnN1 runs two guests that a rule keeps together. n2 has not confirmed nas, which diskless does not use.
func partnersOnN1(t *testing.T, diskless model.VMID, nodes ...string) *testCluster {
	s := newTestCluster(t, nodes...)
	s.guest(100, "n1", pveconf.HAStarted)
	s.guest(101, "n1", pveconf.HAStarted)
	s.edit(diskless, func(g *ha.Guest) { g.Storages = nil })
	s.setRules("resource-affinity: with\n\tresources vm:100,vm:101\n\taffinity positive\n")
	s.run(5 * second)
	s.store.set(model.HAHealthPrefix+"n2", ha.NodeHealth{Unconfirmed: []string{"nas"}})
	s.log = nil
	return s
}

func TestAGuestThatFailsToStartSkipsANodeThatHasNotConfirmedThePartnersStorage(t *testing.T) {
	s := partnersOnN1(t, 100, "n1", "n2", "n3")
	s.config[100] = ha.Resource{MaxRestart: 0, MaxRelocate: 1}
	s.fail = failStarts(100, 1)
	delete(s.node("n1").running, 100)
	s.run(30 * second)
	s.wantGuests("vm:100 n3 started running", "vm:101 n3 started running")
	if log := strings.Join(s.log, "\n"); strings.Contains(log, "n2") {
		t.Errorf("n2 was tried:\n%s", log)
	}
}

func TestWaitingForThePartnersStorageUsesUpNoRelocation(t *testing.T) {
	s := partnersOnN1(t, 100, "n1", "n2")
	s.config[100] = ha.Resource{MaxRestart: 0, MaxRelocate: 1}
	s.fail = func(node string, a ha.Action) string {
		if start, ok := a.(ha.Start); ok && start.VMID == 100 && node == "n1" {
			return "no image"
		}
		return ""
	}
	delete(s.node("n1").running, 100)
	s.run(time.Minute)
	s.wantGuests("vm:100 n1 starting", "vm:101 n1 started running")
	s.regainStorage("n2")
	s.run(time.Minute)
	s.wantGuests("vm:100 n2 started running", "vm:101 n2 started running")
}

func TestMaintenanceMovesPartnersOnlyWhenTheTargetHasConfirmedTheStoragesOfAll(t *testing.T) {
	for _, diskless := range []model.VMID{100, 101} {
		s := partnersOnN1(t, diskless, "n1", "n2")
		s.maintain("n1", true)
		s.run(30 * second)
		s.wantGuests("vm:100 n1 started running", "vm:101 n1 started running")
		s.regainStorage("n2")
		s.run(30 * second)
		s.wantGuests("vm:100 n2 started running", "vm:101 n2 started running")
	}
}

func TestMaintenanceSkipsANodeThatHasNotConfirmedTheStorage(t *testing.T) {
	s := oneGuestPerNode(t)
	s.store.set(model.HAHealthPrefix+"n2", ha.NodeHealth{Unconfirmed: []string{"nas"}})
	s.maintain("n1", true)
	s.run(30 * second)
	s.wantGuests("vm:101 n3 started running", "vm:102 n2 started running", "vm:103 n3 started running")

	for _, diskless := range []model.VMID{100, 101} {
		s := partnersOnN1(t, diskless, "n1", "n2", "n3")
		s.maintain("n1", true)
		s.run(30 * second)
		s.wantGuests("vm:100 n3 started running", "vm:101 n3 started running")
	}
}

func TestPartnersSeparatedByUnconfirmedStorageAreReunited(t *testing.T) {
	s := partnersOnN1(t, 100, "n1", "n2")
	s.regainStorage("n2")
	s.run(second)
	s.fail = func(_ string, a ha.Action) string {
		if m, ok := a.(ha.Migrate); ok && m.VMID == 101 {
			s.store.set(model.HAHealthPrefix+"n2", ha.NodeHealth{Unconfirmed: []string{"nas"}})
			return "the storage is not responding"
		}
		return ""
	}
	s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n2"})
	s.run(time.Minute)
	s.wantLog("vm:100 n1→n2", "migrate vm:101 to n2 on n1 failed", "vm:100 n2→n1")
	s.wantGuests("vm:100 n1 started running", "vm:101 n1 started running")
}

func TestTheStorageOfAPartnerThatWouldNotFollowDoesNotDelayAMove(t *testing.T) {
	for _, state := range []pveconf.HAState{pveconf.HAStopped, pveconf.HAIgnored} {
		s := partnersOnN1(t, 100, "n1", "n2")
		s.resources[101] = state
		s.run(30 * second)
		s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n2"})
		s.run(30 * second)
		if log := strings.Join(s.log, "\n"); !strings.Contains(log, "vm:100 n1→n2") {
			t.Errorf("with a partner that is %s:\n%s", state, log)
		}
	}
}

func TestADrainPrefersANodeThatHasConfirmedTheStorage(t *testing.T) {
	s := oneGuestPerNode(t)
	s.store.set(model.HAHealthPrefix+"n2", ha.NodeHealth{Unconfirmed: []string{"nas"}})
	if node, why := s.assess().DrainTarget(101, nil); node != "n3" {
		t.Errorf("drain target = %q: %s", node, why)
	}
	if node, why := s.assess().DrainTarget(101, map[string]string{"n3": "it is full"}); node != "n2" {
		t.Errorf("drain target without another node = %q: %s", node, why)
	}
}

func TestARequestIsRefusedIfTheTargetHasNotConfirmedThePartnersStorage(t *testing.T) {
	s := partnersOnN1(t, 100, "n1", "n2")
	s.command(100, ha.Command{Kind: ha.CommandRelocate, Target: "n2"})
	s.run(second)
	s.wantLog("refused vm:100: n2 has not confirmed access to storage nas; retry shortly, or check the storage on n2")
}

func TestGuestsMoveToOnlyNodeThatRegainsStorage(t *testing.T) {
	s := oneGuestPerNode(t)
	s.loseStorage("nas", "n1", "n2", "n3")
	s.run(time.Minute)
	s.regainStorage("n2")
	s.run(ha.DefaultParams().EvacuateAfter)
	s.wantLog()
	s.run(second)
	s.wantGuests("vm:101 n2 started running", "vm:102 n2 started running", "vm:103 n2 started running")
}

func TestShortLossMovesNoGuest(t *testing.T) {
	s := oneGuestPerNode(t)
	for range 3 {
		s.loseStorage("nas", "n1")
		s.run(5 * second)
		s.regainStorage("n1")
		s.run(second)
	}
	s.wantLog()
	s.reason(101, "")
}

func TestNewManagerRestartsEvacuationDelay(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.v.Statuses[100] = ha.StatusRecord{State: ha.StatusStarted, Node: "n3", Revision: 300}
	d.member("n3").Health = ha.NodeHealth{Lost: []string{"nas"}}
	d.now = time.Minute
	d.view("wake 1m2s") // the wake is for the other nodes' renewals
	d.now += ha.DefaultParams().EvacuateAfter
	d.v.Revision++
	d.view("status vm:100 relocate on n3", "wake 1m8s")
	d.reason("status", "vm:100 is relocate: n3 has lost access to storage nas")
}

func TestMoveIsCancelledWhenTargetLosesStorage(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.v.Statuses[100] = ha.StatusRecord{State: ha.StatusRelocate, Node: "n3", Target: "n1", Revision: 300}
	d.member("n3").Health = ha.NodeHealth{Lost: []string{"nas"}}
	d.now = time.Minute
	d.view("wake 1m2s")
	d.member("n1").Health = ha.NodeHealth{Lost: []string{"nas"}}
	d.now += 100 * time.Millisecond
	d.v.Revision++
	d.view("status vm:100 starting on n3", "wake 1m2.1s")
	d.reason("status", "vm:100 is starting: the guest stays on n3: n1 has lost access to storage nas")
}

// A cancelled relocation after a failed start does not count as an attempt.
func TestCancelledRelocationDoesNotCountAsAttempt(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.v.Statuses[100] = ha.StatusRecord{
		State: ha.StatusRelocate, Node: "n3", Target: "n1", Tried: []string{"n2", "n3"}, Revision: 300,
	}
	d.member("n1").Health = ha.NodeHealth{Lost: []string{"nas"}}
	d.now = time.Minute
	d.view("status vm:100 starting on n3", "wake 1m2s")
	if got := d.take("status").(ha.SetStatus).Status.Tried; !slices.Equal(got, []string{"n2"}) {
		t.Errorf("tried: %v", got)
	}
}

func TestRulesAndMaintenanceAvoidLostStorage(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n2", pveconf.HAStarted)
	s.setRules("node-affinity: near\n\tresources vm:100\n\tnodes n2:2,n3:1\n")
	s.run(second)
	s.log = nil
	s.loseStorage("nas", "n2")
	s.run(5 * time.Minute)
	s.wantGuests("vm:100 n3 started running")
	s.wantLog("stop vm:100 on n2", "vm:100 n2→n3", "start vm:100 on n3")
	s.store.set(model.HARequestPrefix+"n3", ha.NodeRequest{Maintenance: true})
	s.run(second)
	s.wantGuests("vm:100 n1 started running")
	s.store.set(model.HARequestPrefix+"n3", ha.NodeRequest{})
	s.loseStorage("nas", "n2", "n3")
	s.run(time.Minute)
	s.wantGuests("vm:100 n1 started running")
	s.die("n1")
	s.run(time.Minute)
	s.wantGuests("vm:100 n1 recovery")
	s.regainStorage("n2")
	s.run(second)
	s.wantGuests("vm:100 n2 started running")
}

func TestStatusNamesRuleThatPreventsEvacuation(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n2", pveconf.HAStarted)
	s.setRules(onlyN2N3)
	s.run(second)
	s.log = nil
	s.loseStorage("nas", "n2", "n3")
	s.run(time.Minute)
	s.wantLog()
	s.reason(100, "n2 has lost access to storage nas, and no eligible node: n1 is not listed in rule rule; "+
		"n2 has no storage nas; n3 has no storage nas")
}

// withoutNAS makes every start on these nodes fail.
func (s *testCluster) withoutNAS(nodes ...string) {
	s.kind = ha.FailStorage
	s.fail = func(node string, a ha.Action) string {
		if _, start := a.(ha.Start); start && slices.Contains(nodes, node) {
			return "virtio0: storage nas is not available: stat /srv/nas: transport endpoint is not connected"
		}
		return ""
	}
}

func TestStartWithoutStorageBacksOffAndIsNotAFailure(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.withoutNAS("n1", "n2", "n3")
	s.run(20 * second)
	s.loseStorage("nas", "n1", "n2", "n3")
	s.run(5 * time.Minute)
	s.wantGuests("vm:100 n1 starting")
	s.reason(100,
		"start postponed: virtio0: storage nas is not available: stat /srv/nas: transport endpoint is not connected")
	if st := s.status(100); st.Failures != 0 || st.Tried != nil || len(s.log) > 18 {
		t.Errorf("%+v %q", st, s.log)
	}
	s.fail = func(string, ha.Action) string { return "" }
	s.regainStorage("n1", "n2", "n3")
	s.run(30 * second)
	s.wantGuests("vm:100 n1 started running")
}

func TestAGuestThatDoesNotStartWithoutTheStorageGoesToANodeThatHasIt(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.withoutNAS("n1")
	s.run(15 * second)
	s.wantGuests("vm:100 n1 starting")
	s.loseStorage("nas", "n1")
	s.run(7 * second) // regardless of its worker's backoff
	s.wantGuests("vm:100 n2 started running")
}

// The probe passes but the images are missing: the directory exists, and its file system is not mounted.
func TestUnreportedStorageFailureEventuallyCounts(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.withoutNAS("n1")
	s.run(40 * second)
	s.wantGuests("vm:100 n1 starting")
	if st := s.status(100); st.Failures != 0 {
		t.Errorf("%+v", st)
	}
	s.run(time.Minute)
	s.wantGuests("vm:100 n2 started running")
}

func TestFailedStartOnLostStorageIsNotCounted(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.loseStorage("nas", "n1", "n2", "n3")
	s.fail = failStarts(100, -1)
	s.run(5 * time.Minute)
	s.wantGuests("vm:100 n1 starting")
	if st := s.status(100); st.Failures != 0 || st.Tried != nil {
		t.Errorf("%+v", st)
	}
}

func TestErrorStateKeepsStartErrorDespiteStorageLoss(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.node("n2").member.Storages, s.node("n3").member.Storages = nil, nil
	s.fail = failStarts(100, -1)
	s.run(30 * second)
	s.wantGuests("vm:100 n1 error")
	s.reason(100, "failed to start on n1; last error: start failed: no image") // tried twice, named once
}

// All nodes lost the storage for about twelve seconds, but only one for long enough to report it.
func TestNoEvacuationForReturningStorage(t *testing.T) {
	s := oneGuestPerNode(t)
	s.loseStorage("nas", "n1")
	s.run(3 * second)
	s.store.set(model.HAHealthPrefix+"n1", ha.NodeHealth{Lost: []string{"nas"}, Returning: []string{"nas"}})
	s.run(30 * second)
	s.wantLog()
	s.loseStorage("nas", "n1") // it is lost again, and the others may be about to report the same
	s.run(ha.DefaultParams().EvacuateAfter)
	s.wantLog()
	s.run(second)
	s.wantLog("stop vm:101 on n1", "vm:101 n1→n2", "start vm:101 on n2")
}

// Ceph stalls on all nodes when one fails, until it has adapted.
func TestRecoveryUsesReturningStorage(t *testing.T) {
	s := oneGuestPerNode(t)
	s.loseStorage("nas", "n1", "n2")
	s.die("n3")
	s.run(time.Minute)
	s.wantLog()
	for _, n := range []string{"n1", "n2"} {
		s.store.set(model.HAHealthPrefix+n, ha.NodeHealth{Lost: []string{"nas"}, Returning: []string{"nas"}})
	}
	s.run(2 * second)
	s.wantGuests("vm:101 n1 started running", "vm:102 n2 started running", "vm:103 n1 started running")
}

func TestGuestOnLostLocalPoolStaysWithRemedy(t *testing.T) {
	for _, c := range []struct {
		copies *ha.Replicas
		want   string
	}{
		{
			nil, "n3 has lost access to storage nas, and the guest is tied to n3 because scsi0 is on storage tank, " +
				"which is not shared",
		},
		{
			&ha.Replicas{Usable: []ha.Replica{{Node: "n2"}}},
			"n3 has lost access to storage nas; if the loss is permanent, power off n3 so that the guest fails over " +
				"to its replicas on n2",
		},
		{
			&ha.Replicas{Why: "the replicas on n2 are old"},
			"n3 has lost access to storage nas; the replicas on n2 are old",
		},
	} {
		d := newManagerDialogue(t)
		d.guest(100, "n3", pveconf.HAStarted)
		d.v.Guests[0].Local, d.v.Guests[0].Replicas = "scsi0 is on storage tank, which is not shared", c.copies
		d.v.Statuses[100] = ha.StatusRecord{State: ha.StatusStarted, Node: "n3", Revision: 300}
		d.member("n3").Health = ha.NodeHealth{Lost: []string{"nas"}}
		d.now = time.Minute
		d.view("status vm:100 started on n3", "wake 1m2s")
		d.reason("status", "vm:100 is started: "+c.want)
	}
}
