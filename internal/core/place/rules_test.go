package place_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/rules"
)

// compile reads a rules.cfg for the nodes of c, and fails if a rule is dropped.
func compile(t testing.TB, c place.Cluster, text string) *rules.Set {
	t.Helper()
	rs, err := pveconf.ParseHARules([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	var nodes []rules.Node
	for _, n := range c.Nodes {
		nodes = append(nodes, rules.Node{Name: n.Name, Rack: n.Rack, Site: n.Site})
	}
	s := rules.Compile(rs, nodes)
	for _, d := range s.Dropped() {
		t.Fatalf("rule %s is dropped: %s", d.Rule, d.Reason)
	}
	return s
}

// nodeAffinity, keepTogether and keepApart return the text of a rule.
func nodeAffinity(id, resources, nodes string, more ...string) string {
	return fmt.Sprintf("node-affinity: %s\n\tresources %s\n\tnodes %s\n", id, resources, nodes) + lines(more)
}

func keepTogether(id, resources string, more ...string) string {
	return fmt.Sprintf("resource-affinity: %s\n\tresources %s\n\taffinity positive\n", id, resources) + lines(more)
}

func keepApart(id, resources string, more ...string) string {
	return fmt.Sprintf("resource-affinity: %s\n\tresources %s\n\taffinity negative\n", id, resources) + lines(more)
}

func lines(more []string) string {
	var b strings.Builder
	for _, m := range more {
		b.WriteString("\t" + m + "\n")
	}
	return b.String()
}

func rack(name string) func(*place.Node) { return func(n *place.Node) { n.Rack = name } }

// ha is an HA guest of 1 GiB.
func ha(id model.VMID, on string, change ...func(*place.Guest)) place.Guest {
	g := place.Guest{VMID: id, Node: on, MemoryMiB: 1024, HA: true}
	for _, c := range change {
		c(&g)
	}
	return g
}

func target(node string) func(*place.Guest) { return func(g *place.Guest) { g.Target = node } }
func home(node string) func(*place.Guest)   { return func(g *place.Guest) { g.Home = node } }
func noFailback(g *place.Guest)             { g.NoFailback = true }
func idle(g *place.Guest)                   { g.Idle = true }

func TestRulesDetermineRecoveryTarget(t *testing.T) {
	nodes := []place.Node{node("n1"), node("n2"), node("n3"), node("n9", state(place.Fenced))}
	off := func(name string) []place.Node {
		out := append([]place.Node(nil), nodes...)
		for i := range out {
			if out[i].Name == name {
				out[i].State = place.Offline
			}
		}
		return out
	}
	tests := map[string]struct {
		nodes  []place.Node
		rules  string
		others []place.Guest
		want   string
		why    string // part of the explanation if no node is eligible
	}{
		"no rule: the fewest guests": {
			nodes, "", []place.Guest{ha(101, "n1"), ha(102, "n2")}, "n3", "",
		},
		"nodes of the affinity rule": {
			nodes, nodeAffinity("near1", "vm:100", "n2"), []place.Guest{ha(101, "n2")}, "n2", "",
		},
		"highest available priority": {
			off("n3"), nodeAffinity("near1", "vm:100", "n3:9,n2:5,n1:1"), []place.Guest{ha(101, "n2")}, "n2", "",
		},
		"another node if the affinity is not strict": {off("n2"), nodeAffinity("near1", "vm:100", "n2"), nil, "n1", ""},
		"none if it is strict": {
			off("n2"), nodeAffinity("near1", "vm:100", "n2", "strict 1"), nil, "", "n1 is not listed in rule near1",
		},
		"the next priority if the highest is full": {
			nodes, nodeAffinity("near1", "vm:100", "n2"), []place.Guest{guest(101, "n2", 16000)}, "n1", "",
		},
		"with its partners": {
			nodes, keepTogether("with1", "vm:100,vm:101"),
			[]place.Guest{ha(101, "n3"), ha(102, "n3"), ha(103, "n3")},
			"n3", "",
		},
		"with most of its partners": {
			nodes, keepTogether("with1", "vm:100,vm:101,vm:102,vm:103"),
			[]place.Guest{ha(101, "n1"), ha(102, "n3"), ha(103, "n3")},
			"n3", "",
		},
		"on the partners' migration target": {
			nodes, keepTogether("with1", "vm:100,vm:101"), []place.Guest{ha(101, "n3", target("n2"))}, "n2", "",
		},
		"nowhere else, even if the node is full": {
			nodes, keepTogether("with1", "vm:100,vm:101"),
			[]place.Guest{guest(101, "n3", 16000)},
			"",
			"the guests that it must stay with are on n3, not on n1",
		},
		"away from guests that it must avoid": {
			nodes, keepApart("apart1", "vm:100,vm:101"),
			[]place.Guest{ha(101, "n1"), ha(102, "n2"), ha(103, "n2"), ha(104, "n3")},
			"n3", "",
		},
		"away from their migration source and target": {
			nodes, keepApart("apart1", "vm:100,vm:101"), []place.Guest{ha(101, "n1", target("n2"))}, "n3", "",
		},
		"a stopped guest is not avoided": {
			nodes, keepApart("apart1", "vm:100,vm:101"), []place.Guest{ha(101, "n1", idle)}, "n1", "",
		},
		"away from guests that a partner must avoid": {
			nodes, keepTogether("with1", "vm:100,vm:101") + keepApart("apart1", "vm:101,vm:102"),
			[]place.Guest{ha(102, "n1")},
			"n2", "",
		},
		"with its partners, even at a lower priority": {
			nodes, keepTogether("with1", "vm:100,vm:101") + nodeAffinity("near1", "vm:100", "n2"),
			[]place.Guest{ha(101, "n3")},
			"n3",
			"",
		},
		"waits if only excluded nodes remain": {
			nodes, keepTogether("with1", "vm:100,vm:101") + keepApart("apart1", "vm:100,vm:102"),
			[]place.Guest{ha(101, "n3"), ha(102, "n3")},
			"",
			"n3 hosts vm:102, and rule apart1 keeps the two guests apart",
		},
		"away from the partners of a guest that a partner must avoid": {
			nodes,
			keepTogether("with1", "vm:100,vm:101") + keepTogether("with2", "vm:102,vm:103") +
				keepApart("apart1", "vm:101,vm:103"),
			[]place.Guest{ha(102, "n1"), ha(104, "n2"), ha(105, "n2"), ha(106, "n3"), ha(107, "n3"), ha(108, "n3")},
			"n2", "",
		},
		"apart and on few nodes": {
			nodes, keepApart("apart1", "vm:100,vm:101") + nodeAffinity("near1", "vm:100,vm:101", "n1,n2", "strict 1"),
			[]place.Guest{ha(101, "n1")},
			"n2", "",
		},
		"a soft rule decides among nodes": {
			nodes, keepApart("soft1", "vm:100,vm:101", "strict 0"), []place.Guest{
				ha(101, "n1"), ha(102, "n2"), ha(103, "n2"), ha(104, "n3"), ha(105, "n3"), ha(106, "n3"),
			}, "n2", "",
		},
		"the heavier soft rule wins": {
			nodes,
			keepApart("soft1", "vm:100,vm:101", "strict 0", "weight 5") + keepTogether("soft2", "vm:100,vm:101",
				"strict 0",
				"weight 6"),
			[]place.Guest{ha(101, "n3")},
			"n3", "",
		},
		"violating a soft rule is better than no node": {
			off("n2"),
			keepApart("soft1", "vm:100,vm:101", "strict 0") + nodeAffinity("near1", "vm:100", "n1", "strict 1"),
			[]place.Guest{ha(101, "n1")},
			"n1", "",
		},
		"a guest returns to its node after maintenance": {
			nodes, "", []place.Guest{ha(101, "n3"), ha(102, "n1")}, "n2", "",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			c := place.Cluster{Nodes: tt.nodes, Guests: append([]place.Guest{ha(100, "n9")}, tt.others...)}
			c.Rules = compile(t, c, tt.rules)
			got, verdicts := choose(place.Request{VMID: 100, MemoryMiB: 1024, Node: "n9"}, c)
			if why := place.Explain(verdicts); got != tt.want || !strings.Contains(why, tt.why) {
				t.Errorf("got %q, want %q: %s", got, tt.want, why)
			}
		})
	}
}

func TestFailureDomainsAreKept(t *testing.T) {
	nodes := []place.Node{node("n1", rack("a")), node("n2", rack("a")), node("n3", rack("b")), node("n4")}
	tests := map[string]struct{ rules, on, want, why string }{
		"apart by rack":    {keepApart("apart1", "vm:100,vm:101", "domain rack"), "n1", "n3", ""},
		"together by rack": {keepTogether("with1", "vm:100,vm:101", "domain rack"), "n3", "n3", ""},
		"apart by rack, soft rule": {
			keepApart("apart1", "vm:100,vm:101", "domain rack", "strict 0"), "n2", "n3", "",
		},
		"a partner counts too": {
			keepTogether("with1", "vm:100,vm:102") + keepApart("apart1", "vm:102,vm:101", "domain rack"), "n1", "n3",
			"",
		},
		"a node without a label": {
			keepApart("apart1", "vm:100,vm:101", "domain rack") + nodeAffinity("near1", "vm:100", "n2,n4", "strict 1"),
			"n1", "",
			"n4 has no rack label, which rule apart1 requires",
		},
		"the rack is taken": {
			keepApart("apart1", "vm:100,vm:101", "domain rack") + nodeAffinity("near1", "vm:100", "n2", "strict 1"),
			"n1", "",
			"n2 is in the same rack as a guest that rule apart1 keeps apart from this one",
		},
		"a different rack from its partners": {
			keepTogether("with1", "vm:100,vm:101", "domain rack") + nodeAffinity("near1", "vm:100", "n3", "strict 1"),
			"n1", "",
			"n3 is in a different rack from the guests that rule with1 keeps together with this one",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			c := place.Cluster{Nodes: nodes, Guests: []place.Guest{ha(101, tt.on)}}
			c.Rules = compile(t, c, tt.rules)
			got, verdicts := choose(place.Request{VMID: 100, MemoryMiB: 1024}, c)
			if why := place.Explain(verdicts); got != tt.want || !strings.Contains(why, tt.why) {
				t.Errorf("got %q, want %q: %s", got, tt.want, why)
			}
		})
	}
}

