package pveconf_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const rulesCfg = `# who goes where
node-affinity: db-near
	nodes n1:2,n2
	resources vm:100,vm:101
	strict 1
	comment the databases%3A near their disks

resource-affinity: web-apart
	resources vm:200,ct:201
	affinity negative
	domain rack
	# nobody knows this key
	since 2026
	disable

resource-affinity: chatty
	resources vm:300,fa:301
	affinity positive
	strict 0
	weight 20
`

var noSection = cmpopts.IgnoreFields(pveconf.HARule{}, "Section")

func TestParseHARules(t *testing.T) {
	got, err := pveconf.ParseHARules([]byte(rulesCfg))
	if err != nil {
		t.Fatal(err)
	}
	want := []pveconf.HARule{
		{
			Type: pveconf.NodeAffinity, ID: "db-near", Resources: []string{"vm:100", "vm:101"}, Strict: true,
			Nodes:   []pveconf.RuleNode{{Name: "n1", Priority: 2}, {Name: "n2"}},
			Comment: "the databases: near their disks",
		},
		{
			Type: pveconf.ResourceAffinity, ID: "web-apart", Resources: []string{"vm:200", "ct:201"}, Strict: true,
			Affinity: pveconf.Negative, Domain: pveconf.DomainRack, Disabled: true,
		},
		{
			Type: pveconf.ResourceAffinity, ID: "chatty", Resources: []string{"vm:300", "fa:301"},
			Affinity: pveconf.Positive, Domain: pveconf.DomainNode, Weight: 20,
		},
	}
	if diff := cmp.Diff(want, got, noSection); diff != "" {
		t.Errorf("rules differ (-want +got):\n%s", diff)
	}
}

func TestInvalidRuleReportsLineAndReason(t *testing.T) {
	ra := "resource-affinity: r1\n\tresources vm:100,vm:101\n"
	na := "node-affinity: r1\n\tresources vm:100\n"
	tests := map[string]struct{ text, want string }{
		"type": {
			"group: r1\n\tresources vm:100\n",
			`line 1: type: invalid rule type "group"; use node-affinity or resource-affinity`,
		},
		"name": {
			"node-affinity: 1\n", `line 1: rule: invalid rule name "1"; start with a letter, followed by one or more ` +
				`letters, digits, '-' or '_'`,
		},
		"name twice": {
			na + "\tnodes n1\nresource-affinity: r1\n\tresources vm:1,vm:2\n\taffinity positive\n",
			`line 4: rule: r1 is already defined in line 1; rename one of the two`,
		},
		"no resource": {
			"node-affinity: r1\n\tnodes n1\n",
			`line 1: resources: rule r1 has no resources; specify a list such as vm:100,vm:101`,
		},
		"resource": {
			"node-affinity: r1\n\tresources 100\n",
			`line 2: resources: invalid HA resource ID "100"; use type:id, such as vm:100`,
		},
		"resource twice": {
			"node-affinity: r1\n\tresources vm:1,vm:1\n",
			`line 2: resources: vm:1 is listed twice; remove one of the two`,
		},
		"no node": {
			na, `line 1: nodes: rule r1 has no nodes; specify a list such as n1:2,n2`,
		},
		"node": {
			na + "\tnodes n_1\n",
			`line 3: nodes: invalid node "n_1"; use a node name with an optional priority, such as n1:2`,
		},
		"priority": {
			na + "\tnodes n1:-1\n", `line 3: nodes: invalid priority in "n1:-1"; use 0 to 2147483647, such as n1:2`,
		},
		"node twice": {
			na + "\tnodes n1:1,n1\n", `line 3: nodes: n1 is listed twice; remove one of the two`,
		},
		"strict": {
			na + "\tnodes n1\n\tstrict perhaps\n", `line 4: strict: "perhaps" is not a boolean; use 1 or 0`,
		},
		"affinity in a node affinity rule": {
			na + "\tnodes n1\n\taffinity positive\n",
			`line 4: affinity: not supported by a node-affinity rule; remove the option`,
		},
		"no affinity": {
			ra, `line 1: affinity: invalid value ""; use positive to keep the resources together, ` +
				`or negative to keep them apart`,
		},
		"nodes in a resource affinity rule": {
			ra + "\tnodes n1\n", `line 3: nodes: not supported by a resource-affinity rule; remove the option`,
		},
		"domain": {
			ra + "\taffinity negative\n\tdomain room\n", `line 4: domain: invalid value "room"; use node, rack or site`,
		},
		"weight in a strict rule": {
			ra + "\taffinity negative\n\tweight 5\n",
			`line 4: weight: not supported by a strict rule; remove the option, or add strict 0`,
		},
		"weight": {
			ra + "\taffinity negative\n\tstrict 0\n\tweight 0\n", `line 5: weight: invalid weight "0"; use 1 to 1000`,
		},
		"comment": {
			na + "\tnodes n1\n\tcomment " + strings.Repeat("x", 4097) + "\n",
			`line 4: comment: is 4097 characters long; the limit is 4096`,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := pveconf.ParseHARules([]byte(tt.text))
			if !errors.Is(err, model.ErrInvalid) {
				t.Fatalf("got %v, want an invalid rule", err)
			}
			if diff := cmp.Diff(tt.want, err.Error()); diff != "" {
				t.Errorf("sentence differs (-want +got):\n%s", diff)
			}
		})
	}
}

