//go:build lab

package labtest

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
)

const addressPage = "change-addresses.md"

// awaitAddresses waits until every node sees a node online with these addresses and no former ones.
func (r *testLab) awaitAddresses(node, mgmt, cluster string) {
	r.t.Helper()
	for _, at := range r.names {
		r.Eventually(fmt.Sprintf("%s sees %s at %s and %s", at, node, mgmt, cluster), waitTimeout, func() error {
			st, err := r.API(at).ClusterStatus(r.ctx(waitTimeout))
			if err != nil || !st.Quorate || !slices.ContainsFunc(st.Nodes, func(n api.NodeStatus) bool {
				return n.Name == node && n.Online && n.Mgmt == mgmt && n.Cluster == cluster && n.Aliases == ""
			}) {
				return fmt.Errorf("%+v, %w", st, err)
			}
			_, err = r.API(at).NodeInfo(r.ctx(waitTimeout), node)
			return err
		})
	}
	r.mustContain(node, "cat /etc/sauh/agent.json", `"`+mgmt+`"`, `"`+cluster+`"`)
	r.mustContain(node, "cat /var/lib/sauh/member.json", `"`+mgmt+`"`, `"`+cluster+`"`)
	r.Eventually(node+" has multipath endpoints for exactly its addresses", waitTimeout, func() error {
		text := r.Shell(node, "ip mptcp endpoint show | grep signal || true")
		if !all(text, []string{mgmt + " ", cluster + " "}) || strings.Count(text, "signal") != 2 {
			return fmt.Errorf("it has %q", text)
		}
		return nil
	})
}

func (r *testLab) mustContain(node, command string, want ...string) {
	r.t.Helper()
	if out := r.Shell(node, command); !all(out, want) {
		r.t.Fatalf("%s on %s: got %s, want %q", command, node, out, want)
	}
}

// restartAgent restarts a node's agent, and returns when it has started as a cluster member.
func (r *testLab) restartAgent(node string) time.Time {
	r.t.Helper()
	since := r.Signal(node, agentUnit, syscall.SIGTERM)
	r.Logged(node, agentUnit, since, "agent started")
	return since
}

func (r *testLab) replaceAddress(node, device, old, next string) {
	r.t.Helper()
	r.Shell(node, fmt.Sprintf("ip address delete %s/24 dev %s && ip address add %s/24 dev %[2]s", old, device, next))
}

// enableNodeFirewalls enables the nodes' firewalls, which let only cluster members connect to etcd.
func (r *testLab) enableNodeFirewalls() {
	r.t.Helper()
	r.Must("n1", "api put /cluster/firewall/options enable=1")
	r.Must("n1", "api post /cluster/firewall/rules type=in action=DROP enable=1")
	for _, n := range r.names {
		r.awaitNodeTable(n, true)
	}
}

func TestAddressesChangeWhileAnHAGuestKeepsRunning(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n2").WithHA()
	before := g.QEMU()
	r.enableNodeFirewalls()
	r.Refused("n1", "node address n2 --mgmt 10.10.1.22", "no interface of node n2")
	r.Refused("n1", "node address n2 --mgmt 10.10.1.3", "is an address of node n3")

	r.HowTo(addressPage, "With other network managers").Run("n2")
	r.awaitAddresses("n2", "10.10.1.22", "10.10.2.2")

	p := r.HowTo(addressPage, "Renumber all nodes")
	for _, step := range []struct{ command, on string }{{p.Command(), ""}, {p.Command(), "n1"}, {p.Command(), ""}} {
		for _, n := range r.names {
			command := strings.NewReplacer("n2", n, ".2.2", ".2."+n[1:]).Replace(step.command)
			if step.on != "" {
				n = step.on
			}
			r.Shell(n, command)
		}
	}
	for node, mgmt := range map[string]string{"n1": "10.10.1.1", "n2": "10.10.1.22", "n3": "10.10.1.3"} {
		r.awaitAddresses(node, mgmt, "10.20.2."+node[1:])
		r.mustContain(node, "nft list table inet sauh-node", "10.20.2.1", "10.10.1.22")
	}
	r.AwaitHealthy()
	g.mustStillBe(before)
	g.Migrate("n2", "n3", true)
	g.MustRespond(waitTimeout)
	r.mustNotHaveReset()
	r.Eventually("heartbeats and paths work", waitTimeout, func() error {
		if out := r.Sauh("n1", "doctor").out; strings.Contains(out, "beacons-") || strings.Contains(out, "path-down") {
			return fmt.Errorf("doctor output: %s", out)
		}
		return nil
	})
}

func TestNodesThatChangedTheirInterfacesFirstFindTheCluster(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n3")
	before := g.QEMU()
	r.enableNodeFirewalls()

	r.replaceAddress("n3", "vmbr0", "10.10.1.3", "10.10.1.33")
	r.replaceAddress("n3", "eth1", "10.10.2.3", "10.10.2.33")
	p := r.HowTo(addressPage, "If the interface has already changed")
	p.Step("n3")
	p.Skip("systemctl restart", "lab nodes have no systemd")
	r.Logged("n3", agentUnit, r.restartAgent("n3"), "this node has new addresses")
	moved := r.HowTo(addressPage, "If the node stays offline").Command()
	r.Eventually("the cluster accepts the new addresses", waitTimeout, func() error {
		return r.Exec(r.ctx(waitTimeout), "n1", "sh", "-c", moved).Run() // refused while n3 still counts as online
	})
	r.awaitAddresses("n3", "10.10.1.33", "10.10.2.33")

	// Now all nodes move at once.
	old := map[string]string{"n1": "1", "n2": "2", "n3": "33"}
	flags := func(n string) string { return fmt.Sprintf("--mgmt 10.10.1.4%s --cluster 10.10.2.4%[1]s", n[1:]) }
	for _, n := range r.names {
		r.replaceAddress(n, "vmbr0", "10.10.1."+old[n], "10.10.1.4"+n[1:])
		r.replaceAddress(n, "eth1", "10.10.2."+old[n], "10.10.2.4"+n[1:])
	}
	since := time.Now()
	for _, n := range r.names {
		r.Must(n, "node address "+n+" --no-wait "+flags(n))
	}
	for _, n := range r.names {
		r.Logged(n, agentUnit, since, "agent started")
	}
	for _, at := range r.names {
		for _, n := range r.names {
			if n != at && !r.Cluster(at).Quorate {
				r.Sauh(at, "node address "+n+" --moved "+flags(n)) // quorum may return meanwhile
			}
		}
	}
	for _, n := range r.names {
		r.awaitAddresses(n, "10.10.1.4"+n[1:], "10.10.2.4"+n[1:])
	}
	g.mustStillBe(before)
}

func TestASingleNodeChangesItsAddresses(t *testing.T) {
	r := fresh(t, "single", 1)
	r.Must("n1", "cluster create solo")
	r.replaceAddress("n1", "vmbr0", "10.10.1.1", "10.30.1.1")
	r.replaceAddress("n1", "eth1", "10.10.2.1", "10.30.2.1")
	r.restartAgent("n1")
	if out := r.Sauh("n1", "doctor").out; !strings.Contains(out, "sauh node address") {
		t.Errorf("the doctor does not name the remedy:\n%s", out)
	}
	r.Must("n1", "node address n1 --mgmt 10.30.1.1 --cluster 10.30.2.1")
	r.awaitAddresses("n1", "10.30.1.1", "10.30.2.1")
	r.Must("n1", "vm create 100 --memory 64")
}
