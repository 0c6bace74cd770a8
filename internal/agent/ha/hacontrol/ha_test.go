package hacontrol_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// script is a machine whose steps the test defines.
type script struct {
	hacontrol.Machine
	mu     sync.Mutex
	events []ha.Event // as they were fed
	steps  []time.Duration
	views  int
	slow   time.Duration // the time to build a view
	cancel context.CancelFunc
	ended  chan struct{}
}

// runScript runs a machine in a synctest bubble. next returns the actions for event number i.
func runScript(
	t *testing.T, next func(i int, ev ha.Event) []ha.Action, do func(context.Context, ha.Action) (int64, error),
	changes ...<-chan struct{},
) *script {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	s := &script{cancel: cancel, ended: make(chan struct{})}
	s.Machine = hacontrol.Machine{
		Step: func(now time.Duration, ev ha.Event) []ha.Action {
			s.mu.Lock()
			s.events, s.steps = append(s.events, ev), append(s.steps, now)
			i := len(s.events) - 1
			s.mu.Unlock()
			return next(i, ev)
		},
		View: func() ha.Event {
			s.mu.Lock()
			s.views++
			view, slow := ha.View{Revision: int64(s.views)}, s.slow
			s.mu.Unlock()
			time.Sleep(slow)
			return view
		},
		Do: do, Log: func(ha.Action, error) {},
	}
	go func() { s.Run(ctx, changes...); close(s.ended) }()
	return s
}

func (s *script) seen() []ha.Event {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]ha.Event(nil), s.events...)
}

func TestEveryActionGetsExactlyOneResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const actions = 100 // more than the loop buffers
		outcome := func(id model.VMID) error {
			return []error{
				nil, store.ErrConflict, fmt.Errorf("start: %w", &guest.LockedError{Err: storage.ErrInUse}),
				model.Errorf(model.ErrBusy, "busy"), errors.New("disk failure"),
			}[id%5]
		}
		s := runScript(t, func(i int, _ ha.Event) (out []ha.Action) {
			for id := model.VMID(0); i == 0 && id < actions; id++ {
				out = append(out, ha.Start{VMID: id})
			}
			return out
		}, func(_ context.Context, a ha.Action) (int64, error) {
			id := a.(ha.Start).VMID
			time.Sleep(time.Duration(id%7) * time.Second)
			return int64(id) + 1000, outcome(id)
		})
		time.Sleep(time.Minute)
		s.cancel()
		<-s.ended
		got := map[model.VMID][]ha.Event{}
		for _, ev := range s.seen() {
			switch ev := ev.(type) {
			case ha.ActionDone:
				got[ev.Action.(ha.Start).VMID] = append(got[ev.Action.(ha.Start).VMID], ev)
			case ha.ActionFailed:
				got[ev.Action.(ha.Start).VMID] = append(got[ev.Action.(ha.Start).VMID], ev)
			}
		}
		want := map[model.VMID][]ha.Event{}
		for id := range model.VMID(actions) {
			kind := []ha.FailKind{0, ha.FailConflict, ha.FailLocked, ha.FailConflict, ha.FailOther}[id%5]
			var ev ha.Event = ha.ActionDone{Action: ha.Start{VMID: id}, Revision: int64(id) + 1000}
			if err := outcome(id); err != nil {
				ev = ha.ActionFailed{Action: ha.Start{VMID: id}, Kind: kind, Reason: err.Error()}
			}
			want[id] = []ha.Event{ev}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
	})
}

// A view of a large cluster takes longer than a transaction.
func TestSimultaneousResultsAreFollowedByOneView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const actions = 500
		s := runScript(t, func(i int, _ ha.Event) (out []ha.Action) {
			for id := model.VMID(0); i == 0 && id < actions; id++ {
				out = append(out, ha.Stop{VMID: id})
			}
			return out
		}, func(context.Context, ha.Action) (int64, error) {
			time.Sleep(time.Second)
			return 0, nil
		})
		s.mu.Lock()
		s.slow = 50 * time.Millisecond
		s.mu.Unlock()
		time.Sleep(time.Minute)
		s.cancel()
		<-s.ended
		results, last := 0, ""
		for _, ev := range s.seen() {
			if last = fmt.Sprintf("%T", ev); last == "ha.ActionDone" {
				results++
			}
		}
		if results != actions || last != "ha.View" || s.views > 4 {
			t.Errorf("%d results, %d views, %s is the last event", results, s.views, last)
		}
	})
}

func TestViewFollowsEachResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := runScript(t, func(i int, _ ha.Event) []ha.Action {
			if i == 0 {
				return []ha.Action{ha.Stop{VMID: 100}, ha.Stop{VMID: 101}, ha.Stop{VMID: 102}}
			}
			return nil
		}, func(_ context.Context, a ha.Action) (int64, error) {
			time.Sleep(time.Duration(a.(ha.Stop).VMID) * time.Second)
			return 0, nil
		})
		time.Sleep(time.Hour)
		s.cancel()
		<-s.ended
		var kinds []string
		for _, ev := range s.seen() {
			kinds = append(kinds, fmt.Sprintf("%T", ev))
		}
		want := []string{"ha.View", "ha.ActionDone", "ha.View", "ha.ActionDone", "ha.View", "ha.ActionDone", "ha.View"}
		if diff := cmp.Diff(want, kinds); diff != "" {
			t.Error(diff)
		}
	})
}

func TestWakeTimerFiresAndIsReplacedByNextActions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		var at []time.Duration
		s := runScript(t, func(i int, _ ha.Event) []ha.Action {
			at = append(at, time.Since(start).Round(time.Second))
			switch i {
			case 0, 1:
				return []ha.Action{ha.Wake{At: sys.BootTime() + 10*time.Second}}
			case 2: // answered after 5 s, which comes before the wake and cancels it
				return []ha.Action{ha.Stop{VMID: 100}, ha.Wake{At: sys.BootTime() + time.Minute}}
			}
			return nil
		}, func(context.Context, ha.Action) (int64, error) { time.Sleep(5 * time.Second); return 0, nil })
		time.Sleep(time.Hour)
		s.cancel()
		<-s.ended
		want := []time.Duration{0, 10 * time.Second, 20 * time.Second, 25 * time.Second, 25 * time.Second}
		if diff := cmp.Diff(want, at); diff != "" {
			t.Error(diff)
		}
	})
}

func TestDueWakeupDoesNotSpin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := runScript(t, func(int, ha.Event) []ha.Action { return []ha.Action{ha.Wake{At: 0}} }, nil)
		time.Sleep(time.Second)
		s.cancel()
		<-s.ended
		if n := len(s.seen()); n < 900 || n > 1100 {
			t.Errorf("the state machine was stepped %d times in a second", n)
		}
	})
}

func TestChangeTriggersAView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		one, two := make(chan struct{}, 1), make(chan struct{}, 1)
		s := runScript(t, func(int, ha.Event) []ha.Action { return nil }, nil, one, two)
		for i, c := range []chan struct{}{one, two, one} {
			synctest.Wait()
			if n := len(s.seen()); n != i+1 {
				t.Errorf("%d views before change %d", n, i+1)
			}
			c <- struct{}{}
		}
		synctest.Wait()
		if n := len(s.seen()); n != 4 {
			t.Errorf("%d views after three changes", n)
		}
		s.cancel()
		<-s.ended
	})
}

func TestLoopWaitsForRunningActionsBeforeExiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		done := false
		s := runScript(t, func(i int, _ ha.Event) []ha.Action {
			if i == 0 {
				return []ha.Action{ha.Stop{VMID: 100}}
			}
			return nil
		}, func(ctx context.Context, _ ha.Action) (int64, error) {
			<-ctx.Done()
			time.Sleep(time.Minute) // the clean-up
			done = true
			return 0, ctx.Err()
		})
		synctest.Wait()
		s.cancel()
		<-s.ended
		if !done {
			t.Error("the loop ended before its action")
		}
	})
}

// plainConfig is the configuration of agenttest.NewHANode's resources, which have only defaults.
func plainConfig() map[model.VMID]ha.Resource {
	return map[model.VMID]ha.Resource{100: {MaxRestart: 1, MaxRelocate: 1}, 200: {MaxRestart: 1, MaxRelocate: 1}}
}

// defaultPolicy is that of a cluster without datacenter.cfg.
func defaultPolicy() ha.Policy {
	return ha.Policy{
		Shutdown: ha.ShutdownConditional, Balance: place.DefaultBalanceParams(), Memory: place.DefaultMemory(),
	}
}

