package fencing_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	corefence "sauh.dev/sauh/internal/core/fence"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/fence"
	"sauh.dev/sauh/internal/ha/fence/fencetest"
	"sauh.dev/sauh/internal/ha/fence/fencetest/bmc"
	"sauh.dev/sauh/internal/ha/heartbeat"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

const n2BMC = "redfish: n2-bmc"

func member(n *agenttest.Node, name string) ha.Member {
	n.T.Helper()
	for _, m := range n.Member.Manager.View().Members {
		if m.Name == name {
			return m
		}
	}
	n.T.Fatalf("no member %s", name)
	return ha.Member{}
}

func TestResultReportsHowLongNodeWasOff(t *testing.T) {
	n, m, _ := agenttest.NewFencingNode(t)
	before := member(n, "n2")
	if diff := cmp.Diff([]ha.FenceMethod{{Name: n2BMC, Usable: true}}, before.Fencing); diff != "" ||
		before.SinceContact <= 0 || before.Heartbeats {
		t.Errorf("last contact %v ago, heartbeats %v\n%s", before.SinceContact, before.Heartbeats, diff)
	}
	if len(member(n, "n1").Fencing) != 0 {
		t.Error("another node has n2's fence method")
	}
	a := ha.QueryPower{Node: "n2", Method: n2BMC}
	if got := executeAction(n, a).(ha.FenceResult); got.Off {
		t.Errorf("powered-on node: %+v", got)
	}
	m.Off.Store(true)
	got := executeAction(n, a).(ha.FenceResult)
	if !got.Off || got.Action != a || got.Lasted < 100*time.Millisecond {
		t.Fatalf("powered-off node: %+v", got)
	}
}

// executeAction executes a fence action as the manager would.
func executeAction(n *agenttest.Node, a ha.Action) ha.Event {
	n.T.Helper()
	ev, err := n.Member.Fencing.Execute(n.T.Context(), a)
	testutil.Must(n.T, err)
	return ev
}

// triggerAction returns the current TriggerFence of the manager n1 against n2.
func triggerAction(n *agenttest.Node, method string) ha.TriggerFence {
	n.T.Helper()
	n.Put(model.ManagerKey, `{"node":"n1","term":1}`)
	kv, err := n.Member.Store.Get(n.T.Context(), model.LivePrefix+"n2", store.Linearizable)
	testutil.Must(n.T, err)
	return ha.TriggerFence{
		Node: "n2", Method: method, Blocklist: fencing.IsBlocklist(method), LiveRevision: kv.ModRevision,
	}
}

// managerNode returns an agenttest.NewFencingNode that is the manager and has a lease.
func managerNode(t *testing.T) (*agenttest.Node, *agenttest.Machine, *bmc.Redfish) {
	n, m, b := agenttest.NewFencingNode(t)
	n.Member.Fencing.Liveness = fakeLease{n.Member.Liveness, true}
	return n, m, b
}

// fakeLease is a Liveness whose lease the test controls.
type fakeLease struct {
	fencing.Liveness
	valid bool
}

func (l fakeLease) Valid() (uint64, bool) { return 1, l.valid }

func TestNodeIsPoweredOffOnlyByItsOwnBMC(t *testing.T) {
	n, m, b := managerNode(t)
	other := &agenttest.Machine{SystemUUID: "99999999-2222-4333-8444-555555555555"}
	b.Other = other
	b.SetFault(bmc.Wrong)
	trigger := triggerAction(n, n2BMC)
	if _, err := n.Member.Fencing.Execute(t.Context(), trigger); !errors.Is(err, corefence.ErrWrongMachine) ||
		hacontrol.FailKind(err) != ha.FailOther {
		t.Error(err)
	}
	if other.PowerOffs.Load()+m.PowerOffs.Load() != 0 {
		t.Error("a node was powered off")
	}
	b.SetFault(bmc.Healthy)
	if ev := executeAction(n, trigger); ev != (ha.ActionDone{Action: trigger}) || m.PowerOffs.Load() == 0 {
		t.Errorf("powered off %d times: %+v", m.PowerOffs.Load(), ev)
	}
}

