package migration_test

import (
	"fmt"
	"net/http"
	"os"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/testutil"
)

// preflightNode is n1 with guest 100 on a shared storage. n3 is offline. n2 answers only the check of the first
// release, with refusal as its error; requests counts these requests.
func preflightNode(t *testing.T, refusal string) (n *agenttest.Node, requests *atomic.Int32) {
	t.Helper()
	n, requests = agenttest.NewAPINode(t, 100, 101), new(atomic.Int32)
	n.Member.MigrationSource.Liveness = agenttest.AllOnline{Cache: n.Member.Cache, Unresponsive: "n3"}
	n.Member.MigrationSource.Peers = n.Receiver(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/api2/json/sauh/peer/migrate/check" {
			t.Errorf("unexpected request %s", r.URL.Path)
		}
		requests.Add(1)
		fmt.Fprintf(w, `{"error":%q}`, refusal)
	})
	return n, requests
}

func checkNode(t *testing.T, n *agenttest.Node, target, storage string) api.MigrationCheck {
	t.Helper()
	return testutil.Value(n.Member.MigrationSource.CheckMigration(t.Context(), 100, target, storage))(t)
}

func wantIssues(t *testing.T, got []api.MigrationIssue, want ...api.MigrationIssue) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestPreflightCoversAllOtherNodesAndStartsNothing(t *testing.T) {
	n, requests := preflightNode(t, "")
	n.Put(model.HARequestPrefix+"n3", string(state.MustJSON(ha.NodeRequest{Maintenance: true})))
	got := checkNode(t, n, "", "")
	if len(got.Targets) != 2 || !got.Targets[0].Eligible || got.Targets[1].Eligible || requests.Load() != 1 {
		t.Fatalf("got %+v after %d requests", got, requests.Load())
	}
	if r := got.Targets[1].Reasons; len(r) != 2 || r[0].Code != api.IssueOffline || r[1].Code != api.IssueMaintenance {
		t.Errorf("reasons of n3: %+v", r)
	}
	if tasks := testutil.Value(n.Agent.Tasks.ListTasks(t.Context()))(t); len(tasks) > 0 {
		t.Errorf("tasks were started: %+v", tasks)
	}
	_, err := n.Member.MigrationSource.CheckMigration(t.Context(), 100, "n9", "")
	if model.KindOf(err) != "invalid" {
		t.Errorf("unknown target: %v", err)
	}
}

func TestPreflightReportsTargetRefusal(t *testing.T) {
	const reason = "net0: bridge 'vmbr7' does not exist on node n2"
	n, _ := preflightNode(t, "node n2 cannot accept guest 100: "+reason)
	wantIssues(t, checkNode(t, n, "n2", "").Targets[0].Reasons, api.MigrationIssue{
		Code: api.IssueRefused, Message: reason,
	})
}

func TestABusyGuestIsBlockedWithoutAskingTheTargets(t *testing.T) {
	n, requests := preflightNode(t, "")
	defer testutil.Value(n.Member.Tasks.Locks.TryLock(100, "migration to n2"))(t)()
	n.Put(model.IntentPrefix+"100",
		string(state.MustJSON(model.Intent{VMID: 100, Source: "n1", Target: "n2", Task: "UPID:x"})))
	got := checkNode(t, n, "n2", "")
	wantIssues(t, got.Blockers, api.MigrationIssue{
		Code: api.IssueGuest, Message: "guest 100 is busy (migration to n2); wait for the operation to finish",
	})
	if got.Task != "UPID:x" || got.Targets[0].Eligible || requests.Load() != 0 {
		t.Errorf("got %+v after %d requests", got, requests.Load())
	}
}

func TestLocalDisksNeedAStorageThatTheTargetHas(t *testing.T) {
	n, _ := preflightNode(t, "")
	n.Storage("here", "\tnodes n1\n")
	n.Storage("there", "\tnodes n2\n")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: here:100/vm-100-disk-0.raw,size=1G\n")
	got := checkNode(t, n, "n2", "")
	wantIssues(t, got.Targets[0].Reasons, api.MigrationIssue{
		Code: api.IssueTargetStorage, Message: "storage 'here' is not available on node n2",
	})
	want := []api.LocalDisk{{Key: "virtio0", Volume: "here:100/vm-100-disk-0.raw", Size: 1 << 30}}
	if diff := cmp.Diff(want, got.LocalDisks); diff != "" {
		t.Error(diff)
	}
	if got := checkNode(t, n, "n2", "there"); !got.Targets[0].Eligible {
		t.Errorf("with a target storage: %+v", got)
	}
}

func TestPreflightListsLocalResourcesOfVM(t *testing.T) {
	n, _ := preflightNode(t, "")
	n.Put(model.GuestConfigKey("n1", 100), "scsi1: /dev/sdb\nserial0: socket\nserial1: /dev/ttyS0\n")
	got := checkNode(t, n, "n2", "")
	if diff := cmp.Diff([]string{"scsi1", "serial1"}, got.LocalResources); diff != "" {
		t.Error(diff)
	}
	wantIssues(t, got.Blockers, api.MigrationIssue{
		Code: api.IssueDisks, Message: "cannot migrate guest 100: scsi1 is the local file /dev/sdb; detach it first",
	})
}

