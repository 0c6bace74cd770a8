package sim

import (
	"strings"
	"testing"
)

// The scenarios here cover parts of the input format, and HA behavior, that those in testdata do not.
func TestScenariosAboutRecoveryAndRunningGuests(t *testing.T) {
	const (
		off    = `"hardware_status": {"node1": {}, "node2": {}, "node3": {}}`
		boot   = `["power node1 on", "power node2 on", "power node3 on"]`
		pinned = `"service_config": {"vm:110": {"node": "node3", "state": "started"}},
			"rules_config": [{"type": "node-affinity", "id": "pin", "nodes": "node3", "resources": "vm:110", "strict": 1}]`
	)
	all, err := ReadScenarios(strings.NewReader(`[{
		"name": "disabling a resource ends its recovery",
		"inputs": {` + off + `, ` + pinned + `,
			"cmdlist": [` + boot + `, ["power node3 off"], ["service vm:110 stop 1"], ["service vm:110 disabled"]]},
		"outcome": {"final": {"vm:110": {"ha_state": "stopped", "node": "node3"}}}
	}, {
		"name": "a resource that was disabled in recovery stays stopped when its node returns",
		"inputs": {` + off + `, ` + pinned + `,
			"cmdlist": [` + boot + `, ["power node3 off"], ["service vm:110 disabled"], ["power node3 on"]]},
		"outcome": {"final": {"vm:110": {"ha_state": "stopped", "node": "node3"}}}
	}, {
		"name": "a resource that is found in recovery starts when its only node returns",
		"inputs": {` + pinned + `, "cmdlist": [["power node3 on"]],
			"hardware_status": {"node1": {"power": "on", "network": "on"}, "node2": {"power": "on"}, "node3": {"power": "off"}},
			"manager_status": {"service_status": {"vm:110": {"node": "node3", "state": "recovery"}}}},
		"outcome": {"final": {"vm:110": {"ha_state": "started", "node": "node3", "running": true}}}
	}, {
		"name": "rebalance-on-start moves only guests that are not running",
		"inputs": {` + off + `, "datacenter.cfg": {"crs": {"ha": "basic", "ha-rebalance-on-start": 1}},
			"cmdlist": [` + boot + `, ["service vm:110 add node3 started 1"], ["service vm:111 add node3 started 1"],
				["service vm:112 add node3 started 0"]]},
		"expect": {"max_moves": {"vm:110": 0, "vm:111": 0, "vm:112": 1}},
		"outcome": {"final": {
			"vm:110": {"ha_state": "started", "node": "node3", "running": true},
			"vm:111": {"ha_state": "started", "node": "node3", "running": true},
			"vm:112": {"ha_state": "started", "node": "node1", "running": true}}}
	}]`))
	if err != nil {
		t.Fatal(err)
	}
	for i := range all {
		t.Run(all[i].Name, func(t *testing.T) {
			if v := RunScenario(&all[i], nil); !v.OK {
				t.Error(strings.Join(v.Differs, "\n"))
			}
		})
	}
}