// A manager that was paused resumes with an outdated decision to fence.
func TestOutdatedTriggerIsNotSent(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*agenttest.Node)
	}{
		{"the node renewed", func(n *agenttest.Node) {
			// A liveness record holds a node's lease. Its epoch rises each time the node is fenced.
			n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":3,"seq":2}`)
		}},
		{"the node was removed", func(n *agenttest.Node) { n.Delete(model.LivePrefix + "n2") }},
		{"another manager", func(n *agenttest.Node) { n.Put(model.ManagerKey, `{"node":"n3","term":2}`) }},
		{"no lease", func(n *agenttest.Node) { n.Member.Fencing.Liveness = fakeLease{n.Member.Liveness, false} }},
		{"a heartbeat", func(n *agenttest.Node) {
			n.Member.Fencing.Heartbeat = func(string) (corefence.Sign, bool) {
				return corefence.Sign{Kind: corefence.Heartbeat, At: sys.BootTime()}, true
			}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			n, m, _ := managerNode(t)
			trigger := triggerAction(n, n2BMC)
			c.change(n)
			if _, err := n.Member.Fencing.Execute(t.Context(), trigger); hacontrol.FailKind(err) != ha.FailConflict ||
				m.PowerOffs.Load() != 0 {
				t.Errorf("%v, powered off %d times", err, m.PowerOffs.Load())
			}
		})
	}
}

func TestManagerSeesFenceMethodOrder(t *testing.T) {
	n, m, _ := agenttest.NewFencingNode(t)
	_, second := n.StartBMC("n2-pdu", m, "\torder 1\n")
	n.Put(state.FenceCfgKey, n.Get(state.FenceCfgKey)+"\n"+second)
	want := []ha.FenceMethod{{Name: n2BMC, Usable: true}, {Name: "redfish: n2-pdu", Usable: true, Order: 1}}
	if diff := cmp.Diff(want, member(n, "n2").Fencing); diff != "" {
		t.Error(diff)
	}
}

func TestFenceTestIsRecordedAndFailureDisablesMethod(t *testing.T) {
	n, m, b := agenttest.NewFencingNode(t)
	n.Member.Fencing.RunDueTests(t.Context())
	n.Sync()
	methods, err := n.Member.Fencing.Methods("n2")
	testutil.Must(t, err)
	if len(methods) != 1 || methods[0].Grade != corefence.Tested {
		t.Fatalf("%+v", methods)
	}
	recorded := n.Get(model.HAFenceTestPrefix + "n2")
	n.Member.Fencing.RunDueTests(t.Context())
	if got := n.Get(model.HAFenceTestPrefix + "n2"); got != recorded {
		t.Error("a method that was just tested was tested again")
	}
	b.User = "nobody"
	if _, err := n.Member.Fencing.Test(t.Context(), "n2", false); err != nil {
		t.Error(err)
	}
	n.Sync()
	if got := member(n, "n2").Fencing; len(got) != 1 || got[0].Usable {
		t.Errorf("after a failed fence test: %+v", got)
	}
	m.Off.Store(true)
	b.User = "sauh"
	if _, err := n.Member.Fencing.Execute(t.Context(), ha.QueryPower{
		Node: "n2", Method: n2BMC,
	}); !errors.Is(err, corefence.ErrTestFailed) {
		t.Errorf("the device is queried despite the failed test: %v", err)
	}
	m.Off.Store(false)
	if due := n.Member.Fencing.Due(n.Member.Cache.Snapshot(), "n2",
		time.Now().Add(2*fencing.RetestInterval)); len(due) != 1 {
		t.Errorf("due after a failure: %v", due)
	}
}

// noRenewals reports no renewal for any node.
type noRenewals struct{ fencing.LeaseLiveness }

func (noRenewals) Renewed(string) (time.Duration, bool) { return 0, false }

// A node that dies during a fence test is exactly the one for which the methods are needed.
func TestFenceTestInterruptedByNodeFailureIsDiscarded(t *testing.T) {
	n, _, b := agenttest.NewFencingNode(t)
	recorded := n.Get(model.HAFenceTestPrefix + "n2")
	f := n.Member.Fencing
	f.Liveness, f.Heartbeat = noRenewals{f.Liveness}, func(string) (corefence.Sign, bool) {
		return corefence.Sign{}, false
	}
	b.User = "nobody"
	if got, err := f.RunTests(t.Context(), "n2", nil, []string{n2BMC}); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("%+v, %v", got, err)
	}
	if got := n.Get(model.HAFenceTestPrefix + "n2"); got != recorded {
		t.Errorf("the record changed to %s from %s", got, recorded)
	}
}

