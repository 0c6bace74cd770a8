//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab"
)

// networkCut is the loss of one network on some nodes.
type networkCut struct {
	name    string
	nodes   []string
	network lab.Network
}

func networkCuts(leader string) []networkCut {
	return []networkCut{
		{"the management switch", nodes(), lab.Mgmt},
		{"the cluster switch", nodes(), lab.Cluster},
		{"the leader's cluster cable", []string{leader}, lab.Cluster},
	}
}

// The store's BenchmarkSwitchFailure checks how long the switch to the other network takes.
func TestClusterWorksWithEitherNetworkDown(t *testing.T) {
	r := open(t)
	r.Must("n1", "vm create 118 --name idle --memory 64")
	for _, c := range networkCuts(r.Cluster("n1").Leader) {
		r.AwaitPaths()
		for _, n := range c.nodes {
			r.UnplugNetwork(n, c.network)
		}
		r.Eventually("a write is accepted without "+c.name, waitTimeout, func() error {
			return r.write(r.Guest(118), c.name)
		})
		for _, n := range nodes() {
			r.Eventually(n+" has the write", waitTimeout, func() error {
				conf, err := r.API(n).StoredConfig(r.ctx(waitTimeout), n, 118)
				if err == nil && strings.TrimSpace(conf.Values["description"]) != c.name {
					err = fmt.Errorf("it has %q", conf.Values)
				}
				return err
			})
		}
		r.allSeeThreeVotes()
		for _, n := range c.nodes {
			r.Plug(n)
		}
	}
	r.AwaitPaths()
}

// AwaitPaths waits until every etcd connection has a multipath TCP subflow on each of the two networks.
func (r *testLab) AwaitPaths() {
	r.t.Helper()
	for _, n := range nodes() {
		took := r.Eventually("the store's connections of "+n+" use both networks", waitTimeout, func() error {
			out := r.Shell(n, "ss -HtnM state established '( sport = :2380 or dport = :2380 )'")
			count := map[string]int{}
			for line := range strings.Lines(out) {
				switch f := strings.Fields(line); {
				case f[0] == "mptcp":
					count["connections"]++
				case strings.HasPrefix(f[3], "10.10.1."):
					count["management paths"]++
				default:
					count["cluster paths"]++
				}
			}
			if c := count["connections"]; c < 4 || count["management paths"] < c || count["cluster paths"] < c {
				return fmt.Errorf("%v", count)
			}
			return nil
		})
		r.t.Logf("%s has both paths for all connections after %v", n, took.Round(time.Millisecond))
	}
}