func TestTheManagersViewShowsTheStoreAsOfOneRevision(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(model.ManagerKey, `{"node":"n2","term":4}`)
	// A liveness record holds a node's lease. Its epoch rises each time the node is fenced.
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":3,"seq":1}`)
	// The protection record says which node may run an HA-managed guest.
	n.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
	n.Put(model.IntentPrefix+"200", `{"vmid":200,"source":"n2","target":"n1"}`)
	n.Put(model.HAStatusPrefix+"vm:100", `{"state":"started","node":"n1"}`)
	v := n.Member.Manager.View()
	rev := func(key string) int64 { kv, _ := n.Member.Cache.Snapshot().Get(key); return kv.ModRevision }
	members := map[string]ha.Member{}
	for _, m := range v.Members {
		m.SinceRenewal, m.Why, m.Wait, m.SinceContact = 0, "", 0, 0
		members[m.Name] = m
	}
	v.Members, v.Unix = nil, 0
	want := ha.View{
		Revision: n.Cluster.Revision(), Quorate: true, Manager: model.Manager{Node: "n2", Term: 4},
		ManagerRevision: rev(model.ManagerKey),
		Resources:       map[model.VMID]pveconf.HAState{100: pveconf.HAStarted, 200: pveconf.HAStopped},
		Guests: []ha.Guest{
			{
				VMID: 100, Node: "n1", Revision: rev(model.GuestConfigKey("n1", 100)), MemoryMiB: 256, CPUs: 1,
				Storages: []string{"nas"},
			},
			{
				VMID: 200, Node: "n2", Revision: rev(model.GuestConfigKey("n2", 200)), MemoryMiB: 512, CPUs: 1,
				Storages: []string{"nas"},
			},
		},
		Config: plainConfig(), Commands: map[model.VMID]ha.CommandRecord{}, Policy: defaultPolicy(),
		Protected: map[model.VMID]ha.Protected{
			100: {Protected: model.Protected{Node: "n1"}, Revision: rev(model.ProtectedPrefix + "100")},
		},
		Intents: map[model.VMID]ha.Intent{
			200: {
				Intent: model.Intent{VMID: 200, Source: "n2", Target: "n1"}, Revision: rev(model.IntentPrefix + "200"),
			},
		},
		Statuses: map[model.VMID]ha.StatusRecord{
			100: {
				Status: ha.Status{State: ha.StatusStarted, Node: "n1"}, Revision: rev(model.HAStatusPrefix + "vm:100"),
			},
		},
	}
	if diff := cmp.Diff(want, v); diff != "" {
		t.Error(diff)
	}
	n2 := ha.Member{
		Name: "n2", Revision: rev(model.NodePrefix + "n2"), MemoryMiB: 4096, Storages: []string{"nas"},
		Live: model.Live{BootID: "b", Epoch: 3, Seq: 1}, LiveRevision: rev(model.LivePrefix + "n2"),
	}
	if diff := cmp.Diff(n2, members["n2"]); diff != "" || len(members) != 2 {
		t.Error(diff)
	}
}

func TestGuestTiedToItsNodeReportsTheReason(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Storage("local", "")
	for disks, want := range map[string]string{
		"virtio0: nas:100/a.raw\nscsi1: none,media=cdrom\n":  "",
		"virtio0: nas:100/a.raw\nvirtio1: local:100/b.raw\n": "virtio1 is on storage local, which is not shared",
		"virtio0: /dev/sdb\n":                                "virtio0 is the local file /dev/sdb",
	} {
		conf, err := pveconf.ParseGuest([]byte(disks))
		testutil.Must(t, err)
		set, err := n.Member.Storages.Cached()
		testutil.Must(t, err)
		if got := set.LocalReason(conf.Disks()); got != want {
			t.Errorf("%q: %q, want %q", disks, got, want)
		}
	}
}

// Without these files, guests would appear to be outside HA, or tied to their node.
func TestHADecidesNothingWhileItsConfigurationCannotBeRead(t *testing.T) {
	for _, key := range []string{
		state.HAResourcesKey, state.StorageCfgKey, model.ProtectedPrefix + "100", model.IntentPrefix + "100",
		model.LivePrefix + "n2",
		model.HARequestPrefix + "n2", model.HANodePrefix + "n2", model.HAModeKey,
	} {
		t.Run(key, func(t *testing.T) {
			n := agenttest.NewHANode(t)
			for _, record := range []string{
				model.ProtectedPrefix + "100", model.IntentPrefix + "100", model.LivePrefix + "n2",
				model.HARequestPrefix + "n2", model.HANodePrefix + "n2", model.HAModeKey,
			} {
				n.Put(record, "{}")
			}
			good := n.Get(key)
			n.Put(key, "not a section\n")
			if v := n.Member.Manager.View(); v.Quorate {
				t.Error("the manager's view is quorate")
			}
			if v := n.Member.Worker.View(); v.Quorate {
				t.Error("the worker's view is quorate")
			}
			n.Put(key, good)
			if !n.Member.Manager.View().Quorate || !n.Member.Worker.View().Quorate {
				t.Error("the views are not quorate although the files are readable")
			}
			n.Store.SetQuorate(false)
			if n.Member.Manager.View().Quorate || n.Member.Worker.View().Quorate {
				t.Error("the views are quorate without a quorum")
			}
		})
	}
}