func TestUnsafePowerOffTestIsRefused(t *testing.T) {
	n, m, _ := agenttest.NewFencingNode(t)
	refused := func(what, node string, kind error) {
		t.Helper()
		if _, err := n.Member.Fencing.Test(t.Context(), node, true); !errors.Is(err, kind) || m.PowerOffs.Load() != 0 {
			t.Errorf("%s: %v, powered off %d times", what, err, m.PowerOffs.Load())
		}
	}
	refused("this node", "n1", model.ErrInvalid)
	refused("an unknown node", "n3", model.ErrUnavailable)
	n.Put(model.HARequestPrefix+"n2", `{"maintenance":true}`)
	refused("a guest", "n2", model.ErrBusy)
	n.Delete(model.GuestConfigKey("n2", 200))
	n.Put(model.IntentPrefix+"100", `{"source":"n1","target":"n2"}`)
	refused("a migration to it", "n2", model.ErrBusy)
	n.Delete(model.IntentPrefix + "100")
	n.Put(model.HARequestPrefix+"n2", `{}`)
	refused("neither maintenance nor disarmed", "n2", model.ErrBusy)
	if err := n.Member.Fencing.CheckVacant(t.Context(), "n2"); !errors.Is(err, model.ErrBusy) {
		t.Errorf("the node was not checked again before the power-off: %v", err)
	}
	n.Put(model.HARequestPrefix+"n2", `{"disarm":"freeze"}`)
	testutil.Must(t, n.Member.Fencing.CheckVacant(t.Context(), "n2"))
	n.Put(model.HARequestPrefix+"n2", `{"maintenance":true}`)
	testutil.Must(t, n.Member.Fencing.CheckVacant(t.Context(), "n2"))
	n.Delete(state.FenceCfgKey)
	refused("without a method", "n2", model.ErrNotFound)
}

func TestPowerOffTestRechecksGuests(t *testing.T) {
	n, m, _ := agenttest.NewFencingNode(t)
	n.Delete(model.GuestConfigKey("n2", 200))
	n.Put(model.HARequestPrefix+"n2", `{"maintenance":true}`)
	f := n.Member.Fencing
	arrived := func(ctx context.Context) error {
		n.Put(model.GuestConfigKey("n2", 201), "memory: 64\n")
		return f.CheckVacant(ctx, "n2")
	}
	got, err := f.RunTests(t.Context(), "n2", arrived, []string{n2BMC})
	if err != nil || len(got) != 1 || got[0].Failed == "" || m.PowerOffs.Load() != 0 {
		t.Errorf("%+v, %v, powered off %d times", got, err, m.PowerOffs.Load())
	}
}

func TestUntestedMethodsComeFirst(t *testing.T) {
	n, m, _ := agenttest.NewFencingNode(t)
	_, second := n.StartBMC("n2-pdu", m, "")
	_, third := n.StartBMC("n2-old", m, "")
	n.Put(state.FenceCfgKey, n.Get(state.FenceCfgKey)+"\n"+second+"\n"+third+"\nceph: rbd\n\tstorages fast\n")
	n.Put(model.HAFenceTestPrefix+"n2", string(state.MustJSON([]corefence.TestResult{
		{Method: n2BMC, At: 1, PoweredOff: true},
		{Method: "redfish: n2-pdu", At: 1, PowerOffFailed: true, Failed: "it lied"},
	})))
	want := []string{"ceph: rbd", "redfish: n2-old", "redfish: n2-pdu", n2BMC}
	if diff := cmp.Diff(want, fencing.OrderForTest(n.Member.Cache.Snapshot(), "n2")); diff != "" {
		t.Error(diff)
	}
}

