//go:build room && measure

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

// anyPhase is the time between two renewals: a fault comes at any moment in it.
const anyPhase = time.Second

// suspicion is the time until the manager has written down that a node is silent.
func suspicion(r *room) time.Duration {
	st := r.Cluster("n1")
	lost := r.otherThan(st.Manager, st.Leader)
	r.Guest(100).On(lost).Protected()
	r.AllWell()
	manager := r.Cluster(lost).Manager
	r.waitOut(rand.N(anyPhase))
	since := r.PowerOff(lost)
	return r.Logged(manager, agentUnit, since, lost+" was unresponsive").Sub(since)
}

// fault makes a node end for the others and returns when.
type fault func(r *room, node string) time.Time

func powerCut(r *room, node string) time.Time { return r.PowerOff(node) }

func cutOff(r *room, node string) time.Time {
	since := time.Now()
	r.Cut(node)
	return since
}

// hung stops all of Sauh on a node and leaves its kernel and its guests alone.
func hung(r *room, node string) time.Time {
	since := r.Signal(node, guardUnit, syscall.SIGSTOP)
	r.Signal(node, agentUnit, syscall.SIGSTOP)
	return since
}

// hungAgent leaves the guard, so no watchdog resets the node.
func hungAgent(r *room, node string) time.Time { return r.Signal(node, agentUnit, syscall.SIGSTOP) }

// failoverAfter is the time from a fault of a guest's node until a QEMU of the guest is started again.
func failoverAfter(strike fault, leader bool) scenario {
	return func(r *room) time.Duration {
		var lost string
		if leader {
			lost = r.makeManagerLead()
		} else {
			st := r.Cluster("n1")
			lost = r.otherThan(st.Manager, st.Leader)
		}
		g := r.Guest(100).On(lost).Protected()
		r.AllWell()
		l := g.Ledger()
		st := r.Cluster(lost)
		if is := st.Manager == lost && st.Leader == lost; is != leader {
			r.t.Fatalf("%s should be manager and leader: %v; manager %s, leader %s", lost, leader, st.Manager, st.Leader)
		}
		r.waitOut(rand.N(anyPhase))
		since := strike(r, lost)
		took := g.StartedAgain(since)
		g.MustAnswer(patience)
		l.MustGoOn(patience)
		l.MustBeWhole()
		return took
	}
}

// qemuKilled takes the nodes in turn: a guest that dies twice within a minute on one node waits longer the second time.
func qemuKilled(r *room) time.Duration {
	home := r.nextNode()
	g := r.Guest(100).On(home).Protected()
	l := g.Ledger()
	took := g.StartedAgain(g.Kill())
	g.MustAnswer(patience)
	l.MustBeWhole()
	return took
}

// nextNode is the one after that of guest 100.
func (r *room) nextNode() string {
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

// resumeLimit is the target of networksGone.
const resumeLimit = 5 * time.Second

// networksGone isolates all nodes for a time, and measures how long after their return the last guest resumes.
func networksGone(hold time.Duration) scenario {
	return func(r *room) time.Duration { return r.isolateAll(hold) }
}

func (r *room) isolateAll(hold time.Duration) time.Duration {
	type before struct {
		g    *guest
		l    *ledger
		qemu process
		boot string
	}
	var guests []before
	for i, node := range []string{"n1", "n3"} {
		g := r.Guest(model.VMID(100 + i)).On(node).Protected()
		guests = append(guests, before{g, g.Ledger(), g.QEMU(), g.MustAnswer(patience).BootID})
	}
	boots := r.boots()
	since := time.Now()
	for _, n := range r.names {
		r.Cut(n)
	}
	for _, b := range guests {
		r.Eventually(fmt.Sprintf("guest %d is frozen", b.g.id), lease.DefaultParams().Lease-time.Since(since), func() error {
			if p := b.g.QEMU(); !p.frozen {
				return errors.New("it runs")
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
		r.Eventually(fmt.Sprintf("guest %d runs", b.g.id), patience, func() error {
			p := b.g.QEMU()
			if p.frozen || p.pid != b.qemu.pid {
				return fmt.Errorf("%v", &p)
			}
			last = max(last, p.thawedAt.Sub(healed))
			return nil
		})
	}
	r.AllWell()
	for _, b := range guests {
		if now := b.g.MustAnswer(patience).BootID; now != b.boot {
			r.t.Errorf("guest %d was restarted", b.g.id)
		}
		if ps := b.g.Processes(since); len(ps) != 1 {
			r.t.Errorf("guest %d had the processes %v", b.g.id, ps)
		}
		b.l.MustGoOn(patience)
		b.l.MustBeWhole()
	}
	if now := r.boots(); now != boots {
		r.t.Errorf("nodes were reset: boots %s, before %s", now, boots)
	}
	return last
}

// boots says how often each node has booted.
func (r *room) boots() (text string) {
	for _, n := range r.names {
		st := r.Node(n)
		text += fmt.Sprintf("%s %d (%d resets) ", n, st.Boots, len(st.Resets))
	}
	return text
}
