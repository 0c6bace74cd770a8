package nodestatus_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestNodePublishesStoppedGuests(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	var managed []model.VMID
	wantPublished := func(name string, want ...model.VMID) {
		t.Helper()
		n.Member.Idle.Update(t.Context())
		n.Sync()
		got := n.Get(model.HAIdlePrefix + "n1")
		if len(want)+len(managed) == 0 && got == "" {
			return
		}
		record := ha.NodeIdle{BootID: n.Agent.BootID, Guests: want, Managed: managed}
		if diff := cmp.Diff(string(state.MustJSON(record)), got); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
	n.Delete(model.GuestConfigKey("n1", 100))
	wantPublished("a node without guests")
	n.Put(model.GuestConfigKey("n1", 101), "memory: 256\n")
	n.Put(model.GuestConfigKey("n1", 100), "memory: 256\n")
	n.Put(model.GuestConfigKey("n2", 102), "memory: 256\n")
	wantPublished("two stopped guests, and another node's", 100, 101)

	before := n.Cluster.Revision()
	wantPublished("nothing new", 100, 101)
	if after := n.Cluster.Revision(); after != before {
		t.Error("an unchanged record was written again")
	}

	unlock, err := n.Member.Power.Tasks.Locks.TryLock(101, "start")
	testutil.Must(t, err)
	wantPublished("a starting guest", 100)
	unlock()
	n.Member.Processes.SetUnknown(101, model.ErrUnavailable)
	wantPublished("a guest with an unknown run state", 100)
	n.Member.Processes.SetUnknown(101, nil)
	n.Put(state.HAResourcesKey, "vm: 101\n\tstate stopped\n")
	managed = []model.VMID{101}
	wantPublished("an HA resource", 100)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n\nvm: 101\n\tstate stopped\n")
	managed = []model.VMID{100, 101}
	wantPublished("only HA resources")
	managed = nil
	n.Put(state.HAResourcesKey, "vm: 101\n\tstate ignored\n")
	wantPublished("an ignored HA resource", 100, 101)
	n.AddRunningVM(agenttest.RunningSpec())
	wantPublished("a running guest", 101)
	n.Delete(model.GuestConfigKey("n1", 101))
	wantPublished("all run")
}

func TestManagerUsesIdleRecords(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Member.Manager.Liveness = agenttest.AllOnline{Cache: n.Member.Cache}
	// A liveness record holds a node's lease. Its epoch rises each time the node is fenced.
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b2","epoch":1}`)
	n.Put(model.GuestConfigKey("n2", 201), "memory: 256\n")
	n.Put(model.GuestConfigKey("n1", 101), "memory: 256\n")
	n.Put(model.GuestConfigKey("n1", 102), "memory: 256\ntemplate: 1\n")
	wantSeen := func(name string, want ...model.VMID) {
		t.Helper()
		var got []model.VMID
		for _, g := range n.Member.Manager.View().Guests {
			if g.Idle {
				got = append(got, g.VMID)
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
	wantSeen("no node has reported yet, and a template never runs", 102)
	n.Put(model.HAIdlePrefix+"n2", `{"boot_id":"b2","guests":[101,201]}`)
	wantSeen("only the owner's report about a guest counts", 102, 201)
	n.Member.Manager.Liveness = agenttest.AllOnline{Cache: n.Member.Cache, Unresponsive: "n2"}
	wantSeen("an unresponsive node", 102)
	n.Member.Manager.Liveness = agenttest.AllOnline{Cache: n.Member.Cache}
	for name, live := range map[string]string{
		"a rebooted node":  `{"boot_id":"b3","epoch":1}`,
		"a fenced node":    `{"boot_id":"b2","epoch":1,"fenced":true}`,
		"a node that left": `{"boot_id":"b2","epoch":1,"left":true}`,
	} {
		n.Put(model.LivePrefix+"n2", live)
		wantSeen(name, 102)
	}
}
