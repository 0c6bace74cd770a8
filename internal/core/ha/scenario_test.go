package ha_test

import (
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const second = time.Second

func failStarts(id model.VMID, times int) func(string, ha.Action) string {
	return func(_ string, a ha.Action) string {
		if s, ok := a.(ha.Start); ok && s.VMID == id && times != 0 {
			times--
			return "no image"
		}
		return ""
	}
}

func TestFailedStartIsRetriedThenRelocatedThenInError(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.fail = failStarts(100, -1)
	s.run(30 * second)
	s.wantGuests("vm:100 n2 error")
	s.wantLog(
		"start vm:100 attempt 1 on n1 failed", "start vm:100 attempt 2 on n1 failed", "vm:100 n1→n2",
		"start vm:100 attempt 1 on n2 failed", "start vm:100 attempt 2 on n2 failed",
	)
	if want := "failed to start on n1, n2; last error: start failed: no image"; s.status(100).Reason != want {
		t.Errorf("got %q, want %q", s.status(100).Reason, want)
	}
	// It stays in the error state until the user disables it.
	s.fail = failStarts(100, 0)
	s.run(5 * time.Minute)
	s.wantGuests("vm:100 n2 error")
	s.resources[100] = pveconf.HADisabled
	s.run(second)
	s.wantGuests("vm:100 n2 stopped")
	if st := s.status(100); st.Failures != 0 || st.Tried != nil {
		t.Errorf("the counters were not reset: %+v", st)
	}
	s.resources[100] = pveconf.HAStarted
	s.run(second)
	s.wantGuests("vm:100 n2 started running")
}

func TestGuestThatFailedOnAllNodesIsRetriedLocallyWhileRelocationsRemain(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n2", pveconf.HAStarted)
	s.config[100] = ha.Resource{MaxRestart: 0, MaxRelocate: 3}
	s.fail = failStarts(100, 3)
	s.run(30 * second)
	s.wantGuests("vm:100 n3 started running")
	s.wantLog("start vm:100 attempt 1 on n2 failed", "vm:100 n2→n1", "start vm:100 attempt 1 on n1 failed",
		"vm:100 n1→n3",
		"start vm:100 attempt 1 on n3 failed", "start vm:100 on n3")
}

func TestCountersSurviveAgentAndManagerRestarts(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n2", pveconf.HAStarted)
	s.config[100] = ha.Resource{MaxRestart: 3, MaxRelocate: 0}
	s.fail = failStarts(100, -1)
	s.run(second)
	for _, a := range s.nodes {
		a.manager, a.worker = ha.New(a.name, ha.DefaultParams()), ha.NewWorker(a.name, ha.DefaultParams())
	}
	s.run(30 * second)
	s.wantGuests("vm:100 n2 error")
	if n := len(s.log); n != 4 {
		t.Errorf("%d starts, want 4: %v", n, s.log)
	}
}

func TestMigrateCommandIsExecutedOnce(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.run(second)
	s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n3"})
	s.run(second)
	s.wantGuests("vm:100 n3 started running")
	s.wantLog("start vm:100 on n1", "vm:100 n1→n3")
	s.command(100, ha.Command{Kind: ha.CommandRelocate, Target: "n2"})
	s.run(second)
	s.wantGuests("vm:100 n2 started running")
	s.wantLog("stop vm:100 on n3", "vm:100 n3→n2", "start vm:100 on n2")
}

func TestGuestMovedDuringRebootStartsOnTarget(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n2", pveconf.HAStarted)
	s.run(second)
	s.shutDown("n2", ha.NodeReboot)
	s.run(second)
	s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n3"})
	s.run(30 * second)
	s.wantGuests("vm:100 n2 freeze")
	s.boot("n2")
	s.run(5 * second)
	s.wantGuests("vm:100 n3 started running")
	s.wantLog("start vm:100 on n2", "stop vm:100 on n2", "n2 left", "vm:100 n2→n3", "start vm:100 on n3")
}

// The status says starting, but the guest is running by the time its worker sees the manager's request.
func TestMigrateCommandDoesNotStopStartingGuest(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n2", pveconf.HAStarted)
	s.run(second)
	st := s.status(100)
	st.State = ha.StatusStarting
	s.store.set(model.HAStatusPrefix+"vm:100", st)
	s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n3"})
	s.run(5 * second)
	s.wantGuests("vm:100 n3 started running")
	s.wantLog("start vm:100 on n2", "vm:100 n2→n3")
}

func TestContainerIsRelocatedUnderItsOwnSID(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.container(100, "n1")
	s.run(second)
	s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n3"})
	s.run(second)
	s.wantGuests("ct:100 n3 started running")
	s.wantLog("start ct:100 on n1", "stop ct:100 on n1", "ct:100 n1→n3", "start ct:100 on n3")
}

func TestImpossibleCommandIsRefusedWithReason(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.run(second)
	s.log = nil
	for _, tt := range []struct{ target, want string }{
		{"n1", "the guest is on n1 already"},
		{"n9", "n9 is not a cluster member"},
	} {
		s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: tt.target})
		s.run(second)
		s.wantLog("refused vm:100: " + tt.want)
	}
	s.die("n3")
	s.run(4 * second)
	s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n3"})
	s.run(second)
	s.wantLog("refused vm:100: n3 is not online")
}

