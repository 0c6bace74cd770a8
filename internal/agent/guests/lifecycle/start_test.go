package lifecycle_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
	"uuid"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Every check fails at first. The test removes one cause at a time.
//
// In this file, a guest is "protected" if it is registered with the guard (the node's self-fencing daemon). The
// protection record in the store names the node that may run such a guest. A node's epoch rises each time it is fenced,
// and a fence marker is a record on shared storage that tells a node to fence itself. Late writes are those that can
// reach a storage after their guest was frozen.
func TestStartReportsFirstFailedCheck(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, d := agenttest.NewStartNode(t)
	file := model.GuestConfigKey("n1", 100)
	n.Delete(file)
	n.Put(model.GuestConfigKey("n2", 100), "name: elsewhere\n")
	n.Put(model.IntentPrefix+"100", `{"vmid":100,"source":"n2","target":"n3"}`)
	n.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
	ended := n.AddRunning(100)
	haStart := func() error {
		return n.Member.Starter.Start(t.Context(), lifecycle.Request{ID: 100, HAOnly: true, Log: t.Logf})
	}

	testutil.WantError(t, n.Start(100), model.ErrBusy, "guest 100 is already running (pid 0)")
	ended()
	testutil.WantError(t, n.Start(100), model.ErrNotFound,
		"Configuration file 'nodes/n1/qemu-server/100.conf' does not exist: the guest is not on n1")
	n.Delete(model.GuestConfigKey("n2", 100))
	n.Put(file, "lock: backup\ntemplate: 1\n")
	testutil.WantError(t, n.Start(100), model.ErrBusy, "guest 100 is being migrated from n2 to n3")
	n.Delete(model.IntentPrefix + "100")
	testutil.WantError(t, haStart(), model.ErrConflict, lifecycle.ErrNotWanted.Error())
	testutil.WantError(t, n.Start(100), model.ErrBusy, "VM is locked (backup)")
	n.Put(file, "template: 1\n")
	testutil.WantError(t, n.Start(100), model.ErrInvalid,
		"template: guest 100 is a template and cannot be started: clone it")
	n.Put(file, "memory: 32\n")
	testutil.WantError(t, n.Start(100), model.ErrNoQuorum,
		"guest 100 is HA-managed and cannot run on n1 until the node renews its lease (see `sauh cluster status`)")
	if lines := d.Take(); len(lines) > 0 {
		t.Errorf("the refused starts had side effects: %v", lines)
	}
	n.SetEpoch(3)
	if err := n.Start(100); err == nil || !strings.Contains(err.Error(), "out of luck") ||
		!slices.Contains(d.Take(), "qemu") {
		t.Errorf("QEMU was not run although nothing prevents the start: %v", err)
	}
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
	if err := haStart(); errors.Is(err, lifecycle.ErrNotWanted) || !slices.Contains(d.Take(), "qemu") {
		t.Errorf("HA start of a guest that is requested to run: %v", err)
	}
}

// The cache may be stale, so the deciding records are read linearizably.
func TestAStartNeedsAQuorum(t *testing.T) {
	n, _, d := agenttest.NewStartNode(t)
	n.Store.SetQuorate(false)
	if err := n.Start(100); !errors.Is(err, model.ErrNoQuorum) || len(d.Take()) > 0 {
		t.Error(err)
	}
}

func TestAnUnprotectedGuestStartsWithoutGuardAndLease(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, d := agenttest.NewStartNode(t)
	if err := n.Start(100); err == nil || !strings.Contains(err.Error(), "out of luck") {
		t.Error(err)
	}
	if diff := cmp.Diff([]string{"qemu"}, d.Take()); diff != "" {
		t.Error(diff)
	}
	if n.Member.Processes.Get(100) != nil || n.Get(model.ProtectedPrefix+"100") != "" {
		t.Error("a failed start left a process or a record")
	}
}