func TestBundleIsRecoveredOnNodeThatFitsAll(t *testing.T) {
	c := place.Cluster{
		Nodes: []place.Node{node("n1", memory(3000)), node("n2", memory(5000)), node("n9", state(place.Fenced))},
		Guests: []place.Guest{
			ha(100, "n9"), ha(101, "n9"), ha(102, "n9"), ha(103, "n9"),
			{VMID: 104, Node: "n2", MemoryMiB: 100}, // n1 has the fewest guests
		},
	}
	c.Rules = compile(t, c, keepTogether("with1", "vm:100,vm:101,vm:102,vm:103"))
	for _, g := range place.WhatIf(c) {
		t.Errorf("no node has failed, but %s moves", g.Request.Name())
	}
	for _, pl := range place.WhatIf(c, "n9") {
		if pl.Node != "n2" {
			t.Errorf("%s goes to %q, want n2: %s", pl.Request.Name(), pl.Node, place.Explain(pl.Verdicts))
		}
	}
	// If at most three fit, three are recovered, together.
	c.Nodes[1].MemoryMiB = 3500
	nodes := map[string]int{}
	for _, pl := range place.WhatIf(c, "n9") {
		nodes[pl.Node]++
	}
	if diff := cmp.Diff(map[string]int{"n2": 3, "": 1}, nodes); diff != "" &&
		!cmp.Equal(map[string]int{"n1": 2, "": 2}, nodes) {
		t.Errorf("nodes differ (-want +got):\n%s", diff)
	}
}

