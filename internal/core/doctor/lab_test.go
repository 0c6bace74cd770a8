package doctor

import (
	"strings"
	"testing"
)

// A lab is a simulated cluster on one host, in which some warnings are expected.
func TestLabDowngradesOnlyItsUsualWarnings(t *testing.T) {
	f := healthyCluster()
	f.Nodes[0].DNSError, f.Nodes[0].Firewall = "no route", "nft failed"
	for _, lab := range []bool{false, true} {
		for i := range f.Nodes {
			f.Nodes[i].Lab = lab
		}
		got := Evaluate(f)
		if len(got) != 2 || got[0].Code != FirewallFailed || got[0].Severity != Error {
			t.Fatalf("lab=%v: the findings are %+v", lab, got)
		}
		if names := got[1]; (names.Severity == Note) != lab || strings.Contains(names.Remedy, "usual in a lab") != lab {
			t.Errorf("lab=%v: the finding is %+v", lab, names)
		}
	}
}
