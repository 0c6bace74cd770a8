package replication_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

type options = map[string]string

// nodeWithLocalGuest returns n1 of three nodes, with guest 100 and its disk.
func nodeWithLocalGuest(t *testing.T, disk string) *agenttest.Node {
	n := agenttest.NewNode(t)
	for _, name := range []string{"n1", "n2", "n3"} {
		n.Put(model.NodePrefix+name, string(state.MustJSON(model.Node{Name: name, Votes: 1, Level: ha.Level})))
	}
	n.Put(state.StorageCfgKey,
		"zfspool: tank\n\tpool tank\n\tcontent images\n\nlvm: vg\n\tvgname vg\n\tcontent images\n")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+disk+"\n")
	return n
}

func TestANewJobIsSynchronousUnlessItAcceptsLoss(t *testing.T) {
	for _, tt := range []struct {
		options                  options
		synchronous, acceptsLoss bool
	}{
		{options{}, true, false},
		{options{"strict": "1", "rate": "5"}, true, false},
		{options{"schedule": ""}, true, false},
		{options{"schedule": "*/15"}, false, true},
		{options{"max-loss": "60"}, false, true},
		{options{"max-loss": "0"}, false, false},
		{options{"mode": "scheduled", "schedule": "daily"}, false, true},
	} {
		n := nodeWithLocalGuest(t, "tank:vm-100-disk-0")
		tt.options["target"] = "n2"
		testutil.Must(t, n.Member.Replication.AddReplication(t.Context(), "100-0", tt.options))
		n.Sync()
		job := testutil.Value(n.Member.Replication.Jobs())(t)[0]
		if job.Synchronous != tt.synchronous || job.AcceptsLoss() != tt.acceptsLoss {
			t.Errorf("%v is stored as %q", tt.options, n.Get(state.ReplicationCfgKey))
		}
	}
}

func TestScheduledJobRequiresScheduleOrMaxLoss(t *testing.T) {
	const bare, remedy = "local: 100-0\n\ttarget n2\n",
		"accept that with a schedule or max-loss, or set the mode to sync"
	n := nodeWithLocalGuest(t, "tank:vm-100-disk-0")
	r := n.Member.Replication
	err := r.AddReplication(t.Context(), "100-0", options{"target": "n2", "mode": "scheduled"})
	testutil.WantErrorWith(t, err, model.ErrInvalid, remedy)
	testutil.WantErrorWith(t, r.ValidateFile(nil, []byte(bare)), model.ErrInvalid, remedy)
	n.Put(state.ReplicationCfgKey, bare+"\tschedule daily\n")
	err = r.SetReplication(t.Context(), "100-0", api.Edit{Delete: []string{"schedule"}})
	testutil.WantErrorWith(t, err, model.ErrInvalid, remedy)

	n.Put(state.ReplicationCfgKey, bare) // as 0.2.0 stored it
	testutil.Must(t, r.ValidateFile([]byte(bare), []byte(bare+"\trate 5\n")))
	testutil.Must(t, r.SetReplication(t.Context(), "100-0", api.Edit{Set: options{"rate": "5"}}))
}

func TestARefusedSynchronousJobSuggestsAScheduleOnlyIfThatWorks(t *testing.T) {
	for _, disk := range []string{
		"tank:base-900-disk-0/vm-100-disk-0", "tank:vm-100-disk-0,cache=unsafe", "vg:vm-100-disk-0,cache=unsafe",
	} {
		r := nodeWithLocalGuest(t, disk).Member.Replication
		err := r.AddReplication(t.Context(), "100-0", options{"target": "n2"})
		testutil.WantErrorWith(t, err, model.ErrInvalid, "cannot replicate guest 100 synchronously")
		scheduled := r.AddReplication(t.Context(), "100-0", options{"target": "n2", "schedule": "*/15"})
		if strings.Contains(err.Error(), "--schedule") != (scheduled == nil) {
			t.Errorf("%s: refused with %q, and a scheduled job gives %v", disk, err, scheduled)
		}
	}
}

func TestAStoredJobWithoutAScheduleFailsOverOnlyManuallyWithAcceptedLoss(t *testing.T) {
	n, _, _ := agenttest.NewFailoverNode(t)
	n.Put(model.GuestConfigKey("n2", 300), "virtio0: "+agenttest.DiskOf300+"\n")
	n.Put(state.HAResourcesKey, "vm: 300\n")
	for _, keys := range []string{"\tschedule */15\n", ""} {
		n.Put(state.ReplicationCfgKey, "local: 300-0\n\ttarget n1\n"+keys)
		g := hacontrol.Guests(n.Member.Cache.Snapshot(), n.ClusterRecords(), "n2")[0]
		if usable := g.Replicas != nil && len(g.Replicas.Usable) > 0; usable != (keys != "") {
			t.Errorf("with %q, HA may use %+v", keys, g.Replicas)
		}
	}
	n.Put(model.ProtectedPrefix+"300", `{"node":"n2"}`)
	testutil.WantErrorWith(t, n.Failover(api.FailoverRequest{}), model.ErrInvalid, "--accept-loss")
	testutil.Must(t, n.Failover(api.FailoverRequest{AcceptLoss: true}))
}
