package maintenance_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/maintenance"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/testutil"
)

// shutdownNode is a node with a valid lease, a running worker, a stopped HA-managed guest and a running guest outside
// HA.
type shutdownNode struct {
	*agenttest.Node
	ended    func() // ends the process of the guest outside HA
	mu       sync.Mutex
	recorded []string
	power    error // the result of Power
}

func (n *shutdownNode) record(what string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.recorded = append(n.recorded, what)
}

func (n *shutdownNode) events() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return append([]string(nil), n.recorded...)
}

func newShutdownNode(t *testing.T) *shutdownNode { return shutdownNodeOf(t, agenttest.NewHANode(t)) }

// shortTakeover replaces the hour for which a node with testLease would wait without a quorum.
const shortTakeover = 1500 * time.Millisecond

// newIsolatedShutdownNode returns a shutdownNode that has just lost its quorum.
func newIsolatedShutdownNode(t *testing.T) *shutdownNode {
	base := agenttest.NewHANode(t)
	base.Member.Worker.Params.TakeoverDelay = shortTakeover
	n := shutdownNodeOf(t, base)
	testutil.Eventually(t, "the worker has seen the lease", func() bool { return !n.Member.Worker.MayLeave().Isolated })
	n.Store.SetQuorate(false)
	return n
}

func shutdownNodeOf(t *testing.T, base *agenttest.Node) *shutdownNode {
	n := &shutdownNode{Node: base}
	// The guard is the node's self-fencing daemon, with which HA-managed guests are registered.
	n.StartGuard()
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
	n.Put(model.GuestConfigKey("n1", 300), "memory: 16\n")
	n.ended = n.AddRunning(300)
	e := n.Member.Shutdown
	e.Stop = func(context.Context, model.VMID, *guest.Process, func(string, ...any)) error {
		if n.Get(model.HANodePrefix+"n1") == "" {
			n.record("a guest is stopped before the shutdown is announced")
		}
		if n.Live().CleanShutdown {
			n.record("the node left with a guest")
		}
		n.record("stopped")
		n.ended()
		return nil
	}
	e.Power = func(_ context.Context, reboot bool) error {
		if !n.Live().CleanShutdown {
			n.record("the machine goes down before the node left")
		}
		n.record(map[bool]string{true: "reboot", false: "poweroff"}[reboot])
		return n.power
	}
	n.RenewLease()
	ctx, cancel := context.WithCancel(n.Member.Ctx)
	var wg sync.WaitGroup
	wg.Go(func() { n.Member.Worker.Run(ctx) })
	t.Cleanup(func() { cancel(); wg.Wait() })
	testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.Member.Liveness.Valid(); return ok })
	return n
}

func TestShutdownIsAnnouncedFirstAndEndsLeaseLast(t *testing.T) {
	n := newShutdownNode(t)
	testutil.Must(t, n.Member.Shutdown.ShutdownNode(t.Context(), true))
	testutil.Eventually(t, "the machine powers off or reboots", func() bool { return len(n.events()) == 2 })
	if diff := cmp.Diff([]string{"stopped", "reboot"}, n.events()); diff != "" {
		t.Error(diff)
	}
	want := string(state.MustJSON(ha.NodeMode{Shutdown: ha.NodeReboot, BootID: n.Agent.BootID}))
	if got := n.Get(model.HANodePrefix + "n1"); got != want {
		t.Errorf("node mode = %s, want %s", got, want)
	}
	if _, ok := n.Member.Liveness.Valid(); ok || !n.Member.MigrationTarget.Leaving.Load() {
		t.Errorf("a node that left: lease %v", ok)
	}
	if err := n.Start(100); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("a start after the shutdown: %v", err)
	}
}

