package hacontrol_test

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestViewsReflectTheConfiguration(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n\tmax_restart 3\n\tmax_relocate 0\n\tfailback 0\n\tauto-rebalance 0\n"+
		"\torder 5\n\tafter vm:200:agent\n\treset-on panicked\n")
	n.Put(state.DatacenterKey, "ha: shutdown_policy=migrate\ncrs: ha=static,ha-rebalance-on-start=1,"+
		"ha-auto-rebalance=1,ha-auto-rebalance-threshold=20,ha-auto-rebalance-method=topsis\nfailures-to-tolerate: "+
		"1,policy=warn\n")
	config := map[model.VMID]ha.Resource{100: {
		MaxRestart: 3, NoFailback: true, NoRebalance: true, Order: 5,
		After:   []ha.Dependency{{VMID: 200, WaitForAgent: true}},
		ResetOn: []ha.GuestFault{ha.FaultPanicked},
	}}
	balance := place.DefaultBalanceParams()
	balance.Threshold, balance.Method = 0.2, place.TOPSIS
	policy := ha.Policy{
		Shutdown: ha.ShutdownMigrate, Tolerate: 1, WarnOnly: true, PlacementMode: place.Static, RebalanceOnStart: true,
		Rebalance: true, Balance: balance,
		Memory: place.DefaultMemory(),
	}
	m, w := n.Member.Manager.View(), n.Member.Worker.View()
	for name, got := range map[string]any{"manager": m.Config, "worker": w.Config} {
		if diff := cmp.Diff(any(config), got); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
	if diff := cmp.Diff(policy, m.Policy); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(policy, w.Policy); diff != "" || !w.AwaitManager {
		t.Errorf("worker: AwaitManager = %v\n%s", w.AwaitManager, diff)
	}
}

