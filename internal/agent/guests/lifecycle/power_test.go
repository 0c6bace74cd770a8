package lifecycle_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qga"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
	"sauh.dev/sauh/internal/vm/qmp"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// powerCommands returns the power-related commands that q has received.
func powerCommands(q *qmptest.QEMU) []string {
	return slices.DeleteFunc(q.Commands(), func(c string) bool {
		return !slices.Contains([]string{"system_powerdown", "system_reset", "system_wakeup", "quit", "stop", "cont"},
			c)
	})
}

// agentIn installs a guest agent that responds and handles shutdown requests.
func agentIn(n *agenttest.Node, shutdown qga.Handler) *qgatest.Agent {
	n.T.Helper()
	a := qgatest.Start()
	n.T.Cleanup(a.Close)
	a.Handle("guest-shutdown", shutdown)
	testutil.Must(n.T, a.Listen(n.T.Context(), filepath.Join(n.Paths.QEMURun(), "100.qga")))
	return a
}

func TestShutdownTriesGuestAgentBeforeACPI(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	q := n.FakeVM(true)
	agentIn(n, func(json.RawMessage) (any, error) {
		n.KillGuest(100)
		return nil, qga.ErrNoResponse
	})
	testutil.Must(t, n.Run(n.Member.Backend.Power.Shutdown(t.Context(), 100, api.PowerRequest{})))
	if got := powerCommands(q); len(got) > 0 {
		t.Errorf("the guest agent shut the guest down, but QEMU received %v", got)
	}
	if n.Member.Processes.Get(100) != nil {
		t.Error("the guest is still running")
	}
}

func TestShutdownUsesACPIIfGuestAgentIsUnresponsive(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	q := n.FakeVM(true)
	testutil.Must(t, n.Run(n.Member.Backend.Power.Shutdown(t.Context(), 100, api.PowerRequest{})))
	if diff := cmp.Diff([]string{"system_powerdown"}, powerCommands(q)); diff != "" {
		t.Error(diff)
	}
}

func TestGuestIgnoringShutdownIsStoppedOnlyWithForce(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
	q := n.FakeVM(false)
	err := n.Run(n.Member.Backend.Power.Shutdown(t.Context(), 100, api.PowerRequest{Timeout: 50 * time.Millisecond}))
	if err == nil || !strings.Contains(err.Error(), "did not shut down within 50ms") {
		t.Error(err)
	}
	// If the requested state were still stopped, HA would force a stop. The HA worker must see the change before the
	// lock is released.
	if state, _ := n.Member.Worker.Requested(100); state != pveconf.HAStarted || n.Member.Processes.Get(100) == nil {
		t.Errorf("the requested HA state is %q", state)
	}
	testutil.Must(t,
		n.Run(n.Member.Backend.Power.Shutdown(t.Context(), 100, api.PowerRequest{
			Timeout: 50 * time.Millisecond, Force: true,
		})))
	if diff := cmp.Diff([]string{"system_powerdown", "system_powerdown", "quit"}, powerCommands(q)); diff != "" {
		t.Error(diff)
	}
	n.Sync()
	if state, _ := n.Member.Worker.Requested(100); state != pveconf.HAStopped {
		t.Errorf("the requested HA state is %q", state)
	}
}