func TestStoppedGuestIsRelocatedWithoutStarting(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n3", pveconf.HADisabled)
	s.run(second)
	s.command(100, ha.Command{Kind: ha.CommandRelocate, Target: "n2"})
	s.run(second)
	s.wantGuests("vm:100 n2 stopped")
}

func TestFailedMigrationLeavesGuestRunningAndIsRetried(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.run(second)
	s.log = nil
	failures := 3
	s.fail = func(_ string, a ha.Action) string {
		if _, ok := a.(ha.Migrate); ok && failures > 0 {
			failures--
			return "no route"
		}
		return ""
	}
	s.store.set(model.HARequestPrefix+"n1", ha.NodeRequest{Maintenance: true})
	s.run(second)
	s.wantGuests("vm:100 n1 started running")
	if st := s.status(100); st.MoveFailures != 1 || st.Reason != "migration failed: no route" {
		t.Errorf("got %+v", st)
	}
	s.run(2 * second) // retried after 2 s, then 4 s, then 8 s
	if failures != 1 {
		t.Errorf("%d failures left, want 1", failures)
	}
	s.run(15 * second)
	s.wantGuests("vm:100 n2 started running")
}

func TestMaintenanceEvacuatesGuestsAndReturnsThem(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n3", pveconf.HAStarted)
	s.guest(101, "n3", pveconf.HAStopped)
	s.run(second)
	s.store.set(model.HARequestPrefix+"n3", ha.NodeRequest{Maintenance: true})
	s.run(second)
	s.wantGuests("vm:100 n1 started running", "vm:101 n3 stopped")
	s.shutDown("n3", ha.NodeReboot)
	s.run(5 * second)
	s.boot("n3")
	s.run(5 * second)
	s.wantGuests("vm:100 n1 started running", "vm:101 n3 stopped") // it is still in maintenance
	s.store.set(model.HARequestPrefix+"n3", ha.NodeRequest{})
	s.run(second)
	s.wantGuests("vm:100 n3 started running", "vm:101 n3 stopped")
	s.wantLog("start vm:100 on n3", "vm:100 n3→n1", "n3 left", "vm:100 n1→n3")
}