func TestHAGuestIsRegisteredWithGuardBeforeQEMUStarts(t *testing.T) {
	testutil.NeedRoot(t)
	n, g, d := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n\tlate-writes no\n")
	n.Storage("safe", "\tshared 1\n\tlate-writes no\n")
	vol := n.Allocate("nas", 100)
	other := n.Allocate("safe", 100)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nvirtio0: "+vol+"\nvirtio1: "+other+"\nscsi0: "+vol+"\n")
	n.Put(state.HAResourcesKey, "vm: 100\n")
	n.SetEpoch(7)
	if err := n.Start(100); err == nil || !strings.Contains(err.Error(), "out of luck") {
		t.Error(err)
	}
	if diff := cmp.Diff([]string{"guard protect", "write protected/100", "qemu", "guard unprotect"},
		d.Take()); diff != "" {
		t.Error(diff)
	}
	want := lease.Group{Name: "100", Cgroup: n.Paths.CgroupOf("100"), Epoch: 7, OnDeadline: lease.FreezeGroup}
	for _, name := range []string{"nas", "safe"} {
		drv, err := n.Member.Storages.Driver(name)
		testutil.Must(t, err)
		want.FenceMarkers = append(want.FenceMarkers, drv.FenceMarkerPath(n.Member.Protector.MarkerName("n1")))
	}
	if diff := cmp.Diff(&want, g.Calls("protect")[0].Group); diff != "" {
		t.Error(diff)
	}
	// The protection record stays: no QEMU of this guest runs here outside the guard.
	if got := n.Get(model.ProtectedPrefix + "100"); got != `{"node":"n1"}` {
		t.Errorf("the record is %q", got)
	}
	if err := n.Start(100); err == nil {
		t.Error("the second start succeeded")
	}
	if diff := cmp.Diff([]string{"guard protect", "qemu", "guard unprotect"}, d.Take()); diff != "" {
		t.Errorf("with an existing record: %s", diff)
	}
	// After a migration, the record names this node even though the guest is no longer an HA resource.
	n.Delete(state.HAResourcesKey)
	_ = n.Start(100)
	if diff := cmp.Diff([]string{"guard protect", "qemu", "guard unprotect"}, d.Take()); diff != "" {
		t.Errorf("after the HA resource was removed: %s", diff)
	}
}

func TestGuardResetsNodeIfAnyStorageHasLateWrites(t *testing.T) {
	n, g, _ := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n\tlate-writes no\n")
	n.Storage("nfs", "\tshared 1\n")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+n.Allocate("nfs", 100)+"\nvirtio1: "+n.Allocate("nas", 100)+"\n")
	n.Put(state.HAResourcesKey, "vm: 100\n")
	n.SetEpoch(7)
	_ = n.Start(100)
	if got := g.Calls("protect")[0].Group.OnDeadline; got != lease.ResetMachine {
		t.Errorf("the guard's action at the deadline is %s", got)
	}
}

func TestGuardRefusalPreventsProtectionRecordAndStart(t *testing.T) {
	n, g, d := agenttest.NewStartNode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n")
	n.SetEpoch(7)
	g.SetHandler(func(c agenttest.GuardCall) error {
		if c.Op == "protect" {
			return model.Errorf(model.ErrConflict, "epoch 7 is over")
		}
		return nil
	})
	if err := n.Start(100); !errors.Is(err, model.ErrConflict) ||
		!strings.Contains(err.Error(), "register guest 100 with the guard: ") {
		t.Error(err)
	}
	if lines := d.Take(); len(lines) > 0 || n.Get(model.ProtectedPrefix+"100") != "" {
		t.Errorf("unexpected calls: %v", lines)
	}
}