func TestPausedHAGuestStaysPausedUntilResumed(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(3)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
	n.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
	q := n.FakeVM(true)
	power := n.Member.Backend.Power
	testutil.Must(t, n.Run(power.Suspend(t.Context(), 100, api.PowerRequest{})))
	if q.Status() != "paused" {
		t.Fatalf("QEMU is %s", q.Status())
	}
	worker, actions := ha.NewWorker("n1", n.Member.Worker.Params), []ha.Action(nil)
	for now := time.Duration(0); now < time.Hour; now += time.Minute {
		worker, actions = worker.Step(now, n.Member.Worker.View())
		for _, a := range actions {
			switch a.(type) {
			case ha.Start, ha.Stop, ha.Reset, ha.Discard, ha.Migrate, ha.Handover:
				t.Errorf("after %s HA issues %T", now, a)
			}
		}
	}
	_, err := power.Shutdown(t.Context(), 100, api.PowerRequest{})
	testutil.WantError(t, err, model.ErrBusy,
		"VM is paused - cannot shutdown; resume it with `sauh vm resume 100`, or stop it with `sauh vm stop 100`")
	_, err = power.Reboot(t.Context(), 100, api.PowerRequest{})
	testutil.WantError(t, err, model.ErrBusy, "VM is paused - cannot shutdown; resume it with `sauh vm resume 100`")
	testutil.Must(t, n.Run(power.Resume(t.Context(), 100, api.PowerRequest{})))
	testutil.Must(t, n.Run(power.Resume(t.Context(), 100, api.PowerRequest{})))
	if diff := cmp.Diff([]string{"stop", "cont"}, powerCommands(q)); diff != "" || q.Status() != "running" {
		t.Errorf("QEMU is %s %s", q.Status(), diff)
	}
	testutil.Must(t, n.Run(power.Suspend(t.Context(), 100, api.PowerRequest{})))
	testutil.Must(t, n.Run(power.Shutdown(t.Context(), 100, api.PowerRequest{Force: true})))
	if n.Member.Processes.Get(100) != nil {
		t.Error("a paused guest survived a forced shutdown")
	}
}

// Both sides of a migration may be paused, and only the outcome recorded in the store (etcd) decides which one resumes.
func TestMigratingGuestCannotBeResumed(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	q := n.FakeVM(true)
	testutil.Must(t, n.Run(n.Member.Backend.Power.Suspend(t.Context(), 100, api.PowerRequest{})))
	n.Put(model.IntentPrefix+"100", `{"vmid":100,"source":"n1","target":"n2"}`)
	if err := n.Run(n.Member.Backend.Power.Resume(t.Context(), 100, api.PowerRequest{})); err == nil ||
		!strings.Contains(err.Error(), "guest 100 is being migrated") {
		t.Errorf("resume: %v", err)
	}
	_, err := n.Member.Backend.Monitor.Monitor(t.Context(), 100, "cont")
	testutil.WantError(t, err, model.ErrBusy, "guest 100 is being migrated; wait for the migration to finish")
	if q.Status() != "paused" {
		t.Errorf("QEMU is %s", q.Status())
	}
}

func TestRebootAppliesPendingChanges(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, d := agenttest.NewStartNode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
	n.SetEpoch(3)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n\n[PENDING]\nmemory: 48\n")
	n.FakeVM(true)
	d.Take()
	err := n.Run(n.Member.Backend.Power.Reboot(t.Context(), 100, api.PowerRequest{}))
	if err == nil || !strings.Contains(err.Error(), "the guest shut down but failed to start: ") ||
		!strings.Contains(err.Error(), "out of luck") {
		t.Errorf("want the start to fail because the fake QEMU exits at once, got %v", err)
	}
	if lines := d.Take(); !slices.Contains(lines, "qemu") {
		t.Errorf("QEMU was not started: %v", lines)
	}
	if got := n.Get(model.GuestConfigKey("n1", 100)); got != "memory: 48\n" {
		t.Errorf("the file is %q", got)
	}
	if gone := <-n.Member.Processes.Exits(); !gone.Busy {
		t.Error("HA treats the exit as a crash")
	}
}

func TestAGuestThatWouldNotStartAgainIsNotRebooted(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	q := n.FakeVM(true)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n\n[PENDING]\nnet0: virtio=BC:24:11:00:00:01,bridge=nobridge9\n")
	_, err := n.Member.Backend.Power.Reboot(t.Context(), 100, api.PowerRequest{})
	testutil.WantError(t, err, model.ErrNotFound, "the guest was left running because it would fail to start again: "+
		"net0: bridge 'nobridge9' does not exist on node n1")
	if got := powerCommands(q); len(got) > 0 {
		t.Errorf("QEMU received %v", got)
	}
}

