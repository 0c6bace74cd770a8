package qemuvm_test

import (
	"io"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/runtime/addresses"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestARunningVMOffersItsStatusConsoleAndAddresses(t *testing.T) {
	n := agenttest.NewNode(t)
	n.BootVM("memory: 16\nkvm: 0\nagent: 1\n")
	if row := testutil.Value(n.Member.Inventory.Get(t.Context(), 100))(t); row.QMPStatus != "running" ||
		row.QEMU == "" {
		t.Errorf("status: %+v", row)
	}
	display := testutil.Value(n.Member.Inventory.Console(t.Context(), 100, "display"))(t)
	defer display.Close()
	if got := testutil.Value(io.ReadAll(io.LimitReader(display, 3)))(t); string(got) != "RFB" {
		t.Errorf("the display begins with %q", got)
	}
	for _, busy := range []bool{false, true} {
		running := addresses.RunningGuests(n.Member.Guests, n.Member.Processes, func(model.VMID) bool { return busy })()
		if queried := running[0].Query != nil; queried == busy {
			t.Errorf("busy: %t, guest agent queried: %t", busy, queried)
		}
	}
}