func TestShutdownPolicies(t *testing.T) {
	tests := []struct {
		policy ha.ShutdownPolicy
		how    ha.ShutdownKind
		gone   string // state after a minute
		back   string // state if the node returns within 30 s instead
	}{
		{ha.ShutdownConditional, ha.NodeReboot, "vm:100 n3 freeze", "vm:100 n3 started running"},
		{ha.ShutdownConditional, ha.NodeShutdown, "vm:100 n1 started running", "vm:100 n1 started running"},
		{ha.ShutdownFreeze, ha.NodeReboot, "vm:100 n3 freeze", "vm:100 n3 started running"},
		{ha.ShutdownFreeze, ha.NodeShutdown, "vm:100 n3 freeze", "vm:100 n3 started running"},
		{ha.ShutdownFailover, ha.NodeReboot, "vm:100 n1 started running", "vm:100 n3 started running"},
		{ha.ShutdownFailover, ha.NodeShutdown, "vm:100 n1 started running", "vm:100 n1 started running"},
		{ha.ShutdownMigrate, ha.NodeReboot, "vm:100 n1 started running", "vm:100 n3 started running"},
		{ha.ShutdownMigrate, ha.NodeShutdown, "vm:100 n1 started running", "vm:100 n3 started running"},
	}
	for _, tt := range tests {
		t.Run(string(tt.policy)+" "+string(tt.how), func(t *testing.T) {
			for _, back := range []bool{false, true} {
				s := newTestCluster(t, "n1", "n2", "n3")
				s.policy.Shutdown = tt.policy
				s.guest(100, "n3", pveconf.HAStarted)
				s.run(second)
				s.shutDown("n3", tt.how)
				s.run(30 * second)
				if !back {
					s.run(35 * second)
					s.wantGuests(tt.gone)
					continue
				}
				s.boot("n3")
				s.run(5 * second)
				s.wantGuests(tt.back)
			}
		})
	}
}

func TestGuestsOfShutDownNodeAreRecoveredAtOnce(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n3", pveconf.HAStarted)
	s.run(second)
	s.shutDown("n3", ha.NodeShutdown)
	s.run(second)
	s.wantGuests("vm:100 n1 started running")
	s.wantLog("start vm:100 on n3", "stop vm:100 on n3", "n3 left", "fence n3", "vm:100 n3→n1", "start vm:100 on n1")
}

func TestNodeThatCrashesDuringShutdownIsFenced(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.policy.Shutdown = ha.ShutdownFreeze
	s.guest(100, "n3", pveconf.HAStarted)
	s.run(second)
	s.shutDown("n3", ha.NodeShutdown)
	s.die("n3")
	s.run(15 * second)
	s.wantGuests("vm:100 n1 started running")
}

func TestAgentRestartChangesNothing(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n3", pveconf.HAStarted)
	s.run(second)
	live := at[model.Live](s, model.LivePrefix+"n3")
	s.store.set(model.HANodePrefix+"n3", ha.NodeMode{Shutdown: ha.AgentRestart, BootID: live.BootID})
	s.run(5 * second)
	s.wantGuests("vm:100 n3 freeze running")
	s.node("n3").worker = ha.NewWorker("n3", ha.DefaultParams())
	s.store.txn([]ha.Compare{{Key: model.HANodePrefix + "n3", Revision: s.store.kv[model.HANodePrefix+"n3"].revision}},
		write{model.HANodePrefix + "n3", nil})
	s.run(second)
	s.wantGuests("vm:100 n3 started running")
	s.wantLog("start vm:100 on n3")
}

func TestMaintenanceSkipsANodeOnWhichHAIsDisarmed(t *testing.T) {
	for disarmed, want := range map[string]string{"n2": "n3", "n3": "n2"} {
		s := newTestCluster(t, "n1", "n2", "n3")
		s.guest(100, "n1", pveconf.HAStarted)
		s.run(second)
		s.store.set(model.HARequestPrefix+disarmed, ha.NodeRequest{Disarm: ha.DisarmIgnore})
		s.maintain("n1", true)
		s.run(30 * second)
		s.wantGuests("vm:100 " + want + " started running")
	}
}

func TestDisarmedHADoesNothing(t *testing.T) {
	for _, how := range []ha.Disarm{ha.DisarmFreeze, ha.DisarmIgnore} {
		s := newTestCluster(t, "n1", "n2", "n3")
		s.guest(100, "n1", pveconf.HAStarted)
		s.guest(101, "n3", pveconf.HAStarted)
		s.run(second)
		s.log = nil
		s.store.set(model.HAModeKey, ha.Mode{Disarm: how, Until: s.unix() + 100})
		s.command(100, ha.Command{Kind: ha.CommandRelocate, Target: "n2"})
		s.run(second)
		state := " freeze running"
		if how == ha.DisarmIgnore {
			state = " ignored running"
		}
		s.wantGuests("vm:100 n1"+state, "vm:101 n3"+state)
		s.wantLog("refused vm:100: HA is disarmed")
		// A protection record would mean that the guest is still registered with the guard (the self-fencing daemon).
		if p, ok := s.store.kv[model.ProtectedPrefix+"100"]; ok {
			t.Errorf("the guest is still guarded: %+v", p)
		}
		s.die("n3")
		s.run(30 * second)
		s.wantLog() // no node is fenced
		s.boot("n3")
		s.resources[100] = pveconf.HAStopped
		s.run(second)
		s.wantLog()
		s.run(100 * second) // the disarm expires
		s.wantGuests("vm:100 n1 stopped", "vm:101 n3 started running")
	}
}