func TestViewsIncludeRequestsAndNodeReports(t *testing.T) {
	n := agenttest.NewHANode(t)
	command := n.Put(model.HACommandPrefix+"vm:100", `{"kind":"migrate","target":"n2"}`)
	n.Put(model.HARequestPrefix+"n2", `{"maintenance":true}`)
	n.Put(model.HANodePrefix+"n2", `{"ends":"reboot","boot_id":"b"}`)
	n.Put(model.HAHealthPrefix+"n2", `{"lost":["nas"]}`)
	history := n.Put(model.HAHistoryPrefix+"n2", `{"silences":[{"revision":3,"unix":4}]}`)
	n.Put(model.HAModeKey, `{"disarm":"freeze"}`)
	n.Put(model.NodePrefix+"n2", `{"name":"n2","cpus":8,"rack":"r1","site":"s1"}`)
	m := n.Member.Manager.View()
	commands := map[model.VMID]ha.CommandRecord{
		100: {Command: ha.Command{Kind: ha.CommandMigrate, Target: "n2"}, Revision: command},
	}
	if diff := cmp.Diff(commands, m.Commands); diff != "" {
		t.Error(diff)
	}
	if m.Mode.Disarm != ha.DisarmFreeze || m.Unix == 0 {
		t.Errorf("mode %+v at %d", m.Mode, m.Unix)
	}
	for _, got := range m.Members {
		if got.Name != "n2" {
			continue
		}
		want := ha.Member{
			Name: "n2", Revision: got.Revision, CPUs: 8, Rack: "r1", Site: "s1", Storages: []string{"nas"},
			Why:     got.Why,
			Request: ha.NodeRequest{Maintenance: true}, Mode: ha.NodeMode{Shutdown: ha.NodeReboot, BootID: "b"},
			Health:  ha.NodeHealth{Lost: []string{"nas"}},
			History: ha.History{Outages: []ha.Outage{{Revision: 3, Unix: 4}}}, HistoryRevision: history,
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
	}
	n.Put(model.HARequestPrefix+"n1", `{"disarm":"ignore"}`)
	n.Put(model.HAHealthPrefix+"n1", `{"network_down":"vmbr0"}`)
	n.Put(model.HANodePrefix+"n1",
		string(state.MustJSON(ha.NodeMode{Shutdown: ha.NodeShutdown, BootID: n.Agent.BootID})))
	w := n.Member.Worker.View()
	if diff := cmp.Diff(commands, w.Commands); diff != "" {
		t.Error(diff)
	}
	if w.Request.Disarm != ha.DisarmIgnore || w.Health.NetworkDown != "vmbr0" ||
		w.NodeMode.Shutdown != ha.NodeShutdown || w.Mode.Disarm != ha.DisarmFreeze {
		t.Errorf("the worker sees %+v, %+v, %+v, %+v", w.Request, w.Health, w.NodeMode, w.Mode)
	}
	n.Put(model.HANodePrefix+"n1", `{"ends":"shutdown","boot_id":"another"}`)
	if w := n.Member.Worker.View(); w.NodeMode != (ha.NodeMode{}) {
		t.Errorf("a shutdown from an earlier boot is applied to this one: %+v", w.NodeMode)
	}
}

func TestGuestViewReportsWhatPreventsAMove(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(state.StorageCfgKey, n.Get(state.StorageCfgKey)+"\nrbd: fast\n\tpool rbd\n\tcontent images\n")
	n.Put(model.NodePrefix+"n2", `{"name":"n2"}`)
	n.Put(model.GuestConfigKey("n1", 100),
		"lock: backup\ncores: 2\nsockets: 2\nscsi0: fast:vm-100-disk-0\nscsi1: none,media=cdrom\n")
	n.Put(model.GuestConfigKey("n2", 200), "scsi0: fast:vm-200-disk-0\nvirtio0: nas:200/a.raw\n")
	for _, g := range n.Member.Manager.View().Guests {
		switch g.VMID {
		case 100:
			if g.Lock != "backup" || g.CPUs != 4 || !g.RBD || g.NoLive != "" {
				t.Errorf("%+v", g)
			}
		case 200:
			if g.RBD {
				t.Errorf("%+v", g)
			}
		default:
			t.Errorf("unexpected guest %s", g.VMID)
		}
	}
}

const aRule = "resource-affinity: apart\n\tresources vm:100,vm:200\n\taffinity negative\n"

func TestInvalidRulesFileKeepsPreviousRules(t *testing.T) {
	n := agenttest.NewHANode(t)
	if v := n.Member.Manager.View(); v.Rules != nil || !v.Quorate || n.Member.Worker.View().AwaitManager {
		t.Fatal("the view has rules although none are configured")
	}
	n.Put(state.HARulesKey, aRule)
	v := n.Member.Manager.View()
	if of := v.Rules.Of("vm:100"); of == nil || len(of.Apart) != 1 || !n.Member.Worker.View().AwaitManager {
		t.Fatalf("rules = %+v", of)
	}
	if again := n.Member.Manager.View(); again.Rules != v.Rules {
		t.Error("unchanged rules were compiled again")
	}
	n.Put(state.DatacenterKey, "ha: shutdown_policy=freeze\n")
	_ = n.Member.Manager.View()
	n.Put(state.HARulesKey, "not a section\n")
	n.Put(state.DatacenterKey, "ha: shutdown_policy=perhaps\n")
	bad := n.Member.Manager.View()
	if bad.Rules != v.Rules || !bad.Quorate || bad.Policy.Shutdown != ha.ShutdownFreeze {
		t.Errorf("quorate %v, the old rules %v, policy %+v", bad.Quorate, bad.Rules == v.Rules, bad.Policy)
	}
	// an agent that has just started
	n.Member.Manager.Rules, n.Member.Worker.Rules = &state.RuleCache{}, &state.RuleCache{}
	if n.Member.Manager.View().Quorate || n.Member.Worker.View().Quorate {
		t.Error("HA acts without ever having read the rules")
	}
	n.Put(state.HARulesKey, aRule)
	if n.Member.Manager.View().Quorate {
		t.Error("HA acts without ever having read the policy")
	}
	n.Put(state.DatacenterKey, "")
	n.Put(state.HARulesKey, "resource-affinity: apart\n\tresources vm:100,vm:200\n\taffinity negative\n\tdisable 1\n")
	if v := n.Member.Manager.View(); v.Rules != nil || !v.Quorate {
		t.Error("a disabled rule has an effect")
	}
}

func TestLegacyGroupsAreConvertedToAffinityRules(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(state.HAGroupsKey, "group: g1\n\tnodes n2\n\trestricted 1\n")
	n.Put(state.HAResourcesKey, "vm: 100\n\tgroup g1\n")
	of := n.Member.Manager.View().Rules.Of("vm:100")
	if of == nil || of.Affinity == nil || !of.Affinity.Strict {
		t.Errorf("%+v", of)
	}
	n.Put(state.HAResourcesKey, "vm: 100\n\nvm: 200\n\tgroup g1\n")
	if r := n.Member.Manager.View().Rules; r.Of("vm:100") != nil || r.Of("vm:200") == nil {
		t.Error("a change of the groups' members is not seen")
	}
}

func TestStatusWriteConsumesCommand(t *testing.T) {
	n := agenttest.NewHANode(t)
	command := n.Put(model.HACommandPrefix+"vm:100", `{"kind":"migrate","target":"n2"}`)
	a := ha.SetStatus{
		VMID: 100, Status: ha.Status{State: ha.StatusMigrate, Node: "n1", Target: "n2"}, Command: command - 1,
	}
	if _, err := n.Member.Manager.Do(t.Context(), a); hacontrol.FailKind(err) != ha.FailConflict ||
		n.Get(model.HAStatusPrefix+"vm:100") != "" {
		t.Errorf("a command that changed: %v", err)
	}
	a.Command = command
	_, err := n.Member.Manager.Do(t.Context(), a)
	testutil.Must(t, err)
	if n.Get(model.HACommandPrefix+"vm:100") != "" || n.Get(model.HAStatusPrefix+"vm:100") == "" {
		t.Error("the command was not deleted")
	}
	rev := n.Put(model.HACommandPrefix+"vm:100", `{"kind":"migrate","target":"n9"}`)
	_, err = n.Member.Manager.Do(t.Context(), ha.DropCommand{VMID: 100, Revision: rev})
	testutil.Must(t, err)
	if n.Get(model.HACommandPrefix+"vm:100") != "" {
		t.Error("the refused command was not deleted")
	}
	_, err = n.Member.Manager.Do(t.Context(), ha.WriteHistory{
		Node: "n2", History: ha.History{Outages: []ha.Outage{{Revision: 1, Unix: 2}}},
	})
	testutil.Must(t, err)
	if got := n.Get(model.HAHistoryPrefix + "n2"); got != `{"silences":[{"revision":1,"unix":2}]}` {
		t.Errorf("the history is %s", got)
	}
}

func TestRecoveryDropsStaleLock(t *testing.T) {
	n := agenttest.NewHANode(t)
	from := model.GuestConfigKey("n2", 200)
	n.Put(from, "# kept\nlock: backup\nmemory: 512\n")
	// A liveness record holds a node's lease. Its epoch rises each time the node is fenced.
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":5,"fenced":true}`)
	rev := func(key string) int64 { kv, _ := n.Member.Cache.Snapshot().Get(key); return kv.ModRevision }
	_, err := n.Member.Manager.Do(t.Context(), ha.Recover{
		VMID: 200, From: "n2", To: "n1", LiveRevision: rev(model.LivePrefix + "n2"), ConfigRevision: rev(from),
		ToRevision: rev(model.NodePrefix + "n1"),
		DropLock:   true,
	})
	testutil.Must(t, err)
	if got := n.Get(model.GuestConfigKey("n1", 200)); got != "#kept\nmemory: 512\n" && got != "# kept\nmemory: 512\n" {
		t.Errorf("the file is %q", got)
	}
}

// The protection record says which node may run an HA-managed guest.
func TestHandoverMovesConfigAndProtectionRecord(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
	n.Put(model.HAStatusPrefix+"vm:100", `{"state":"relocate","node":"n1","target":"n2"}`)
	rev := func(key string) int64 { kv, _ := n.Member.Cache.Snapshot().Get(key); return kv.ModRevision }
	from, to := model.GuestConfigKey("n1", 100), model.GuestConfigKey("n2", 100)
	file := n.Get(from)
	n.Storage("loc", "")
	n.Put(from, file+"unused0: loc:100/vm-100-disk-0.raw\n")
	good := ha.Handover{
		VMID: 100, From: "n1", To: "n2", ConfigRevision: rev(from),
		ProtectedRevision: rev(model.ProtectedPrefix + "100"), Protected: true,
		StatusRevision: rev(model.HAStatusPrefix + "vm:100"), ToRevision: rev(model.NodePrefix + "n2"),
	}
	before := n.Dump()
	refused := func(name string, a ha.Handover) {
		t.Helper()
		if _, err := n.Member.Worker.Do(t.Context(), a); hacontrol.FailKind(err) != ha.FailConflict {
			t.Errorf("%s: %v", name, err)
		}
		if diff := cmp.Diff(before, n.Dump()); diff != "" {
			t.Fatalf("%s: %s", name, diff)
		}
	}
	ended := n.AddRunning(100)
	refused("it runs", good)
	ended()
	n.Member.Processes.SetUnknown(100, errors.New("its monitor does not respond"))
	if _, err := n.Member.Worker.Do(t.Context(), good); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("with an unknown run state: %v", err)
	}
	n.Member.Processes.SetUnknown(100, nil)
	// The guard is the node's self-fencing daemon, with which HA-managed guests are registered.
	g := n.StartGuard()
	g.SetGroups(lease.GroupStatus{Name: "100", State: lease.Killing})
	testutil.Must(t, n.Member.Liveness.Refresh(t.Context()))
	refused("its group is being killed", good)
	g.SetGroups()
	testutil.Must(t, n.Member.Liveness.Refresh(t.Context()))
	for name, change := range map[string]func(*ha.Handover){
		"the file changed":               func(a *ha.Handover) { a.ConfigRevision-- },
		"the protection changed":         func(a *ha.Handover) { a.ProtectedRevision-- },
		"the manager's decision changed": func(a *ha.Handover) { a.StatusRevision-- },
		"the target was removed":         func(a *ha.Handover) { a.ToRevision-- },
	} {
		a := good
		change(&a)
		refused(name, a)
	}
	_, err := n.Member.Worker.Do(t.Context(), good)
	testutil.Must(t, err)
	if n.Get(from) != "" || n.Get(to) != file || n.Get(model.ProtectedPrefix+"100") != `{"node":"n2"}` ||
		n.Get(model.LeftBehindKey(100, "n1")) != `{"unused0":"loc:100/vm-100-disk-0.raw"}` {
		t.Errorf("after the handover: %v", n.Dump().Keys)
	}
}

