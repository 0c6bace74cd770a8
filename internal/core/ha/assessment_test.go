package ha_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
)

func (s *testCluster) assess() ha.Assessment {
	return ha.Assess("n1", ha.DefaultParams(), s.view(s.node("n1")))
}

func (s *testCluster) forecast(nodes ...string) []ha.Forecast {
	return ha.ForecastFailure("n1", ha.DefaultParams(), s.view(s.node("n1")), nodes)
}

// The prediction shown to the user matches what the manager then does.
func TestAssessmentPredictsRejectedCommands(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*testCluster)
		target  string
		want    string
	}{
		"current node": {func(*testCluster) {}, "n1", "the guest is on n1 already"},
		"no member":    {func(*testCluster) {}, "n9", "n9 is not a cluster member"},
		"silent":       {func(s *testCluster) { s.die("n2"); s.run(4 * second) }, "n2", "n2 is not online"},
		"maintenance": {func(s *testCluster) {
			s.store.set(model.HARequestPrefix+"n2", ha.NodeRequest{Maintenance: true})
		}, "n2", "n2 is in maintenance mode"},
		"disarmed": {func(s *testCluster) {
			s.store.set(model.HAModeKey, ha.Mode{Disarm: ha.DisarmFreeze})
		}, "n2", "HA is disarmed"},
		"rule": {func(s *testCluster) {
			s.setRules("node-affinity: rule\n\tresources vm:100\n\tnodes n1,n3\n\tstrict 1\n")
		}, "n2", "n2 is not listed in rule rule"},
		"nothing":     {func(*testCluster) {}, "n3", ""},
		"no resource": {func(s *testCluster) { delete(s.resources, 100) }, "n3", "the guest is not an HA resource"},
		"locked": {func(s *testCluster) {
			g := s.guests[100]
			g.Lock = "backup"
			s.guests[100] = g
		}, "n3", "the guest configuration is locked (backup)"},
		"local storage": {func(s *testCluster) {
			g := s.guests[100]
			g.Local = "scsi0 is the file /disk"
			s.guests[100] = g
		}, "n3", "the guest is tied to n1 because scsi0 is the file /disk"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestCluster(t, "n1", "n2", "n3")
			s.guest(100, "n1", pveconf.HAStarted)
			s.run(second)
			c.prepare(s)
			got, _ := s.assess().Refusal(100, ha.Command{Kind: ha.CommandMigrate, Target: c.target})
			if got != c.want {
				t.Errorf("assessment = %q, want %q", got, c.want)
			}
			if c.want != "" {
				return
			}
			s.command(100, ha.Command{Kind: ha.CommandMigrate, Target: c.target})
			s.run(second)
			s.wantGuests("vm:100 " + c.target + " started running")
		})
	}
}

func TestAssessmentNamesBlockersAndPartners(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	s.guest(101, "n2", pveconf.HAStarted)
	s.guest(102, "n1", pveconf.HAStarted)
	s.setRules("resource-affinity: apart\n\tresources vm:100,vm:101\n\taffinity negative\n\nresource-affinity: with\n" +
		"\tresources vm:100,vm:102\n\taffinity positive\n")
	s.run(second)
	p := s.assess()
	if diff := cmp.Diff([]ha.Block{{SID: "vm:101", Rule: "apart"}}, p.Blocks(100, "n2")); diff != "" {
		t.Error(diff)
	}
	refusal, with := p.Refusal(100, ha.Command{Kind: ha.CommandMigrate, Target: "n3"})
	if diff := cmp.Diff([]string{"vm:102"}, with); refusal != "" || diff != "" {
		t.Errorf("%q %s", refusal, diff)
	}
	s.setRules("node-affinity: near\n\tresources vm:100\n\tnodes n1\n\tstrict 1\n")
	if diff := cmp.Diff([]ha.Block{{SID: "vm:100", ByNodes: true, Rule: "near"}},
		s.assess().Blocks(100, "n3")); diff != "" {
		t.Error(diff)
	}
	if got := s.assess().Blocks(101, "n3"); got != nil {
		t.Error(got)
	}
}

// The plan shown to the user is the one that is executed.
func TestForecastMatchesRecovery(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n2", pveconf.HAStarted)
	s.guest(101, "n3", pveconf.HAStarted)
	s.guest(102, "n3", pveconf.HAStarted)
	s.run(second)
	plan := s.forecast("n2")
	if len(plan) != 1 || plan[0].To == "" || len(plan[0].Nodes) != 3 || !plan[0].Nodes[0].Chosen {
		t.Fatalf("%+v", plan)
	}
	to := plan[0].To
	s.die("n2")
	s.run(20 * second)
	s.wantGuests("vm:100 "+to+" started running", "vm:101 n3 started running", "vm:102 n3 started running")
}

func TestAssessmentShowsExcludedNodes(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n2", pveconf.HAStarted)
	s.run(second)
	s.store.set(model.HARequestPrefix+"n2", ha.NodeRequest{Disarm: ha.DisarmIgnore})
	p := s.assess()
	if n := p.Node("n2"); n.Disarm != ha.DisarmIgnore || n.Excluded == "" || n.State != place.Online {
		t.Errorf("%+v", n)
	}
	if n := p.Node("n9"); n != (ha.NodeAssessment{}) {
		t.Errorf("%+v", n)
	}
	// A disarmed node's guests are not recovered, and it accepts none.
	for _, g := range p.Cluster().Guests {
		if g.HA {
			t.Errorf("%+v", g)
		}
	}
	if plan := s.forecast("n2"); plan[0].To != "" || plan[0].Reason != "HA is disarmed on n2" {
		t.Errorf("%+v", plan)
	}
}

// A drain takes local disks along, whereas HA itself does not move such a guest.
func TestDrainTakesLocalDisksAlong(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.guest(100, "n1", pveconf.HAStarted)
	g := s.guests[100]
	g.Local, g.Storages = "scsi0 is on storage own, which is not shared", append(g.Storages, "own")
	s.guests[100] = g
	s.run(second)
	if node, why := s.assess().DrainTarget(100, map[string]string{"n2": "it is full"}); node != "n3" {
		t.Errorf("drain target = %q: %s", node, why)
	}
	if why := s.assess().WhyNotMovable(100); why != "the guest is tied to n1 because "+g.Local {
		t.Errorf("HA excludes the guest because of %q", why)
	}
}