func TestRebootIsRefusedIfMemoryWouldNotFit(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Member.Memory.Total = func() (int64, int64, error) { return 8 << 30, 8 << 30, nil }
	q := n.FakeVM(true)
	qemuDir, _, _ := strings.Cut(os.Getenv("PATH"), ":")
	t.Setenv("PATH", qemuDir)
	for waits, reason := range map[string]string{
		"memory: 65536\n": "n1 has ",
		"tpmstate0: " + n.Allocate("nas", 100) +
			",version=v2.0\n": "swtpm, which the TPM of guest 100 requires, is not installed on this node",
	} {
		file := "memory: 32\n\n[PENDING]\n" + waits
		n.Put(model.GuestConfigKey("n1", 100), file)
		_, err := n.Member.Backend.Power.Reboot(t.Context(), 100, api.PowerRequest{})
		if err == nil ||
			!strings.HasPrefix(err.Error(),
				"the guest was left running because it would fail to start again: "+reason) {
			t.Errorf("with %s: %v", waits, err)
		}
		if got := n.Get(model.GuestConfigKey("n1", 100)); got != file || len(powerCommands(q)) > 0 {
			t.Errorf("QEMU received %v, and the file is %q", powerCommands(q), got)
		}
	}
}

func TestAStopOverrulesAShutdown(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	q := n.FakeVM(false)
	power := n.Member.Backend.Power
	_, err := power.Shutdown(t.Context(), 100, api.PowerRequest{Timeout: time.Hour})
	testutil.Must(t, err)
	testutil.Eventually(t, "the power button is pressed", func() bool {
		return slices.Contains(q.Commands(), "system_powerdown")
	})
	_, err = power.Stop(t.Context(), 100, api.PowerRequest{})
	testutil.WantError(t, err, model.ErrBusy, "guest 100 is busy (stop); wait for the operation to finish")
	testutil.Must(t, n.Run(power.Stop(t.Context(), 100, api.PowerRequest{Overrule: true})))
	if n.Member.Processes.Get(100) != nil {
		t.Error("the guest is still running")
	}
}

func TestLockedGuestRequiresSkipLock(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	q := n.FakeVM(true)
	n.HoldForBackup(100)
	power := n.Member.Backend.Power
	_, err := power.Reset(t.Context(), 100, api.PowerRequest{})
	testutil.WantError(t, err, model.ErrBusy, "VM is locked (backup)")
	_, err = power.Stop(t.Context(), 100, api.PowerRequest{})
	testutil.WantError(t, err, model.ErrBusy, "VM is locked (backup)")
	testutil.Must(t, n.Run(power.Stop(t.Context(), 100, api.PowerRequest{SkipLock: true})))
	if diff := cmp.Diff([]string{"quit"}, powerCommands(q)); diff != "" {
		t.Error(diff)
	}
}

func TestKeysAndMonitorCommandsReachQEMU(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	q := n.FakeVM(true)
	var keys, line string
	q.Handle("send-key", func(args json.RawMessage) (any, error) {
		keys = string(args)
		if strings.Contains(keys, "bogus") {
			return nil, &qmp.Error{Class: "GenericError", Desc: "Parameter 'data' does not accept value 'bogus'"}
		}
		return nil, nil
	})
	q.Handle("human-monitor-command", func(args json.RawMessage) (any, error) {
		line = string(args)
		return "VM status: running\r\n", nil
	})
	m := n.Member.Backend.Monitor
	testutil.Must(t, m.SendKeys(t.Context(), 100, []string{"ctrl", "0x1d"}))
	if want := `{"keys":[{"type":"qcode","data":"ctrl"},{"type":"number","data":29}]}`; keys != want {
		t.Errorf("the keys are %s", keys)
	}
	testutil.WantError(t, m.SendKeys(t.Context(), 100, []string{"bogus"}), model.ErrInvalid,
		"key: QEMU does not recognize bogus; use key names such as ret, f1 or ctrl-alt-delete (Parameter 'data' does "+
			"not accept value 'bogus')")
	if output, err := m.Monitor(t.Context(), 100, "info status"); err != nil || output != "VM status: running\r\n" ||
		line != `{"command-line":"info status"}` {
		t.Errorf("%q %v: %s", output, err, line)
	}
	_, err := m.Monitor(t.Context(), 100, "migrate tcp:elsewhere:1")
	testutil.WantError(t, err, model.ErrInvalid,
		"command: this command would bypass the cluster; use `sauh vm migrate 100`")
}