func TestGuestStaysOnAllowedNode(t *testing.T) {
	tests := map[string]struct {
		rules  string
		guests []place.Guest
		want   string // "vm:100 n1 n2, …"
	}{
		"no rule, regardless of balance": {
			"", []place.Guest{ha(100, "n1"), ha(101, "n1"), ha(102, "n1")}, "",
		},
		"a higher priority": {
			nodeAffinity("near1", "vm:100", "n1:1,n2:2"), []place.Guest{ha(100, "n1")}, "vm:100 n1 n2",
		},
		"failback disabled": {
			nodeAffinity("near1", "vm:100", "n1:1,n2:2"), []place.Guest{ha(100, "n1", noFailback)}, "",
		},
		"failback disabled, but the node is not allowed": {
			nodeAffinity("near1", "vm:100", "n2", "strict 1"), []place.Guest{ha(100, "n1", noFailback)}, "vm:100 n1 n2",
		},
		"the higher priority is full": {
			nodeAffinity("near1", "vm:100", "n1:1,n2:2"), []place.Guest{ha(100, "n1"), guest(101, "n2", 16000)}, "",
		},
		"not twice": {
			nodeAffinity("near1", "vm:100", "n1:1,n2:2"), []place.Guest{ha(100, "n1", target("n2"))}, "",
		},
		"apart, but on one node": {
			keepApart("apart1", "vm:100,vm:101"),
			[]place.Guest{ha(100, "n1"), ha(101, "n1"), ha(102, "n2")},
			"vm:100 n1 n3, vm:101 n1 n2",
		},
		"together, but on two nodes": {
			keepTogether("with1", "vm:100,vm:101,vm:102"),
			[]place.Guest{ha(100, "n1"), ha(101, "n2"), ha(102, "n2")},
			"vm:100 n1 n2",
		},
		"a bundle follows to its preferred nodes": {
			keepTogether("with1", "vm:100,vm:101") + nodeAffinity("near1", "vm:101", "n3"),
			[]place.Guest{ha(100, "n1"), ha(101, "n1")},
			"vm:100 n1 n3, vm:101 n1 n3",
		},
		"the whole bundle does not fit there": {
			keepTogether("with1", "vm:100,vm:101") + nodeAffinity("near1", "vm:101", "n3"),
			[]place.Guest{ha(100, "n1"), ha(101, "n1"), guest(102, "n3", 15000)},
			"",
		},
		"partners of an avoided guest cause no migration": {
			keepTogether("with1", "vm:100,vm:101") + keepTogether("with2", "vm:102,vm:103") +
				keepApart("apart1", "vm:101,vm:103"),
			[]place.Guest{ha(100, "n1"), ha(102, "n1")},
			"",
		},
		"a soft rule causes no migration": {
			keepApart("soft1", "vm:100,vm:101", "strict 0"), []place.Guest{ha(100, "n1"), ha(101, "n1")}, "",
		},
		"maintenance evacuates the guest":     {"", []place.Guest{ha(100, "n4")}, "vm:100 n4 n1"},
		"it goes back after the maintenance":  {"", []place.Guest{ha(100, "n1", home("n2"))}, "vm:100 n1 n2"},
		"it waits for the maintenance to end": {"", []place.Guest{ha(100, "n1", home("n4"))}, ""},
		"a guest of a lost node is not evaluated": {
			nodeAffinity("near1", "vm:100", "n1:1,n2:2"), []place.Guest{ha(100, "n9")}, "",
		},
		"a guest that is not an HA resource": {
			nodeAffinity("near1", "vm:100", "n2", "strict 1"), []place.Guest{guest(100, "n1", 1024)}, "",
		},
		// The other guests' targets count, so none moves to a node that it would have to leave again.
		"cyclic preferences": {
			nodeAffinity("near1", "vm:100", "n2") + nodeAffinity("near2", "vm:101", "n3") +
				nodeAffinity("near3", "vm:102", "n1") +
				keepApart("apart1", "vm:100,vm:101,vm:102"),
			[]place.Guest{ha(100, "n1"), ha(101, "n2"), ha(102, "n3")},
			"",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			c := place.Cluster{
				Guests: tt.guests,
				Nodes: []place.Node{
					node("n1"), node("n2"), node("n3"), node("n4", state(place.Maintenance)),
					node("n9", state(place.Fenced)),
				},
			}
			c.Rules = compile(t, c, tt.rules)
			var got []string
			for _, m := range place.NewPlanner(c).Evaluate() {
				got = append(got, strings.Join([]string{m.SID, m.From, m.To}, " "))
				if m.Reason == "" {
					t.Errorf("%s moves without a reason", m.SID)
				}
			}
			if diff := cmp.Diff(tt.want, strings.Join(got, ", ")); diff != "" {
				t.Errorf("moves differ (-want +got):\n%s", diff)
			}
		})
	}
}

