package failover_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const missingDisk = "loc:100/vm-100-disk-7.raw"

func TestNodeReleasesOnlyStoppedGuestsWithMissingDisks(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	const misplaced = "virtio0: " + missingDisk + "\n"
	for name, c := range map[string]struct {
		conf    string
		prepare func(n *agenttest.Node)
		want    string
	}{
		"misplaced":       {conf: misplaced},
		"no local disks":  {conf: "memory: 64\n", want: "sauh vm migrate 100 --to n2"},
		"has the disk":    {conf: "virtio0: loc:100/vm-100-disk-0.raw\n", want: "sauh vm migrate 100 --to n2"},
		"has one of them": {conf: misplaced + "virtio1: loc:100/vm-100-disk-0.raw\n", want: "detach the missing disks"},
		"storage is off":  {conf: "virtio0: off:100/vm-100-disk-0.raw\n", want: "cannot check the disks"},
		"locked":          {conf: misplaced + "lock: backup\n", want: "sauh vm unlock 100"},
		"running":         {misplaced, func(n *agenttest.Node) { n.AddRunning(100) }, "sauh vm migrate 100 --to n2"},
		"migrating": {misplaced, func(n *agenttest.Node) {
			n.Put(model.IntentPrefix+"100", `{"vmid":100,"source":"n1","target":"n3"}`)
		}, "is being migrated"},
		"edited": {misplaced, func(n *agenttest.Node) {
			n.Put(model.GuestConfigKey("n1", 100), misplaced+"cores: 2\n")
		}, "modified concurrently"},
	} {
		t.Run(name, func(t *testing.T) {
			n := agenttest.NewNode(t)
			n.Storage("loc", "")
			n.Storage("off", "\tdisable\n")
			n.Allocate("loc", 100)
			n.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
			r := failover.ReleaseRequest{VMID: 100, Revision: n.Put(model.GuestConfigKey("n1", 100), c.conf)}
			if c.prepare != nil {
				c.prepare(n)
			}
			_, err := n.Member.Failovers.Release(t.Context(), "n2", r)
			if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
				t.Fatalf("got %v, want %q", err, c.want)
			}
			n.Sync()
			here, existing := n.Get(model.GuestConfigKey("n1", 100)), n.Get(model.GuestConfigKey("n2", 100))
			if (here == "") != (err == nil) || (existing == c.conf) != (err == nil) {
				t.Errorf("n1 has %q, and n2 has %q", here, existing)
			}
		})
	}
}

func TestFailoverToNodeWithoutTheDisksRequiresAcceptLoss(t *testing.T) {
	n, owner, _ := agenttest.NewFailoverNode(t)
	owner.Back = true
	n.Storage("loc", "")
	n.Put(model.GuestConfigKey("n2", 300), "virtio0: loc:300/vm-300-disk-0.raw\n")
	released := false
	n.Member.Failovers.RequestRelease = func(_ context.Context, _ string, r failover.ReleaseRequest) (int64, error) {
		released = released || !r.DryRun
		return 0, nil
	}
	if err := n.Failover(api.FailoverRequest{}); err == nil || !strings.Contains(err.Error(), "--accept-loss") ||
		released {
		t.Errorf("got %v, and released is %v", err, released)
	}
	if err := n.Failover(api.FailoverRequest{AcceptLoss: true}); err != nil || !released {
		t.Errorf("with --accept-loss: got %v, and released is %v", err, released)
	}
}

func TestStartWithMissingLocalDiskSuggestsFailover(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Storage("loc", "")
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nvirtio0: "+missingDisk+"\n")
	if err := n.Start(100); err == nil || !strings.Contains(err.Error(), "`sauh vm failover 100 --to NODE`") {
		t.Errorf("got %v", err)
	}
}

// A restore forgets the guests that are newer than the backup, so their IDs are handed out again.
func TestReusedGuestIDDoesNotTouchOrphanedDisk(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Storage("loc", "")
	forgotten := n.Allocate("loc", 108)
	testutil.Must(t, n.Create(108, "virtio0", "loc:0.001"))
	if disk := n.GuestConfig(108)["virtio0"]; strings.HasPrefix(disk, forgotten) {
		t.Errorf("the new guest has %s", disk)
	}
	testutil.Must(t, n.DestroyGuest(108))
	if left := n.Volumes("loc"); !slices.Equal(left, []string{forgotten}) {
		t.Fatalf("the storage has %v, want %s", left, forgotten)
	}
	testutil.Must(t, n.Create(108, "virtio0", forgotten))
}