func TestUnreadableManagerOrMemberPreventsDecisions(t *testing.T) {
	for _, key := range []string{model.ManagerKey, model.NodePrefix + "n2"} {
		n := agenttest.NewHANode(t)
		n.Put(key, "{")
		if n.Member.Manager.View().Quorate {
			t.Errorf("the manager's view is quorate although %s is invalid", key)
		}
	}
}

// Safety does not depend on a status, so a damaged one is overwritten and blocks nothing.
func TestDamagedStatusBlocksNothing(t *testing.T) {
	n := agenttest.NewHANode(t)
	rev := n.Put(model.HAStatusPrefix+"vm:100", "{")
	for _, got := range []map[model.VMID]ha.StatusRecord{
		n.Member.Manager.View().Statuses, n.Member.Worker.View().Statuses,
	} {
		if diff := cmp.Diff(map[model.VMID]ha.StatusRecord{100: {Revision: rev}}, got); diff != "" {
			t.Error(diff)
		}
	}
	if !n.Member.Manager.View().Quorate || !n.Member.Worker.View().Quorate {
		t.Error("the views are not quorate")
	}
}

func TestTheWorkersViewShowsThisNodesGuests(t *testing.T) {
	n := agenttest.NewHANode(t)
	g := n.StartGuard()
	g.SetGroups(lease.GroupStatus{Name: "100", State: lease.Running})
	testutil.Must(t, n.Member.Liveness.Refresh(t.Context()))
	n.AddRunning(100)
	n.AddRunning(777)
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":5,"fenced":true}`)
	n.Put(model.LivePrefix+"n3", `{"boot_id":"b","epoch":6}`)
	unlock, err := n.Member.Worker.Locks.TryLock(100, "start")
	testutil.Must(t, err)
	defer unlock()
	if v := n.Member.Worker.View(); v.LeaseValid {
		t.Error("the view has a valid lease although the node has none")
	}
	n.SetEpoch(2)
	v := n.Member.Worker.View()
	v.Unix = 0
	rev := func(key string) int64 { kv, _ := n.Member.Cache.Snapshot().Get(key); return kv.ModRevision }
	want := ha.LocalView{
		Revision: n.Cluster.Revision(), Quorate: true, LeaseValid: true,
		Guests: []ha.Guest{
			{
				VMID: 100, Node: "n1", Revision: rev(model.GuestConfigKey("n1", 100)), MemoryMiB: 256, CPUs: 1,
				Storages: []string{"nas"},
			},
		},
		Config: plainConfig(), Commands: map[model.VMID]ha.CommandRecord{}, Policy: defaultPolicy(),
		Members:   map[string]int64{"n1": rev(model.NodePrefix + "n1"), "n2": rev(model.NodePrefix + "n2")},
		Resources: map[model.VMID]pveconf.HAState{100: pveconf.HAStarted, 200: pveconf.HAStopped},
		Protected: map[model.VMID]ha.Protected{}, Intents: map[model.VMID]ha.Intent{},
		Statuses:  map[model.VMID]ha.StatusRecord{},
		Fenced:    map[string]uint64{"n2": 5},
		Processes: map[model.VMID]ha.Process{100: {Guarded: true}, 777: {}},
		Busy:      map[model.VMID]string{100: "start"},
	}
	if diff := cmp.Diff(want, v); diff != "" {
		t.Error(diff)
	}
}

