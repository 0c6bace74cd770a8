package sim

import (
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// guestNetwork is the network of all guests.
const guestNetwork = "vmbr0"

const (
	// lossDetectionDelay is how long a node needs to confirm the loss of a storage or network; see internal/agent.
	lossDetectionDelay = 6 * time.Second
	// moveGracePeriod is how long after its end a loss still justifies moving a guest away, because a decision made
	// before a loss of quorum is executed once quorum returns.
	moveGracePeriod = 150 * time.Second
)

// faultCounts counts a node's storage and network faults.
type faultCounts struct {
	network int           // active faults of its guest network
	storage int           // active faults of its storages
	until   time.Duration // until then, a past loss justifies moves
}

// beginLoss records the loss of a storage or network in count, and returns the function that ends it.
func (n *node) beginLoss(count *int) (back func()) {
	*count++
	n.scheduleHealthCheck(lossDetectionDelay)
	return func() {
		*count--
		n.lost.until = n.s.now + moveGracePeriod
		n.scheduleHealthCheck(time.Second)
	}
}

// unhealthy reports whether a current or recent loss justifies moving guests away from the node.
func (n *node) unhealthy() bool {
	return n.lost.network+n.lost.storage > 0 || n.lost.until > n.s.now
}

// scheduleHealthCheck makes the agent publish the node's health after a delay.
func (n *node) scheduleHealthCheck(in time.Duration) {
	if a := n.agent; a != nil {
		n.s.after(in, &n.agentProc, a.publishHealth)
	}
}

// publishHealth updates the node's health record.
func (a *agent) publishHealth() {
	n := a.node
	if a.publishing || a.view.protected == nil {
		return
	}
	var want ha.NodeHealth
	if n.lost.network > 0 {
		want.NetworkDown = guestNetwork
	}
	for _, st := range a.s.storages {
		if st.disconnected[n.i] > 0 {
			want.Lost = append(want.Lost, st.name)
		}
	}
	key := model.HAHealthPrefix + n.name
	rec := n.cache[key]
	stored, _ := rec.val.(ha.NodeHealth)
	if stored.NetworkDown == want.NetworkDown && slices.Equal(stored.Lost, want.Lost) {
		return
	}
	var val any = want
	if want.NetworkDown == "" && len(want.Lost) == 0 {
		val = nil
	}
	a.publishing = true
	a.s.trace(n, "agent: health is %+v", want)
	a.txn([]cond{{key, rec.mod}}, []op{{key, val}}, func(reply) {
		a.s.after(time.Second, &n.agentProc, func() { // check again, until the record is current
			a.publishing = false
			a.publishHealth()
		})
	})
}

// resetOn returns the faults on which a guest is reset. Only VMs with even IDs have any.
func (g *guest) resetOn() []ha.GuestFault {
	if g.id%2 == 0 && !g.isContainer() {
		return []ha.GuestFault{ha.FaultPanicked, ha.FaultUnresponsive}
	}
	return nil
}

// injectFault makes a running guest panic, or its guest agent hang. The node's agent notices after a delay.
func (g *guest) injectFault(with ha.GuestFault, in time.Duration) {
	s := g.s
	for _, q := range g.qemus {
		if q.state != "running" {
			continue
		}
		s.after(in, &q.proc, func() {
			q.fault = with
			s.trace(q.n, "qemu: %s is %s", q, with)
			if q.n.agent != nil {
				q.n.agent.wakeWorker()
			}
		})
		return
	}
}

// doReset simulates QMP's system_reset.
func (a *agent) doReset(act ha.Reset, done func(int64, error)) {
	q := a.proc(act.VMID)
	if q == nil {
		done(0, model.ErrConflict)
		return
	}
	a.command(q, 5*time.Second, func() {
		a.s.check.guestReset(q)
		if a.s.mutation != mutResetNothing {
			q.fault = ""
		}
	}, func(ok bool) {
		if !ok {
			done(0, errFailed)
			return
		}
		done(0, nil)
	})
}

// guestReset checks that a guest is reset only for a reason.
func (c *checks) guestReset(q *qemu) {
	c.s.trace(q.n, "qemu: %s was reset", q)
	if q.fault == "" || !slices.Contains(q.g.resetOn(), q.fault) {
		c.violate(ruleReset, "%s was reset although its health state is %q", q, q.fault)
	}
}
