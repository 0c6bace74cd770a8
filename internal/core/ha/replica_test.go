package ha_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// replicated gives a guest of n3 a replica on n2.
func (d *managerDialogue) replicated(id model.VMID, lost float64) *ha.Guest {
	for i := range d.v.Guests {
		if g := &d.v.Guests[i]; g.VMID == id {
			g.Storages, g.Local = append(g.Storages, "tank"), "virtio0 is on storage tank, which is not shared"
			g.Replicas = &ha.Replicas{Shared: g.Storages[:len(g.Storages)-1], Usable: []ha.Replica{{
				Node: "n2", Revision: 400, Failover: model.Failover{To: "n2", Job: id.String() + "-0", Lost: lost},
			}}}
			return g
		}
	}
	return nil
}

func TestReplicatedGuestFailsOverToReplica(t *testing.T) {
	d := newManagerDialogue(t)
	for id := model.VMID(100); id < 103; id++ { // more than balancing would put there
		d.guest(id, "n3", pveconf.HAStarted)
		d.replicated(id, 7.5)
	}
	d.fenced("n3", 1001)
	d.view(
		"recover vm:100 n3→n2 [live 1001 conf 100 prot 200 node 2]",
		"recover vm:101 n3→n2 [live 1001 conf 101 prot 201 node 2]",
		"recover vm:102 n3→n2 [live 1001 conf 102 prot 202 node 2]",
	)
	d.reason("recover vm:100", "vm:100 is recovered from n3 to n2: n3 is fenced (epoch 5); n2 has 0 other guests and "+
		"would have 12 % of its memory allocated, which makes it the best eligible node; failing over to a replica, "+
		"so up to 7.5 s of writes are lost")
}

func TestGuestWithOutdatedReplicaWaitsForItsNode(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	*d.replicated(100, 0).Replicas = ha.Replicas{Why: "the replicas on n2 lack the last 2h0m0s, and 30m0s may be lost"}
	d.unresponsive("n3", time.Minute)
	d.view("status vm:100 recovery on n3")
	d.reason("status vm:100", "vm:100 is recovery: vm:100 cannot be recovered: the guest is tied to n3 because "+
		"virtio0 is on storage tank, which is not shared; the replicas on n2 lack the last 2h0m0s, "+
		"and 30m0s may be lost")
}

func TestNoFailoverAfterGracefulShutdown(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	d.replicated(100, 7.5)
	d.member("n3").Mode = ha.NodeMode{Shutdown: ha.NodeShutdown, BootID: d.member("n3").Live.BootID}
	d.fenced("n3", 1001)
	d.view("status vm:100 recovery on n3")
}

func TestStoppedGuestDoesNotFailOver(t *testing.T) {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStopped)
	d.replicated(100, 1)
	d.fenced("n3", 1001)
	d.view()
}

func TestFailoverComparesReplicationState(t *testing.T) {
	m := ha.Recover{
		VMID: 100, From: "n1", To: "n2",
		Replica: &ha.Replica{Revision: 7, Replaces: 8, Failover: model.Failover{Job: "100-0"}},
	}
	all := map[string]int64{}
	for _, c := range m.Compares() {
		all[c.Key] = c.Revision
	}
	if all["replication/100-0"] != 7 || all["failover/100/n1"] != 8 {
		t.Errorf("Compares() = %v", all)
	}
}

func TestReplicatedGuestIsRegisteredForSelfFencing(t *testing.T) {
	d := newWorkerDialogue(t)
	d.guest(100, pveconf.HAStarted)
	d.v.Guests[0].Local = "virtio0 is on storage tank, which is not shared"
	d.v.Processes[100] = ha.Process{}
	// Without a protection record, the guest is not registered for self-fencing yet.
	delete(d.v.Protected, 100)
	d.view()
	d.v.Guests[0].Replicas = &ha.Replicas{}
	d.view("register vm:100 [prot 0 conf 100] written false")
}