func TestOutdatedMigrateActionIsRejected(t *testing.T) {
	n := agenttest.NewHANode(t)
	rev := n.Put(model.HAStatusPrefix+"vm:100", `{"state":"migrate","node":"n1","target":"n2"}`)
	n.AddRunning(100)
	if _, err := n.Member.Worker.Do(t.Context(), ha.Migrate{
		VMID: 100, Target: "n2", StatusRevision: rev - 1,
	}); hacontrol.FailKind(err) != ha.FailConflict {
		t.Error(err)
	}
	if _, err := n.Member.Worker.Do(t.Context(), ha.Migrate{
		VMID: 100, Target: "n2", StatusRevision: rev,
	}); hacontrol.FailKind(err) != ha.FailOther {
		t.Errorf("an unknown target: %v", err)
	}
	n.Put(model.GuestConfigKey("n2", 100), n.Get(model.GuestConfigKey("n1", 100)))
	n.Delete(model.GuestConfigKey("n1", 100))
	_, err := n.Member.Worker.Do(t.Context(), ha.Migrate{VMID: 100, Target: "n2", StatusRevision: rev})
	testutil.Must(t, err) // it is there already
}

func TestNodeFaultsAreNotClassifiedAsGuestFailures(t *testing.T) {
	for name, c := range map[string]struct {
		err  error
		want ha.FailKind
	}{
		"no quorum": {state.WriteError("x", store.ErrNoQuorum), ha.FailUnready},
		"no lease":  {model.Errorf(model.ErrNoQuorum, "no valid lease"), ha.FailUnready},
		"guard unresponsive": {
			guest.NotReady(model.Errorf(model.ErrUnavailable, "the guard does not answer")), ha.FailUnready,
		},
		"guard, older epoch": {guest.NotReady(model.Errorf(model.ErrConflict, "epoch 1 is over")), ha.FailConflict},
		"target refuses":     {model.Errorf(model.ErrUnavailable, "node n2 cannot take guest 100"), ha.FailOther},
		"overtaken":          {store.ErrConflict, ha.FailConflict},
		"image in use":       {&guest.LockedError{Err: errors.New("x")}, ha.FailLocked},
		"missing file":       {errors.New("x"), ha.FailOther},
	} {
		if got := hacontrol.FailKind(c.err); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
	n := agenttest.NewHANode(t)
	g := n.StartGuard()
	g.SetHandler(func(c agenttest.GuardCall) error {
		return model.Errorf(model.ErrUnavailable, "the lease is too short for the watchdog")
	})
	n.SetEpoch(1)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 16\n")
	n.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
	if _, err := n.Member.Worker.Do(t.Context(), ha.Start{VMID: 100}); hacontrol.FailKind(err) != ha.FailUnready {
		t.Errorf("a start that the guard refuses: %v", err)
	}
	n.Put(model.GuestConfigKey("n1", 100), "memory: 16\nvirtio0: gone:100/vm-100-disk-0.raw\n")
	testutil.Must(t, os.RemoveAll(n.Storage("gone", "\tshared 1\n")))
	if _, err := n.Member.Worker.Do(t.Context(), ha.Start{VMID: 100}); hacontrol.FailKind(err) != ha.FailStorage {
		t.Errorf("a start from a missing storage: %v", err)
	}
	n.Member.Starter.RefuseStarts(true)
	if _, err := n.Member.Worker.Do(t.Context(), ha.Start{VMID: 100}); hacontrol.FailKind(err) != ha.FailUnready {
		t.Errorf("a start on a node that is shutting down: %v", err)
	}
}

// No store event signals the return of quorum or the lease.
func TestReturningQuorumWakesManagerAndWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := agenttest.NewHANode(t)
		n.Member.Routines.Go(func() { n.Member.WatchQuorum(n.Member.Ctx) })
		drained := func(c chan struct{}) bool {
			select {
			case <-c:
				return true
			default:
				return false
			}
		}
		for _, quorum := range []bool{false, true} {
			testutil.Eventually(t, "no wakeups are pending", func() bool {
				return !drained(n.Member.WorkerWake) && !drained(n.Member.ManagerWake)
			})
			<-time.After(3 * agent.QuorumPollInterval)
			drained(n.Member.WorkerWake)
			drained(n.Member.ManagerWake)
			n.Store.SetQuorate(quorum)
			testutil.Eventually(t, "manager and worker are woken", func() bool {
				return len(n.Member.WorkerWake) == 1 && len(n.Member.ManagerWake) == 1
			})
		}
	})
}

