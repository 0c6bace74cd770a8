//go:build lab && measure

package labtest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
)

// renewalInterval is the time between two renewals of a node's HA lease. A fault can occur at any point in it.
const renewalInterval = time.Second

// detectionTime returns the time until the HA manager records that a node is unresponsive.
func detectionTime(r *testLab) time.Duration {
	st := r.Cluster("n1")
	lost := r.otherThan(st.Manager, st.Leader)
	r.Guest(100).On(lost).WithHA()
	r.AwaitHealthy()
	manager := r.Cluster(lost).Manager
	r.waitOut(rand.N(renewalInterval))
	since := r.PowerOff(lost)
	return r.Logged(manager, agentUnit, since, lost+" was unresponsive").Sub(since)
}

// fault makes a node fail and returns the time of the failure.
type fault func(r *testLab, node string) time.Time

func powerCut(r *testLab, node string) time.Time { return r.PowerOff(node) }

func isolation(r *testLab, node string) time.Time {
	since := time.Now()
	r.Unplug(node)
	return since
}

// hangNode stops all Sauh processes on a node. Its kernel and guests keep running.
func hangNode(r *testLab, node string) time.Time {
	since := r.Signal(node, guardUnit, syscall.SIGSTOP)
	r.Signal(node, agentUnit, syscall.SIGSTOP)
	return since
}

// hangAgent stops only the agent. The guard (the node's self-fencing daemon) keeps feeding the watchdog, so the node is
// not reset.
func hangAgent(r *testLab, node string) time.Time { return r.Signal(node, agentUnit, syscall.SIGSTOP) }

// failoverAfter measures the time from a fault of a guest's node until a new QEMU of the guest starts.
func failoverAfter(inject fault, leader bool) scenario {
	return func(r *testLab) time.Duration {
		var lost string
		if leader {
			lost = r.makeManagerLead()
		} else {
			st := r.Cluster("n1")
			lost = r.otherThan(st.Manager, st.Leader)
		}
		g := r.Guest(100).On(lost).WithHA()
		r.AwaitHealthy()
		l := g.StartWriteVerifier()
		st := r.Cluster(lost)
		if is := st.Manager == lost && st.Leader == lost; is != leader {
			r.t.Fatalf("%s should be manager and leader: %v; manager %s, leader %s",
				lost, leader, st.Manager, st.Leader)
		}
		r.waitOut(rand.N(renewalInterval))
		since := inject(r, lost)
		took := g.AwaitRestart(since)
		g.MustRespond(waitTimeout)
		l.MustProgress(waitTimeout)
		l.MustBeIntact()
		return took
	}
}

// qemuKilled measures the restart of a guest whose QEMU was killed. It rotates through the nodes, because a second
// crash on one node within a minute delays the restart.
func qemuKilled(r *testLab) time.Duration {
	home := r.nextNode()
	g := r.Guest(100).On(home).WithHA()
	l := g.StartWriteVerifier()
	took := g.AwaitRestart(g.Kill())
	g.MustRespond(waitTimeout)
	l.MustBeIntact()
	return took
}

// nextNode returns the node after that of guest 100.
func (r *testLab) nextNode() string {
	row, err := r.Guest(100).Find()
	if err != nil {
		return r.names[0]
	}
	for i, n := range r.names {
		if n == row.Node {
			return r.names[(i+1)%len(r.names)]
		}
	}
	return r.names[0]
}

// resumeLimit is the target for networkOutage.
const resumeLimit = 5 * time.Second

// networkOutage isolates all nodes for a time, and measures how long after their return the last guest resumes.
func networkOutage(hold time.Duration) scenario {
	return func(r *testLab) time.Duration { return r.isolateAll(hold) }
}

func (r *testLab) isolateAll(hold time.Duration) time.Duration {
	type before struct {
		g    *guest
		l    *writeVerifier
		qemu process
		boot string
	}
	var guests []before
	for i, node := range []string{"n1", "n3"} {
		g := r.Guest(model.VMID(100 + i)).On(node).WithHA()
		guests = append(guests, before{g, g.StartWriteVerifier(), g.QEMU(), g.MustRespond(waitTimeout).BootID})
	}
	boots := r.boots()
	since := time.Now()
	for _, n := range r.names {
		r.Unplug(n)
	}
	for _, b := range guests {
		r.Eventually(fmt.Sprintf("guest %d is frozen",
			b.g.id), lease.DefaultParams().Lease-time.Since(since), func() error {
			if p := b.g.QEMU(); !p.frozen {
				return errors.New("it is running")
			}
			return nil
		})
	}
	r.Throughout(hold-time.Since(since), "the guests stay frozen", func() error {
		for _, b := range guests {
			if p := b.g.QEMU(); !p.frozen || p.pid != b.qemu.pid {
				return fmt.Errorf("%v", &p)
			}
		}
		return nil
	})
	for _, n := range r.names {
		r.Plug(n)
	}
	healed := time.Now()
	var last time.Duration
	for _, b := range guests {
		r.Eventually(fmt.Sprintf("guest %d runs", b.g.id), waitTimeout, func() error {
			p := b.g.QEMU()
			if p.frozen || p.pid != b.qemu.pid {
				return fmt.Errorf("%v", &p)
			}
			last = max(last, p.thawedAt.Sub(healed))
			return nil
		})
	}
	r.AwaitHealthy()
	for _, b := range guests {
		if now := b.g.MustRespond(waitTimeout).BootID; now != b.boot {
			r.t.Errorf("guest %d was restarted", b.g.id)
		}
		if ps := b.g.Processes(since); len(ps) != 1 {
			r.t.Errorf("guest %d had the processes %v", b.g.id, ps)
		}
		b.l.MustProgress(waitTimeout)
		b.l.MustBeIntact()
	}
	if now := r.boots(); now != boots {
		r.t.Errorf("nodes were reset: boots %s, previously %s", now, boots)
	}
	return last
}

// boots describes how often each node has booted.
func (r *testLab) boots() (text string) {
	for _, n := range r.names {
		st := r.Node(n)
		text += fmt.Sprintf("%s %d (%d resets) ", n, st.Boots, len(st.Resets))
	}
	return text
}
