package ha_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

func TestARecoveryWaitsForABridgeButNotForAHealthyNetwork(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.edit(100, func(g *ha.Guest) { g.Networks = []string{"lab"} })
	fault := func(node string, missing bool) {
		s.node(node).member.NetworkFaults = map[string]place.NetworkFault{
			"lab": {Reason: node + " lacks lab", Missing: missing},
		}
	}
	fault("n2", true)
	fault("n3", false)
	s.run(second)
	if to, why := s.assess().DrainTarget(100, nil); to != "" || why != "n2 lacks lab; n3 lacks lab" {
		t.Errorf("drain target = %q: %s", to, why)
	}
	fault("n3", true)
	s.die("n1")
	s.run(20 * second)
	if st := s.status(100); st.State != ha.StatusRecovery ||
		!strings.Contains(st.Reason, "n2 lacks lab; n3 lacks lab") {
		t.Fatalf("without a bridge: %+v", st)
	}
	fault("n3", false)
	s.run(5 * second)
	s.wantGuests("vm:100 n3 started running")
}
