package sim

import (
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// storage is a shared storage.
type storage struct {
	s    *sim
	name string
	// lateWrites means that a write can arrive long after its process was frozen or died, as long as the node's kernel
	// runs. The storage's configuration declares that, so the guard (the node's self-fencing daemon) resets the node or
	// blocks the guest's connections when the lease expires.
	lateWrites bool
	// userSpace means that QEMU is the client, so the guard can block the guest's connections instead of resetting the
	// node.
	userSpace bool
	// locks means that an image is locked by the QEMU that has it open.
	locks        bool
	disconnected []int // by node: the number of faults that disconnect it from the storage
	// by node: the fencing counter in its fence marker, the file that tells it to fence itself
	markers map[int]uint64
	// blocklisted has the global time of each node's blocklist entry. Only an rbd storage has any.
	blocklisted map[int]time.Duration
	rbd         bool
}

func (st *storage) reachable(n *node) bool {
	return n.machine.up && st.disconnected[n.i] == 0
}

// storage finds a storage by its name, which is also the path of its fence markers.
func (s *sim) storage(name string) *storage {
	for _, st := range s.storages {
		if st.name == name {
			return st
		}
	}
	return nil
}

// guest is a guest with its one disk.
type guest struct {
	s       *sim
	id      model.VMID
	sid     string
	conf    *guestConf
	storage *storage
	// qemus are its processes on all nodes, in start order.
	qemus []*qemu
	// lastWriter is the process that wrote last. Only its memory matches the disk.
	lastWriter *qemu
	lockHolder *qemu // the process that has the image open
	// Injected faults.
	failStarts     int // the number of starts that will still fail
	failMoves      int
	failsOn        string // the only node where starts fail; "" for all
	wontStop       bool
	downAt         time.Duration   // when it stopped running; 0 while it runs
	migrationFault *migrationFault // a fault that waits for a phase of a migration
	movesAllowed   int             // the number of further changes of owner that users or failed starts justify
	drainedFrom    int             // bitmap of the nodes that it left for maintenance or a shutdown
	moves          []move
	load           ha.Load
	outages        []outage
}

// guestConf is a guest's configuration.
type guestConf struct {
	memoryMiB int64
	cpus      int
	storage   string
	lock      string
}

// startsWriting is called when q becomes able to write, and checks that no other process can.
func (g *guest) startsWriting(q *qemu) {
	if g.storage.refuses(q.n, q.started) {
		return
	}
	if g.downAt > 0 {
		g.outages = append(g.outages, outage{g.downAt, g.s.now})
		g.s.result.MaxOutage = max(g.s.result.MaxOutage, g.s.now-g.downAt)
		g.downAt = 0
	}
	for _, o := range g.qemus {
		if o != q && o.writes() && !g.storage.refuses(o.n, o.started) {
			g.s.check.violate(ruleOneWriter, "%s: both %s and %s are writing to its disk", g.sid, o, q)
		}
	}
	switch {
	case g.lastWriter == q || g.lastWriter == nil:
	case q.justBooted: // it has just booted, so it has read the disk after any other process's last write
	case q.memoryOf == g.lastWriter:
	default:
		g.s.check.violate(ruleOldMemory, "%s: %s resumed with stale memory after %s wrote to the disk",
			g.sid, q, g.lastWriter)
	}
	g.lastWriter, q.justBooted, q.memoryOf = q, false, nil
	g.s.check.onRunning(g, q)
}

// stopsWriting is called when q can no longer write. unclean means that writes may be in flight.
func (g *guest) stopsWriting(q *qemu, unclean bool) {
	if res, ok := g.s.store.data[haResourcesKey].val.(*resources); ok && res.states[g.id] == pveconf.HAStarted {
		g.downAt = g.s.now // only a guest that should run counts as down
	}
	if unclean {
		g.scheduleLateWrite(q)
	}
}

// maxDeadWriteDelay is how long the writes of a dead process or machine stay in flight on a healthy network.
const maxDeadWriteDelay = 50 * time.Millisecond

// scheduleLateWrite delivers a write that was in flight when q was frozen or died, with up to the storage's worst
// delay. A frozen guest's kernel retransmits when the network heals, as long as the kernel runs.
func (g *guest) scheduleLateWrite(q *qemu) {
	s, n := g.s, q.n
	boots, maxDelay := n.boots, maxDeadWriteDelay
	switch {
	case !q.frozen || !n.machine.up:
	case g.storage.lateWrites && !s.store.quorate(n):
		maxDelay = 60 * time.Second
	default:
		maxDelay = s.params.InFlight
	}
	q.stops++
	stops := q.stops
	var deliver func()
	deliver = func() {
		if maxDelay == maxDeadWriteDelay || n.machine.up && n.boots == boots && q.stops == stops &&
			!q.cg.holdsBack(deliver) {
			g.applyLateWrite(q)
		}
	}
	s.after(s.rng.between(0, maxDelay), nil, deliver)
}

// applyLateWrite applies a late write to the disk.
func (g *guest) applyLateWrite(q *qemu) {
	if g.storage.refuses(q.n, q.started) {
		return
	}
	g.s.result.LateWrites++
	if g.lastWriter != q {
		g.s.check.violate(ruleLateWrite, "%s: a write from %s arrived after %s wrote to the disk",
			g.sid, q, g.lastWriter)
	}
}

// refuses reports whether the node's blocklist entry covers a connection that was opened at since.
func (st *storage) refuses(n *node, since time.Duration) bool {
	at, ok := st.blocklisted[n.i]
	return ok && since <= at
}
