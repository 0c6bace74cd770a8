//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
)

const (
	repairPage = "repair-store.md"
	storeFile  = "/var/lib/sauh/etcd/member/snap/db"
	truncated  = "this node's copy of the configuration store is damaged: " + storeFile +
		": the file is truncated to 20000 bytes"
)

// truncateStore truncates the etcd database of these nodes, and restarts their agents (Sauh's per-node daemons).
func (r *testLab) truncateStore(nodes ...string) time.Time {
	r.t.Helper()
	since := time.Now()
	for _, n := range nodes {
		r.Shell(n, fmt.Sprintf("head -c 20000 %s >%[1]s.cut && mv %[1]s.cut %[1]s", storeFile))
	}
	for _, n := range nodes {
		r.Signal(n, agentUnit, syscall.SIGKILL)
	}
	for _, n := range nodes {
		r.Logged(n, agentUnit, since, truncated, "sauh cluster recover")
	}
	return since
}

func (r *testLab) awaitStore(node, state string) {
	r.t.Helper()
	r.Eventually("the store of "+node+" is "+state, waitTimeout, func() error {
		in, err := r.API(node).NodeInfo(r.ctx(waitTimeout), node)
		if err == nil &&
			(in.Store == nil || in.Store.State != state || state == api.StoreOK && in.Store.SizeBytes == 0) {
			err = fmt.Errorf("it is %+v", in.Store)
		}
		return err
	})
}

func (r *testLab) awaitDoctor(node string, words ...string) {
	r.t.Helper()
	r.Eventually(fmt.Sprintf("the doctor on %s reports %q", node, words), waitTimeout, func() error {
		if out := strings.Join(strings.Fields(r.Sauh(node, "doctor "+node).out), " "); !all(out, words) {
			return errors.New(out)
		}
		return nil
	})
}

// mustHaveLoggedOnce fails unless the agent logged text exactly once, and has never crashed.
func (r *testLab) mustHaveLoggedOnce(node string, since time.Time, text string) {
	r.t.Helper()
	count := 0
	for _, e := range r.LogOf(node, agentUnit, since) {
		count += strings.Count(e.text, text)
	}
	log, err := os.ReadFile(filepath.Join(r.Log(node), agentUnit+".log"))
	if crashed := strings.Contains(string(log), "\ngoroutine "); count != 1 || crashed || err != nil {
		r.t.Errorf("%s logged %q %d times; stack dump: %v, %v", node, text, count, crashed, err)
	}
}

func (r *testLab) awaitCreate(node, id string) {
	r.t.Helper()
	r.Eventually("the cluster accepts changes through "+node, waitTimeout, func() error {
		if a := r.Sauh(node, "vm create "+id+" --memory 64"); a.code != 0 {
			return errors.New(a.String())
		}
		return nil
	})
}

func (g *guest) mustStillBe(before process) {
	g.r.t.Helper()
	g.MustRespond(waitTimeout)
	if now := g.QEMU(); now.pid != before.pid {
		g.r.t.Errorf("the process of guest %s changed from %+v to %+v", g.id, before, now)
	}
}

func TestADamagedStoreResynchronizesUnderARunningGuest(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n3").WithHA()
	before, l := g.QEMU(), g.StartWriteVerifier()
	since := r.truncateStore("n3")
	r.awaitStore("n3", api.StoreOK)
	r.allSeeThreeVotes()
	r.mustHaveLoggedOnce("n3", since, truncated)
	if out := r.HowTo(repairPage, "One node is damaged").Run("n3"); !strings.Contains(out, "ok, ") {
		t.Errorf("the status lacks the store:\n%s", out)
	}
	r.PowerOff(r.otherThan("n3")) // quorum now depends on the resynchronized member
	r.awaitCreate("n3", "101")
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
	g.mustStillBe(before)
}

func TestTwoDamagedStoresOfThreeAreRecoveredFromTheThird(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n3")
	r.truncateStore("n2", "n3")
	r.awaitDoctor("n3", truncated, "sauh cluster recover")
	p := r.HowTo(repairPage, "No majority is intact")
	p.Step("n1")
	key, join := p.Command(), p.Command()
	for _, n := range []string{"n2", "n3"} {
		secret := r.Shell("n1", key+" 2>/dev/null")
		r.Shell(n, strings.Replace(join, "KEY", secret, 1))
		r.awaitStore(n, api.StoreOK)
	}
	r.allSeeThreeVotes()
	if row, err := g.Find(); err != nil || row.Node != "n3" {
		t.Errorf("the guest is %+v: %v", row, err)
	}
}

