package hacontrol_test

import (
	"context"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestHAInterruptsABackupToStartOrStopItsGuest(t *testing.T) {
	for by, action := range map[string]ha.Action{"HA: start": ha.Start{VMID: 100}, "HA: stop": ha.Stop{VMID: 100}} {
		n, _, _ := agenttest.NewStartNode(t)
		// Give the node a valid lease.
		n.SetEpoch(1)
		n.Put(state.HAResourcesKey, "vm: 100\n")
		n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
		backup := n.HoldForBackup(100)
		if busy := n.Member.Worker.View().Busy; len(busy) > 0 {
			t.Errorf("the worker would wait for %v", busy)
		}
		_, err := n.Member.Worker.Do(t.Context(), action) // the test's QEMU exits at once
		if err != nil && (strings.Contains(err.Error(), "locked") || strings.Contains(err.Error(), "busy")) {
			t.Errorf("%s: %v", by, err)
		}
		if cause := context.Cause(backup); cause == nil || !strings.Contains(cause.Error(), by) {
			t.Errorf("%s: the backup ends with %v", by, cause)
		}
	}
}

func TestLeaseLossCancelsBackupOfStoppedHAGuest(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	n.Put(model.GuestConfigKey("n1", 101), "memory: 32\n")
	managed, other := n.HoldForBackup(100), n.HoldForBackup(101)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); n.Member.Worker.Run(ctx) }()
	testutil.Eventually(t, "the backup has ended", func() bool { return !n.Member.Tasks.Locks.IsHeld(100) })
	cancel()
	<-done
	if managed.Err() == nil || other.Err() != nil {
		t.Errorf("the resource's backup: %v; the other one: %v", managed.Err(), other.Err())
	}
}