func TestManuallyMovedConfigurationNeverRunsGuestTwice(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n3", pveconf.HAStarted)
	s.run(second)
	s.store.set(model.GuestConfigKey("n3", 100), nil)
	s.store.set(model.GuestConfigKey("n1", 100), "conf")
	s.run(2 * second)
	s.wantGuests("vm:100 n1 started running")
}

func TestLockedGuestIsRecoveredButNotMigrated(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n3", pveconf.HAStarted)
	g := s.guests[100]
	g.Lock = "backup"
	s.guests[100] = g
	s.run(second)
	s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n1"})
	s.run(second)
	s.wantLog("start vm:100 on n3", "refused vm:100: the guest configuration is locked (backup)")
	s.die("n3")
	s.run(15 * second)
	s.wantGuests("vm:100 n1 started running")
}

func TestMaintenanceOverridesOnlyBackupLock(t *testing.T) {
	for lock, node := range map[string]string{"backup": "n1", "snapshot": "n3"} {
		s := newTestCluster(t, "n1", "n2", "n3")
		s.guest(100, "n3", pveconf.HAStarted)
		g := s.guests[100]
		g.Lock = lock
		s.guests[100] = g
		s.run(second)
		s.store.set(model.HARequestPrefix+"n3", ha.NodeRequest{Maintenance: true})
		s.run(5 * second)
		s.wantGuests("vm:100 " + node + " started running")
		s.store.set(model.HARequestPrefix+"n3", ha.NodeRequest{})
		s.run(time.Minute)
		s.wantGuests("vm:100 " + node + " started running") // the return can wait for the backup
	}
}

func TestAGuestInErrorIsNotTakenOver(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n3", pveconf.HAStarted)
	s.config[100] = ha.Resource{}
	s.fail = failStarts(100, -1)
	s.run(10 * second)
	s.wantGuests("vm:100 n3 error")
	s.die("n3")
	s.run(30 * second)
	s.wantGuests("vm:100 n3 error")
	s.resources[100] = pveconf.HADisabled
	s.run(second)
	s.wantGuests("vm:100 n3 stopped")
	s.resources[100] = pveconf.HAStarted
	s.fail = failStarts(100, 0)
	s.run(second)
	s.wantGuests("vm:100 n1 started running")
}

func TestStopWithTimeout(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.guest(101, "n2", pveconf.HAStarted)
	s.run(second)
	var stops []ha.Stop
	s.fail = func(_ string, a ha.Action) string {
		if st, ok := a.(ha.Stop); ok {
			stops = append(stops, st)
			if st.VMID == 101 {
				return "it hangs"
			}
		}
		return ""
	}
	for _, id := range []model.VMID{100, 101} {
		s.resources[id] = pveconf.HAStopped
		s.command(id, ha.Command{Kind: ha.CommandStop, TimeoutSeconds: int(id-100) * 37})
	}
	s.run(30 * second)
	s.wantGuests("vm:100 n1 stopped", "vm:101 n2 error running")
	if !stops[0].Hard || stops[1].Hard || stops[1].Timeout != 37*second {
		t.Errorf("got %+v", stops[:2])
	}
	for _, id := range []model.VMID{100, 101} {
		if _, ok := s.store.kv[model.HACommandPrefix+s.sid(id)]; ok {
			t.Errorf("the command for %s was not removed", id)
		}
	}
}