func TestDefaultHAPolicyMatchesProxmoxVE(t *testing.T) {
	n := agenttest.NewHANode(t)
	if diff := cmp.Diff(defaultPolicy(), n.Member.Manager.View().Policy); diff != "" {
		t.Error(diff)
	}
	if got := pveconf.DefaultDatacenterHA().ShutdownPolicy; got != pveconf.ShutdownConditional {
		t.Error(got)
	}
}

// A user's start must not violate the HA rules.
func TestUserStartWaitsForManagerIfConstrained(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
	if n.Member.Worker.AwaitsManager(100) || n.Member.Worker.AwaitsManager(300) {
		t.Error("the worker waits for the manager although no rule is configured")
	}
	n.Put(state.HARulesKey, aRule)
	if !n.Member.Worker.AwaitsManager(100) || n.Member.Worker.AwaitsManager(300) {
		t.Errorf("with a rule: HA resource %v, other guest %v",
			n.Member.Worker.AwaitsManager(100), n.Member.Worker.AwaitsManager(300))
	}
	testutil.Must(t, n.Run(n.Member.Power.Start(t.Context(), 100, api.PowerRequest{})))
	n.Sync()
	if n.Member.Processes.Get(100) != nil || n.Member.Power.Resources.States()[100] != pveconf.HAStarted {
		t.Error("the guest was started, or its requested state is not started")
	}
	n.Put(model.HAModeKey, `{"disarm":"ignore"}`)
	if n.Member.Worker.AwaitsManager(100) {
		t.Error("the worker waits for a disarmed manager")
	}
}

func TestManagerIsWokenWhenItsNodeHasRegistered(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.StartGuard()
	if n.Member.Manager.View().LeaseValid {
		t.Error("the lease is valid before the node has registered")
	}
	n.RenewLease() // nothing watches the store, so the signal comes from the lease
	testutil.Eventually(t, "the manager is woken", func() bool { return len(n.Member.ManagerWake) == 1 })
	if !n.Member.Manager.View().LeaseValid {
		t.Error("the lease is not valid after the renewal")
	}
}