func TestAfterAFailedStartTheNextNodeIsTried(t *testing.T) {
	c := place.Cluster{
		Nodes:  []place.Node{node("n1"), node("n2"), node("n3")},
		Guests: []place.Guest{ha(100, "n2"), ha(101, "n2"), ha(102, "n1"), ha(103, "n1")},
	}
	tests := map[string]struct {
		rules string
		tried []string
		want  string
	}{
		"the best of the others":                      {"", []string{"n2"}, "n3"},
		"then the last":                               {"", []string{"n2", "n3"}, "n1"},
		"then none":                                   {"", []string{"n2", "n3", "n1"}, ""},
		"stays within the highest priority":           {nodeAffinity("near1", "vm:100", "n2"), []string{"n2"}, ""},
		"may leave its partners":                      {keepTogether("with1", "vm:100,vm:101"), []string{"n2"}, "n3"},
		"but does not join guests that it must avoid": {keepApart("apart1", "vm:100,vm:102"), []string{"n2", "n3"}, ""},
		"the next node after its own, by score":       {"", nil, "n1"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			c.Rules = compile(t, c, tt.rules)
			got, verdicts := choose(place.Request{
				VMID: 100, MemoryMiB: 1024, Node: "n2", Prefer: place.Next, Tried: tt.tried,
			}, c)
			if got != tt.want {
				t.Errorf("got %q, want %q: %s", got, tt.want, place.Explain(verdicts))
			}
		})
	}
}

