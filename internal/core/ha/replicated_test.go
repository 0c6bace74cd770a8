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

// replicatedCluster runs guest 100 on n1 with a replica on n3. Without the replica, n2 would be chosen.
func replicatedCluster(t *testing.T, change func(g *ha.Guest)) *testCluster {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.edit(100, func(g *ha.Guest) {
		g.Local, g.Storages = "scsi0 is on storage tank, which is not shared", []string{"nas", "tank"}
		g.Replicas, g.ReplicaNodes = &ha.Replicas{}, []string{"n3"}
		if change != nil {
			change(g)
		}
	})
	s.fail = func(_ string, a ha.Action) string {
		if h, ok := a.(ha.Handover); ok && !h.WithDisks {
			t.Error("the guest is handed over without its disks")
		}
		return ""
	}
	s.run(second)
	s.log = nil
	return s
}

func (s *testCluster) edit(id model.VMID, change func(g *ha.Guest)) {
	g := s.guests[id]
	change(&g)
	s.guests[id] = g
}

func (s *testCluster) maintain(node string, on bool) {
	s.store.set(model.HARequestPrefix+node, ha.NodeRequest{Maintenance: on})
}

func TestReplicatedGuestMigratesToReplicaAndReturnsAfterJobReversal(t *testing.T) {
	s := replicatedCluster(t, nil)
	s.maintain("n1", true)
	s.run(second)
	s.wantLog("vm:100 n1→n3")
	s.edit(100, func(g *ha.Guest) { g.ReplicaNodes = nil })
	s.maintain("n1", false)
	s.run(10 * second)
	s.wantLog()
	s.edit(100, func(g *ha.Guest) { g.ReplicaNodes = []string{"n1"} })
	s.run(second)
	s.wantLog("vm:100 n3→n1")
	s.wantGuests("vm:100 n1 started running")
}

func TestAReplicatedGuestMovesOnlyToItsReplicaOnRequest(t *testing.T) {
	for kind, want := range map[ha.CommandKind][]string{
		ha.CommandMigrate:  {"vm:100 n1→n3"},
		ha.CommandRelocate: {"stop vm:100 on n1", "vm:100 n1→n3", "start vm:100 on n3"},
	} {
		s := replicatedCluster(t, nil)
		s.command(100, ha.Command{Kind: kind, Target: "n2"})
		s.run(second)
		s.wantLog("refused vm:100: n2 has no current replica of the guest's local disks; choose n3")
		s.command(100, ha.Command{Kind: kind, Target: "n3"})
		s.run(second)
		s.wantLog(want...)
	}
}

func TestStatusReportsMissingReplica(t *testing.T) {
	s := replicatedCluster(t, func(g *ha.Guest) {
		g.Replicas, g.ReplicaNodes, g.NoReplica = nil, nil, "no other node has a replica"
	})
	const why = "the guest is tied to n1 because scsi0 is on storage tank, which is not shared, " +
		"and no other node has a replica"
	s.maintain("n1", true)
	s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: "n3"})
	s.run(second)
	s.wantLog("refused vm:100: " + why)
	if reason, stays := s.status(100).Reason, s.assess().WhyNotMovable(100); reason != "not protected by HA: "+why ||
		stays != why {
		t.Errorf("status reason = %q, reason for staying = %q", reason, stays)
	}
}

func TestAReplicatedGuestStaysWhileItsReplicaIsUnavailable(t *testing.T) {
	s := replicatedCluster(t, nil)
	s.maintain("n3", true)
	s.maintain("n1", true)
	s.run(second)
	s.wantLog()
	if why := s.assess().WhyNotMovable(100); !strings.Contains(why, "n3 is in maintenance mode") {
		t.Errorf("reason for staying = %q", why)
	}
	if node, why := s.assess().DrainTarget(100, nil); node != "n2" {
		t.Errorf("drain target with disk copy = %q: %s", node, why)
	}
}

