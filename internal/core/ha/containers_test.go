package ha_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

// container is testCluster.guest for a container that is requested to run.
func (s *testCluster) container(id model.VMID, node string) {
	s.resources[id] = pveconf.HAStarted
	s.config[id] = ha.Resource{Kind: ha.KindContainer, MaxRestart: 1, MaxRelocate: 1}
	s.guests[id] = ha.Guest{VMID: id, Kind: ha.KindContainer, MemoryMiB: 1024, CPUs: 1, Storages: []string{"nas"}}
	s.store.set(s.key(node, id), "conf")
}

func (s *testCluster) key(node string, id model.VMID) string {
	return ha.GuestKind(s.guests[id].Kind).ConfigKey(node, id)
}

func TestOnlyVMsAreRebalanced(t *testing.T) {
	for _, containers := range []bool{false, true} {
		s := newTestCluster(t, "n1", "n2", "n3")
		s.policy.Rebalance, s.policy.PlacementMode, s.policy.Balance = true, place.Static, place.DefaultBalanceParams()
		for id := model.VMID(100); id < 106; id++ {
			if containers {
				s.container(id, "n1")
			} else {
				s.guest(id, "n1", pveconf.HAStarted)
			}
		}
		s.run(2 * time.Minute)
		if stayed := len(s.node("n1").running) == 6; stayed != containers {
			t.Errorf("containers %v: %d of 6 guests are still on n1", containers, len(s.node("n1").running))
		}
	}
}

func TestReplicatedContainerRunsWhileItsDisksAreCopied(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.container(100, "n1")
	s.edit(100, func(g *ha.Guest) {
		g.Local, g.Storages = "rootfs is on storage tank, which is not shared", []string{"tank"}
		g.Replicas, g.ReplicaNodes = &ha.Replicas{}, []string{"n3"}
	})
	s.run(second)
	s.log = nil
	s.maintain("n1", true)
	s.run(5 * second)
	s.wantLog("ct:100 n1→n3") // a migration, and no stop before it
	s.wantGuests("ct:100 n3 started running")
}