// A guest outside HA may take minutes to shut down, and HA's guests would be down needlessly meanwhile.
func TestHAGuestsStopAfterUnmanagedOnes(t *testing.T) {
	n := newShutdownNode(t)
	stop := n.Member.Shutdown.Stop
	n.Member.Shutdown.Stop = func(
		ctx context.Context, id model.VMID, p *guest.Process, logf func(string, ...any),
	) error {
		testutil.Eventually(t, "the worker sees the shutdown", func() bool {
			return n.Member.Worker.View().NodeMode.Shutdown != ""
		})
		if !n.Member.Worker.View().OthersRun {
			t.Error("HA-managed guests would be stopped while an unmanaged one is shutting down")
		}
		return stop(ctx, id, p, logf)
	}
	testutil.Must(t, n.Member.Shutdown.DrainNode(t.Context(), true))
	if n.Member.Worker.View().OthersRun {
		t.Error("HA-managed guests would never be stopped")
	}
}

func TestNodeShutdownWaitsForHAGuests(t *testing.T) {
	n := newShutdownNode(t)
	unlock := n.lockGuest(100)
	done := make(chan error, 2)
	go func() { done <- n.Member.Shutdown.DrainNode(t.Context(), false) }()
	testutil.Eventually(t, "the unmanaged guest is stopped meanwhile", func() bool { return len(n.events()) == 1 })
	// a second caller waits for the same shutdown
	go func() { done <- n.Member.Shutdown.DrainNode(t.Context(), false) }()
	select {
	case err := <-done:
		t.Fatalf("the drain finished early: %v", err)
	case <-time.After(5 * maintenance.ShutdownPollInterval):
	}
	unlock()
	for range 2 {
		testutil.Must(t, <-done)
	}
	if diff := cmp.Diff([]string{"stopped"}, n.events()); diff != "" || !n.Live().CleanShutdown {
		t.Errorf("left: %v\n%s", n.Live().CleanShutdown, diff)
	}
}

func TestFailedPowerOffReturnsNodeToService(t *testing.T) {
	n := newShutdownNode(t)
	n.power = errors.New("systemd failed")
	testutil.Must(t, n.Member.Shutdown.ShutdownNode(t.Context(), false))
	testutil.Eventually(t, "the power-off is attempted", func() bool { return len(n.events()) == 2 })
	testutil.Eventually(t, "the node is back in service", n.inService)
	n.power = nil
	testutil.Must(t, n.Member.Shutdown.ShutdownNode(t.Context(), false)) // and can be shut down again
	testutil.Eventually(t, "the machine powers off or reboots", func() bool { return len(n.events()) == 3 })
}

// restartAgent stops the agent during a shutdown, and returns the Shutdown of a new agent in the given boot.
func (n *shutdownNode) restartAgent(boot string) *maintenance.Shutdown {
	n.T.Helper()
	old := n.Member.Shutdown
	n.Agent.Tasks.Stop(qemumigrate.ErrAbandoned)
	old.Wait()
	if n.Get(model.HANodePrefix+"n1") == "" || n.Live().CleanShutdown || len(n.events()) > 1 {
		n.T.Errorf("events %v, announcement %q, left %v", n.events(), n.Get(model.HANodePrefix+"n1"),
			n.Live().CleanShutdown)
	}
	tasks, err := task.Open(n.T.Context(), n.Paths.Tasks(), func() string { return "n1" }, n.Agent.Log)
	testutil.Must(n.T, err)
	n.Member.MigrationTarget.Leaving.Store(false)
	ctx, cancel := context.WithCancel(n.Member.Ctx)
	next := maintenance.NewShutdown(maintenance.ShutdownDeps{
		Ctx: ctx, Node: "n1", BootID: boot, Log: old.Log, Store: old.Store, Cache: old.Cache, Worker: old.Worker,
		Processes: old.Processes, Locks: old.Locks, Tasks: tasks,
		Starter: old.Starter, Liveness: old.Liveness, RefuseMigrations: old.RefuseMigrations, Wake: old.Wake,
		Power: old.Power, Rank: old.Rank, Stop: old.Stop,
		ShuttingDown: old.ShuttingDown, Timeout: old.Timeout, StateFile: old.StateFile,
	})
	n.T.Cleanup(func() { cancel(); tasks.Stop(qemumigrate.ErrAbandoned); next.Wait() })
	return next
}

