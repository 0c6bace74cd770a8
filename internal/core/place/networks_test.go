package place_test

import (
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
)

// withNetworkFaults is n1 with six guests on the network "lab", and the empty nodes n2 and n3. faults has a letter for
// each node: m if it lacks the bridge, p if it has a problem with it.
func withNetworkFaults(faults string) place.Cluster {
	c := place.Cluster{Mode: place.Static}
	for i, name := range []string{"n1", "n2", "n3"} {
		n := place.Node{Name: name, State: place.Online, MemoryMiB: 16384, CPUs: 8}
		if faults[i] != '-' {
			fault := place.NetworkFault{Reason: name + " lacks lab", Missing: faults[i] == 'm'}
			n.NetworkFaults = map[string]place.NetworkFault{"lab": fault}
		}
		c.Nodes = append(c.Nodes, n)
	}
	for id := model.VMID(100); id < 106; id++ {
		c.Guests = append(c.Guests, place.Guest{
			VMID: id, Node: "n1", MemoryMiB: 1024, CPUs: 1, HA: true, Networks: []string{"lab"},
		})
	}
	return c
}

func TestEveryPlacementConsidersTheGuestsNetworks(t *testing.T) {
	for _, tc := range []struct{ faults, recovered, moved, reason string }{
		{"---", "n2", "n2", ""},
		{"-m-", "n3", "n3", ""},
		{"-p-", "n3", "n3", ""},
		{"-mm", "", "", "n2 lacks lab; n3 lacks lab"},
		{"-mp", "n3", "", "although n3 lacks lab"},
		{"pmp", "n3", "n3", "although n3 lacks lab"},
		{"pp-", "n3", "n2", ""},
	} {
		t.Run(tc.faults, func(t *testing.T) {
			c := withNetworkFaults(tc.faults)
			first := place.WhatIf(c, "n1")[0]
			if why := place.Explain(first.Verdicts); first.Node != tc.recovered || !strings.Contains(why, tc.reason) {
				t.Errorf("recovered on %q, want %q with %q: %s", first.Node, tc.recovered, tc.reason, why)
			}
			target := func(moves []place.Move) string { return append(moves, place.Move{})[0].To }
			params := place.DefaultBalanceParams()
			params.Hold = 0
			if _, moves, _ := (place.Balancer{}).Step(time.Second, c, params); target(moves) != tc.moved {
				t.Errorf("rebalanced by %+v, want a move to %q", moves, tc.moved)
			}
			if why, _ := place.NewPlanner(c).Check("vm:100", "n2"); (why == "") != (tc.moved == "n2") {
				t.Errorf("a request to migrate to n2 is answered with %q", why)
			}
			c.Nodes[0].State = place.Maintenance
			if moves := place.NewPlanner(c).Evaluate(); target(moves) != tc.moved {
				t.Errorf("maintenance causes %+v, want a move to %q", moves, tc.moved)
			}
		})
	}
}
