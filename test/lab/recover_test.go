//go:build lab

package labtest

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

const recoverPage = "recover-cluster.md"

func (r *testLab) awaitNoQuorum(node string) {
	r.t.Helper()
	r.Eventually(node+" has no quorum", waitTimeout, func() error {
		if r.Cluster(node).Quorate {
			return errors.New("it has quorum")
		}
		return nil
	})
}

// awaitSuperseded waits until a node has learned that a recovered cluster replaced its own, and reports that it
// must join again.
func (r *testLab) awaitSuperseded(node string) {
	r.t.Helper()
	r.Eventually(node+" learns of the recovery", waitTimeout, func() error {
		if a := r.Sauh(node, "cluster status"); !strings.Contains(a.err, "must join again") {
			return errors.New(a.String())
		}
		return nil
	})
}

func (r *testLab) joinAgain(node string) {
	r.t.Helper()
	p := r.HowTo(recoverPage, "Add the other nodes again")
	p.Step(node, "KEY", p.Step("n1"))
}

func TestTheSurvivorOfALostMajorityRecoversAndTheMajorityReturns(t *testing.T) {
	r := open(t)
	managed, local := r.Guest(100).On("n1").WithHA(), r.Guest(101).On("n1")
	lost, unmanaged := r.Guest(102).On("n2").WithHA(), r.Guest(103).On("n3")
	r.Must("n3", "vm create 104 --name waits --memory 64")
	r.Must("n3", "api put /nodes/n3/qemu/103/config onboot=1")
	kept := map[*guest]int{managed: managed.QEMU().pid, local: local.QEMU().pid}
	ledgers := []*writeVerifier{managed.StartWriteVerifier(), lost.StartWriteVerifier()}
	r.Refused("n1", "cluster recover --yes", "has quorum")

	r.PowerOff("n2")
	r.Unplug("n3")
	r.awaitNoQuorum("n1")
	r.Refused("n1", "pvecm expected 1", "sauh cluster recover")
	r.Refused("n1", "vm create 119", "sauh cluster recover")
	r.Eventually("the recovery notices n3 on the storage", waitTimeout, func() error {
		a := r.Sauh("n1", "cluster recover --yes")
		if a.code == 0 {
			t.Fatal(a)
		}
		if !strings.Contains(a.err, "still writes to storage nas") {
			return errors.New(a.String())
		}
		return nil
	})
	r.PowerOff("n3")
	r.Plug("n3")

	p := r.HowTo(recoverPage, "Recover after losing the majority")
	plan := p.Step("n1")
	if !strings.Contains(plan, "recovered by HA") || !strings.Contains(plan, "sauh vm failover") {
		t.Errorf("the plan is:\n%s", plan)
	}
	t.Log(p.Step("n1"))
	if st := r.Cluster("n1"); !st.Quorate || st.ExpectedVotes != 1 || !st.Nodes[1].Lost || !st.Nodes[2].Lost {
		t.Fatalf("after the recovery: %+v", st)
	}
	r.HowTo(recoverPage, "Move a guest that HA does not manage").Step("n1")
	lost.MustBe("running", "n1", waitTimeout)
	unmanaged.On("n1")
	for _, l := range ledgers {
		l.MustProgress(waitTimeout)
	}

	// The lost nodes return with a quorum of their own, and can learn of the recovery only from the shared storage.
	r.Unplug("n1")
	since := r.PowerOn("n2")
	r.PowerOn("n3")
	for _, node := range []string{"n2", "n3"} {
		r.awaitSuperseded(node)
		r.Logged(node, agentUnit, r.began, "recovered without this node", "storage nas")
	}
	r.Plug("n1")
	for _, g := range []*guest{managed, local, lost, unmanaged} {
		for _, process := range g.Processes(since) {
			if process.node != "n1" {
				t.Errorf("guest %d ran on a returning node: %v", g.id, &process)
			}
		}
	}

	r.joinAgain("n2")
	r.joinAgain("n3")
	r.AwaitHealthy()
	r.Guest(104).MustBe("stopped", "n3", waitTimeout)
	for g, pid := range kept {
		if now := g.QEMU(); now.pid != pid || now.frozen {
			t.Errorf("the process of guest %d changed from %d to %v", g.id, pid, &now)
		}
	}
	lost.Migrate("n1", "n2", true)
	for _, l := range ledgers {
		l.MustProgress(waitTimeout)
		l.MustBeIntact()
	}
}