// interruptShutdown begins a shutdown with f, and stops the agent once it is announced.
func interruptShutdown(
	t *testing.T, f func(*maintenance.Shutdown) error, boot string,
) (n *shutdownNode, next *maintenance.Shutdown, unlock func()) {
	n = newShutdownNode(t)
	unlock = n.lockGuest(100)
	testutil.Must(t, f(n.Member.Shutdown))
	testutil.Eventually(t, "the shutdown is announced", func() bool { return n.Get(model.HANodePrefix+"n1") != "" })
	if boot == "" {
		boot = n.Agent.BootID
	}
	return n, n.restartAgent(boot), unlock
}

func TestShutdownResumesAfterAgentRestart(t *testing.T) {
	n, next, unlock := interruptShutdown(t, func(e *maintenance.Shutdown) error {
		return e.ShutdownNode(t.Context(), true)
	}, "")
	next.Resume()
	if next.IsCurrent("") || n.Agent.Tasks == next.Tasks {
		t.Fatal("the shutdown was not resumed")
	}
	unlock()
	testutil.Eventually(t, "the machine powers off or reboots", func() bool {
		d := n.events()
		return len(d) > 0 && d[len(d)-1] == "reboot"
	})
	if !n.Live().CleanShutdown {
		t.Error("the node has not left")
	}
	all, err := next.Tasks.ListTasks(t.Context())
	testutil.Must(t, err)
	if len(all) == 0 || all[0].Type != "nodereboot" || all[0].ExitStatus != "OK" {
		t.Errorf("the tasks: %+v", all)
	}
	testutil.Eventually(t, "the shutdown record is cleared", func() bool {
		left, err := maintenance.ReadShutdownRecord(next.StateFile)
		return err == nil && left == maintenance.ShutdownRecord{}
	})
}

// The caller of a drain brings the machine down itself, and may have given up when the agent exited.
func TestResumedDrainLeavesMachineUp(t *testing.T) {
	n, next, unlock := interruptShutdown(t, func(e *maintenance.Shutdown) error {
		_, err := e.Begin(t.Context(), maintenance.ShutdownRecord{Kind: ha.NodeShutdown})
		return err
	}, "")
	next.Timeout, next.ShuttingDown = 100*time.Millisecond, func(context.Context) bool { return false }
	left := make(chan struct{})
	next.Liveness = notifyingLeaver{n.Member.Liveness, left}
	next.Resume()
	unlock()
	<-left
	testutil.Eventually(t, "the node is back in service", n.inService)
	for _, what := range n.events() {
		if what != "stopped" {
			t.Errorf("unexpected events %v", n.events())
		}
	}
}

// notifyingLeaver signals when the node has left.
type notifyingLeaver struct {
	maintenance.Leaver
	left chan struct{}
}

func (l notifyingLeaver) Leave(ctx context.Context) error {
	defer close(l.left)
	return l.Leaver.Leave(ctx)
}

func TestShutdownFromEarlierBootIsForgotten(t *testing.T) {
	n, next, unlock := interruptShutdown(t, func(e *maintenance.Shutdown) error {
		return e.ShutdownNode(t.Context(), false)
	}, "another boot")
	unlock()
	n.Put(model.LivePrefix+"n7", string(state.MustJSON(model.Live{BootID: "another boot", Epoch: 3})))
	n.Put(model.HANodePrefix+"n7", n.Get(model.HANodePrefix+"n1"))
	next.Node = "n7"
	next.Resume()
	testutil.Eventually(t, "the announcement is deleted", func() bool { return n.Get(model.HANodePrefix+"n7") == "" })
	if left, err := maintenance.ReadShutdownRecord(next.StateFile); err != nil ||
		left != (maintenance.ShutdownRecord{}) || !next.IsCurrent("") {
		t.Errorf("shutdown record = %+v, %v", left, err)
	}
}

