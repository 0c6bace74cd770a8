package nodestatus_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/ha/nodestatus"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/ha"
	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/health"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// setHealth sets the node's health. Lost storages also count as unconfirmed.
func setHealth(n *agenttest.Node, s health.State, unconfirmed ...string) {
	for _, f := range s.Storages {
		unconfirmed = append(unconfirmed, f.Name)
	}
	*n.Member.Health.State() = func() health.State { return s }
	*n.Member.Health.UnconfirmedFunc() = func() []string { return unconfirmed }
}

func TestFaultIsPublishedOnceConfirmedAndClearedAtOnce(t *testing.T) {
	n := agenttest.NewHANode(t)
	key := model.HAHealthPrefix + "n1"
	publish := func(reportLosses bool) string {
		n.Member.Health.Publish(t.Context(), reportLosses)
		n.Sync()
		return n.Get(key)
	}
	if got := publish(true); got != "" {
		t.Errorf("a healthy node publishes %s", got)
	}
	setHealth(n, health.State{
		Storages: []health.Finding{{Name: "nas", Reason: "no response for 15s"}},
		Networks: []health.Finding{{Name: "vmbr0"}},
	})
	if got, want := publish(false), string(state.MustJSON(ha.NodeHealth{Unconfirmed: []string{"nas"}})); got != want {
		t.Errorf("a node with unconfirmed findings publishes %s, want %s", got, want)
	}
	if got, want := publish(true),
		string(state.MustJSON(ha.NodeHealth{Lost: []string{"nas"}, NetworkDown: "vmbr0"})); got != want {
		t.Errorf("health record = %s, want %s", got, want)
	}
	rev := n.Cluster.Revision()
	publish(true)
	if n.Cluster.Revision() != rev {
		t.Error("an unchanged record was written again")
	}
	setHealth(n, health.State{Storages: []health.Finding{{Name: "nas"}}, Networks: []health.Finding{{Name: "vmbr0"}}},
		"other")
	if got, want := publish(false), string(state.MustJSON(ha.NodeHealth{
		Lost: []string{"nas"}, Unconfirmed: []string{"other"}, NetworkDown: "vmbr0",
	})); got != want {
		t.Errorf("health record = %s, want %s", got, want)
	}
	setHealth(n, health.State{})
	if got, want := publish(false), string(state.MustJSON(ha.NodeHealth{NetworkDown: "vmbr0"})); got != want {
		t.Errorf("health record = %s, want %s", got, want)
	}
	if got := publish(true); got != "" {
		t.Errorf("a resolved problem is still published: %s", got)
	}
	n.Put(key, "{")
	if got := publish(true); got != "" {
		t.Errorf("an unreadable record was kept: %s", got)
	}
}

// This holds before the first probe and the first evaluation.
func TestRestartedAgentKeepsRecordedStorageFaults(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Member.Health.Command = []string{"sauh", "agent", "probe"}
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: nas:100/a.raw\n")
	key := model.HAHealthPrefix + "n1"
	n.Put(key, string(state.MustJSON(ha.NodeHealth{Lost: []string{"nas"}})))
	h := nodestatus.NewHealth(n.Member.Health.HealthDeps)
	targets, bridges, err := h.Targets()
	testutil.Must(t, err)
	(*h.Watch()).Set(targets, bridges)
	h.Publish(t.Context(), false)
	n.Sync()
	// No guest leaves until the loss is detected again.
	if got, want := n.Get(key),
		string(state.MustJSON(ha.NodeHealth{Lost: []string{"nas"}, Returning: []string{"nas"}})); got != want {
		t.Errorf("health record = %q, want %s", got, want)
	}
}

func TestNewStorageHasOneIntervalToAnswerItsFirstProbe(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Member.Health.Command = []string{"sauh", "agent", "probe"}
	h := nodestatus.NewHealth(n.Member.Health.HealthDeps) // it does not run, so no probe answers
	n.Put(model.GuestConfigKey("n2", 100), "virtio0: nas:100/a.raw\n")
	for _, want := range []string{"", string(state.MustJSON(ha.NodeHealth{Unconfirmed: []string{"nas"}}))} {
		h.Step(t.Context())
		n.Sync()
		if got := n.Get(model.HAHealthPrefix + "n1"); got != want {
			t.Errorf("the health record is %q, want %q", got, want)
		}
	}
}