func TestTheMaintenancePlanSendsAReplicatedGuestToItsReplica(t *testing.T) {
	for _, managed := range []bool{true, false} {
		s := replicatedCluster(t, nil)
		if !managed {
			delete(s.resources, 100)
		}
		plan := ha.PlanMaintenance("n1", ha.DefaultParams(), s.view(s.node("n1")), []string{"n1"})
		if len(plan) != 1 || plan[0].To != "n3" || plan[0].Managed != managed || plan[0].Restart {
			t.Errorf("managed %v: got %+v", managed, plan)
		}
	}
}

func TestFailingRelocationsOfReplicatedGuestAreLimited(t *testing.T) {
	s := replicatedCluster(t, func(g *ha.Guest) { g.NoLive = "it has snapshots on a directory storage" })
	s.fail = func(_ string, a ha.Action) string {
		if _, ok := a.(ha.Handover); ok {
			return "the pool is full"
		}
		return ""
	}
	s.maintain("n1", true)
	s.run(3 * time.Minute)
	s.wantGuests("vm:100 n1 started running")
	why := s.assess().WhyNotMovable(100)
	if stops := strings.Count(strings.Join(s.log, "\n"), "stop vm:100"); stops != 3 ||
		!strings.Contains(why, "`sauh ha relocate vm:100 --to n3`") || !strings.Contains(why, "the pool is full") {
		t.Errorf("the guest was stopped %d times; reason for staying = %q", stops, why)
	}
	s.fail = func(string, ha.Action) string { return "" }
	s.command(100, ha.Command{Kind: ha.CommandRelocate, Target: "n3"})
	s.run(second)
	s.wantGuests("vm:100 n3 started running")
}

func TestTheShutdownPolicyMigratesAReplicatedGuest(t *testing.T) {
	s := replicatedCluster(t, nil)
	s.policy.Shutdown = ha.ShutdownMigrate
	s.shutDown("n1", ha.NodeReboot)
	s.run(second)
	s.wantLog("vm:100 n1→n3", "n1 left")
}

func TestAShutdownDoesNotWaitIndefinitelyForAReplica(t *testing.T) {
	s := replicatedCluster(t, nil)
	s.policy.Shutdown = ha.ShutdownMigrate
	s.maintain("n3", true)
	s.shutDown("n1", ha.NodeReboot)
	s.run(30 * second)
	s.wantLog()
	s.run(10 * second)
	s.wantLog("stop vm:100 on n1", "n1 left")
}

func TestARunningGuestThatIsAddedIsNotRebalanced(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.policy.RebalanceOnStart = true
	for id := model.VMID(100); id < 103; id++ {
		s.guest(id, "n3", pveconf.HAStarted)
		s.node("n3").running[id] = true
	}
	s.run(10 * second)
	s.wantLog()
	s.wantGuests("vm:100 n3 started running", "vm:101 n3 started running", "vm:102 n3 started running")
	if !slices.ContainsFunc(s.status(100).Log, func(d ha.Decision) bool { return d.State == ha.StatusRelocate }) {
		t.Error("the manager did not decide before the worker reported, so the test proves nothing")
	}
}

func TestAssessmentPredictsRestartAndDelayedShutdown(t *testing.T) {
	const why = "it has snapshots on a directory storage"
	if got := replicatedCluster(t, func(g *ha.Guest) { g.NoLive = why }).assess().NoLive(100); got != why {
		t.Errorf("HA restarts the VM because %q", got)
	}
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.policy.Shutdown = ha.ShutdownMigrate
	s.run(second)
	if p := s.assess(); p.NoLive(100) != "" || p.DelaysShutdown(100) {
		t.Error("a VM that can migrate is expected to restart, or to delay a shutdown")
	}
	s.maintain("n2", true)
	s.maintain("n3", true)
	s.run(second)
	if !s.assess().DelaysShutdown(100) {
		t.Error("a VM without a target does not delay the shutdown")
	}
	if s.policy.Shutdown = ha.ShutdownFreeze; s.assess().DelaysShutdown(100) {
		t.Error("the VM delays the shutdown under another policy")
	}
}