// The guard (the node's self-fencing daemon) may have released or kept a guest independently of this agent.
func TestWorkerViewShowsGuardedGuests(t *testing.T) {
	n := agenttest.NewHANode(t)
	g := n.StartGuard()
	g.SetGroups(lease.GroupStatus{Name: "101", State: lease.Running}, lease.GroupStatus{
		Name: "102", State: lease.Killing,
	})
	for id := model.VMID(100); id <= 102; id++ {
		n.AddRunning(id)
	}
	testutil.Must(t, n.Member.Liveness.Protect(t.Context(), lease.Group{Name: "100"}))
	if !n.Member.Worker.View().Processes[100].Guarded {
		t.Error("the view lacks the protection that the guard has just confirmed")
	}
	testutil.Must(t, n.Member.Liveness.Refresh(t.Context()))
	want := map[model.VMID]ha.Process{100: {}, 101: {Guarded: true}, 102: {}}
	if diff := cmp.Diff(want, n.Member.Worker.View().Processes); diff != "" {
		t.Error(diff)
	}
}

// On a failing machine the guard responds late or never, and the worker must continue with what it knows.
func TestAViewDoesNotWaitForAGuardThatHangs(t *testing.T) {
	n := agenttest.NewHANode(t)
	g := n.StartGuard()
	testutil.Must(t, n.Member.Liveness.Protect(t.Context(), lease.Group{Name: "100"}))
	n.AddRunning(100)
	g.SetHandler(func(c agenttest.GuardCall) error {
		t.Errorf("the view depends on a %s request to the guard", c.Op)
		return nil
	})
	if v := n.Member.Worker.View(); !v.Processes[100].Guarded {
		t.Errorf("the worker sees %+v", v.Processes)
	}
}

