package agent_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// allocationsPerCreate counts the allocations for creating one guest on a node that has many, including those of the
// components that react to the change. Reading a guest's configuration allocates, so a pass over all guests shows in
// the count.
func allocationsPerCreate(t *testing.T, guests int) float64 {
	n := agenttest.NewNode(t)
	n.Put(state.ClusterFirewallKey, "[OPTIONS]\nenable: 1\n")
	n.Member.Filter.Set = func(context.Context, *firewall.File, []firewall.Guest) error { return nil }
	var ops []store.Op
	next := model.MinVMID
	for ; len(ops) < guests; next++ {
		config := fmt.Appendf(nil, "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\nscsi0: nas:vm-%s-disk-0\n", next)
		ops = append(ops, store.Put(model.GuestConfigKey("n1", next), config))
	}
	for part := range slices.Chunk(ops, 100) {
		(&largeCluster{Node: n}).commit(part)
	}
	n.Sync()
	return testing.AllocsPerRun(10, func() {
		testutil.Must(t, n.Create(next))
		n.Member.Worker.View()
		testutil.Must(t, n.Member.Filter.Ready(t.Context(), next))
		next++
	})
}

func TestTheWorkOfCreatingAGuestDoesNotGrowWithTheNumberOfGuests(t *testing.T) {
	few, many := allocationsPerCreate(t, 30), allocationsPerCreate(t, 3000)
	t.Logf("%.0f allocations with 30 guests, %.0f with 3,000", few, many)
	if many > 1.5*few {
		t.Error("want at most 1.5 times as many")
	}
}
