//go:build lab

package labtest

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// The only release from which a rolling upgrade is supported.
const (
	previousVersion = "0.2.0"
	previousCommit  = "61c4f69130598a70241c2fab2a5957a0bb3ac885"
)

// previousRelease returns the path of the previous release's binary. It builds it from the repository's history once.
func previousRelease(t *testing.T) string {
	t.Helper()
	cache := cmp.Or(os.Getenv("SAUH_CACHE"), filepath.Join(testutil.Value(os.UserCacheDir())(t), "sauh"))
	path := filepath.Join(cache, "releases", previousCommit, "sauh")
	if _, err := os.Stat(path); err == nil {
		return path
	}
	lookup := exec.CommandContext(t.Context(), "git", "cat-file", "-e", previousCommit)
	if out, err := lookup.CombinedOutput(); err != nil {
		t.Skipf("commit %.7s is not in the history; use a full clone: %v %s", previousCommit, err, out)
	}
	const script = `git -C ../.. archive --output "$1/source.tar" "$2"; cd "$1"; tar -xf source.tar
CGO_ENABLED=0 "${GO:-go}" build -trimpath -ldflags "-s -w -X main.version=$3 -X main.commit=$2" -o "$4.$$" ./cmd/sauh
mv "$4.$$" "$4"`
	build := exec.CommandContext(t.Context(), "sh", "-ec", script, "sh",
		t.TempDir(), previousCommit, previousVersion, path)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build commit %.7s: %v\n%s", previousCommit, err, out)
	}
	return path
}

// installedBinary comes before the lab's own binary in a node's PATH. Unlike that one, it can be replaced on one node.
const installedBinary = "/usr/local/sbin/sauh"

// install replaces a node's binary by a rename, as dpkg does. Running programs keep the old one.
func (r *testLab) install(node, binary string) {
	r.t.Helper()
	cmd := r.Exec(r.ctx(waitTimeout), node, "sh", "-ec", `cat >"$0.new"; chmod 755 "$0.new"; mv "$0.new" "$0"`,
		installedBinary)
	file := testutil.Value(os.Open(binary))(r.t)
	defer file.Close()
	cmd.Stdin = file
	if out, err := cmd.CombinedOutput(); err != nil {
		r.t.Fatalf("install %s on %s: %v\n%s", binary, node, err, out)
	}
}

// labSystemctl does for the lab's init what an upgrade asks of systemd. The init restarts an agent that has exited.
const labSystemctl = `#!/bin/sh
main() { sort -n "/sys/fs/cgroup/system.slice/$1.service/cgroup.procs" 2>/dev/null | head -n 1; }
case "$*" in
daemon-reload) ;;
"is-active sauh-guard") [ -n "$(main sauh-guard)" ] ;;
"restart sauh-agent")
	pid=$(main sauh-agent) && kill "$pid" || exit
	while [ -e "/proc/$pid" ]; do sleep 0.1; done ;;
*) echo "the lab has no systemctl $*" >&2; exit 1 ;;
esac
`

// openPrevious is open for a cluster that has only ever run the previous release.
func openPrevious(t *testing.T, binary string) *testLab {
	t.Helper()
	r := fresh(t, "upgrade", len(nodes()))
	for _, n := range r.names {
		r.install(n, binary)
		r.Shell(n, "cd /usr/local/sbin; cat >systemctl <<'END'\n"+labSystemctl+"END\nchmod 755 systemctl")
		r.PowerOff(n)
		for _, file := range testutil.Value(filepath.Glob(filepath.Join(r.Dir(), "nodes", n, "lib", "*")))(t) {
			testutil.Must(t, os.RemoveAll(file))
		}
		r.PowerOn(n)
	}
	r.BuildCluster()
	r.AwaitHealthy()
	return r
}

// mustRun fails the test unless a unit's process runs the binary.
func (r *testLab) mustRun(node, unit, binary string) {
	r.t.Helper()
	running := fmt.Sprintf("/proc/%d/exe", r.PID(node, unit))
	if out, err := exec.CommandContext(r.t.Context(), "cmp", running, binary).CombinedOutput(); err != nil {
		r.t.Fatalf("%s of %s does not run %s: %v: %s", unit, node, binary, err, out)
	}
}

// mustShowVersions waits until a command's table has each node's version.
func (r *testLab) mustShowVersions(node, command string, want map[string]string) {
	r.t.Helper()
	r.Eventually(command+" shows the versions", waitTimeout, func() error {
		table := r.Sauh(node, strings.TrimPrefix(command, "sauh "))
		for name, version := range want {
			if !slices.ContainsFunc(strings.Split(table.out, "\n"), func(row string) bool {
				return strings.HasPrefix(row, name+" ") && slices.Contains(strings.Fields(row), version)
			}) {
				return fmt.Errorf("want %s for %s: %s", version, name, table)
			}
		}
		return nil
	})
}