func TestUsedStoragesAndLocalBridgesAreWatched(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Storage("other", "\tshared 1\n")
	n.Storage("unused", "\tshared 1\n")
	n.Storage("elsewhere", "\tshared 1\n\tnodes n2\n")
	n.Member.Health.Command = []string{"sauh", "agent", "probe"}
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: nas:100/a.raw\nnet0: virtio,bridge=vmbr7\nnet1: virtio\n")
	n.Put(model.GuestConfigKey("n2", 200),
		"virtio0: other:200/a.raw\nvirtio1: elsewhere:200/b.raw\nnet0: virtio,bridge=vmbr9\n")
	n.Put(model.HAHealthPrefix+"n1", string(state.MustJSON(ha.NodeHealth{Lost: []string{"other"}})))
	targets, bridges, err := n.Member.Health.Targets()
	testutil.Must(t, err)
	var got []string
	for _, target := range targets {
		got = append(got, fmt.Sprintf("%s lost %v", target.Name, target.Lost))
		if len(target.Command) != 5 || target.Command[4] != n.Member.Protector.MarkerName("n1") {
			t.Errorf("%+v", target)
		}
	}
	slices.Sort(got)
	if diff := cmp.Diff([]string{"nas lost false", "other lost true"}, got); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{"vmbr0", "vmbr7"}, bridges); diff != "" {
		t.Error(diff)
	}
	n.Member.Health.Command = nil
	if targets, _, _ := n.Member.Health.Targets(); len(targets) != 0 {
		t.Errorf("without a program to probe with: %+v", targets)
	}
	n.Put(state.StorageCfgKey, "nonsense")
	if _, _, err := n.Member.Health.Targets(); err == nil {
		t.Error("an unreadable storage.cfg returns no error, which would clear the probe targets")
	}
}

func TestACephStorageWithGuestDisksIsProbed(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(state.StorageCfgKey, "rbd: fast\n\tpool vms\n\tmonhost 10.0.0.1\n")
	n.Put(model.GuestConfigKey("n1", 100), "virtio0: fast:vm-100-disk-0\n")
	n.Member.Health.Command = []string{"sauh", "agent", "probe"}
	targets, _, err := n.Member.Health.Targets()
	testutil.Must(t, err)
	if len(targets) != 1 || targets[0].Name != "fast" {
		t.Errorf("got the probe targets %+v, want storage fast", targets)
	}
}

func TestWorkerSeesGuestFaults(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.AddRunning(100)
	p := n.Member.Processes.Get(100)
	p.Condition.Store(&corehealth.Condition{AgentReady: true, Fault: corehealth.FaultUnresponsive})
	want := ha.Process{AgentReady: true, Fault: ha.FaultUnresponsive}
	if diff := cmp.Diff(want, n.Member.Worker.View().Processes[100]); diff != "" {
		t.Error(diff)
	}
}

// startWatching starts watching the guest's process as a new agent would, until stop is called.
func startWatching(n *agenttest.Node, id model.VMID) (p *qemuvm.VM, stop func()) {
	n.T.Helper()
	q, err := qemu.Adopt(n.T.Context(), n.Paths.QEMURun(), id)
	testutil.Must(n.T, err)
	p = qemuvm.NewVM(q, false, n.Agent.Log)
	ctx, cancel := context.WithCancel(n.T.Context())
	done := make(chan struct{})
	go func() { defer close(done); n.Member.Health.WatchGuest(ctx, id, p) }()
	return p, func() { cancel(); <-done; _ = q.Close() }
}

// QEMU reports a panic only once, and the guest's status stays "running".
func TestGuestPanicSurvivesAgentRestartUntilReset(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Member.Processes.Watch = nil
	n.AddRunningVM(agenttest.RunningSpec())
	vms := qmptest.NewCluster()
	t.Cleanup(vms.Close)
	q := vms.Start("n1")
	testutil.Must(t, q.Listen(t.Context(), qemuvm.Of(n.Member.Processes.Get(100)).Spec().QMPSocket()))

	p, stop := startWatching(n, 100)
	hasFault := func(want corehealth.GuestFault) func() bool {
		return func() bool { return p.Entry.Health().Fault == want }
	}
	testutil.Eventually(t, "the guest's panic is detected", func() bool {
		q.Event("GUEST_PANICKED", map[string]string{"action": "run"})
		return hasFault(corehealth.FaultPanicked)()
	})
	stop()
	p, stop = startWatching(n, 100)
	testutil.Eventually(t, "the next agent knows about the panic", hasFault(corehealth.FaultPanicked))
	testutil.Eventually(t, "the guest's reset is detected", func() bool {
		q.Event("RESET", map[string]any{"guest": false, "reason": "host-qmp-system-reset"})
		return hasFault(corehealth.Healthy)()
	})
	stop()
	if n.Member.Health.Panics.Has(100, p.Facts()) {
		t.Error("the panic record survives the reset")
	}

	testutil.Must(t, n.Member.Health.Panics.Set(100, qemu.Facts{PID: 1, StartTicks: 7, BootID: n.Agent.BootID}, true))
	if n.Member.Health.Panics.Has(100, p.Facts()) {
		t.Error("a new process inherits the panic record")
	}
}

