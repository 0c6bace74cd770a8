package hacontrol_test

import (
	"encoding/json"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/testutil"
)

func TestAResetByHADoesNotResumeAGuestThatAnIOErrorStopped(t *testing.T) {
	n := agenttest.NewHANode(t)
	q := n.FakeVM(true)
	q.Handle("system_reset", func(json.RawMessage) (any, error) { return nil, nil })
	q.Handle("query-status", func(json.RawMessage) (any, error) {
		if slices.Contains(q.Commands(), "system_reset") {
			return map[string]any{"status": "prelaunch"}, nil
		}
		return map[string]any{"status": "io-error"}, nil
	})
	_, err := n.Member.Worker.Do(t.Context(), ha.Reset{VMID: 100})
	testutil.Must(t, err)
	if got := q.Commands(); !slices.Contains(got, "system_reset") || slices.Contains(got, "cont") {
		t.Errorf("QEMU received %v, want system_reset and no cont", got)
	}
}