func TestGuestsStartInOrderAndAfterDependencies(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.guest(101, "n2", pveconf.HAStarted)
	s.guest(102, "n1", pveconf.HAStarted)
	s.config[100] = ha.Resource{After: []ha.Dependency{{VMID: 101, WaitForAgent: true}}}
	s.config[101] = ha.Resource{After: []ha.Dependency{{VMID: 102, Delay: 5 * second}}}
	s.run(4 * second)
	s.wantLog("start vm:102 on n1")
	s.wantGuests("vm:100 n1 starting", "vm:101 n2 starting", "vm:102 n1 started running")
	if want := "waiting for vm:102 to have been running for 5s"; s.status(101).Reason != want {
		t.Errorf("got %q, want %q", s.status(101).Reason, want)
	}
	s.run(3 * second)
	s.wantLog("start vm:101 on n2")
	if want := "waiting for the guest agent of vm:101"; s.status(100).Reason != want {
		t.Errorf("got %q, want %q", s.status(100).Reason, want)
	}
	s.node("n2").agentReady[101] = true
	s.run(second)
	s.wantLog("start vm:100 on n1")
}

func TestRecoveryFollowsStartOrder(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	for i, order := range []int{0, 2, 1} {
		id := model.VMID(100 + i)
		s.guest(id, "n3", pveconf.HAStarted)
		s.config[id] = ha.Resource{Order: order}
	}
	s.run(second)
	s.log = nil
	s.die("n3")
	s.run(15 * second)
	if got := strings.Join(s.log[:4], "; "); got != "fence n3; vm:102 n3→n1; vm:101 n3→n2; vm:100 n3→n1" {
		t.Errorf("got %s", got)
	}
}

func TestAGuestWhoseKernelPanickedIsReset(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.guest(101, "n1", pveconf.HAStarted)
	s.config[100] = ha.Resource{ResetOn: []ha.GuestFault{ha.FaultPanicked}}
	s.run(second)
	s.log = nil
	s.node("n1").faults = map[model.VMID]ha.GuestFault{100: ha.FaultPanicked, 101: ha.FaultPanicked}
	s.run(second)
	s.wantLog("reset vm:100")
}

func TestGuestsMigrateFromANodeWhoseNetworkIsDownAndStayThere(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n3", pveconf.HAStarted)
	s.run(second)
	s.log = nil
	s.store.set(model.HAHealthPrefix+"n3", ha.NodeHealth{NetworkDown: "vmbr0"})
	s.run(second)
	s.wantLog("vm:100 n3→n1")
	s.store.set(model.HAHealthPrefix+"n3", ha.NodeHealth{})
	s.run(second)
	s.wantGuests("vm:100 n1 started running")
}

func TestFlappingNodeIsNotATarget(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3", "n4")
	s.guest(100, "n4", pveconf.HAStarted)
	s.guest(101, "n2", pveconf.HAStarted)
	s.guest(102, "n3", pveconf.HAStarted)
	s.run(second)
	for range 3 {
		s.node("n1").up = false
		s.run(5 * second)
		s.node("n1").up = true
		s.store.set(model.LivePrefix+"n1", at[model.Live](s, model.LivePrefix+"n1"))
		s.run(second)
	}
	s.log = nil
	s.die("n4")
	s.run(12 * second)
	s.wantGuests("vm:100 n2 started running", "vm:101 n2 started running", "vm:102 n3 started running")
	s.run(10 * time.Minute)
	s.boot("n4")
	s.run(second)
	s.die("n2")
	s.run(12 * second)
	s.wantGuests("vm:100 n1 started running", "vm:101 n4 started running", "vm:102 n3 started running")
}

func TestResourcesCanBeAddedAndRemovedAtAnyTime(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n3", pveconf.HAStarted)
	s.run(second)
	s.resources[100] = pveconf.HAIgnored
	s.run(second)
	s.wantGuests("vm:100 n3 started running")
	s.die("n3")
	s.run(30 * second)
	s.wantLog("start vm:100 on n3") // n3 is not fenced for it
	s.boot("n3")
	s.run(5 * second)
	s.wantLog()
	s.resources[100] = pveconf.HAStarted
	s.run(second)
	s.wantLog("start vm:100 on n3")
	delete(s.resources, 100)
	s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n1"})
	s.run(second)
	s.wantLog("refused vm:100: the guest is not an HA resource")
}

