package setup

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/ha/guard"
)

// node is a fake of n1, one of three nodes, with its agent, its guard (the self-fencing daemon) and systemd.
type node struct {
	noVote        bool
	others        []api.NodeStatus
	ha            api.HAStatus
	offline       int
	guardHasGuest bool // a guest is registered with the guard
	keepsGuest    bool // and stays registered when HA is disarmed
	// noLease: the restarted agent cannot renew the lease.
	noLease   bool
	restarted time.Time
	actions   []string
}

func (n *node) NodeInfo(context.Context, string) (api.NodeInfo, error) {
	age := time.Duration(time.Now().UnixNano()) % time.Second
	if n.noLease && !n.restarted.IsZero() {
		age = time.Since(n.restarted)
	}
	return api.NodeInfo{
		ClusterMember: true, Guard: api.GuardStatus{LeaseMS: (10*time.Second - age).Milliseconds()},
	}, nil
}

func (n *node) ClusterStatus(context.Context) (api.ClusterStatus, error) {
	self := api.NodeStatus{Name: "n1", Votes: 1, Level: ha.MinLevel}
	if n.noVote {
		self.Votes = 0
	}
	nodes := append([]api.NodeStatus{self}, n.others...)
	return api.ClusterStatus{Local: "n1", Nodes: nodes, Quorate: true, TotalVotes: 3 - n.offline, Quorum: 2}, nil
}

func (n *node) HAStatus(context.Context) (api.HAStatus, error) { return n.ha, nil }

func (n *node) HADisarm(_ context.Context, d api.HADisarm) error {
	n.actions, n.guardHasGuest = append(n.actions, "disarm "+d.Node), n.keepsGuest
	return nil
}

func (n *node) HAArm(_ context.Context, name string) error {
	n.actions = append(n.actions, "arm "+name)
	return nil
}

func (n *node) services() services {
	return services{
		agent: n, say: func(string, ...any) {},
		guard: func(context.Context) (s guard.Status, _ error) {
			if n.guardHasGuest {
				s.Groups = make([]lease.GroupStatus, 1)
			}
			return s, nil
		},
		run: func(_ context.Context, argv ...string) ([]byte, error) {
			if argv[1] != "is-active" {
				n.actions, n.restarted = append(n.actions, strings.Join(argv[1:], " ")), time.Now()
			}
			return nil, nil
		},
	}
}

func TestPackageScriptsNeverCauseHAToStopGuests(t *testing.T) {
	on := func(name string) api.HAStatus {
		return api.HAStatus{Services: []api.HAResource{{SID: "vm:100", State: "started", Node: name}}}
	}
	disarmed := on("n1")
	disarmed.Nodes = []api.HANodeStatus{{Node: "n1", Disarm: "ignore"}}
	old := []api.NodeStatus{{Name: "n2", Level: 5}}
	lost := []api.NodeStatus{{Name: "n2", Level: 5, Lost: true}}
	restart, stop := services.restart, services.stop
	for name, c := range map[string]struct {
		node             node
		do               func(services, context.Context) error
		wantActions, err string
	}{
		"upgrade without HA": {node{offline: 1}, restart, "restart sauh-agent", "<nil>"},
		"upgrade with a guest": {
			node{ha: on("n1"), guardHasGuest: true}, restart, "disarm n1, restart sauh-agent, arm n1", "<nil>",
		},
		"upgrade of a disarmed node":     {node{ha: disarmed}, restart, "restart sauh-agent", "<nil>"},
		"upgrade that would lose quorum": {node{ha: on("n2"), offline: 1}, restart, "", "lose quorum"},
		"upgrade without a vote": {
			node{ha: on("n2"), offline: 1, noVote: true}, restart, "disarm n1, restart sauh-agent, arm n1", "<nil>",
		},
		"upgrade, guest not released": {
			node{ha: on("n1"), guardHasGuest: true, keepsGuest: true},
			restart, "disarm n1, arm n1",
			"sauh node drain n1",
		},
		"upgrade, lease not reacquired": {
			node{ha: on("n1"), noLease: true}, restart, "disarm n1, restart sauh-agent", "not renewed",
		},
		"upgrade with a 0.1.0 peer": {node{ha: on("n1"), others: old}, restart, "", "not restarted: n2 last ran"},
		"upgrade with a lost 0.1.0": {node{others: lost}, restart, "restart sauh-agent", "<nil>"},
		"removal with a 0.1.0 peer": {
			node{others: old}, stop, "stop sauh-agent, disable --now sauh-drain sauh-agent", "<nil>",
		},
		"removal": {
			node{ha: on("n2")}, stop, "stop sauh-agent, disable --now sauh-drain sauh-agent", "<nil>",
		},
		"removal with a guest":           {node{ha: on("n1"), guardHasGuest: true}, stop, "", "vm:100"},
		"removal that would lose quorum": {node{ha: on("n2"), offline: 1}, stop, "", "lose quorum"},
		"removal as a guest arrives": {
			node{ha: on("n2"), guardHasGuest: true}, stop, "stop sauh-agent, start sauh-agent", "sauh node drain",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			err := c.do(c.node.services(), t.Context())
			if wantActions := strings.Join(c.node.actions, ", "); wantActions != c.wantActions ||
				!strings.Contains(fmt.Sprint(err), c.err) {
				t.Errorf("%s: did %q with %v, want %q with %q", name, wantActions, err, c.wantActions, c.err)
			}
		})
	}
}
