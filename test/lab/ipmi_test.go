//go:build lab

package labtest

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/lab"
)

// ipmiOf returns the name of a node's IPMI fence method, as `sauh ha fence list` and the log show it.
func ipmiOf(node string) string { return "ipmi: " + node + "-ipmi" }

func TestIPMIFenceTestAgainstTheSimulator(t *testing.T) {
	r := open(t)
	r.UseBMCsWith(pveconf.FenceIPMI)
	a := r.Must("n1", "ha fence-test n3")
	if !strings.Contains(a.out, ipmiOf("n3")+"  tested") || !strings.Contains(a.out, "responded in") {
		t.Errorf("got %s", a)
	}
	r.breakBMC("n3", "wrong")
	if a := r.Sauh("n1", "ha fence-test n3"); a.code != 1 || !strings.Contains(a.out, "belongs to another machine") {
		t.Errorf("a BMC that is cabled to another node: %s", a)
	}
	for _, n := range nodes() {
		if st := r.Node(n); st.Power != lab.StateOn {
			t.Errorf("%s is %s", n, st.Power)
		}
	}
}

func TestIsolatedNodeIsFencedByIPMI(t *testing.T) {
	r := open(t)
	r.UseBMCsWith(pveconf.FenceIPMI)
	lost := r.otherThan(r.Cluster("n1").Manager, r.Cluster("n1").Leader)
	g := r.Guest(100).On(lost).WithHA()
	old := g.QEMU()
	l := g.StartWriteVerifier()
	since := r.Unplug(lost)
	g.MustStartElsewhere(lost, since)
	r.managerLogged(since, ipmiOf(lost)+" fences "+lost)
	fencedAt := r.MustBeFencedByBMC(lost, pveconf.FenceIPMI, since)
	if n := r.Node(lost); n.Power != lab.StateOff || len(n.PIDs) != 0 || n.Why != "by command" {
		t.Errorf("%s is %s, %s, processes %v", lost, n.Power, n.Why, n.PIDs)
	}
	g.MustHaveExitedBefore(old, fencedAt)
	g.MustRespond(waitTimeout)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

// breakBMC breaks a node's BMC.
func (r *testLab) breakBMC(node string, f lab.BMCFault) {
	r.t.Helper()
	if err := r.BMC(r.t.Context(), node, f); err != nil {
		r.t.Fatal(err)
	}
}