// A node whose shutdown had completed or was cancelled before the agent exited returns to service.
func TestFinishedShutdownIsNotResumed(t *testing.T) {
	n := newShutdownNode(t)
	e := n.Member.Shutdown
	testutil.Must(t, e.DrainNode(t.Context(), false))
	if left, err := maintenance.ReadShutdownRecord(e.StateFile); err != nil || left != (maintenance.ShutdownRecord{}) {
		t.Errorf("shutdown record after the drain = %+v, %v", left, err)
	}
	n.power = errors.New("systemd failed")
	testutil.Must(t, e.ShutdownNode(t.Context(), true)) // its drain is already done
	testutil.Eventually(t, "the node is back in service", n.inService)
	if left, err := maintenance.ReadShutdownRecord(e.StateFile); err != nil || left != (maintenance.ShutdownRecord{}) {
		t.Errorf("shutdown record after the cancellation = %+v, %v", left, err)
	}
}

// lockGuest locks a guest as a migration does, once HA has released it.
func (n *shutdownNode) lockGuest(id model.VMID) (unlock func()) {
	n.T.Helper()
	testutil.Eventually(n.T, "the guest is unlocked", func() bool {
		var err error
		unlock, err = n.Member.Worker.Locks.TryLock(id, "migration to n2")
		return err == nil
	})
	return unlock
}

// HA recovers the guests of a node that has shut down cleanly, unless its shutdown announcement says that it is
// rebooting.
func TestAnnouncementStaysUntilNodeRegisters(t *testing.T) {
	n := newShutdownNode(t)
	key, live := model.HANodePrefix+"n7", model.LivePrefix+"n7"
	n.Put(key, string(state.MustJSON(ha.NodeMode{Shutdown: ha.NodeReboot, BootID: "b1"})))
	for _, left := range []model.Live{
		{BootID: "b1", Epoch: 1, CleanShutdown: true}, {BootID: "b2", Epoch: 2, Fenced: true, By: "n1"},
	} {
		n.Put(live, string(state.MustJSON(left)))
		ctx, cancel := context.WithTimeout(t.Context(), 3*maintenance.ShutdownPollInterval)
		maintenance.NewShutdown(maintenance.ShutdownDeps{
			Ctx: ctx, Node: "n7", BootID: "b2", Store: n.Store,
		}).RetractAnnouncement()
		cancel()
		if n.Get(key) == "" {
			t.Errorf("the announcement is gone while the liveness record is %+v", left)
		}
	}
	n.Put(live, string(state.MustJSON(model.Live{BootID: "b2", Epoch: 3})))
	maintenance.NewShutdown(maintenance.ShutdownDeps{
		Ctx: t.Context(), Node: "n7", BootID: "b2", Store: n.Store,
	}).RetractAnnouncement()
	if got := n.Get(key); got != "" {
		t.Errorf("the announcement is still %s", got)
	}
}

// inService reports whether the node is back in service.
func (n *shutdownNode) inService() bool {
	_, valid := n.Member.Liveness.Valid()
	return valid && !n.Live().CleanShutdown && n.Get(model.HANodePrefix+"n1") == "" &&
		n.Member.Starter.CheckOpen() == nil &&
		!n.Member.MigrationTarget.Leaving.Load()
}