const groupsCfg = `group: fast
	nodes n2:2,n3
	nofailback 1

group: only-n1
	nodes n1
	restricted 1
	comment the licence is for n1

group: empty
	nodes n1
`

func TestHAGroupsAreConvertedToRules(t *testing.T) {
	groups, err := pveconf.ParseHAGroups([]byte(groupsCfg))
	if err != nil {
		t.Fatal(err)
	}
	resources, err := pveconf.ParseHAResources(
		[]byte(
			"vm: 101\n\tgroup fast\nvm: 100\n\tgroup fast\nct: 200\n\tgroup only-n1\nvm: 300\nvm: 400\n\tgroup gone\n",
		),
	)
	if err != nil {
		t.Fatal(err)
	}
	old := []pveconf.HARule{{Type: pveconf.NodeAffinity, ID: "ha-group-fast"}, {Type: pveconf.NodeAffinity, ID: "mine"}}
	rs, changed := pveconf.GroupsToRules(groups, old, resources)
	want := []pveconf.HARule{
		{Type: pveconf.NodeAffinity, ID: "mine"},
		{
			Type: pveconf.NodeAffinity, ID: "ha-group-fast", Resources: []string{"vm:100", "vm:101"},
			Nodes:   []pveconf.RuleNode{{Name: "n2", Priority: 2}, {Name: "n3"}},
			Comment: "Generated from HA group 'fast'.",
		},
		{
			Type: pveconf.NodeAffinity, ID: "ha-group-only-n1", Resources: []string{"ct:200"},
			Nodes: []pveconf.RuleNode{{Name: "n1"}}, Strict: true, Comment: "the licence is for n1",
		},
	}
	if diff := cmp.Diff(want, rs); diff != "" {
		t.Errorf("rules differ (-want +got):\n%s", diff)
	}
	text, err := pveconf.PrintHAResources(changed)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff("vm: 101\n\tfailback 0\n\nvm: 100\n\tfailback 0\n\nct: 200\n\nvm: 300\n\nvm: 400\n",
		string(text)); diff != "" {
		t.Errorf("resources differ (-want +got):\n%s", diff)
	}
	if resources[0].Group != "fast" || len(old) != 2 || old[0].ID != "ha-group-fast" {
		t.Error("the arguments were changed")
	}
}

