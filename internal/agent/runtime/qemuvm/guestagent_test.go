package qemuvm_test

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qga"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
)

// withAgent gives guest 100 a process with a guest agent.
func withAgent(n *agenttest.Node, disks ...qemu.Disk) *qgatest.Agent {
	n.T.Helper()
	spec := qemu.Spec{VMID: 100, RunDir: n.Paths.QEMURun(), GuestAgent: true, Disks: disks}
	n.AddRunningVM(spec)
	a := qgatest.Start()
	n.T.Cleanup(a.Close)
	testutil.Must(n.T, a.Listen(n.T.Context(), spec.AgentSocket()))
	return a
}

func ask(n *agenttest.Node, command string) (string, error) {
	reply, err := n.Member.Backend.Agent.AgentCommand(n.T.Context(), 100, command)
	return string(reply), err
}

func TestMissingGuestAgentIsExplained(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	file := model.GuestConfigKey("n1", 100)
	_, err := ask(n, "ping")
	testutil.WantError(t, err, model.ErrInvalid,
		"No QEMU guest agent configured; run `sauh vm set 100 --set agent=1`, then stop and start the guest")
	n.Put(file, "agent: 1\n")
	_, err = ask(n, "ping")
	testutil.WantError(t, err, model.ErrBusy, "VM 100 is not running")
	ended := n.AddRunning(100)
	_, err = ask(n, "ping")
	testutil.WantError(t, err, model.ErrUnavailable, "QEMU guest agent is not running: the guest was started without "+
		"an agent port; run `sauh vm reboot 100` to add it")
	ended()
	n.AddRunningVM(qemu.Spec{VMID: 100, RunDir: n.Paths.QEMURun(), GuestAgent: true}) // no listener
	_, err = ask(n, "ping")
	testutil.WantError(t, err, model.ErrUnavailable, "QEMU guest agent is not running")
}

func TestGuestAgentCommands(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "agent: 1\n")
	a := withAgent(n)
	a.Handle("guest-get-time", func(json.RawMessage) (any, error) { return 12, nil })
	a.Handle("guest-exec", func(args json.RawMessage) (any, error) {
		if diff := cmp.Diff(`{"path":"/bin/ls","arg":["-l"],"input-data":"eA==","capture-output":true}`,
			string(args)); diff != "" {
			t.Error(diff)
		}
		return map[string]int{"pid": 7}, nil
	})
	a.Handle("guest-exec-status", func(json.RawMessage) (any, error) { return nil, errors.New("PID 7 does not exist") })
	for command, want := range map[string]string{
		"ping": "{}", "get-time": "12",
		"get-users": `{"error":{"class":"CommandNotFound","desc":"The command guest-get-users has not been found"}}`,
	} {
		if got, err := ask(n, command); err != nil || got != want {
			t.Errorf("%s: %s %v", command, got, err)
		}
	}
	if pid, err := n.Member.Backend.Agent.AgentExec(t.Context(), 100, []string{"/bin/ls", "-l"},
		[]byte("x")); err != nil || pid != 7 {
		t.Errorf("%d %v", pid, err)
	}
	_, err := n.Member.Backend.Agent.AgentExecStatus(t.Context(), 100, 7)
	testutil.WantError(t, err, model.ErrInvalid, "Agent error: PID 7 does not exist")
}

// Otherwise HA would restart the guest immediately.
func TestAgentShutdownSetsHAStateToStopped(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "agent: 1\n")
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
	a := withAgent(n)
	a.Handle("guest-shutdown", func(json.RawMessage) (any, error) {
		if got := n.Get(state.HAResourcesKey); got != "vm: 100\n\tstate stopped\n" {
			t.Errorf("the shutdown was requested while HA has %q", got)
		}
		return nil, qga.ErrNoResponse
	})
	if got, err := ask(n, "shutdown"); err != nil || got != "{}" {
		t.Errorf("%s %v", got, err)
	}
	if !cmp.Equal(a.Commands()[len(a.Commands())-1], "guest-shutdown") {
		t.Errorf("the guest agent received %v", a.Commands())
	}
}

func TestHAKeepsGuestThatRefusesShutdown(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "agent: 1\n")
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
	withAgent(n).Handle("guest-suspend-disk", func(json.RawMessage) (any, error) {
		return nil, errors.New("hibernation is masked")
	})
	if got, err := ask(n, "suspend-disk"); err != nil || !strings.Contains(got, "hibernation is masked") {
		t.Errorf("%s %v", got, err)
	}
	if got := n.Get(state.HAResourcesKey); got != "vm: 100\n\tstate started\n" {
		t.Errorf("HA has %q, and would force the guest to stop", got)
	}
}