// An agent that starts without quorum keeps trying to delete its predecessor's record, and a new shutdown may begin
// meanwhile.
func TestNewAnnouncementIsNotDeletedAsOld(t *testing.T) {
	n := newShutdownNode(t)
	key := model.HANodePrefix + "n1"
	n.Put(key, string(state.MustJSON(ha.NodeMode{Shutdown: ha.NodeShutdown, BootID: "the boot before"})))
	unlock := n.lockGuest(100)
	n.Store.SetQuorate(false)
	var wg sync.WaitGroup
	wg.Go(n.Member.Shutdown.RetractAnnouncement)
	upid, err := n.Member.Shutdown.Begin(t.Context(), maintenance.ShutdownRecord{Kind: ha.NodeReboot})
	testutil.Must(t, err)
	n.Store.SetQuorate(true)
	wg.Wait()
	want := string(state.MustJSON(ha.NodeMode{Shutdown: ha.NodeReboot, BootID: n.Agent.BootID}))
	testutil.Eventually(t, "the node has announced its shutdown", func() bool { return n.Get(key) == want })
	n.Member.Shutdown.RetractAnnouncement() // a late retraction must not delete the new announcement
	if got := n.Get(key); got != want {
		t.Errorf("node mode = %q, want %s", got, want)
	}
	unlock()
	testutil.Must(t, n.Agent.Tasks.Wait(t.Context(), upid))
}

func TestNodeReturnsToServiceIfMachineStaysUp(t *testing.T) {
	n := newShutdownNode(t)
	var down atomic.Bool
	down.Store(true)
	e := n.Member.Shutdown
	e.Timeout, e.ShuttingDown = 100*time.Millisecond, func(context.Context) bool { return down.Load() }
	testutil.Must(t, e.DrainNode(t.Context(), false))
	for range 30 {
		if !n.Live().CleanShutdown {
			t.Fatal("the node is in service while the machine shuts down")
		}
		wait.Sleep(t.Context(), 10*time.Millisecond)
	}
	down.Store(false)
	testutil.Eventually(t, "the node is back in service", n.inService)
	// otherwise the short timeout can expire before the power-off is requested
	down.Store(true)
	testutil.Must(t, e.ShutdownNode(t.Context(), false)) // and can be shut down by another task
	testutil.Eventually(t, "the machine powers off or reboots", func() bool { return len(n.events()) == 2 })
}

func TestGoingDownReadsSystemdJobs(t *testing.T) {
	for jobs, want := range map[string]bool{
		"": false, "12 sauh-agent.service stop waiting\n": false, "7 poweroff.target start waiting\n": true,
		"7 reboot.target start waiting\n8 shutdown.target start waiting\n": true,
	} {
		if got := maintenance.GoingDown(jobs); got != want {
			t.Errorf("%q: got %v", jobs, got)
		}
	}
}

func TestCancelledShutdownIsUndoneOnce(t *testing.T) {
	n := newShutdownNode(t)
	unlock := n.lockGuest(100)
	e := n.Member.Shutdown
	testutil.Must(t, e.ShutdownNode(t.Context(), true))
	first := *e.UPID()
	testutil.Must(t, n.Agent.Tasks.CancelTask(t.Context(), first))
	testutil.Eventually(t, "the node is back in service", func() bool { return e.IsCurrent("") && n.inService() })
	second, err := e.Begin(t.Context(), maintenance.ShutdownRecord{Kind: ha.NodeShutdown})
	testutil.Must(t, err)
	testutil.Eventually(t, "the shutdown has begun", n.Member.MigrationTarget.Leaving.Load)
	e.ReturnToService(first) // a late call for the first shutdown
	if !e.IsCurrent(second) || !n.Member.MigrationTarget.Leaving.Load() {
		t.Error("the first shutdown's completion cancelled the second")
	}
	unlock()
	testutil.Must(t, n.Agent.Tasks.Wait(t.Context(), second))
	if got := n.events(); !n.Live().CleanShutdown || len(got) > 1 {
		t.Errorf("left %v after %v: the machine should have stayed up", n.Live().CleanShutdown, got)
	}
}

// A node may be removed from the cluster while it is draining. No worker is left then to allow it to leave.
func TestEndOfMembershipAbandonsDrain(t *testing.T) {
	n := newShutdownNode(t)
	defer n.lockGuest(100)()
	testutil.Must(t, n.Member.Shutdown.ShutdownNode(t.Context(), false))
	testutil.Eventually(t, "the shutdown is announced", func() bool { return n.Get(model.HANodePrefix+"n1") != "" })
	n.Member.Cancel()
	done := make(chan struct{})
	go func() { n.Member.Shutdown.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(time.Minute):
		t.Fatal("the drain was not abandoned")
	}
}