func TestInvalidGroupReportsLineAndReason(t *testing.T) {
	for text, want := range map[string]string{
		"vm: 100\n": `line 1: type: invalid type "vm"; use group`,
		"group: g\n": `line 1: group: invalid group name "g"; start with a letter, followed by one or more letters, ` +
			`digits, '-' or '_'`,
		"group: gg\n": `line 1: nodes: group gg has no nodes; specify a list such as n1:2,n2`,
		"group: gg\n\tnodes n1\n\tnofailback x\n": `line 3: nofailback: "x" is not a boolean; use 1 or 0`,
		"group: gg\n\tnodes n1\n\trestricted x\n": `line 3: restricted: "x" is not a boolean; use 1 or 0`,
	} {
		if _, err := pveconf.ParseHAGroups([]byte(text)); err == nil || err.Error() != want {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

const datacenterCfg = `# the house
keyboard: de
ha: shutdown_policy=migrate
email_from: a@b.c
memory-overcommit: 150,reserve=4096
crs: ha=dynamic,ha-rebalance-on-start=1,ha-auto-rebalance=1,ha-auto-rebalance-threshold=20,ha-auto-rebalance-hold-duration=6
`

func TestParseDatacenterHASettings(t *testing.T) {
	d, err := pveconf.ParseDatacenter([]byte(datacenterCfg))
	if err != nil {
		t.Fatal(err)
	}
	got, err := d.HA()
	if err != nil {
		t.Fatal(err)
	}
	want := pveconf.DatacenterHA{ShutdownPolicy: pveconf.ShutdownMigrate, CRS: pveconf.CRS{
		Mode: "dynamic", RebalanceOnStart: true, AutoRebalance: true, Threshold: 0.2, Margin: 0.1, HoldRounds: 6,
		Method: "bruteforce",
	}, MemoryPercent: 150, ReserveMiB: 4096}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("settings differ (-want +got):\n%s", diff)
	}
	if hold := got.CRS.Hold(); hold != 2*time.Minute {
		t.Errorf("hold %s, want 2m", hold)
	}
	if diff := cmp.Diff(datacenterCfg, string(d.Print())); diff != "" {
		t.Errorf("unchanged file differs (-want +got):\n%s", diff)
	}
}

func TestAnEmptyDatacenterHasTheDefaults(t *testing.T) {
	d, err := pveconf.ParseDatacenter(nil)
	if err != nil {
		t.Fatal(err)
	}
	got, err := d.HA()
	if err != nil || len(d.Print()) != 0 {
		t.Errorf("got %v, and printed %q", err, d.Print())
	}
	if diff := cmp.Diff(pveconf.DefaultDatacenterHA(), got); diff != "" {
		t.Errorf("settings differ (-want +got):\n%s", diff)
	}
}

func TestInvalidDatacenterSettingReportsLineAndReason(t *testing.T) {
	for text, want := range map[string]string{
		"a: b\nrubbish\n": `line 2: line: invalid setting "rubbish"; ` +
			`use the form "key: value"`,
		"a: b\na: c\n": `line 2: a: already set in line 1; remove one of the two`,
		"a: b\nha: shutdown_policy=pray\n": `line 2: ha: invalid value shutdown_policy=pray; ` +
			`use conditional, freeze, failover, migrate`,
		"crs: ha=best\n": `line 1: crs: invalid value ha=best; use basic, static, dynamic`,
		"crs: ha-rebalance-on-start=perhaps\n": `line 1: crs: ha-rebalance-on-start=perhaps is not a boolean; ` +
			`use 1 or 0`,
		"crs: ha-auto-rebalance-margin=5\n": `line 1: crs: ha-auto-rebalance-margin requires ` +
			`ha-auto-rebalance; add ha-auto-rebalance=1 or remove the option`,
		"crs: ha-auto-rebalance-threshold=101\n": `line 1: crs: invalid value ha-auto-rebalance-threshold=101; ` +
			`use a number from 0 to 100`,
		"crs: ha-auto-rebalance-hold-duration=NaN\n": `line 1: crs: ` +
			`invalid value ha-auto-rebalance-hold-duration=NaN; use a number from 0 to 1.5768e+06`,
		"crs: ha-auto-rebalance-method=dice\n": `line 1: crs: invalid value ha-auto-rebalance-method=dice; ` +
			`use bruteforce, topsis`,
		"memory-overcommit: 80\n": `line 1: memory-overcommit: invalid value "80"; ` +
			`use 100 to 1000 (percent of a node's memory)`,
		"memory-overcommit: 100,reserve=0\n": `line 1: memory-overcommit: invalid value reserve=0; ` +
			`use 256 to 16777216 MiB`,
		"crs: static\n": `line 1: crs: value without key, but schema does not define a ` +
			`default key: "static"`,
	} {
		d, err := pveconf.ParseDatacenter([]byte(text))
		if err == nil {
			_, err = d.HA()
		}
		if err == nil || err.Error() != want {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}
