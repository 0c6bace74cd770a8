//go:build lab && machines

package machines

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

func packageUpgradeRestartsNoGuest(t *testing.T) {
	const version = "99.0.0"
	hostWithNetwork(t, "make", "-C", repository, "deb", "VERSION="+version)
	s := startCluster(t)
	deb := s.copyToShare(filepath.Join(repository, "out", "sauh_"+version+"_amd64.deb"))
	n1, n2 := s.nodes[0], s.nodes[1]
	s.addNFS()
	managed, plain := n1.createGuest(100, "nas", ""), n2.createGuest(101, "local", "")
	managed.awaitWrites()
	plain.awaitWrites()
	managed.addToHA(n1)
	check := s.expectNoFencing()
	processes := func() string { return n1.run("echo "+managed.pid()) + " " + n2.run("echo "+plain.pid()) }
	before := processes()

	for _, m := range s.nodes {
		t.Log(m.run(aptInstall + deb))
		s.awaitCluster()
		if running := m.run(
			"/proc/$(systemctl show --value -p MainPID sauh-agent)/exe version",
		); !strings.Contains(running, version) {
			t.Errorf("the agent of %s is still %s", m.name, running)
		}
		managed.awaitWrites()
	}
	check()
	if after := processes(); after != before {
		t.Errorf("the guests' processes changed from %s to %s", before, after)
	}

	// Purging the package must leave the guest and the data for a later installation.
	t.Log(n2.run("apt-get purge --yes sauh"))
	plain.awaitWrites()
	n2.run(aptInstall + deb + "; sauh init --yes" + toleratingErrors)
	s.awaitCluster()
	n2.run(fmt.Sprintf("sauh vm status %d | grep running", plain.id))
	managed.verify(1)
	plain.verify(1)
}
