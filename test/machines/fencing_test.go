//go:build lab && machines

package machines

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil"
)

// isolateNodes stops or restores all traffic between the nodes. The host still reaches them and their guests.
func (s *site) isolateNodes(state string) {
	step(s.t, "isolation of the nodes: %s", state)
	for _, m := range s.nodes {
		for _, bridge := range []string{mgmtBridge, clusterBridge} {
			host(s.t, "bridge", "link", "set", "dev", m.name+"-"+bridge, "isolated", state)
		}
	}
}

// Without a quorum anywhere, no node can take the guest over. The guard (the node's self-fencing daemon) freezes it
// when the node's lease expires, and thaws it when the lease is renewed.
func isolatedNodeFreezesAndResumesItsGuest(t *testing.T) {
	s := startCluster(t)
	n1 := s.nodes[0]
	s.addNFS()
	n1.run("sauh storage set nas --late-writes no")
	g := n1.createGuest(100, "nas", "")
	g.awaitWrites()
	g.wantKVM(n1)
	g.addToHA(n1)
	check := s.expectNoFencing()

	s.isolateNodes("on")
	until(t, "the guard to freeze the guest", func() error {
		if len(n1.eventTimes("RESET")) > 0 {
			t.Fatal("the node was reset")
		}
		_, err := n1.try("journalctl -b -u sauh-guard | grep 'guest is now frozen'")
		return err
	})
	// The guest must stay frozen, and the node alive, for several watchdog timeouts.
	before := len(g.acknowledged().Acks)
	n1.run("sleep 45")
	if after := len(g.acknowledged().Acks); after != before {
		t.Errorf("the frozen guest acknowledged %d records", after-before)
	}
	s.isolateNodes("off")
	g.verify(1)
	g.wantKVM(n1)
	check()
}

// recoveredOn waits until one of the nodes runs the guest.
func (g *probeGuest) recoveredOn(nodes []*machine) (found *machine) {
	g.t.Helper()
	until(g.t, "the guest to be recovered", func() (err error) {
		for _, found = range nodes {
			if _, err = found.try("test -d /proc/" + g.pid() + "/fd"); err == nil {
				return nil
			}
		}
		return err
	})
	return found
}

func powerLossLosesNothingAcknowledged(t *testing.T) {
	s := startCluster(t)
	n1 := s.nodes[0]
	s.addNFS()
	shared := n1.createGuest(100, "nas", "")
	local := n1.createGuest(101, "local", "--set onboot=1")
	shared.awaitWrites()
	local.awaitWrites()
	shared.addToHA(n1)

	// Each change is acknowledged just before the power fails, long before the kernel would write it back by itself.
	n1.run("sauh vm set 100 --description before-one-node-fails")
	n1.kill()
	target := shared.recoveredOn(s.nodes[1:])
	shared.awaitWrites()
	target.run("sauh vm config 100 | grep before-one-node-fails")

	target.run("sauh vm set 100 --description before-all-nodes-fail")
	forEach(s.nodes, (*machine).kill)
	s.start()
	forEach(s.nodes, func(m *machine) { m.run("sauh vm config 100 | grep before-all-nodes-fail") })
	shared.verify(3)
	local.verify(2)
}

func watchdogResetsTheNodeBeforeTheTakeover(t *testing.T) {
	s := startCluster(t)
	n1 := s.nodes[0]
	s.addNFS()
	g := n1.createGuest(100, "nas", "")
	g.awaitWrites()
	g.addToHA(n1)
	// A reset leaves the machine off, as the firmware of a server does for minutes. Otherwise it could be back first.
	n1.control("set-action", map[string]string{"reboot": "shutdown"})

	n1.run("systemctl kill --kill-whom=main --signal=KILL sauh-guard")
	target := g.recoveredOn(s.nodes[1:])
	// The machines' clocks follow the host's, but the age of the process does not depend on that.
	queriedAt := time.Now()
	var age float64
	testutil.Must(t, target.decode("ps -o etimes= -p "+g.pid(), &age))
	fired := n1.eventTimes("WATCHDOG")
	if len(fired) == 0 || !n1.off() {
		t.Fatalf("the guest runs on %s, but the watchdog has not reset n1", target.name)
	}
	margin := queriedAt.Sub(fired[0]).Seconds() - (age + 1) // the age is rounded down
	step(t, "the watchdog fired at least %.0f s before QEMU started on %s", margin, target.name)
	if margin <= 0 {
		t.Error("the guest was recovered before the watchdog fired")
	}
	n1.kill()
	n1.boot()
	s.awaitCluster()
	n1.run("test ! -e " + g.cgroup())
	g.verify(2)
}
