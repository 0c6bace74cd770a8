package replication_test

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const (
	scheduledJob   = "local: 100-0\n\ttarget n2\n\tschedule daily\n\tmax-loss 600\n\trate 5\n"
	synchronousJob = "local: 100-0\n\ttarget n2\n\tmode sync\n\tstrict 1\n\trate 5\n"
	record100      = model.ReplicationPrefix + "100-0"
)

func inSync(source, target, volume string) model.ReplicationState {
	r := replica.Syncing(replica.Stale(replica.Record{}, source, target, 1), map[string]string{volume: "id"})
	return replica.InSync(r, []string{volume}, []string{"virtio0"}, time.Now().Unix())
}

// replicatedGuest returns the node of the HA guest 100, whose job has a usable replica on n2. n2 responds with status.
func replicatedGuest(t *testing.T, job string, status int) *agenttest.Node {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Storage("own", "")
	volume := n.Allocate("own", 100)
	n.Member.Replication.Peers = n.Receiver(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		_, _ = w.Write([]byte("{}"))
	})
	for i, name := range []string{"n1", "n2"} {
		n.Put(model.NodePrefix+name, string(state.MustJSON(model.Node{
			Name: name, ID: i + 1, Votes: 1, Level: ha.Level, Mgmt: "127.0.0.1", Cluster: "127.0.0.1",
		})))
	}
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+volume+"\n")
	n.Put(state.HAResourcesKey, "vm: 100\n")
	n.Put(state.ReplicationCfgKey, job)
	record := inSync("n1", "n2", volume)
	if job == scheduledJob {
		record = model.ReplicationState{Source: "n1", Target: "n2", Sync: time.Now().Unix(), Volumes: []string{volume}}
	}
	n.Put(record100, string(state.MustJSON(record)))
	if !haTrustsAReplica(n) {
		t.Fatal("HA has no replica to begin with")
	}
	return n
}

func haTrustsAReplica(n *agenttest.Node) bool {
	n.Sync()
	g := hacontrol.Guests(n.Member.Cache.Snapshot(), n.ClusterRecords(), "n1")[0]
	return g.Replicas != nil && len(g.Replicas.Usable) > 0
}

func TestModeChangeInvalidatesReplicaInSameTransaction(t *testing.T) {
	for _, tt := range []struct {
		job  string
		set  options
		want string
	}{
		{scheduledJob, options{"mode": "sync"}, "target n2 rate 5 mode sync"},
		{
			synchronousJob,
			options{"mode": "scheduled", "schedule": "*/5"},
			"target n2 mode scheduled rate 5 schedule */5",
		},
	} {
		n := replicatedGuest(t, tt.job, http.StatusOK)
		n.Store.OnTxn(func(txn store.Txn) error {
			writes := func(key string) bool {
				return slices.ContainsFunc(txn.Then, func(op store.Op) bool { return op.Key == key })
			}
			if writes(state.ReplicationCfgKey) && !writes(record100) {
				t.Errorf("%v: the mode changes without the record", tt.set)
			}
			return nil
		})
		testutil.Must(t, n.Member.Replication.SetReplication(t.Context(), "100-0", api.Edit{Set: tt.set}))
		if got := strings.Join(strings.Fields(n.Get(state.ReplicationCfgKey))[2:], " "); got != tt.want {
			t.Errorf("%v: the job is %q, want %q", tt.set, got, tt.want)
		}
		if haTrustsAReplica(n) || n.Get(record100) != "" {
			t.Errorf("%v: the record is still %s", tt.set, n.Get(record100))
		}
	}
}

