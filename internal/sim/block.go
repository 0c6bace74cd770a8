package sim

import (
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// networkBlock is the filter with which the guard (the node's self-fencing daemon) blocks a cgroup's network
// connections; see internal/ha/guard/DESIGN.md. It is attached to the sockets, so it stays in force when the cgroup is
// removed.
type networkBlock struct {
	on    bool
	since time.Duration
	held  []func() // writes that the kernel retransmits when the block is lifted
}

// drawClients randomly decides for which storages QEMU itself is the network client, and which guards cannot block
// connections because of their release or their kernel. It has its own random numbers, so that it changes nothing else
// about a seed's cluster.
func (s *sim) drawClients() {
	r := newRNG(s.seed ^ 0xb10c)
	for _, st := range s.storages {
		st.userSpace = r.chance(50) && !st.locks || st.rbd
	}
	for _, n := range s.nodes {
		n.quirks.cannotBlock = r.chance(20)
	}
}

// holdsBack reports whether the block stops a write that would arrive now. If so, it queues the write until the block
// is lifted. A packet that left before the block is in flight for at most InFlight.
func (g *cgroup) holdsBack(write func()) bool {
	s := g.n.s
	if !g.block.on || s.now <= g.block.since+s.params.InFlight {
		return false
	}
	s.heldWrites++
	g.block.held = append(g.block.held, write)
	return true
}

// lift lets the cgroup's sockets send again. TCP retransmits with a backoff.
func (g *cgroup) lift() {
	s := g.n.s
	for _, write := range g.block.held {
		s.after(s.rng.between(0, time.Minute), nil, write)
	}
	g.block = networkBlock{}
}

// block blocks the connections of a group (one guest's cgroup) that has BlockNetwork set. It reports whether the block
// is in force or not needed. sim.mutation is the mutation, a deliberate bug that the simulator must detect.
func (g *guardDaemon) block(gr lease.Group) bool {
	cg := g.n.group(gr.Name)
	if gr.BlockNetwork && cg != nil && !cg.block.on && g.n.s.mutation != mutBlockNothing {
		cg.block = networkBlock{on: true, since: g.n.s.now}
	}
	return !gr.BlockNetwork || cg != nil
}

// unblock lifts the block before a thaw. A group without a process gets a new cgroup instead, and the old one stays
// blocked.
func (g *guardDaemon) unblock(gr lease.Group) {
	cg := g.n.group(gr.Name)
	switch {
	case !gr.BlockNetwork:
	case cg == nil || g.retire(gr):
		g.n.makeGroup(gr.Name).mark = &gr
	default:
		cg.lift()
	}
}

// retire blocks and removes the cgroup of a group with BlockNetwork if it has no process.
func (g *guardDaemon) retire(gr lease.Group) bool {
	cg := g.n.group(gr.Name)
	return gr.BlockNetwork && cg != nil && cg.q == nil && g.block(gr) && g.n.removeGroup(cg)
}
