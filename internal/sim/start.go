package sim

import (
	"errors"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// startRequest describes a start of a guest.
type startRequest struct {
	id      model.VMID
	haOnly  bool
	markers []ha.FenceMarker
}

// ownership is what the store says of a guest, read linearizably: its configuration, its protection record (which node
// may run it under HA), its migration record and its requested state.
type ownership struct {
	conf, protected, intent record
	state                   pveconf.HAState
}

var (
	errLocked = errors.New("another process has the image open")
	errFailed = errors.New("QEMU failed to start")

	errDeclined = errors.New("the target could not start the guest")
)

// readOwnership reads everything that decides whether this node may start a guest, one key after the other.
func (a *agent) readOwnership(id model.VMID, done func(ownership, error)) {
	var o ownership
	a.get(a.s.configKey(a.node.name, id), func(rep reply) {
		o.conf = rep.rec
		if rep.err != nil {
			done(o, rep.err)
			return
		}
		if rep.rec.mod == 0 && a.s.mutation != mutStartWithoutConfig {
			done(o, model.ErrNotFound)
			return
		}
		a.get(model.ProtectedPrefix+id.String(), func(rep reply) {
			o.protected = rep.rec
			if rep.err != nil {
				done(o, rep.err)
				return
			}
			a.get(model.IntentPrefix+id.String(), func(rep reply) {
				o.intent = rep.rec
				if rep.err != nil {
					done(o, rep.err)
					return
				}
				a.get(haResourcesKey, func(rep reply) {
					if res, ok := rep.rec.val.(*resources); ok {
						o.state = res.states[id]
					}
					done(o, rep.err)
				})
			})
		})
	})
}

// leaseState is a snapshot of the node's lease. epoch is a counter that rises each time the node is fenced.
type leaseState struct {
	epoch uint64
	valid bool
}

func (a *agent) currentLease() leaseState { return leaseState{a.epoch, a.leaseValid()} }

// startGuest is the only start path. The caller holds the guest's lock.
func (a *agent) startGuest(r startRequest, done func(error)) {
	if a.proc(r.id) != nil {
		done(model.ErrBusy)
		return
	}
	if a.startsRefused {
		done(model.ErrUnavailable)
		return
	}
	at := a.currentLease()
	a.readOwnership(r.id, func(o ownership, err error) {
		conf, ok := o.conf.val.(*guestConf)
		switch {
		case err != nil:
			done(err)
			return
		case o.intent.mod != 0:
			done(model.ErrBusy)
			return
		case r.haOnly && o.state != pveconf.HAStarted:
			done(model.ErrConflict)
			return
		case !ok:
			conf = a.s.guest(r.id).conf // only with mutStartWithoutConfig
		}
		if conf.lock != "" {
			done(errFailed)
			return
		}
		a.writeMarkers(conf, r.markers, func() { a.launch(r.id, o, at, done) })
	})
}

// writeMarkers writes fence markers to the guest's storage. Each tells a fenced node to kill its frozen guests, like
// SBD's poison pill.
func (a *agent) writeMarkers(conf *guestConf, markers []ha.FenceMarker, done func()) {
	st := a.s.storage(conf.storage)
	if len(markers) == 0 || st == nil {
		done()
		return
	}
	wait := a.s.rng.between(2*time.Millisecond, 20*time.Millisecond)
	if !st.reachable(a.node) {
		wait = 2 * time.Second
	}
	a.s.after(wait, &a.node.agentProc, func() {
		if st.reachable(a.node) {
			for _, p := range markers {
				if n := a.s.nodeNamed(p.Node); n != nil {
					st.markers[n.i] = max(st.markers[n.i], p.Epoch)
				}
			}
		}
		done()
	})
}

// launch registers the guest with the guard (the node's self-fencing daemon) if necessary, and starts QEMU.
func (a *agent) launch(id model.VMID, o ownership, at leaseState, done func(error)) {
	p, _ := o.protected.val.(model.Protected)
	mine := o.protected.mod != 0 && p.Node == a.node.name
	g := a.s.guest(id)
	protect := mine || o.state != ""
	a.prepareGroup(g, protect, at, func(err error) {
		if err != nil {
			done(err)
			return
		}
		start := func() {
			a.s.after(a.s.rng.between(minStartTime, maxStartTime), &a.node.agentProc, func() {
				a.exec(g, protect, false, done)
			})
		}
		if !protect || mine {
			start()
			return
		}
		a.writeProtectionRecord(id, o.protected.mod, o.conf.mod, func(rep reply) {
			if rep.err != nil {
				a.dropGroup(id, protect, func() { done(rep.err) })
				return
			}
			start()
		})
	})
}

// exec creates the process.
func (a *agent) exec(g *guest, protect, incoming bool, done func(error)) {
	q, why := a.node.launch(g, incoming)
	if why != startOK {
		g.movesAllowed++ // HA may try it elsewhere
		a.dropGroup(g.id, protect, func() {
			if why == startLocked {
				done(errLocked)
				return
			}
			done(errFailed)
		})
		return
	}
	q.guarded = protect
	a.addProc(q)
	done(nil)
}

// prepareGroup creates a guest's cgroup, through the guard if protect is set.
func (a *agent) prepareGroup(g *guest, protect bool, at leaseState, done func(error)) {
	if protect && a.s.mutation != mutStartUnguarded {
		a.registerWithGuard(g, at, done)
		return
	}
	a.node.makeGroup(g.id.String())
	done(nil)
}

// dropGroup undoes prepareGroup.
func (a *agent) dropGroup(id model.VMID, protect bool, done func()) {
	if !protect {
		if cg := a.node.group(id.String()); cg != nil && cg.q == nil && cg.mark == nil {
			a.node.removeGroup(cg)
		}
		done()
		return
	}
	a.releaseFromGuard(id, done)
}

// registerWithGuard registers a guest's cgroup with the guard, which refuses without a valid lease and for another
// epoch.
func (a *agent) registerWithGuard(g *guest, at leaseState, done func(error)) {
	if !at.valid {
		done(model.ErrNoQuorum)
		return
	}
	gr := lease.Group{Name: g.id.String(), Cgroup: g.id.String(), Epoch: at.epoch, OnDeadline: lease.FreezeGroup}
	if g.storage.lateWrites && a.s.mutation != mutLateWritesFreeze {
		gr.OnDeadline, gr.BlockNetwork = lease.ResetMachine, g.storage.userSpace
	}
	gr.FenceMarkers = append(gr.FenceMarkers, g.storage.name)
	a.callGuard(guardDeadline, func(d *guardDaemon, reply func(error)) {
		reply(d.protect(gr))
	}, func(err error) {
		if a.s.mutation == mutStartUnconfirmed {
			err = nil
			a.node.makeGroup(gr.Name)
		}
		if err == nil {
			if q := a.proc(g.id); q != nil {
				q.guarded = true
			}
		}
		done(err)
	})
}

// writeProtectionRecord records in the store that the guest is registered with this node's guard.
func (a *agent) writeProtectionRecord(id model.VMID, protectedRev, confRev int64, done func(reply)) {
	key := model.ProtectedPrefix + id.String()
	a.txn([]cond{{key, protectedRev}, {a.s.configKey(a.node.name, id), confRev}},
		[]op{{key, model.Protected{Node: a.node.name}}}, done)
}

// stopGuest shuts a guest down, and kills it after the timeout.
func (a *agent) stopGuest(q *qemu, timeout time.Duration, done func(error)) {
	until := a.s.now + timeout
	if q.g.wontStop {
		a.s.after(2*time.Second, &a.node.agentProc, func() { done(errFailed) })
		return
	}
	if timeout > 0 {
		a.command(q, qmpTimeout, func() {
			a.s.after(a.s.rng.between(200*time.Millisecond, 3*time.Second), &q.proc, func() { q.end("quit") })
		}, func(bool) {})
	}
	var wait func()
	wait = func() {
		switch {
		case a.proc(q.g.id) != q:
			done(nil)
		case a.s.now >= until+5*time.Second:
			done(errFailed)
		default:
			a.s.after(100*time.Millisecond, &a.node.agentProc, wait)
		}
	}
	if timeout > 0 {
		a.s.at(until, &a.node.agentProc, func() {
			if q.proc.up {
				q.cg.kill()
			}
		})
	} else {
		q.cg.kill()
	}
	wait()
}

// destroy ends a process and waits until it is cleaned up.
func (a *agent) destroy(q *qemu, done func()) {
	if q == nil {
		done()
		return
	}
	q.cg.kill()
	var wait func()
	wait = func() {
		if a.proc(q.g.id) != q {
			done()
			return
		}
		a.s.after(2*time.Millisecond, &a.node.agentProc, wait)
	}
	wait()
}

// startOnBoot starts this node's guests outside HA, once after each boot.
func (a *agent) startOnBoot() {
	n := a.node
	if n.booted == n.boots {
		return
	}
	if !a.s.store.quorate(n) {
		a.s.after(time.Second, &n.agentProc, a.startOnBoot)
		return
	}
	n.booted = n.boots
	for _, g := range a.s.guests {
		if _, mine := n.cache[a.s.configKey(n.name, g.id)]; !mine || a.view.res.states[g.id] != "" ||
			a.proc(g.id) != nil {
			continue
		}
		if a.lock(g.id, "start at boot") {
			a.startGuest(startRequest{id: g.id}, func(error) { a.unlock(g.id) })
		}
	}
}