// The configuration moved away, or the record changed, between the read and the acknowledgement.
func TestStartFailsIfProtectionRecordWriteConflicts(t *testing.T) {
	for name, key := range map[string]string{
		"the file": model.GuestConfigKey("n1", 100), "the record": model.ProtectedPrefix + "100",
	} {
		t.Run(name, func(t *testing.T) {
			n, _, d := agenttest.NewStartNode(t)
			n.Put(state.HAResourcesKey, "vm: 100\n")
			n.SetEpoch(7)
			n.Store.OnTxn(func(tx store.Txn) error {
				d.Record("write " + tx.Then[0].Key)
				agenttest.PutKey(t, n.Other, key, `{"node":"n2"}`)
				return nil
			})
			if err := n.Start(100); !errors.Is(err, model.ErrConflict) {
				t.Error(err)
			}
			if diff := cmp.Diff([]string{"guard protect", "write protected/100", "guard unprotect"},
				d.Take()); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestAGuestThatOnlyThisNodeCanRunIsNotProtected(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, d := agenttest.NewStartNode(t)
	n.Storage("local", "")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+n.Allocate("local", 100)+"\n")
	n.Put(state.HAResourcesKey, "vm: 100\n")
	_ = n.Start(100)
	if diff := cmp.Diff([]string{"qemu"}, d.Take()); diff != "" {
		t.Error(diff)
	}
}

func TestStartWaitsForAcceleratorProbe(t *testing.T) {
	n, _, d := agenttest.NewStartNode(t)
	n.Member.Runtime.Host = hostinfo.New()
	n.Member.Runtime.Host.SetVersion("10.0.13", nil)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := n.Member.Starter.Start(ctx,
		lifecycle.Request{ID: 100, Log: t.Logf}); !errors.Is(err, context.DeadlineExceeded) || len(d.Take()) > 0 {
		t.Error(err)
	}
	n.Member.Runtime.Host.SetProbed(qemu.Accel{}, qemu.Host{}, nil)
	if err := n.Start(100); !errors.Is(err, model.ErrUnavailable) || len(d.Take()) > 0 {
		t.Errorf("without a usable QEMU: %v", err)
	}
}

func TestFenceMarkersAreWrittenToEachSharedStorageBeforeStart(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, d := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n\tlate-writes no\n")
	n.Storage("two", "\tshared 1\n\tlate-writes no\n")
	n.Storage("unused", "\tshared 1\n\tlate-writes no\n")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+n.Allocate("nas", 100)+"\nvirtio1: "+n.Allocate("two", 100)+"\n")
	_ = n.Member.Starter.Start(t.Context(), lifecycle.Request{
		ID: 100, Markers: []ha.FenceMarker{{Node: "n2", Epoch: 4}, {Node: "n3", Epoch: 9}}, Log: t.Logf,
	})
	if !slices.Contains(d.Take(), "qemu") {
		t.Error("the guest was not started")
	}
	got := map[string]uint64{}
	for _, name := range []string{"nas", "two", "unused"} {
		drv, err := n.Member.Storages.Driver(name)
		testutil.Must(t, err)
		for _, node := range []string{"n1", "n2", "n3"} {
			data, err := os.ReadFile(drv.FenceMarkerPath(n.Member.Protector.MarkerName(node)))
			if epoch, ok := lease.ParseFenceMarker(data); err == nil && ok {
				got[name+" "+node] = epoch
			}
		}
	}
	if diff := cmp.Diff(map[string]uint64{"nas n2": 4, "nas n3": 9, "two n2": 4, "two n3": 9}, got); diff != "" {
		t.Error(diff)
	}
}

func TestStartOnBootStartsOnlyOnbootGuestsOnce(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "onboot: 1\n")
	n.Put(model.GuestConfigKey("n1", 101), "name: not-at-boot\n")
	n.Put(model.GuestConfigKey("n1", 102), "onboot: 1\n")
	n.Put(model.GuestConfigKey("n1", 103), "onboot: 1\ntemplate: 1\n")
	n.Put(model.GuestConfigKey("n1", 104), "onboot: 1\n")
	n.Put(model.GuestConfigKey("n2", 200), "onboot: 1\n")
	n.Put(state.HAResourcesKey, "vm: 102\n\tstate stopped\n")
	n.AddRunning(104)
	for range 2 {
		n.Member.Power.StartOnBoot(t.Context())
		n.WaitForTasks()
	}
	list, err := n.Agent.Tasks.ListTasks(t.Context())
	testutil.Must(t, err)
	if len(list) != 1 || list[0].ID != "100" || list[0].Type != "qmstart" {
		t.Errorf("the tasks are %v", list)
	}
}

func TestARealGuestRunsUnderARealGuard(t *testing.T) {
	n := agenttest.NewNode(t)
	c := n.RealGuard()
	testutil.NeedQEMU(t)
	n.RenewLease()
	n.Put(model.GuestConfigKey("n1", 100), "memory: 16\nkvm: 0\n")
	n.Put(state.HAResourcesKey, "vm: 100\n")
	testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.Member.Protector.Lease.Valid(); return ok })
	testutil.Must(t, n.Start(100))
	p := n.Member.Processes.Get(100)
	if pids, err := sys.Cgroup(n.Paths.CgroupOf("100")).Procs(); err != nil || !slices.Contains(pids, p.Info().PID) {
		t.Errorf("QEMU %d is not in the group, which holds %v: %v", p.Info().PID, pids, err)
	}
	s, err := c.Status(t.Context())
	testutil.Must(t, err)
	if len(s.Groups) != 1 || s.Groups[0].Name != "100" || !n.Member.Liveness.Guarded()["100"] ||
		n.Get(model.ProtectedPrefix+"100") != `{"node":"n1"}` {
		t.Errorf("the guard has %v, the record is %q", s.Groups, n.Get(model.ProtectedPrefix+"100"))
	}
	n.Sync()
	row, err := n.Member.Backend.Guests.Get(t.Context(), 100)
	testutil.Must(t, err)
	if row.Status != "running" || row.QMPStatus != "running" || row.PID != p.Info().PID || row.Frozen {
		t.Errorf("the guest is %+v", row)
	}
	cut := n.Fence() // the guest must die before the node registers again
	testutil.Eventually(t, "the guest is dead", func() bool { return n.Member.Processes.Get(100) == nil })
	testutil.Eventually(t, "the node registers again", func() bool { return !n.Live().Fenced })
	if l := n.Live(); l.Epoch != cut.Epoch {
		t.Errorf("the node registered as %+v", l)
	}
	if s, err = c.Status(t.Context()); err != nil || len(s.Groups) != 0 {
		t.Errorf("the guard still has %v: %v", s.Groups, err)
	}
	testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.Member.Protector.Lease.Valid(); return ok })
	testutil.Must(t, n.Start(100))
	testutil.Must(t, n.Run(n.Member.Backend.Power.Stop(t.Context(), 100, api.PowerRequest{})))
	if n.Member.Processes.Get(100) != nil {
		t.Error("a stopped guest still has a process")
	}
}