func TestADamagedSingleNodeRecoversFromItsSnapshot(t *testing.T) {
	r := fresh(t, "single", 1)
	r.Must("n1", "cluster create solo")
	r.Must("n1", "vm create 100 --memory 64 --start")
	pid := r.Shell("n1", "pidof qemu-system-x86_64")
	r.Shell("n1", "rm -f /var/lib/sauh/snapshots/*")
	r.restartAgent("n1") // it takes a snapshot at once
	r.Eventually("there is a snapshot", waitTimeout, func() error {
		return r.Exec(r.ctx(waitTimeout), "n1", "sh", "-c", "ls /var/lib/sauh/snapshots/*.gz").Run()
	})
	since := r.truncateStore("n1")
	r.Logged("n1", agentUnit, since, "agent started")
	r.awaitDoctor("n1", truncated, "sauh cluster recover")
	r.HowTo(repairPage, "No node is intact").Run("n1")
	r.awaitStore("n1", api.StoreOK)
	r.mustContain("n1", "sauh vm status 100; pidof qemu-system-x86_64", "running", pid)
	r.awaitCreate("n1", "101")
	r.mustHaveLoggedOnce("n1", since, truncated)
}

// churn rewrites a guest's description, of 8 KB, until done reports true.
func (r *testLab) churn(node, id string, done func(err error) bool) {
	r.t.Helper()
	for i := 0; ; i++ {
		params := url.Values{"description": {strings.Repeat(fmt.Sprintf("%09d ", i), 800)}}
		_, err := r.API(node).Request(r.ctx(waitTimeout), "PUT", "/nodes/"+node+"/qemu/"+id+"/config", params)
		if done(err) {
			return
		}
		if i > 20000 {
			r.t.Fatalf("nothing happened after %d changes; the last returned %v", i, err)
		}
	}
}

func TestANodeWithAFullDiskKeepsItsGuestAndVotesAgain(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n3").WithHA()
	r.Must("n1", "vm create 101 --memory 64")
	before := g.QEMU()
	// The node's state moves to a small file system while its agent is stopped.
	r.Signal("n3", agentUnit, syscall.SIGSTOP)
	r.Shell("n3", "mkdir /run/small && mount -t tmpfs -o size=96m tmpfs /run/small && cd /var/lib/sauh && "+
		"tar -c --one-file-system --exclude=./images . | tar -x -C /run/small && mount --bind /run/small /var/lib/sauh")
	r.Logged("n3", agentUnit, r.Signal("n3", agentUnit, syscall.SIGKILL), "agent started")
	r.awaitStore("n3", api.StoreOK)

	since := time.Now()
	r.Shell("n3", "cat /dev/zero >/var/lib/sauh/ballast || true")
	r.churn("n1", "101", func(error) bool {
		_, found := first(r.LogOf("n3", agentUnit, since), "has no disk space")
		return found
	})
	r.awaitStore("n3", api.StoreNoSpace)
	r.awaitDoctor("n3", "store-no-space", "free at least 32 MiB")
	r.waitOut(15 * time.Second) // longer than the lease
	g.mustStillBe(before)
	r.HowTo(repairPage, "The disk is full").Run("n3")

	r.Shell("n3", "rm /var/lib/sauh/ballast")
	r.awaitStore("n3", api.StoreOK)
	r.mustHaveLoggedOnce("n3", since, "until then this node does not vote")
	r.NeverLogged("n3", agentUnit, since, "is damaged")
	r.PowerOff("n2")
	r.awaitCreate("n3", "102")
	g.mustStillBe(before)
}

func TestAStoreThatIsFullOfCurrentDataGetsALargerLimit(t *testing.T) {
	r := fresh(t, "single", 1)
	p := r.HowTo(repairPage, "The store has reached its size limit")
	raise := p.Command()
	p.Skip("systemctl restart", "lab nodes have no systemd")
	r.Shell("n1", "cp /etc/sauh/agent.json /run/agent.json && "+strings.Replace(raise, "2048", "16", 1))
	r.restartAgent("n1")
	r.Must("n1", "cluster create solo")
	since := time.Now()
	for id := 100; ; id++ {
		params := url.Values{"vmid": {fmt.Sprint(id)}, "memory": {"64"}, "description": {strings.Repeat("x", 8000)}}
		_, err := r.API("n1").Request(r.ctx(waitTimeout), "POST", "/nodes/n1/qemu", params)
		if _, stuck := first(r.LogOf("n1", agentUnit, since), "its current data fills the quota"); stuck {
			break
		}
		if id > 20000 {
			t.Fatalf("the store does not fill up; the last error is %v", err)
		}
	}
	r.Refused("n1", "vm set 100 --name refused", "reached its size limit", "sauh doctor")
	r.awaitDoctor("n1", "store-full", "store_quota_mib")
	r.Shell("n1", "cat /run/agent.json >/etc/sauh/agent.json && "+raise)
	r.restartAgent("n1")
	r.awaitStore("n1", api.StoreOK)
	r.awaitCreate("n1", "99999")
}