// The majority takes over the guest of an isolated node. Then it loses one node, and the agent of the other hangs, so
// that the recovery misses a node that still runs guests.
func TestARecoveryCopesWithATakeoverAndANodeThatStillRuns(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n1").WithHA()
	r.Guest(101).On("n2")
	l := g.StartWriteVerifier()
	g.MustStartElsewhere("n1", r.Unplug("n1"))
	l.MustProgress(waitTimeout)
	r.Signal("n2", agentUnit, syscall.SIGSTOP)
	r.PowerOff("n3")
	r.awaitNoQuorum("n1")

	done := make(chan cliResult)
	go func() { done <- r.Sauh("n1", "cluster recover --yes") }()
	r.Eventually("n1 claims the storage", waitTimeout, func() error {
		if claims, _ := filepath.Glob(filepath.Join(r.NAS(), ".sauh/fence/generation-*")); len(claims) == 0 {
			return errors.New("no marker")
		}
		return nil
	})
	r.Signal("n2", agentUnit, syscall.SIGCONT)
	r.awaitSuperseded("n2")
	if a := <-done; a.code != 0 {
		t.Fatal(a)
	}
	r.sampler.catchUp()
	if left := r.sampler.alive(101); len(left) > 0 {
		t.Errorf("the superseded node still runs a guest on shared storage: %v", left)
	}
	r.Plug("n1")
	g.MustBe("running", "n1", waitTimeout)
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

func TestAClusterIsRestoredFromABackup(t *testing.T) {
	r := open(t)
	first, second := r.Guest(100).On("n1").WithHA(), r.Guest(101).On("n2").WithHA()
	uuid := r.Cluster("n1").UUID
	const onPage, file = "/root/cluster.gz", "/srv/nas/cluster.gz"
	for _, node := range r.names {
		r.Shell(node, "mkdir /var/lib/sauh/local")
	}
	r.Must("n1", "storage add dir local --path /var/lib/sauh/local")
	r.Must("n3", "vm create 104 --memory 64 --virtio0 local:0.01,format=raw")
	p := r.HowTo(recoverPage, "Back up the configuration")
	p.Step("n3", onPage, file)
	if out := p.Step("n3"); !strings.Contains(out, "/var/lib/sauh/snapshots/") {
		t.Errorf("the snapshots are:\n%s", out)
	}
	if out := r.HowTo(recoverPage, "Read one file from a backup").Step("n3", onPage, file); !strings.Contains(out,
		first.name()) {
		t.Errorf("the backup has %q", out)
	}
	r.Refused("n1", "cluster restore --yes "+file, "has quorum")
	r.Must("n3", "vm migrate 104 --to n2")
	r.Must("n2", "vm create 108 --memory 64 --virtio0 local:0.01,format=raw")

	for _, node := range r.names {
		r.PowerOff(node)
	}
	for _, node := range []string{"n1", "n3"} { // reinstalled
		for _, path := range testutil.Value(filepath.Glob(filepath.Join(r.Dir(), "nodes", node, "lib", "*")))(t) {
			testutil.Must(t, os.RemoveAll(path))
		}
		r.PowerOn(node)
	}
	r.AwaitAgents("n1", "n3")
	for _, node := range []string{"n1", "n3"} {
		r.Shell(node, "mkdir -p /var/lib/sauh/local")
	}
	t.Log(r.HowTo(recoverPage, "Restore a backup").Step("n1", onPage, file))
	first.MustBe("running", "n1", waitTimeout)
	if row, err := second.FindAt("n1"); err != nil || row.Node != "n2" || r.Cluster("n1").UUID != uuid {
		t.Errorf("before n2 has joined, its guest is %+v: %v", row, err)
	}
	r.Refused("n3", "cluster restore --yes "+file, "is working on node n1")

	r.PowerOn("n2")
	r.awaitSuperseded("n2")
	r.joinAgain("n2")
	r.joinAgain("n3")
	r.AwaitHealthy()
	second.MustBe("running", "n2", waitTimeout)
	second.MustRespond(waitTimeout)

	r.Refused("n3", "vm start 104", "sauh vm failover 104 --to NODE")
	r.Refused("n3", "vm migrate 104 --to n2", "sauh vm failover 104 --to NODE")
	r.HowTo(recoverPage, "Move a guest to the node that has its disks").Run("n2", "n1", "n2")
	r.HowTo(recoverPage, "Create a guest for disks that have none").Run("n2", "n1", "n2")
	r.Must("n2", "vm start 104")
	r.Must("n2", "vm start 108")
}

func TestTwoSurvivorsOfFiveRecoverTogether(t *testing.T) {
	r := fresh(t, "room", 5)
	r.BuildCluster()
	r.AwaitHealthy()
	managed, unmanaged := r.Guest(100).On("n2").WithHA(), r.Guest(101).On("n2")
	pid := unmanaged.QEMU().pid
	for _, node := range r.names[2:] {
		r.PowerOff(node)
	}
	r.awaitNoQuorum("n1")
	r.awaitNoQuorum("n2")
	r.Eventually("only n2 sends heartbeats", waitTimeout, func() error {
		if a := r.Sauh("n1", "cluster recover --yes"); !strings.Contains(a.err,
			"`sauh cluster recover --survivors n2`") {
			return errors.New(a.String())
		}
		return nil
	})
	r.HowTo(recoverPage, "Recover with several survivors").Step("n1")
	r.joinAgain("n2")
	managed.MustBe("running", "n2", waitTimeout)
	managed.MustRespond(waitTimeout)
	if now := unmanaged.QEMU(); now.pid != pid || r.Cluster("n2").ExpectedVotes != 2 {
		t.Errorf("the process of guest 101 changed from %d to %v; the cluster is %+v", pid, &now, r.Cluster("n2"))
	}
	for _, node := range r.names[2:] {
		r.Must("n2", "cluster remove "+node)
	}
}
