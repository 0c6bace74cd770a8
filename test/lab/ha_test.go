//go:build lab

package labtest

import (
	"fmt"
	"slices"
	"testing"
)

func TestGuestIsRecoveredWhenItsNodeWasManagerAndLeader(t *testing.T) {
	r := open(t)
	lost := r.makeManagerLead()
	g := r.Guest(100).On(lost).WithHA()
	if st := r.Cluster("n1"); st.Manager != lost || st.Leader != lost {
		t.Fatalf("manager %s and leader %s are not both on %s", st.Manager, st.Leader, lost)
	}
	failover(r, g, lost)
}

// failover cuts the power of the guest's node and checks that the guest is recovered elsewhere after the node's lease
// has expired, with every acknowledged write.
func failover(r *testLab, g *guest, lost string) {
	t := r.t
	old, boot, l := g.QEMU(), g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	since := r.PowerOff(lost)
	started := g.MustStartElsewhere(lost, since)
	r.MustBeFencedByLease(lost, since)
	if took := started.started.Sub(since); took < r.leaseTime()/2 { // its last renewals may have been late
		t.Errorf("the guest was recovered after %v, before its node's lease expired", took)
	}
	if g.MustRespond(waitTimeout).BootID == boot {
		t.Error("the guest responds with the old boot ID")
	}
	l.MustProgress(waitTimeout)
	r.PowerOn(lost)
	r.AwaitHealthy()
	if now := g.QEMU(); now.pid != started.pid || now.node == lost {
		t.Errorf("after %s returned, the guest's process is %v, previously %v", lost, &now, &started)
	}
	g.MustHaveExitedBefore(old, started.started)
	l.MustBeIntact()
}

func TestCrashedHAGuestIsRestarted(t *testing.T) {
	r := open(t)
	g := r.Guest(100).On("n2").WithHA()
	old, l := g.QEMU(), g.StartWriteVerifier()
	since := g.Kill()
	r.Eventually("the guest is running again", waitTimeout, func() error {
		for _, p := range r.sampler.alive(g.id) {
			if p.pid != old.pid && p.node == "n2" {
				return nil
			}
		}
		return fmt.Errorf("%v", g.Processes(since))
	})
	r.Record("QEMU exit noticed", r.Logged("n2", agentUnit, since, "guest process exited", "vmid=100").Sub(since))
	g.MustRespond(waitTimeout)
	l.MustBeIntact()
}

// otherThan is a node that is none of these.
func (r *testLab) otherThan(names ...string) string {
	r.t.Helper()
	for _, n := range r.names {
		if !slices.Contains(names, n) {
			return n
		}
	}
	r.t.Fatal("no node is left")
	return ""
}

// makeManagerLead makes the HA manager's node the etcd leader, and returns it. In a new cluster it already is.
// Otherwise the function rigs the election: Raft never elects a member that lacks a committed write.
func (r *testLab) makeManagerLead() string {
	r.t.Helper()
	st := r.Cluster("n1")
	if st.Manager == st.Leader {
		return st.Manager
	}
	follower := r.otherThan(st.Manager, st.Leader)
	r.PowerOff(follower)
	r.JoinKey(st.Manager) // any write will do
	r.PowerOff(st.Leader)
	r.PowerOn(follower)
	r.Eventually(st.Manager+" leads the store", waitTimeout, func() error {
		if leader := r.Cluster(st.Manager).Leader; leader != st.Manager {
			return fmt.Errorf("the leader is %q", leader)
		}
		return nil
	})
	r.PowerOn(st.Leader)
	r.AwaitHealthy()
	return st.Manager
}
