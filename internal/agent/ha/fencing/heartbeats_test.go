package fencing_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/heartbeat"
)

func TestHeartbeatsUseAllMembersAndClusterSecret(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(model.NodePrefix+"n2",
		string(state.MustJSON(model.Node{Name: "n2", ID: 2, Mgmt: "10.0.0.2", Cluster: "nowhere"})))
	want := []heartbeat.Member{
		{Name: "n1", Addrs: [2]netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.1.1")}},
		{Name: "n2", Addrs: [2]netip.Addr{netip.MustParseAddr("10.0.0.2"), {}}},
	}
	if diff := cmp.Diff(want, n.Member.Heartbeats.Members(),
		cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); diff != "" {
		t.Error(diff)
	}
	keys := n.Member.Heartbeats.Keys()
	if len(keys) != 1 || len(keys[0].Secret) != 32 {
		t.Fatalf("keys %v", keys)
	}
	n.Put(state.CAKeyKey, "another cluster's")
	if other := n.Member.Heartbeats.Keys(); string(other[0].Secret) == string(keys[0].Secret) {
		t.Error("two clusters have one secret")
	}
	// The epoch is a counter that rises each time the node is fenced.
	n.SetEpoch(7)
	n.Member.Heartbeats.Lease = n.Lease
	if got := n.Member.Heartbeats.Epoch(); got != 7 {
		t.Errorf("epoch %d", got)
	}
}

// Uncertain guests are omitted: a QEMU that is incoming or cannot be queried.
func TestHeartbeatOmitsUncertainGuests(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.AddRunning(100)
	n.Member.Processes.Get(100).Incoming.Store(true)
	if got := n.Member.Heartbeats.Running(t.Context()); len(got) != 0 {
		t.Errorf("%+v", got)
	}
	n.Member.Heartbeats.BackOff(100)
	n.Member.Processes.Get(100).Incoming.Store(false)
	if got := n.Member.Heartbeats.Running(t.Context()); len(got) != 0 {
		t.Errorf("%+v", got)
	}
}

func TestRenewalsCountAsContactWithoutHeartbeats(t *testing.T) {
	n := agenttest.NewHANode(t)
	if _, ok := n.Member.Heartbeats.LastSeen("n2"); ok || len(n.Member.Heartbeats.AlarmLog()) != 0 {
		t.Error("heartbeats are reported before any were sent")
	}
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":3,"seq":1}`)
	if signs := n.Member.Fencing.LivenessSignals("n2"); len(signs) != 1 {
		t.Errorf("%+v", signs)
	}
}

func TestAGuestMayOverlapWithItsBlocklistedProcessOnlyUntilTheLeaseExpires(t *testing.T) {
	n := agenttest.NewHANode(t)
	b, start := n.Member.Heartbeats, time.Hour
	fenced := model.Live{Epoch: 3, Fenced: true, Covers: "100"}
	again := model.Live{Epoch: 4, Fenced: true, Covers: "100"}
	for _, step := range []struct {
		name, node string
		live       model.Live
		id         model.VMID
		after      time.Duration
		want       bool
	}{
		{"this node is fenced", "n1", fenced, 100, 0, false},
		{"powered off", "n2", model.Live{Epoch: 2, Fenced: true}, 100, 0, false},
		{"blocklisted", "n2", fenced, 100, 0, true},
		{"another guest", "n2", fenced, 101, 0, false},
		{"the lease may last", "n2", fenced, 100, b.TakeoverDelay - 1, true},
		{"the lease has expired", "n2", fenced, 100, b.TakeoverDelay, false},
		{"blocklisted again", "n2", again, 100, b.TakeoverDelay, true},
		{"returned", "n2", model.Live{Epoch: 4}, 100, b.TakeoverDelay, false},
	} {
		n.Put(model.LivePrefix+step.node, string(state.MustJSON(step.live)))
		if got := b.MayOverlap(step.id, start+step.after); got != step.want {
			t.Errorf("%s: got %v, want %v", step.name, got, step.want)
		}
	}
}