func TestNoGuestCountsAsUnmanagedIfConfigIsUnreadable(t *testing.T) {
	n := newShutdownNode(t)
	unmanaged := func(id model.VMID) bool { return n.Member.Shutdown.Unmanaged()(id) }
	if unmanaged(100) || !unmanaged(300) {
		t.Errorf("got %v for a resource, %v for an unmanaged guest", unmanaged(100), unmanaged(300))
	}
	n.Put(model.ProtectedPrefix+"100", "{")
	if unmanaged(100) || unmanaged(300) {
		t.Errorf("with an unreadable record: got %v for a resource, %v for an unmanaged guest",
			unmanaged(100), unmanaged(300))
	}
}

// Without quorum, the shutdown cannot be announced and the lease cannot be released, so it expires.
func TestShutdownWithoutQuorumWaitsForLeaseExpiry(t *testing.T) {
	start := time.Now()
	n := newIsolatedShutdownNode(t)
	testutil.Must(t, n.Member.Shutdown.DrainNode(t.Context(), false))
	if took := time.Since(start); took < shortTakeover || n.Live().CleanShutdown {
		t.Errorf("after %v, left %v", took, n.Live().CleanShutdown)
	}
}

// The announcement is committed and then the node is isolated, so no view ever has that revision.
func TestShutdownCompletesAfterLosingQuorum(t *testing.T) {
	n := newIsolatedShutdownNode(t)
	upid, err := n.Agent.Tasks.Start(t.Context(), "nodeshutdown", "n1", func(
		ctx context.Context, task *task.Task,
	) error {
		return n.Member.Shutdown.AwaitWorker(ctx, 1<<40, false, task)
	})
	testutil.Must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	testutil.Must(t, n.Agent.Tasks.Wait(ctx, upid))
}

func TestShutdownCancelsDiskCopies(t *testing.T) {
	n := newShutdownNode(t)
	upid, err := n.Member.Power.Tasks.Start(t.Context(), "qmclone", 101, "clone", func(
		ctx context.Context, _ *task.Task,
	) error {
		<-ctx.Done()
		return ctx.Err()
	})
	testutil.Must(t, err)
	testutil.Must(t, n.Member.Shutdown.DrainNode(t.Context(), false))
	if err := n.Agent.Tasks.Wait(t.Context(), upid); !errors.Is(err, context.Canceled) {
		t.Errorf("the clone ended with %v", err)
	}
}

func TestShutdownInterruptsBackups(t *testing.T) {
	n := newShutdownNode(t)
	backup := n.HoldForBackup(300)
	testutil.Must(t, n.Member.Shutdown.DrainNode(t.Context(), false))
	if diff := cmp.Diff([]string{"stopped"}, n.events()); diff != "" || backup.Err() == nil {
		t.Errorf("the backup ended with %v; %s", backup.Err(), diff)
	}
}

func TestGuestsStopInReverseStartOrder(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "startup: order=1\n")
	n.Put(model.GuestConfigKey("n1", 101), "startup: order=2,down=7\n")
	n.Put(model.GuestConfigKey("n1", 102), "startup: order=2\n")
	n.Put(model.GuestConfigKey("n1", 103), "memory: 32\n")
	for _, id := range []model.VMID{100, 101, 102, 103} {
		n.AddRunning(id)
	}
	for _, want := range [][]model.VMID{{103}, {101, 102}, {100}} {
		last := n.Member.Shutdown.NextToStop(maintenance.EveryGuest())
		for _, id := range want {
			if last[id] == nil || len(last) != len(want) {
				t.Fatalf("the guests stopped last are %v, want %v", last, want)
			}
		}
		for id := range last {
			n.Member.Processes.Set(id, nil)
		}
	}
}