func TestPreflightAppliesHARules(t *testing.T) {
	n, _ := preflightNode(t, "")
	n.Delete(model.GuestConfigKey("n1", 101))
	n.Put(model.GuestConfigKey("n2", 101), "memory: 64\n")
	for _, c := range []struct {
		rule     string
		blocking []api.HABlocking
		warnings int
	}{
		{
			"node-affinity: rule\n\tresources vm:100\n\tnodes n1\n\tstrict 1\n",
			[]api.HABlocking{{SID: "vm:100", Cause: "node-affinity"}},
			0,
		},
		{
			"node-affinity: rule\n\tresources vm:100\n\tnodes n1\n",
			[]api.HABlocking{{SID: "vm:100", Cause: "node-affinity"}},
			0,
		},
		{"node-affinity: rule\n\tresources vm:100\n\tnodes n1,n2\n", nil, 0},
		{
			"resource-affinity: rule\n\tresources vm:100,vm:101\n\taffinity negative\n",
			[]api.HABlocking{{SID: "vm:101", Cause: "resource-affinity"}},
			0,
		},
	} {
		n.Put(state.HARulesKey, c.rule)
		got := checkNode(t, n, "n2", "").Targets[0]
		if !cmp.Equal(got.Blocking, c.blocking) || len(got.Warnings) != c.warnings ||
			got.Eligible != (c.blocking == nil) {
			t.Errorf("%s: got %+v", c.rule, got)
		}
	}
}

func TestAMigrationThatFailbackWouldUndoIsRefused(t *testing.T) {
	n, _ := preflightNode(t, "")
	n.Put(state.HARulesKey, "node-affinity: home\n\tresources vm:100\n\tnodes n1:2,n2:1\n")
	const reason = "HA rule 'home' prefers n1, so HA would move vm:100 there at once; " +
		"run `sauh ha set vm:100 --failback=false` first, or change the rule"
	wantIssues(t, checkNode(t, n, "n2", "").Targets[0].Reasons, api.MigrationIssue{
		Code: api.IssueHARule, Message: reason,
	})
	_, err := n.Member.MigrationSource.Migrate(t.Context(), 100, api.MigrateRequest{Target: "n2"})
	testutil.WantErrorWith(t, err, model.ErrBusy, reason)

	n.Put(state.HAResourcesKey, "vm: 100\n\tfailback 0\n")
	wantIssues(t, checkNode(t, n, "n2", "").Targets[0].Reasons)
}

func TestPreflightAppliesRackRulesAndSoftRules(t *testing.T) {
	n, _ := preflightNode(t, "")
	n.Delete(model.GuestConfigKey("n1", 101))
	n.Put(model.GuestConfigKey("n3", 101), "memory: 64\n")
	const rule = "resource-affinity: rule\n\tresources vm:100,vm:101\n\tdomain rack\n"
	for _, c := range []struct{ rackOfTarget, options, reason, warning string }{
		{"b", "\taffinity negative\n", "does not allow node n2: vm:101 runs on the same rack", ""},
		{"a", "\taffinity negative\n", "", ""},
		{"", "\taffinity negative\n", "does not allow node n2: the node has no rack label", ""},
		{"b", "\taffinity positive\n", "", ""},
		{"a", "\taffinity positive\n", "does not allow node n2: vm:101 runs on another rack", ""},
		{"a", "\taffinity positive\n\tstrict 0\n", "", "prefers another node: vm:101 runs on another rack"},
	} {
		for name, rack := range map[string]string{"n1": "a", "n2": c.rackOfTarget, "n3": "b"} {
			node := testutil.Value(n.Member.Roster.Node(name))(t)
			node.Rack = rack
			n.Put(model.NodePrefix+name, string(state.MustJSON(node)))
		}
		n.Put(state.HARulesKey, rule+c.options)
		issues := func(text string) []api.MigrationIssue {
			if text == "" {
				return nil
			}
			return []api.MigrationIssue{{Code: api.IssueHARule, Message: "HA rule 'rule' " + text}}
		}
		got := checkNode(t, n, "n2", "").Targets[0]
		wantIssues(t, got.Reasons, issues(c.reason)...)
		wantIssues(t, got.Warnings, issues(c.warning)...)
	}
}

func TestARunningGuestDoesNotMigrateToABrokenNetwork(t *testing.T) {
	n, _ := preflightNode(t, "")
	n.Put(model.GuestConfigKey("n1", 100), "net0: virtio=BC:24:11:00:00:01,bridge=lab\n")
	revision := n.Put(sdn.AppliedKey, `{"networks":[{"name":"lab"}]}`)
	n.Put(sdn.StatusPrefix+"n1", fmt.Sprintf(`{"revision":%d}`, revision))
	n.Put(sdn.StatusPrefix+"n2", fmt.Sprintf(`{"revision":%d,"problems":{"lab":"no tunnel"}}`, revision))
	wantIssues(t, checkNode(t, n, "n2", "").Targets[0].Reasons)

	testutil.Must(t, os.MkdirAll(n.Paths.QEMURun(), 0o700))
	n.AddRunningVM(agenttest.RunningSpec())
	const reason = "network lab does not work on n2 (no tunnel); choose another node, or correct the network first"
	wantIssues(t, checkNode(t, n, "n2", "").Targets[0].Reasons, api.MigrationIssue{
		Code: api.IssueRefused, Message: reason,
	})
	_, err := n.Member.MigrationSource.Migrate(t.Context(), 100, api.MigrateRequest{Target: "n2", Online: true})
	testutil.WantErrorWith(t, err, model.ErrUnavailable, reason)
}