func TestANetworkChangeWaitsOnlyForSharedStorages(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Storage("disks", "")
	n.Sync()
	h := nodestatus.NewHealth(n.Member.Health.HealthDeps)
	(*h.Watch()).Set([]health.Target{{Name: "nas"}, {Name: "disks"}}, nil)
	got := h.ConfirmStorages()
	if _, ok := got["nas"]; !ok || len(got) != 1 {
		t.Errorf("got %v, want only nas", got)
	}
}

func TestMissedPingsAreIgnoredDuringNetworkChange(t *testing.T) {
	for changing, want := range map[bool]string{false: "", true: "network change"} {
		h := nodestatus.NewHealth(nodestatus.HealthDeps{
			Log: slog.Default(), NetworkChanging: func() bool { return changing },
			PauseReason: func(model.VMID) string { return "" },
		})
		if got := h.HoldReason(100); got != want {
			t.Errorf("network changing: %v: got %q, want %q", changing, got, want)
		}
	}
}

// renewedAt is the time of this node's last successful renewal.
type renewedAt time.Duration

func (renewedAt) Online(string) bool { return true }

func (h renewedAt) Renewed(string) (time.Duration, bool) { return time.Duration(h), h >= 0 }

func TestRecentlyIsolatedNodeReportsNoLoss(t *testing.T) {
	changing := false
	h := nodestatus.NewHealth(nodestatus.HealthDeps{
		Node: "n1", Log: slog.Default(), NetworkChanging: func() bool { return changing },
	})
	at := func(now, renewed time.Duration) bool {
		h.Clock, h.Liveness = func() time.Duration { return now }, renewedAt(renewed)
		return h.CanReportLosses()
	}
	for _, c := range []struct {
		now, renewed time.Duration
		want         bool
	}{
		{nodestatus.ConfirmAfter, nodestatus.ConfirmAfter, true},
		{20 * time.Second, 19 * time.Second, true},
		{28 * time.Second, 20 * time.Second, false}, // eight seconds without a link, shorter than the lease
		{29 * time.Second, 29 * time.Second, false},
		{40 * time.Second, 40 * time.Second, false},
		{43 * time.Second, 43 * time.Second, true},
		{44 * time.Second, -1, false},
	} {
		if got := at(c.now, c.renewed); got != c.want {
			t.Errorf("at %v, renewed at %v: sure %v", c.now, c.renewed, got)
		}
	}
	for _, c := range []struct {
		now            time.Duration
		changing, want bool
	}{
		{60 * time.Second, false, true},
		{61 * time.Second, true, false},
		{75 * time.Second, false, false},
		{76 * time.Second, false, true},
	} {
		if changing = c.changing; at(c.now, c.now) != c.want {
			t.Errorf("at %v, around a network change: want sure %v", c.now, c.want)
		}
	}
}

func TestReturningStorageIsPublished(t *testing.T) {
	n := agenttest.NewHANode(t)
	setHealth(n, health.State{Storages: []health.Finding{{Name: "nas"}, {Name: "old"}}})
	*n.Member.Health.Returning() = func() []string { return []string{"nas", "never lost"} }
	n.Member.Health.Publish(t.Context(), true)
	n.Sync()
	if got, want := n.Get(model.HAHealthPrefix+"n1"),
		string(state.MustJSON(ha.NodeHealth{Lost: []string{"nas", "old"}, Returning: []string{"nas"}})); got != want {
		t.Errorf("health record = %s, want %s", got, want)
	}
	rev := n.Cluster.Revision()
	n.Member.Health.Publish(t.Context(), true)
	if n.Cluster.Revision() != rev {
		t.Error("an unchanged record was written again")
	}
}

func TestEachStorageTypeHasAProbeTarget(t *testing.T) {
	s := storages.New(storages.Deps{Node: "n1"})
	for _, c := range []struct{ section, want string }{
		{
			"dir: store\n\tpath /srv/a\n",
			"dir:fstab=%2Fetc%2Ffstab&known=&mountpoint=&name=store&path=%2Fsrv%2Fa&peer-mount=&was-mounted=false",
		},
		{
			"nfs: store\n\tserver 10.0.0.9\n\texport /a\n\tpath /b\n\tclient kernel\n",
			"dir:fstab=&known=&mountpoint=%2Fb&name=store&path=%2Fb&peer-mount=&was-mounted=false",
		},
		{"zfspool: store\n\tpool tank/vms\n", "zfs:tank"},
		{"lvm: store\n\tvgname disks\n", "lvm:disks"},
		{"lvmthin: store\n\tvgname pve\n\tthinpool data\n", "lvm:pve"},
		{
			"rbd: store\n\tpool vms\n\tusername sauh\n\tmonhost 10.0.0.1\n",
			"rbd:vms/sauh-health:id=sauh:conf=/dev/null:mon_host=10.0.0.1",
		},
	} {
		all, err := pveconf.ParseStorages([]byte(c.section))
		testutil.Must(t, err)
		if got := s.Place(all[0]); got != c.want {
			t.Errorf("%q is probed at %q, want %q", c.section, got, c.want)
		}
	}
}