func TestPowerOffTestFindingsPersist(t *testing.T) {
	switched := corefence.TestResult{
		Method: "a", Digest: "1", At: 1, PoweredOff: true, OffEarlyBy: time.Second, Took: time.Minute,
	}
	queried := corefence.TestResult{Method: "a", Digest: "1", At: 2}
	got := fencing.MergeTestResults([]corefence.TestResult{switched, {Method: "b", At: 1}}, []corefence.TestResult{
		queried, {Method: "c", At: 2},
	})
	want := []corefence.TestResult{
		{Method: "a", Digest: "1", At: 2, PoweredOff: true, OffEarlyBy: time.Second, Took: time.Minute},
		{Method: "b", At: 1},
		{Method: "c", At: 2},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	queried.Digest = "2" // another configuration
	if got := fencing.MergeTestResults([]corefence.TestResult{switched},
		[]corefence.TestResult{queried}); got[0].PoweredOff {
		t.Errorf("%+v", got)
	}
	queried.Digest, queried.Failed = "1", "it did not answer"
	got = fencing.MergeTestResults([]corefence.TestResult{switched}, []corefence.TestResult{queried})
	queried.Failed = ""
	if got = fencing.MergeTestResults(got, []corefence.TestResult{queried}); got[0].Failed != "" || !got[0].PoweredOff {
		t.Errorf("a failure found only by a query is not cleared: %+v", got)
	}
}

func TestPowerOffTestFailureSurvivesAStatusOnlyTest(t *testing.T) {
	refuted := corefence.TestResult{
		Method: "a", Digest: "1", At: 2, PowerOffFailed: true, Failed: "a heartbeat arrived",
	}
	for _, c := range []struct {
		name string
		then corefence.TestResult
		want corefence.TestResult
	}{
		{
			"the device responds",
			corefence.TestResult{Method: "a", Digest: "1", At: 3},
			corefence.TestResult{Method: "a", Digest: "1", At: 3, PowerOffFailed: true, Failed: "a heartbeat arrived"},
		},
		{
			"the device times out",
			corefence.TestResult{Method: "a", Digest: "1", At: 3, Failed: "timeout"},
			corefence.TestResult{Method: "a", Digest: "1", At: 3, PowerOffFailed: true, Failed: "a heartbeat arrived"},
		},
		{
			"the device switched the power",
			corefence.TestResult{Method: "a", Digest: "1", At: 3, PoweredOff: true},
			corefence.TestResult{Method: "a", Digest: "1", At: 3, PoweredOff: true},
		},
		{
			"the configuration changed",
			corefence.TestResult{Method: "a", Digest: "2", At: 3},
			corefence.TestResult{Method: "a", Digest: "2", At: 3},
		},
	} {
		before := fencing.MergeTestResults([]corefence.TestResult{{Method: "a", Digest: "1", At: 1, PoweredOff: true}},
			[]corefence.TestResult{refuted})
		if diff := cmp.Diff([]corefence.TestResult{c.want},
			fencing.MergeTestResults(before, []corefence.TestResult{c.then})); diff != "" {
			t.Errorf("%s:\n%s", c.name, diff)
		}
	}
}

func TestInvalidFenceConfigFallsBackToLeaseExpiry(t *testing.T) {
	n, _, _ := agenttest.NewFencingNode(t)
	n.Put(state.FenceCfgKey, "not a section\n")
	if m := member(n, "n2"); len(m.Fencing) != 0 || !n.Member.Manager.View().Quorate {
		t.Errorf("%+v", m.Fencing)
	}
	if _, err := n.Member.Fencing.Methods("n2"); err == nil {
		t.Error("the file's error is not returned")
	}
	if _, err := n.Member.Fencing.Execute(t.Context(), ha.QueryPower{
		Node: "n2", Method: n2BMC,
	}); !errors.Is(err, model.ErrNotFound) {
		t.Error(err)
	}
}

func TestBlockAndUnblockAreExclusive(t *testing.T) {
	n, _, _ := managerNode(t)
	f := n.Member.Fencing
	done, ok := f.Occupy("n2")
	if _, again := f.Occupy("n2"); !ok || again {
		t.Errorf("occupied %v, twice %v", ok, again)
	}
	trigger := triggerAction(n, "ceph: rbd")
	if _, err := f.Trigger(t.Context(), trigger); hacontrol.FailKind(err) != ha.FailConflict {
		t.Errorf("while the node is being unblocked: %v", err)
	}
	f.Unblock(t.Context(), n.Member.Cache.Snapshot(), "n2", 3)
	if (*f.Unblocked())["n2"] != 0 {
		t.Error("the node was unblocked while it was being fenced")
	}
	done()
	f.Unblock(t.Context(), n.Member.Cache.Snapshot(), "n2", 3)
	if (*f.Unblocked())["n2"] != 4 {
		t.Errorf("unblocked up to epoch %d", (*f.Unblocked())["n2"])
	}
	if _, err := f.Trigger(t.Context(), trigger); !errors.Is(err, model.ErrNotFound) {
		t.Error(err)
	}
}

func TestFencedRBDImageNamesIncludeTheirPool(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(state.StorageCfgKey, n.Get(state.StorageCfgKey)+
		"\nrbd: fast\n\tpool tank\n\tcontent images\n\nrbd: slow\n\tnamespace a\n\tcontent images\n")
	n.Put(model.GuestConfigKey("n2", 200),
		"scsi0: fast:vm-200-disk-0\nscsi1: slow:vm-200-disk-1\nide2: nas:iso/a.iso,media=cdrom\n")
	n.Put(model.GuestConfigKey("n2", 201), "scsi0: fast:vm-201-disk-0\nscsi1: nas:201/a.raw\n")
	snap := n.Member.Cache.Snapshot()
	storages, err := storecache.Decode(snap, state.StorageCfgKey, pveconf.ParseStorages)
	testutil.Must(t, err)
	guests := fencing.GuestsToFence(snap, "n2", storages.Value)
	c := fencetest.NewCeph(t)
	c.Image("tank/vm-200-disk-0", "10.0.1.2:0/1")
	c.Image("rbd/a/vm-200-disk-1", "10.0.1.2:0/2")
	cfg, err := pveconf.ParseFence([]byte("ceph: blocklist\n\tstorages fast,slow\n"))
	testutil.Must(t, err)
	set := fence.Build(cfg, fence.Node{
		Name: "n2", Addresses: []string{"10.0.1.2"}, Guests: guests, RBD: []string{"fast", "slow"},
	}, fence.Env{
		Run: c.Run, Now: sys.BootTime, Wall: time.Now,
	})
	defer set.Close()
	got := set.Fence(t.Context(), sys.BootTime(), func() []corefence.Sign { return nil }, nil)
	if len(got.Partial) != 1 || !cmp.Equal(got.Partial[0].Guests, []model.VMID{200}) {
		t.Errorf("%+v", got)
	}
	if usable := fencing.UsableRBD(storages.Value); !slices.Equal(usable, []string{"fast", "slow"}) {
		t.Errorf("guests can use %v", usable)
	}
	n.Put(state.FenceCfgKey, "ceph: blocklist\n\tstorages fast,slow\n")
	methods, err := n.Member.Fencing.Methods("n2")
	testutil.Must(t, err)
	if len(methods) != 1 || methods[0].Grade != corefence.Untested {
		t.Errorf("%+v", methods)
	}
}

// Guests that are recovered on such a node cannot start until it leaves the blocklist.
func TestReturnedNodeIsUnblockedPromptly(t *testing.T) {
	n, _, _ := managerNode(t)
	f := n.Member.Fencing
	programs := t.TempDir()
	// an empty blocklist
	testutil.Must(t, os.WriteFile(filepath.Join(programs, "ceph"), []byte("#!/bin/sh\necho '[]'\n"), 0o755))
	t.Setenv("PATH", programs+":"+os.Getenv("PATH"))
	n.Put(state.FenceCfgKey, "ceph: blocklist\n\tstorages fast\n")
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":3,"seq":1,"fenced":true}`)
	served := func() bool {
		f.Mu().Lock()
		defer f.Mu().Unlock()
		return (*f.Unblocked())["n2"] == 5
	}
	if f.Release(t.Context()); served() {
		t.Error("a fenced node was unblocked")
	}
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":4,"seq":2}`)
	f.Active().Store(true)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() { f.Readmit(ctx); close(ended) }()
	defer func() { cancel(); <-ended }()
	testutil.Eventually(t, "the node is unblocked", served)
	if fencing.ReleaseInterval > 5*time.Second {
		t.Errorf("a returning node waits up to %v for its storage, want at most 5s", fencing.ReleaseInterval)
	}
}

func TestUnblockRequiresOnlineNodeAndManager(t *testing.T) {
	n, _, _ := managerNode(t)
	triggerAction(n, n2BMC) // makes n1 the manager
	f := n.Member.Fencing
	testutil.Must(t, f.CheckReturned(t.Context(), "n2", 3))
	if err := f.CheckReturned(t.Context(), "n2", 2); hacontrol.FailKind(err) != ha.FailConflict {
		t.Errorf("for an earlier epoch: %v", err)
	}
	n.Put(model.ManagerKey, `{"node":"n3","term":2}`)
	if err := f.CheckReturned(t.Context(), "n2", 3); hacontrol.FailKind(err) != ha.FailConflict {
		t.Errorf("deposed: %v", err)
	}
	triggerAction(n, n2BMC)
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":3,"seq":1,"fenced":true}`)
	if err := f.CheckReturned(t.Context(), "n2", 3); hacontrol.FailKind(err) != ha.FailConflict {
		t.Errorf("fenced again: %v", err)
	}
}

func TestNodeWithoutHeartbeatsIsReported(t *testing.T) {
	n, _, _ := agenttest.NewFencingNode(t)
	online := func(string) bool { return true }
	if got := n.Member.Heartbeats.Problems(online); len(got) != 1 ||
		!strings.Contains(got[0].Text, "n1 receives no heartbeats from n2") {
		t.Errorf("%q", got)
	}
	if got := n.Member.Heartbeats.Problems(func(string) bool { return false }); len(got) != 0 {
		t.Errorf("problems reported for absent nodes: %q", got)
	}
	if n.Member.Heartbeats.Begin(t.Context(), heartbeat.Config{}) {
		t.Fatal("heartbeats started without an address")
	}
	if got := n.Member.Heartbeats.Problems(online); len(got) != 1 ||
		!strings.HasPrefix(got[0].Text, "heartbeats are not running on n1: start heartbeats: ") {
		t.Errorf("%q", got)
	}
	if member(n, "n2").Heartbeats {
		t.Error("device fencing is allowed")
	}
	n.Member.Fencing.Heartbeat = func(string) (corefence.Sign, bool) {
		return corefence.Sign{Kind: corefence.Heartbeat, At: sys.BootTime()}, true
	}
	if !member(n, "n2").Heartbeats {
		t.Error("device fencing is not allowed although heartbeats arrive")
	}
}

func TestARefusalIsLoggedOnceAMinuteAndWhenItChanges(t *testing.T) {
	var log strings.Builder
	f := fencing.NewFencer(fencing.FencerDeps{Log: slog.New(slog.NewTextHandler(&log, nil))})
	lines := func(name string, err error, want int) {
		t.Helper()
		log.Reset()
		for range 3 {
			_, _ = f.ProofOf("n2", "bmc", fence.Outcome{Results: []fence.Result{{Method: "bmc", Err: err}}})
		}
		if got := strings.Count(log.String(), "level="); got != want {
			t.Errorf("%s: %d lines:\n%s", name, got, log.String())
		}
	}
	errWrongMachine := fmt.Errorf("n2: %w", corefence.ErrWrongMachine)
	lines("the first time", errWrongMachine, 1)
	if !strings.Contains(log.String(), "level=WARN") {
		t.Errorf("a refusal is not logged as a warning: %s", log.String())
	}
	lines("the same", errWrongMachine, 0)
	(*f.Logged())["n2 bmc"] = fencing.LoggedResult{
		Kind: (*f.Logged())["n2 bmc"].Kind, Logged: (*f.Logged())["n2 bmc"].Logged - fencing.RelogInterval,
	}
	lines("after a minute", errWrongMachine, 1)
	lines("another", corefence.ErrNotOff, 1)
	if !strings.Contains(log.String(), "level=INFO") {
		t.Errorf("an ordinary response is not logged as info: %s", log.String())
	}
	log.Reset()
	for port := range 3 {
		_, _ = f.ProofOf("n3", "bmc", fence.Outcome{
			Results: []fence.Result{{Method: "bmc", Err: fmt.Errorf("read udp 127.0.0.1:%d: i/o timeout", 4710+port)}},
		})
	}
	if got := strings.Count(log.String(), "level="); got != 1 {
		t.Errorf("%d lines for one refusal over three ports:\n%s", got, log.String())
	}
	log.Reset()
	hacontrol.LogAction(f.Log)(ha.QueryPower{Node: "n2", Method: "bmc"}, errWrongMachine)
	if log.Len() > 0 {
		t.Errorf("logged twice: %s", log.String())
	}
}

func TestTwoFailoversCanConfirmPowerOffConcurrently(t *testing.T) {
	n, m, _ := agenttest.NewFencingNode(t)
	m.Off.Store(true)
	results := make(chan error, 2)
	for _, id := range []model.VMID{200, 201} {
		go func() {
			results <- n.Member.Failovers.ConfirmPowerOff(t.Context(), state.Guest{ID: id, Node: "n2"}, false, t.Logf)
		}()
	}
	for range 2 {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
}