// A node that is fenced and registers again during a start must not act on what it read before.
func TestStartUsesEpochFromBeforeOwnershipCheck(t *testing.T) {
	n, g, d := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n\tlate-writes no\n")
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nvirtio0: "+n.Allocate("nas", 100)+"\n")
	n.Put(state.HAResourcesKey, "vm: 100\n")
	n.SetEpoch(3)
	epoch, ok := n.Member.Protector.Lease.Valid()
	o, err := guest.ReadOwnership(t.Context(), n.Store, n.Member.Storages, 100, "n1")
	testutil.Must(t, err)
	n.SetEpoch(4) // fenced and back
	conf, err := pveconf.ParseGuest(o.Config.Value)
	testutil.Must(t, err)
	plan, err := n.Member.Runtime.Plan(t.Context(), 100, conf, o.Storages, nil)
	testutil.Must(t, err)
	_ = n.Member.Starter.Launch(t.Context(), 100, lifecycle.StartPlan{Config: conf, Plan: plan}, o,
		guest.Term{Epoch: epoch, Valid: ok}, t.Logf)
	if got := g.Calls("protect")[0].Group.Epoch; got != 3 {
		t.Errorf("the guest was registered with the guard under epoch %d, want 3, which the guard refuses", got)
	}
	d.Take()
}

func TestFenceMarkerNamesAreUnique(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	drv, err := n.Member.Storages.Driver("nas")
	testutil.Must(t, err)
	seen := map[string]string{}
	for range 2 {
		n.Member.Protector.Cluster = uuid.New().String()
		for _, name := range []string{"n1", "n2", strings.Repeat("n", 63), strings.Repeat("n", 62) + "1"} {
			if model.ValidateNodeName(name) != nil {
				t.Fatalf("%s is not a valid node name", name)
			}
			marker, owner := drv.FenceMarkerPath(n.Member.Protector.MarkerName(name)), n.Member.Protector.Cluster+" "+
				name
			if marker == "" || seen[marker] != "" {
				t.Errorf("the fence marker of %s is %q, the same as that of %q", owner, marker, seen[marker])
			}
			seen[marker] = owner
		}
	}
}

// The agent has lost track of a running QEMU. A start that fails because of it must not unregister it from the guard.
func TestAFailedStartLeavesARunningGuestUnderTheGuard(t *testing.T) {
	n := agenttest.NewNode(t)
	c := n.RealGuard()
	testutil.NeedQEMU(t)
	n.RenewLease()
	n.Put(model.GuestConfigKey("n1", 100), "memory: 16\nkvm: 0\n")
	n.Put(state.HAResourcesKey, "vm: 100\n")
	testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.Member.Protector.Lease.Valid(); return ok })
	testutil.Must(t, n.Start(100))
	p := n.Member.Processes.Get(100)
	n.Member.Processes.Set(100, nil)
	if err := n.Start(100); !errors.Is(err, model.ErrBusy) || !strings.Contains(err.Error(), "already running") {
		t.Errorf("a second QEMU: %v", err)
	}
	if s, err := c.Status(t.Context()); err != nil || len(s.Groups) != 1 {
		t.Errorf("the guard has %v: %v", s.Groups, err)
	}
	if !p.Running() {
		t.Error("the guest is no longer running")
	}
	testutil.Must(t, p.Kill(t.Context()))
	testutil.Must(t, p.WaitCleaned(t.Context()))
	if s, err := c.Status(t.Context()); err != nil || len(s.Groups) != 0 {
		t.Errorf("after the guest exited, the guard has %v: %v", s.Groups, err)
	}
	testutil.Must(t, p.Close())
}

