package nicfilter_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/nicfilter"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func putMember(n *agenttest.Node, id int) {
	name := fmt.Sprint("n", id)
	n.Put(model.NodePrefix+name, string(state.MustJSON(model.Node{
		Name: name, ID: id, Mgmt: fmt.Sprint("10.1.0.", id), Cluster: fmt.Sprint("10.2.0.", id),
	})))
}

func TestNodeFilterKnowsAllMembersAndReportsFailures(t *testing.T) {
	n := agenttest.NewNode(t)
	putMember(n, 1)
	putMember(n, 7)
	n.Put(state.ClusterFirewallKey, "[OPTIONS]\nenable: 1\n")
	n.Put(state.NodeFirewallKey("n1"), "[RULES]\nIN SSH(ACCEPT)\n")
	n.Put(state.DatacenterKey, "migration: secure,network=10.3.0.0/24\n")
	n.Put(model.ConfigPrefix+"ceph.conf", "[global]\npublic_network = 10.4.0.0/24, 10.5.0.0/24\n")
	var got firewall.Node
	var failure error
	f := nicfilter.NewNodeFilter(nicfilter.NodeDeps{
		Node: "n1", Log: slog.New(slog.DiscardHandler), Cache: n.Member.Cache,
		Networks: func(a ...string) ([]netip.Prefix, error) {
			return []netip.Prefix{netip.MustParsePrefix(a[0] + "/24")}, nil
		},
		Set: func(_ context.Context, _ *firewall.File, node firewall.Node) error { got = node; return failure },
	})
	f.Apply(t.Context())
	if !slices.Contains(got.Members, netip.MustParseAddr("10.2.0.7")) || fmt.Sprint(got.Networks) != "[10.1.0.1/24]" ||
		len(got.File.Rules) != 1 || f.Problem() != "" {
		t.Errorf("applied %+v, problem %q", got, f.Problem())
	}
	if networks := fmt.Sprint(got.Migration, got.Ceph); networks != "[10.3.0.0/24] [10.4.0.0/24 10.5.0.0/24]" {
		t.Errorf("service networks: %s", networks)
	}
	failure = errors.New("no nft")
	if f.Apply(t.Context()); f.Problem() != "no nft" {
		t.Errorf("problem %q", f.Problem())
	}
	got, failure = firewall.Node{}, nil
	n.Put(model.NodePrefix+"n7", "{")
	if f.Apply(t.Context()); got.File != nil || f.Problem() == "" {
		t.Errorf("with an unreadable member: applied %+v, problem %q", got, f.Problem())
	}
}

func TestNodeRulesKeepTheirNames(t *testing.T) {
	n := agenttest.NewNode(t)
	putMember(n, 2)
	const rules = "[RULES]\nGROUP web\n"
	n.Put(state.ClusterFirewallKey, "[group web]\n")
	cluster := func(text string) error { return nicfilter.ValidateCluster(n.Member.Cache.Snapshot(), []byte(text)) }
	testutil.Must(t, cluster(rules+"[group web]\n"))
	testutil.Must(t, nicfilter.ValidateNode(n.Member.Cache.Snapshot(), []byte(rules)))
	n.Put(state.NodeFirewallKey("n2"), rules)
	if err := cluster(""); !errors.Is(err, model.ErrBusy) || !strings.Contains(err.Error(), "nodes/n2/host.fw") {
		t.Errorf("removing a group that a node uses: %v", err)
	}
	n.Delete(model.NodePrefix + "n2")
	testutil.Must(t, cluster(""))
}

func TestPacketLogKeepsTheNewestEntriesInOrder(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(state.ClusterFirewallKey, "[OPTIONS]\nenable: 1\n")
	ctx, stop := context.WithCancel(t.Context())
	l := nicfilter.NewPacketLog(nicfilter.LogDeps{
		Log: slog.New(slog.DiscardHandler), Cache: n.Member.Cache,
		Read: func(_ context.Context, logged func(firewall.LoggedPacket)) error {
			for i := range 10004 {
				logged(firewall.LoggedPacket{
					Prefix: fmt.Sprint("6 in #", i), Bridged: true, Interface: fmt.Sprintf("tap%di0", 100+i%2),
				})
			}
			stop()
			return nil
		},
	})
	l.Run(ctx)
	got, err := l.Packets(101)
	if err != nil || len(got) != 5000 {
		t.Fatalf("%d entries: %v", len(got), err)
	}
	if !strings.Contains(got[0].Text, "#5:") || !strings.Contains(got[4999].Text, "#10003:") {
		t.Errorf("from %q to %q", got[0].Text, got[4999].Text)
	}

	n.Put(model.VMIDPrefix+"101", "n1")
	all, _ := l.Packets(0)
	if got, _ := l.Packets(101); len(got) != 0 || len(all) != 10000 {
		t.Errorf("a new guest with the same ID sees %d entries, and the node %d", len(got), len(all))
	}
}
