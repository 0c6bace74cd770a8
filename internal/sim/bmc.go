package sim

import (
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// bmc is a node's baseboard management controller.
type bmc struct {
	power        bool
	methods      []ha.FenceMethod
	unresponsive bool          // fault: it does not respond
	earlyOff     time.Duration // fault: it reports "off" this long before the power is off
	wrongMachine *bmc          // fault: another machine's BMC responds, as its system UUID shows
	offSince     time.Duration // since when it has reported "off", or 0
}

func (b *bmc) off(now time.Duration) {
	b.power = false
	if b.offSince == 0 {
		b.offSince = now
	}
}

func (b *bmc) on(time.Duration) { b.power, b.offSince = true, 0 }

// queryPower asks a BMC for its node's power state. The mut constants select mutations, deliberate bugs that the
// simulator must detect.
func (a *agent) queryPower(act ha.QueryPower, done func(int64, error)) {
	s, n := a.s, a.s.nodeNamed(act.Node)
	if s.mutation == mutBMCErrorIsOff && n.bmc.unresponsive {
		s.after(time.Second, &a.node.agentProc, func() {
			a.stepManager(ha.FenceResult{Action: act, Off: true})
			a.stepManager(a.managerView())
		})
		return
	}
	if n.bmc.unresponsive || n.bmc.wrongMachine != nil && s.mutation != mutBMCUUIDIgnored {
		s.after(time.Second, &a.node.agentProc, func() { done(0, model.ErrUnavailable) })
		return
	}
	s.after(s.rng.between(20*time.Millisecond, 300*time.Millisecond), &a.node.agentProc, func() {
		b := &n.bmc
		if n.bmc.wrongMachine != nil {
			b = n.bmc.wrongMachine
		}
		off := b.offSince != 0
		a.s.trace(a.node, "fence: the BMC of %s reports power off: %v", act.Node, off)
		a.stepManager(ha.FenceResult{Action: act, Off: off})
		a.stepManager(a.managerView())
	})
}

// triggerFence powers the node off or blocklists it.
func (a *agent) triggerFence(act ha.TriggerFence, done func(int64, error)) {
	s, n := a.s, a.s.nodeNamed(act.Node)
	s.result.FenceTriggers++
	if act.Blocklist {
		a.blocklist(act, n, done)
		return
	}
	if n.bmc.unresponsive || n.bmc.wrongMachine != nil {
		s.after(2*time.Second, &a.node.agentProc, func() { done(0, model.ErrUnavailable) })
		return
	}
	s.after(s.rng.between(50*time.Millisecond, 500*time.Millisecond), nil, func() {
		if n.bmc.earlyOff > 0 {
			n.bmc.offSince = s.now
		}
		s.after(n.bmc.earlyOff, nil, func() { n.powerOff("fenced by " + a.node.name) })
	})
	s.after(600*time.Millisecond, &a.node.agentProc, func() { done(0, nil) })
}

// blocklist makes every RBD storage refuse the node's open images.
func (a *agent) blocklist(act ha.TriggerFence, n *node, done func(int64, error)) {
	s := a.s
	confirm := func() {
		a.stepManager(ha.FenceResult{Action: act, Guests: a.blocklistedGuests(n)})
		a.stepManager(a.managerView())
	}
	if s.mutation == mutBlocklistEarly {
		s.after(0, &a.node.agentProc, confirm)
		confirm, done = func() {}, func(int64, error) {}
	}
	s.after(s.rng.between(200*time.Millisecond, time.Second)+s.blocklistLate, &a.node.agentProc, func() {
		for _, st := range s.storages {
			if st.rbd {
				if !st.reachable(a.node) {
					done(0, model.ErrUnavailable)
					return
				}
				st.blocklisted[n.i] = s.now
			}
		}
		s.trace(a.node, "fence: %s is blocklisted", n.name)
		confirm()
	})
}

// blocklistedGuests returns the node's guests that RBD storages keep from writing.
func (a *agent) blocklistedGuests(n *node) []model.VMID {
	var out []model.VMID
	for _, g := range a.managerView().Guests {
		if g.Node == n.name && g.RBD {
			out = append(out, g.VMID)
		}
	}
	return out
}