func TestARefusedChangeOfModeKeepsTheReplicaUsable(t *testing.T) {
	toSync := options{"mode": "sync"}
	for name, tt := range map[string]struct {
		job, other string
		status     int
		set        options
		want       string
	}{
		"no schedule":   {synchronousJob, "", 200, options{"mode": "scheduled"}, "accept that with a schedule"},
		"no mode":       {synchronousJob, "", 200, options{"schedule": "daily"}, "also set the mode to scheduled"},
		"old target":    {synchronousJob, "", 404, options{"mode": "scheduled", "max-loss": "9"}, "upgrade it"},
		"broken target": {scheduledJob, "", 503, toSync, "node n2 returned 503"},
		"second job":    {scheduledJob, "local: 100-1\n\ttarget n3\n\tschedule daily\n", 200, toSync, "remove a job"},
	} {
		n := replicatedGuest(t, tt.job, tt.status)
		n.Put(state.ReplicationCfgKey, tt.job+tt.other)
		err := n.Member.Replication.SetReplication(t.Context(), "100-0", api.Edit{Set: tt.set})
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", name, err, tt.want)
		}
		if !haTrustsAReplica(n) || n.Get(state.ReplicationCfgKey) != tt.job+tt.other {
			t.Errorf("%s: the job is %q, and its record %s", name, n.Get(state.ReplicationCfgKey), n.Get(record100))
		}
	}
}

func TestModeChangeIsRefusedWhileGuestsNodeIsDown(t *testing.T) {
	n := replicatedGuest(t, scheduledJob, http.StatusServiceUnavailable)
	n.Put(model.GuestConfigKey("n2", 100), n.Get(model.GuestConfigKey("n1", 100)))
	n.Delete(model.GuestConfigKey("n1", 100))
	n.Put(state.ReplicationCfgKey, strings.Replace(scheduledJob, "n2", "n1", 1))
	err := n.Member.Replication.SetReplication(t.Context(), "100-0", api.Edit{Set: options{"mode": "sync"}})
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "on the guest's node")
	if n.Get(record100) == "" {
		t.Error("the guest can no longer fail over")
	}
}

func TestAnEditOfTheFileCannotChangeTheMode(t *testing.T) {
	n := replicatedGuest(t, scheduledJob, http.StatusOK)
	err := n.Member.Replication.ValidateFile([]byte(scheduledJob), []byte(synchronousJob))
	testutil.WantErrorWith(t, err, model.ErrInvalid, "sauh replication set 100-0 --mode sync")
}

func TestASyncThatWasDueBeforeAChangeOfModeDoesNotRun(t *testing.T) {
	n := replicatedGuest(t, scheduledJob, http.StatusOK)
	r := n.Member.Replication
	before := testutil.Value(r.Job("100-0"))(t)
	testutil.Must(t, r.SetReplication(t.Context(), "100-0", api.Edit{Set: options{"mode": "sync"}}))
	_, err := r.Sync(t.Context(), before, false, t.Logf)
	testutil.WantErrorWith(t, err, model.ErrBusy, "has just changed")
}

func TestScheduledJobReusesFormerSyncReplicaOnceItIsReleased(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Storage("own", "")
	volume, dir := n.Allocate("own", 100), n.Agent.Opts.Paths.SyncReplicas()
	marker := `{"volumes":{"` + volume + `":"id"},"snapshots":{}}`
	testutil.Must(t,
		errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "100.json"), []byte(marker), 0o600)))
	n.Put(model.NodePrefix+"n2", `{"name":"n2"}`)
	n.Put(model.GuestConfigKey("n2", 100), "virtio0: "+volume+"\n")
	n.Put(record100, string(state.MustJSON(inSync("n2", "n1", volume))))
	begin := func() (map[string]storage.Lineage, error) {
		return n.Member.Replicas.Lineages(t.Context(), "n2", replication.ReplicaRequest{
			VMID: 100, Volumes: []string{volume},
		})
	}
	_, err := begin()
	testutil.WantErrorWith(t, err, model.ErrBusy, "still in use")

	n.Delete(record100)
	for range 2 {
		l := testutil.Value(begin())(t)[volume]
		if !l.Replica || len(l.Marks) > 0 || l.Staging.Partial.Size == 0 ||
			n.Member.Synchronous.IsReplica(100, volume) {
			t.Errorf("want data to compare with and no sync to fail over to, got %+v and %+v", l, l.Staging)
		}
	}
}