// mustBeRegisteredWithGuard checks that the guard (the node's self-fencing daemon) would freeze the guest if its node's
// HA lease expired.
func (g *guest) mustBeRegisteredWithGuard() {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("guest %d is HA-managed", g.id), waitTimeout, func() error {
		st, err := g.HA()
		if err == nil && (st.Status != "started" || !g.registeredWithGuard(st.Node)) {
			err = fmt.Errorf("%+v, under the guard: %v", st, g.registeredWithGuard(st.Node))
		}
		return err
	})
}

// Upgrades the agent (the per-node daemon) on all nodes, and then the guard (the self-fencing daemon).
func TestARollingUpgradeRestartsNoGuest(t *testing.T) {
	previous, current := previousRelease(t), testutil.Value(binary("SAUH_BIN", "sauh"))(t)
	r := openPrevious(t, previous)
	resident, migrating := r.Guest(100).On("n1").WithHA(), r.Guest(101).On("n2").WithHA()
	guests := []*guest{resident, migrating}
	boots, ledgers := map[model.VMID]string{}, map[model.VMID]*writeVerifier{}
	for _, g := range guests {
		boots[g.id], ledgers[g.id] = g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	}
	versions, epochs := map[string]string{}, map[string]uint64{}
	for _, n := range r.Cluster("n1").Nodes {
		versions[n.Name], epochs[n.Name] = previousVersion+"+"+previousCommit[:7], n.Epoch
	}
	undisturbed := func() {
		t.Helper()
		r.AwaitHealthy()
		for _, g := range guests {
			g.mustBeRegisteredWithGuard()
			ledgers[g.id].MustProgress(waitTimeout)
			if g.MustRespond(waitTimeout).BootID != boots[g.id] {
				t.Fatalf("guest %s was restarted", g.id)
			}
		}
		for _, n := range r.Cluster("n1").Nodes {
			if n.Epoch != epochs[n.Name] {
				t.Fatalf("%s was fenced", n.Name)
			}
		}
	}

	for _, n := range r.names {
		before := []int{resident.QEMU().pid, migrating.QEMU().pid, r.PID(n, guardUnit)}
		versions[n] = r.upgradeAgent(n, previous, current)
		undisturbed()
		if after := []int{
			resident.QEMU().pid, migrating.QEMU().pid, r.PID(n, guardUnit),
		}; !slices.Equal(before, after) {
			t.Fatalf("upgrading %s changed the processes of the guests and the guard from %v to %v", n, before, after)
		}
		check := r.HowTo("upgrade.md", "Check the versions")
		r.mustShowVersions(n, check.Command(), versions)
		r.mustShowVersions(n, check.Command(), versions)
		if n == "n1" { // guests move between the two releases, in both directions
			migrating.Migrate("n2", "n1", true)
			undisturbed()
			migrating.Migrate("n1", "n3", true)
			undisturbed()
		}
	}

	for _, n := range r.names {
		r.rebootDrained(n)
		r.mustRun(n, guardUnit, current)
		resident.AwaitMigration("n1", waitTimeout)
		migrating.AwaitMigration("n3", waitTimeout)
		undisturbed()
	}
	for _, n := range r.names {
		if resets := r.Node(n).Resets; len(resets) != 1 {
			t.Errorf("%s was reset other than by its one reboot: %+v", n, resets)
		}
	}

	// The upgraded cluster migrates and recovers guests.
	migrating.Migrate("n3", "n2", true)
	undisturbed()
	r.PowerOff("n2")
	r.Eventually("guest 101 is recovered", waitTimeout, func() error {
		st, err := migrating.Stats()
		if err == nil && st.BootID == boots[migrating.id] {
			err = fmt.Errorf("it still has boot ID %s", st.BootID)
		}
		return err
	})
	for _, l := range ledgers {
		l.MustProgress(waitTimeout)
		l.MustBeIntact()
	}
}

// upgradeAgent replaces a node's agent as the manual describes, and returns the version that status is to show.
func (r *testLab) upgradeAgent(node, previous, current string) string {
	r.t.Helper()
	r.mustRun(node, agentUnit, previous)
	p := r.HowTo("upgrade.md", "Upgrade an installation from source")
	p.Skip("make install", "the test installs the binary that is already built")
	r.install(node, current)
	p.Run(node)
	r.mustRun(node, agentUnit, current)
	r.mustRun(node, guardUnit, previous)
	var version, commit string
	if _, err := fmt.Sscanf(r.Must(node, "version").out, "sauh %s\ncommit %s", &version, &commit); err != nil {
		r.t.Fatal(err)
	}
	return model.Version{Version: version, Commit: commit}.Build()
}

// rebootDrained reboots a node as the manual describes for replacing its guard.
func (r *testLab) rebootDrained(node string) {
	r.t.Helper()
	other := r.names[(slices.Index(r.names, node)+1)%len(r.names)]
	p, init := r.HowTo("upgrade.md", "Replace the guards"), r.initOf(node)
	p.Run(other, "n2", node)
	r.Eventually(node+" has rebooted", waitTimeout, func() error {
		if now := r.initOf(node); now == init || now == 0 {
			return fmt.Errorf("its init is %d, and was %d", now, init)
		}
		return nil
	})
	r.AwaitHealthy()
	p.Run(other, "n2", node)
}
