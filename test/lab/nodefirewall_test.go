//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestNodeFirewallCannotBreakTheCluster(t *testing.T) {
	r := open(t)
	g := r.Guest(118)
	g.On("n1")
	r.Must("n1", "api put /cluster/firewall/options enable=1")
	r.Must("n1", "api post /cluster/firewall/rules type=in action=DROP proto=tcp log=info enable=1")
	r.Must("n1", "api post /cluster/firewall/rules type=out action=DROP enable=1")
	for _, n := range r.names {
		r.awaitNodeTable(n, true)
	}
	r.Eventually("n2 drops and logs an API connection from outside", waitTimeout, func() error {
		if c, err := r.dial(r.ctx(time.Second), "tcp", r.Cluster("n1").Nodes[1].Mgmt+":8006"); err == nil {
			return errors.Join(errors.New("it connects"), c.Close())
		}
		if log := r.Must("n3", "api get /nodes/n2/firewall/log").out; !strings.Contains(log, "DPT=8006") {
			return fmt.Errorf("the log is %s", log)
		}
		return nil
	})
	g.Migrate("n1", "n2", true)
	g.MustRespond(waitTimeout)
	r.AwaitHealthy()
}

func (r *testLab) awaitNodeTable(node string, want bool) {
	r.t.Helper()
	r.Eventually(fmt.Sprintf("%s has node rules: %v", node, want), waitTimeout, func() error {
		if tables := r.Shell(node, "nft list tables"); strings.Contains(tables, "sauh-node") != want {
			return fmt.Errorf("its tables are %q", tables)
		}
		return nil
	})
}
