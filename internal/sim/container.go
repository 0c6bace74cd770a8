package sim

import (
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// A container is modeled as a [qemu] too, whose process represents the container's qemu-storage-daemon. In addition,
// the node's kernel holds the container's page cache, whose writeback no freeze or kill stops. See "Containers" in
// internal/ha/guard/DESIGN.md.

// Linux writes dirty data back between one flusher interval and dirty_expire_centisecs plus two intervals later.
const (
	minWritebackDelay = 5 * time.Second
	maxWritebackDelay = 40 * time.Second
)

// maxUnmountTime is how long an unmount may take to write back the cache.
const maxUnmountTime = 2 * time.Second

// drawContainers turns some guests of some clusters into containers. It has its own random numbers, so that it changes
// nothing about the other clusters.
func (s *sim) drawContainers() {
	r := newRNG(s.seed ^ 0x15244d)
	if !r.chance(35) {
		return
	}
	for _, g := range s.guests {
		if r.chance(60) {
			g.sid = model.CT.SID(g.id)
		}
	}
}

func (g *guest) isContainer() bool { return g.kind() == ha.KindContainer }

// configKey returns the store key of a guest's configuration on a node.
func (s *sim) configKey(node string, id model.VMID) string {
	return ha.GuestKind(s.guest(id).kind()).ConfigKey(node, id)
}

// freezeContainer is the part of a freeze that VMs do not have. The container's threads stop, unless they are waiting
// in the kernel for the storage daemon, and the kernel writes their cached data back later.
func (q *qemu) freezeContainer() {
	s := q.n.s
	q.waitsForDaemon = !q.g.storage.reachable(q.n) || s.rng.chance(50)
	stops := q.stops
	s.after(s.rng.between(minWritebackDelay, maxWritebackDelay), &q.n.machine, func() {
		if q.proc.up && q.frozen && q.stops == stops {
			q.writeBack()
		}
	})
}

// unmount writes back the page cache of a container that was killed or has crashed. A restart on the same node waits
// for that, but another node that has taken over a frozen container does not.
func (q *qemu) unmount() {
	if !q.frozen {
		q.writeBack()
		return
	}
	q.n.s.after(q.n.s.rng.between(0, maxUnmountTime), &q.n.machine, q.writeBack)
}

// writeBack hands the cached data of a frozen or killed container to its loop device.
func (q *qemu) writeBack() {
	s := q.n.s
	switch {
	case s.mutation != mutPlainLoop: // the storage daemon is frozen or dead, so the write does not leave the node
		s.heldWritebacks++
	case q.g.storage.reachable(q.n):
		s.trace(q.n, "kernel: writing back the cache of %s", q)
		q.g.applyLateWrite(q)
	}
}

// userRelocates makes a user ask HA to migrate a container.
func (s *sim) userRelocates(a *agent, g *guest, target *node) {
	if a.view.res.states[g.id] == "" {
		return
	}
	key := model.HACommandPrefix + g.sid
	g.movesAllowed++
	s.trace(a.node, "a user migrates %s to %s", g.sid, target.name)
	command := ha.Command{Kind: ha.CommandMigrate, Target: target.name}
	a.txn([]cond{{key, a.node.cache[key].mod}}, []op{{key, command}}, func(reply) {})
}