func TestRecoveryMovesConfigurationAndProtection(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(model.ProtectedPrefix+"200", `{"node":"n2"}`)
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":5,"fenced":true}`)
	rev := func(key string) int64 { kv, _ := n.Member.Cache.Snapshot().Get(key); return kv.ModRevision }
	from, to := model.GuestConfigKey("n2", 200), model.GuestConfigKey("n1", 200)
	file := n.Get(from)
	good := ha.Recover{
		VMID: 200, From: "n2", To: "n1", LiveRevision: rev(model.LivePrefix + "n2"), ConfigRevision: rev(from),
		ProtectedRevision: rev(model.ProtectedPrefix + "200"), ToRevision: rev(model.NodePrefix + "n1"),
	}
	before := n.Dump()
	for name, change := range map[string]func(*ha.Recover){
		"the node has returned":            func(a *ha.Recover) { a.LiveRevision-- },
		"the file changed":                 func(a *ha.Recover) { a.ConfigRevision-- },
		"the protection changed":           func(a *ha.Recover) { a.ProtectedRevision-- },
		"the target was removed":           func(a *ha.Recover) { a.ToRevision-- },
		"the configuration is missing":     func(a *ha.Recover) { a.From = "n3" },
		"the target already has the guest": func(a *ha.Recover) { a.VMID, a.From = 100, "n1" },
	} {
		a := good
		change(&a)
		if _, err := n.Member.Manager.Do(t.Context(), a); hacontrol.FailKind(err) != ha.FailConflict &&
			!errors.Is(err, model.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
		if diff := cmp.Diff(before, n.Dump()); diff != "" {
			t.Fatalf("%s: %s", name, diff)
		}
	}
	got, err := n.Member.Manager.Do(t.Context(), good)
	testutil.Must(t, err)
	if got != n.Cluster.Revision() {
		t.Errorf("the result has revision %d", got)
	}
	if n.Get(from) != "" || n.Get(to) != file || n.Get(model.ProtectedPrefix+"200") != `{"node":"n1"}` {
		t.Errorf("after the recovery: %v", n.Dump().Keys)
	}
}

func TestRecordIsDeletedBeforeGuardRelease(t *testing.T) {
	n := agenttest.NewHANode(t)
	g := n.StartGuard()
	rev := n.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
	g.SetHandler(func(c agenttest.GuardCall) error {
		if c.Op == "unprotect" && n.Get(model.ProtectedPrefix+"100") != "" {
			t.Error("the guard releases a guest that may still be recovered")
		}
		return nil
	})
	if _, err := n.Member.Worker.Do(t.Context(), ha.ReleaseGuest{
		VMID: 100, Revision: rev - 1,
	}); !errors.Is(err, store.ErrConflict) {
		t.Error(err)
	}
	if calls := g.Calls("unprotect"); len(calls) > 0 {
		t.Errorf("the guard was called although the record changed: %v", calls)
	}
	_, err := n.Member.Worker.Do(t.Context(), ha.ReleaseGuest{VMID: 100, Revision: rev})
	testutil.Must(t, err)
	if calls := g.Calls("unprotect"); len(calls) != 1 || calls[0].Name != "100" ||
		n.Get(model.ProtectedPrefix+"100") != "" {
		t.Errorf("guard calls = %v", calls)
	}
}

func TestWorkerActionDoesNotWaitForLock(t *testing.T) {
	n := agenttest.NewHANode(t)
	unlock, err := n.Member.Worker.Locks.TryLock(100, "migration to n2")
	testutil.Must(t, err)
	defer unlock()
	for _, a := range []ha.Action{
		ha.Start{VMID: 100},
		ha.Stop{VMID: 100},
		ha.Discard{VMID: 100},
		ha.RegisterGuest{VMID: 100, Node: "n1"},
		ha.ReleaseGuest{VMID: 100},
	} {
		if _, err := n.Member.Worker.Do(t.Context(), a); hacontrol.FailKind(err) != ha.FailConflict {
			t.Errorf("%T: %v", a, err)
		}
	}
}

// A stray QEMU may have run at the same time as the guest on its owner.
func TestKillingRunningStrayQEMURaisesAlarm(t *testing.T) {
	for name, c := range map[string]struct {
		status    string
		incoming  bool
		frozen    bool
		protected string
		covers    string
		want      bool
	}{
		"running":                                       {status: "running", want: true},
		"running, and protected on that node":           {status: "running", protected: "n2", want: true},
		"running, and still protected on the owner":     {status: "running", protected: "n1"},
		"running, and blocklisted":                      {status: "running", covers: "100"},
		"running, and another guest is blocklisted":     {status: "running", covers: "101", want: true},
		"a source whose guest has migrated":             {status: "postmigrate"},
		"a waiting migration target":                    {status: "inmigrate"},
		"a migration target that is not reconciled yet": {status: "running", incoming: true},
		"frozen, whatever QEMU reports":                 {status: "running", frozen: true},
		"paused":                                        {status: "paused"},
	} {
		t.Run(name, func(t *testing.T) {
			n, _, _ := agenttest.NewStartNode(t)
			n.Put(model.GuestConfigKey("n2", 100), n.Get(model.GuestConfigKey("n1", 100)))
			n.Delete(model.GuestConfigKey("n1", 100))
			if c.protected != "" {
				n.Put(model.ProtectedPrefix+"100", string(state.MustJSON(model.Protected{Node: c.protected})))
			}
			if c.covers != "" {
				n.Put(model.LivePrefix+"n1", string(state.MustJSON(model.Live{Fenced: true, Covers: c.covers})))
			}
			n.AddRunningVM(agenttest.RunningSpec())
			p := n.Member.Processes.Get(100)
			p.Incoming.Store(c.incoming)
			kill := n.FakeCgroup("100", "cgroup.kill", "")
			if c.frozen {
				n.FakeCgroup("100", "cgroup.events", "populated 1\nfrozen 1\n")
			}
			vms := qmptest.NewCluster()
			t.Cleanup(vms.Close)
			q := vms.Start("n1")
			q.Handle("query-status", func(json.RawMessage) (any, error) {
				return map[string]any{"status": c.status, "running": c.status == "running"}, nil
			})
			testutil.Must(t, q.Listen(t.Context(), qemuvm.Of(p).Spec().QMPSocket()))
			var alarms []string
			n.Member.Worker.ReportStray = func(id model.VMID, owner string, started time.Time) {
				alarms = append(alarms, fmt.Sprint(id, " of ", owner, " ", started.Equal(p.Info().Started)))
			}
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			// waits: the fake cgroup kills nothing
			wg.Go(func() { _, _ = n.Member.Worker.Do(ctx, ha.Discard{VMID: 100}) })
			testutil.Eventually(t, "the kill is ordered", func() bool {
				return len(testutil.Value(os.ReadFile(kill))(t)) > 0
			})
			cancel()
			wg.Wait()
			var want []string
			if c.want {
				want = []string{"100 of n2 true"}
			}
			if diff := cmp.Diff(want, alarms); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestLegitimateProcessIsNotDiscarded(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.AddRunning(100) // this node's own guest
	n.AddRunning(200)
	n.Put(model.IntentPrefix+"200", `{"vmid":200,"source":"n2","target":"n1"}`)
	for _, a := range []ha.Discard{{VMID: 100}, {VMID: 100, Incoming: true}, {VMID: 200}} {
		if _, err := n.Member.Worker.Do(t.Context(), a); !errors.Is(err, store.ErrConflict) {
			t.Errorf("%+v: %v", a, err)
		}
	}
}