func TestTheRecordKeepsTheLastDecisionsWithTheirReasons(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	for i := range 6 {
		s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: []string{"n2", "n1"}[i%2]})
		s.run(second)
	}
	log := s.status(100).Log
	if len(log) != ha.MaxLog {
		t.Fatalf("%d decisions, want %d", len(log), ha.MaxLog)
	}
	d := log[len(log)-2]
	if d.State != ha.StatusMigrate || d.Target != "n1" || d.Reason != "requested by a user" || d.By != "n1" ||
		d.Unix == 0 {
		t.Errorf("got %+v", d)
	}
}

func TestNodeFaultsDoNotCountAgainstGuest(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.v.Config = map[model.VMID]ha.Resource{100: {MaxRestart: 1}}
	d.statuses = true
	d.view("status vm:100 starting on n1", "start vm:100 attempt 1")
	d.done("status", 1001)
	d.v.Revision = 1001
	d.v.Statuses[100] = ha.StatusRecord{State: ha.StatusStarting, Node: "n1", Revision: 1001}
	d.view()
	d.failed("start", ha.FailUnready, "the guard does not respond", "status vm:100 starting on n1", "wake 250ms")
	if st := d.take("status").(ha.SetStatus).Status; st.Failures != 0 ||
		st.Reason != "start postponed: the guard does not respond" {
		t.Errorf("got %+v", st)
	}
}

func TestMigrateShutdownPolicyKeepsGuestsRunningUntilMoved(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.policy.Shutdown = ha.ShutdownMigrate
	s.guest(100, "n3", pveconf.HAStarted)
	s.guest(101, "n3", pveconf.HAStarted)
	g := s.guests[101]
	g.Local = "scsi0 is the file /disk"
	s.guests[101] = g
	g = s.guests[100]
	g.NoLive = "it uses a host device"
	s.guests[100] = g
	s.run(second)
	s.log = nil
	failures := 2
	s.fail = func(_ string, a ha.Action) string {
		if _, ok := a.(ha.Handover); ok && failures > 0 {
			failures--
			return "no route"
		}
		return ""
	}
	s.shutDown("n3", ha.NodeShutdown)
	s.run(second)
	s.wantGuests("vm:100 n3 started running", "vm:101 n3 started") // the guest with local disks is stopped
	s.run(20 * second)
	s.wantGuests("vm:100 n1 started running", "vm:101 n3 recovery")
	if s.node("n3").up {
		t.Errorf("n3 has not left: %q", s.log)
	}
}

func TestGuestMovedManuallyFromDeadNodeStartsAfterFencing(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n3", pveconf.HAStarted)
	s.run(second)
	s.die("n3")
	s.run(second)
	s.store.set(model.GuestConfigKey("n3", 100), nil)
	s.store.set(model.GuestConfigKey("n1", 100), "conf")
	s.run(5 * second)
	s.wantGuests("vm:100 n1 starting")
	if want := "waiting for n3 to release the guest"; s.status(100).Reason != want {
		t.Errorf("got %q, want %q", s.status(100).Reason, want)
	}
	s.run(10 * second)
	s.wantGuests("vm:100 n1 started running")
}

func TestGuestsWithCyclicDependenciesEventuallyStart(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.guest(101, "n2", pveconf.HAStarted)
	s.config[100] = ha.Resource{After: []ha.Dependency{{VMID: 101}}}
	s.config[101] = ha.Resource{After: []ha.Dependency{{VMID: 100}}}
	s.run(4 * time.Minute)
	s.wantLog()
	s.run(2 * time.Minute)
	s.wantGuests("vm:100 n1 started running", "vm:101 n2 started running")
}

func TestWorkerWithoutMoveSupportIsNotFlooded(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.member("n3").Request.Maintenance = true
	started := ha.StatusRecord{State: ha.StatusStarted, Node: "n3", Revision: 900}
	d.v.Statuses[100] = started
	d.view("status vm:100 migrate on n3", "wake 2s")
	d.done("status", 1001, "wake 2s")
	d.v.Revision, started.Revision = 1002, 1002 // overwritten without a failure count
	d.v.Statuses[100] = started
	d.view("wake 2s")
	d.now = 2 * second
	d.view("status vm:100 migrate on n3", "wake 4s")
}
