package hacontrol_test

import (
	"encoding/json"
	"errors"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// The guest ignores its power button, so it would be forced off after a minute.
func TestWithdrawnStopLeavesGuestRunning(t *testing.T) {
	for name, next := range map[string]string{
		"started": "vm: 100\n\tstate started\n",
		"ignored": "vm: 100\n\tstate ignored\n",
		"removed": "",
	} {
		t.Run(name, func(t *testing.T) {
			n, _, _ := agenttest.NewStartNode(t)
			n.Put(state.HAResourcesKey, "vm: 100\n\tstate disabled\n")
			n.AddRunningVM(agenttest.RunningSpec())
			vms := qmptest.NewCluster()
			t.Cleanup(vms.Close)
			pressed := make(chan struct{})
			q := vms.Start("n1")
			q.Handle("system_powerdown", func(json.RawMessage) (any, error) { close(pressed); return struct{}{}, nil })
			testutil.Must(t, q.Listen(t.Context(), qemuvm.Of(n.Member.Processes.Get(100)).Spec().QMPSocket()))
			result := make(chan error, 1)
			go func() {
				_, err := n.Member.Worker.Do(t.Context(), ha.Stop{VMID: 100, Reason: "the requested state is disabled"})
				result <- err
			}()
			<-pressed
			n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n") // no change
			n.Put(state.HAResourcesKey, "vm: 7\n")                    // an unreadable file is ignored
			select {
			case err := <-result:
				t.Fatalf("the stop ended although it is still wanted: %v", err)
			default:
			}
			n.Put(state.HAResourcesKey, next)
			if err := <-result; !errors.Is(err, model.ErrConflict) {
				t.Errorf("the stop ended with %v", err)
			}
			if p := n.Member.Processes.Get(100); p == nil || !p.Running() {
				t.Error("the guest was stopped")
			}
			if held := n.Member.Worker.Locks.Holders(); len(held) > 0 {
				t.Errorf("the guest's lock is still held: %v", held)
			}
		})
	}
}