// The guard's action at the deadline depends on storage.cfg, so that file must not come from the possibly stale cache.
func TestStartReadsStoragesLinearizably(t *testing.T) {
	n, g, _ := agenttest.NewStartNode(t)
	n.Storage("nfs", "\tshared 1\n")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: "+n.Allocate("nfs", 100)+"\n")
	n.Put(state.HAResourcesKey, "vm: 100\n")
	n.SetEpoch(7)
	n.Member.Storages.Cache = storecache.New(n.Store, n.Agent.Log, nil) // an empty cache
	_ = n.Start(100)
	calls := g.Calls("protect")
	if len(calls) != 1 || calls[0].Group.OnDeadline != lease.ResetMachine || len(calls[0].Group.FenceMarkers) != 1 {
		t.Errorf("the guard calls are %+v", calls)
	}
	n.Put(state.StorageCfgKey, "dir: nfs\n\tshared maybe\n\tpath /x\n")
	if err := n.Start(100); !errors.Is(err, model.ErrInvalid) || len(g.Calls("protect")) != 1 {
		t.Errorf("with an unreadable storage.cfg: %v", err)
	}
}

func TestStartReportsUnmetOptions(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nagent: 1,fstrim_cloned_disks=1\n")
	var log []string
	_ = n.Member.Starter.Start(t.Context(), lifecycle.Request{ID: 100, Log: func(f string, args ...any) {
		log = append(log, fmt.Sprintf(f, args...))
	}})
	if !slices.Contains(log, "NOTE: agent: fstrim_cloned_disks=1 is stored but has no effect in this version") {
		t.Errorf("the log is %q", log)
	}
}

// Stopping a process does not need its configuration.
func TestGuestWithInvalidConfigCanBeStopped(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "cores: many\n")
	row, err := n.Member.Backend.Guests.Get(t.Context(), 100)
	if err != nil || row.Status != "stopped" {
		t.Errorf("status: %+v %v", row, err)
	}
	testutil.Must(t, n.Run(n.Member.Backend.Power.Stop(t.Context(), 100, api.PowerRequest{})))
}

func TestPromotingReplicasDoesNotUseUpTheTimeForAStart(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	s, admitted := n.Member.Starter, errors.New("admitted")
	var promoted, deadline time.Time
	s.Adopt = func(ctx context.Context, _ model.VMID, _ func(string, ...any)) error {
		if limit, ok := ctx.Deadline(); ok {
			t.Errorf("the promotion has the deadline %v", limit)
		}
		promoted = time.Now()
		return nil
	}
	s.Admit = func(ctx context.Context, _ *pveconf.Guest, _ storages.Set, _ []ha.FenceMarker, _ guest.Logf) error {
		deadline, _ = ctx.Deadline()
		return admitted
	}
	if err := n.Start(100); !errors.Is(err, admitted) {
		t.Fatal(err)
	}
	if left, want := deadline.Sub(promoted), s.Profile.Stretch(lifecycle.StartTimeout); left < want {
		t.Errorf("%v were left after the promotion, want %v", left, want)
	}
}

func TestAStartIsCheckedAgainAfterALongPromotion(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
	n.Member.Starter.Adopt = func(_ context.Context, _ model.VMID, _ func(string, ...any)) error {
		n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
		began := time.Now()
		testutil.Eventually(t, "the recheck interval has passed", func() bool {
			return time.Since(began) > lifecycle.RecheckAfter
		})
		return nil
	}
	err := n.Member.Starter.Start(t.Context(), lifecycle.Request{ID: 100, HAOnly: true, Log: t.Logf})
	if !errors.Is(err, lifecycle.ErrNotWanted) {
		t.Errorf("got %v, want %v", err, lifecycle.ErrNotWanted)
	}
}
