//go:build lab && machines

package machines

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/rollout"
	"sauh.dev/sauh/internal/testutil/apttest"
)

// A new release of Sauh arrives from `make repo`. Its installation restarts the agent (the per-node daemon),
// which runs the update. Replacing the guard (the self-fencing daemon) needs a reboot.
func clusterUpdateRestartsNoGuest(t *testing.T) {
	const version = "99.0.0"
	published := filepath.Join(t.TempDir(), "repo")
	hostWithNetwork(t, "env", apttest.NewPublisher(t).Env, "make", "-C", repository, "repo", "VERSION="+version,
		"REPO_SIGNER="+apttest.Signer, "REPO_DIR="+published)
	s := startCluster(t)
	shared := s.copyToShare(published)
	n1 := s.nodes[0]
	s.addNFS()
	g := n1.createGuest(100, "nas", "")
	forEach(s.nodes, func(m *machine) {
		m.run("cp -R " + shared + " /srv/new; sauh init --yes --repository file:/srv/new --repository-key " +
			"/srv/new/sauh.asc || [ $? = 3 ]") // doctor's findings are not the subject here
	})
	g.awaitWrites()
	g.addToHA(n1)
	n1.run("sauh cluster address set " + mgmtNetwork + "250/24")

	t.Log(n1.run("sauh cluster update --yes --no-wait"))
	for i := range s.nodes {
		for _, steps := range []string{"verify return done", "done"} { // each wait has its own timeout
			until(t, fmt.Sprint("node ", i+1, " of the update"), func() error {
				var u rollout.Update
				observer := s.nodes[i] // the update begins with n2, so this is never the node whose turn it is
				if err := observer.decode("sauh cluster update status --output json", &u); err != nil {
					return err
				}
				if u.State == rollout.Failed {
					t.Fatal(u.Error, "\n", observer.run("sauh task log "+u.Current().UPID))
				}
				return errorUnless(strings.Contains(steps, u.Nodes[i].Step), "%+v", u.Nodes[i])
			})
		}
	}
	t.Log(n1.run("sauh cluster update status --wait"))
	s.awaitCluster()
	for _, m := range s.nodes {
		guard := m.run("/proc/$(systemctl show --value -p MainPID sauh-guard)/exe version")
		if resets := len(m.eventTimes("RESET")); !strings.Contains(guard, version) || resets == 0 {
			t.Errorf("%s has the guard %s after %d resets", m.name, guard, resets)
		}
	}
	s.ping(mgmtBridge, mgmtNetwork+"250")
	g.wantKVM(n1)
	g.verify(1)
}