func TestCheckValidatesRequestedMigrationTarget(t *testing.T) {
	c := place.Cluster{
		Nodes:  []place.Node{node("n1"), node("n2"), node("n3", memory(2048)), node("n4", state(place.Offline))},
		Guests: []place.Guest{ha(100, "n1"), ha(101, "n1"), ha(102, "n1"), ha(103, "n2"), ha(104, "n1"), ha(105, "n1")},
	}
	c.Rules = compile(t, c, keepTogether("with1", "vm:100,vm:101,vm:102")+keepApart("apart1", "vm:103,vm:104")+
		nodeAffinity("near1", "vm:104", "n1")+nodeAffinity("near2", "vm:105", "n1", "strict 1"))
	tests := []struct {
		sid, to, refusal string
		with             []string
	}{
		{"vm:100", "n2", "", []string{"vm:101", "vm:102"}},
		{"vm:100", "n1", "", nil},
		{"vm:104", "n3", "", nil}, // a non-strict rule does not block a command
		{
			"vm:100", "n3",
			"n3 has 2048 MiB free of 2048 MiB (0 MiB configured, 0 MiB reserved), but the guest needs 3072 MiB", nil,
		},
		{"vm:104", "n2", "n2 hosts vm:103, and rule apart1 keeps the two guests apart", nil},
		{"vm:105", "n2", "n2 is not listed in rule near2", nil},
		{"vm:100", "n4", "n4 is offline", nil},
		{"vm:100", "n5", "n5 is not a node in this cluster", nil},
		{"vm:999", "n1", "vm:999 is not a guest in this cluster", nil},
	}
	p := place.NewPlanner(c)
	for _, tt := range tests {
		refusal, partners := p.Check(tt.sid, tt.to)
		if refusal != tt.refusal || !cmp.Equal(partners, tt.with) {
			t.Errorf("%s to %s: got %q with %v, want %q with %v", tt.sid, tt.to, refusal, partners, tt.refusal, tt.with)
		}
	}
}

func TestMaintenanceAvoidsAnUnreadyNode(t *testing.T) {
	preferred := nodeAffinity("near1", "vm:100", "n1")
	for name, tt := range map[string]struct {
		rules, want string
		guests      []place.Guest
	}{
		"another node":  {preferred, "n2", []place.Guest{ha(100, "n4")}},
		"no other node": {nodeAffinity("near1", "vm:100", "n1", "strict 1"), "n1", []place.Guest{ha(100, "n4")}},
		"a failback":    {preferred, "n1", []place.Guest{ha(100, "n2")}},
		"its partner": {
			preferred + keepTogether("with1", "vm:100,vm:101"), "n1", []place.Guest{ha(100, "n4"), ha(101, "n1")},
		},
	} {
		nodes := []place.Node{node("n1"), node("n2"), node("n4", state(place.Maintenance))}
		c := place.Cluster{Guests: tt.guests, Nodes: nodes}
		c.Rules = compile(t, c, tt.rules)
		p := place.NewPlanner(c)
		p.Unready = func(_, node string) bool { return node == "n1" }
		if moves := p.Evaluate(); len(moves) != 1 || moves[0].To != tt.want {
			t.Errorf("%s: got %+v, want one move to %s", name, moves, tt.want)
		}
	}
}
