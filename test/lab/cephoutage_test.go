//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"
)

// onDefaultCeph sets Ceph up with the defaults, and returns an HA-managed guest on it.
func (r *testLab) onDefaultCeph(node string) *guest {
	r.t.Helper()
	r.setUpOwnCeph("ceph", "")
	g := r.Guest(160)
	g.storage = "ceph"
	return g.On(node).WithHA()
}

func (r *testLab) mustNotHaveReset() {
	r.t.Helper()
	for _, n := range r.names {
		if resets := r.Node(n).Resets; len(resets) > 0 {
			r.t.Fatalf("%s was reset: %+v", n, resets)
		}
	}
}

func TestGuestOnCephSurvivesClusterWideOutages(t *testing.T) {
	r := open(t)
	g := r.onDefaultCeph("n3")
	r.step("all OSDs marked down", g.survivesOSDsMarkedDown)
	r.step("two minutes without any network", g.survivesLossOfAllNetworks)
}

// The first outage only breaks quorum, so the guest's connections to Ceph work until the guard (the node's self-fencing
// daemon) blocks them.
func (g *guest) survivesLossOfAllNetworks() {
	r, t := g.r, g.r.t
	before, boot := g.QEMU(), g.MustRespond(waitTimeout).BootID
	l, since := g.StartWriteVerifier(), time.Now()
	r.Signal("n1", agentUnit, syscall.SIGSTOP)
	r.Signal("n2", agentUnit, syscall.SIGSTOP)
	r.waitOut(15 * time.Second)
	r.Logged("n3", guardUnit, since, "guest is now frozen")
	r.Signal("n1", agentUnit, syscall.SIGCONT)
	r.Signal("n2", agentUnit, syscall.SIGCONT)
	r.AwaitHealthy()
	l.MustProgress(waitTimeout)

	partitioned := time.Now()
	for _, n := range r.names {
		r.Unplug(n)
	}
	r.waitOut(2 * time.Minute)
	r.mustNotHaveReset()
	r.Logged("n3", guardUnit, partitioned, "guest is now frozen")
	plugged := time.Now()
	for _, n := range r.names {
		r.Plug(n)
	}
	l.MustProgress(waitTimeout)
	r.Record("networks back, guest on Ceph writes", time.Since(plugged))
	r.AwaitHealthy()
	r.Eventually("Ceph is healthy", waitTimeout, func() error { return r.checkCeph("n1") })
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
	r.mustNotHaveReset()
	if g.MustRespond(waitTimeout).BootID != boot {
		t.Error("the guest was restarted")
	}
	if ps := g.Processes(since); len(ps) != 1 || ps[0].pid != before.pid {
		t.Errorf("the guest's process changed from %v to %v", before, ps)
	}
}

// After an outage of all networks, the monitors can act on outdated failure reports and mark every OSD down at once.
// Ceph recovers by itself only if an OSD is connected to the leading monitor, so the test moves them all away from it.
func (g *guest) survivesOSDsMarkedDown() {
	r, t := g.r, g.r.t
	l := g.StartWriteVerifier()
	l.MustProgress(waitTimeout)
	leader := r.Shell("n1", `ceph quorum_status | sed -n 's/.*"quorum_leader_name":"\([^"]*\)".*/\1/p'`)
	r.Shell(leader, "pkill -STOP -x ceph-mon")
	r.Eventually("all OSDs are connected to the other monitors", waitTimeout, func() error {
		sessions := ""
		for _, n := range r.names {
			if n != leader {
				sessions += r.Shell(n, "ceph daemon mon."+n+" sessions")
			}
		}
		for id := range r.names {
			if osd := fmt.Sprintf(`"osd.%d"`, id); !strings.Contains(sessions, osd) {
				return fmt.Errorf("%s is not", osd)
			}
		}
		return nil
	})
	r.Shell(leader, "pkill -CONT -x ceph-mon")
	r.Eventually("the monitor is the leader again", waitTimeout, func() error {
		if status := r.Shell(leader, "ceph daemon mon."+leader+" mon_status"); !strings.Contains(status,
			`"state": "leader"`) {
			return errors.New(status)
		}
		return r.checkCeph("n1")
	})

	r.Shell("n1", "ceph osd down 0 1 2")
	marked := time.Now()
	r.Eventually("Ceph is healthy", time.Minute, func() error { return r.checkCeph("n1") })
	t.Logf("Ceph is healthy after %s", time.Since(marked).Round(time.Second))
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}

func TestAnIsolatedOwnerOnCephIsNotResetAndSendsNothingAfterTheTakeover(t *testing.T) {
	r := open(t)
	g := r.onDefaultCeph(r.otherThan(r.Cluster("n1").Manager, "n1"))
	r.AwaitFenceTests()
	g.mustSendNothingAfterTakeover(cephPorts)
	// The blocklist let the guest start elsewhere while its old process, which could not write, was not frozen yet.
	r.Throughout(3*time.Second, "there is no alarm", func() error {
		st, err := r.API("n1").HAStatus(r.ctx(waitTimeout))
		if len(st.Alarms) > 0 {
			return errors.New(st.Alarms[0].Text)
		}
		return err
	})
}
