package sim

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/replica"
)

const (
	syncVolume = "disk"
	syncFlush  = -1                   // used in place of a block number for a flush
	allBlocks  = 1<<len(blocks{}) - 1 // as a bitmap
)

// syncDisk is a disk with a volatile cache. Reads see the cache.
type syncDisk struct{ cache, durable blocks }

func (d syncDisk) String() string { return fmt.Sprintf("%v (durable: %v)", d.cache, d.durable) }

func (d *syncDisk) has(want blocks) bool { return d.cache.has(want) && d.durable.has(want) }

func (d *syncDisk) apply(block, write int) {
	if block == syncFlush {
		d.durable = d.cache
	} else {
		d.cache[block] = write
	}
}

type syncNode struct {
	syncDisk
	w         *syncWorld
	name      string
	peer      *syncNode
	isolated  int
	isReplica bool // the volume is marked as a replica
	volumeID  string
	vm        *syncVM

	agent process
	// locked is the guest's lock, which serializes a start, an incoming migration and the acceptance of a connection.
	locked  bool
	step    replica.Step // the primary's current step; "" if this node is not the primary
	serving *syncConn    // the only connection whose requests reach the disk
	intact  bool         // the replica has every write that it acknowledged on its last connection
	// fallback is the snapshot from before a resync, to which a failover during the resync returns, or nil.
	fallback *blocks

	// another node owns the guest, but this one has not yet killed its process; it cannot become the owner
	deposed           bool
	lossy             bool // it lost the guest in a failover with accepted loss
	hasOrphanedWrites bool // its disk has flushed writes that the new owner lacks
}

// syncConn is a connection to the replica. Its requests can overtake each other.
type syncConn struct{ volumeID string }

// syncVM is a QEMU process with its NBD relay. If released is set, writes complete without the replica. Otherwise the
// relay forwards them to conn, or holds them if conn is nil.
type syncVM struct {
	process
	conn     *syncConn
	released bool
	requests []*syncRequest
	acked    blocks
	// the writes that the guest has found on its disk or has flushed, on which its later writes may depend
	basis blocks
	// Bitmaps of blocks. dirty has those that the replica may lack, nextDirty replaces dirty when the replica's next
	// flush succeeds, and blocked has those that the guest must not write to.
	dirty, nextDirty, blocked int
	// the replica was never complete, so a resync copies all blocks instead of the dirty ones
	full   bool
	halt   func()         // if set, the guest only flushes, and then calls it
	intent time.Duration  // identifies its migration in progress, like the migration's record in the store, or 0
	exit   replica.Result // "" while it runs
	// attached tells a restarted agent that it may rejoin the replica without a resync. starting keeps the guest
	// paused. unwritten means that the relay has not acknowledged any write yet.
	attached, starting, unwritten bool
}

// syncRequest is a write or a flush of the guest. It is acknowledged when it is complete both locally and on the
// replica.
type syncRequest struct {
	block, write  int
	local, remote bool
	acknowledge   func()
}

func (n *syncNode) boot() {
	n.agent.begin()
	n.reconcile()
}

func (n *syncNode) stopAgent() {
	n.agent.end()
	n.locked, n.step, n.serving = false, "", nil
	if v := n.vm; v != nil {
		v.conn, v.released, v.blocked, v.unwritten = nil, false, 0, false
		v.starting = v.starting && n.w.mut != mutSyncRejoinUnchecked
	}
}

// loseCache loses any part of the unflushed writes.
func (n *syncNode) loseCache() {
	for i := range n.cache {
		if n.w.rng.chance(30) {
			n.durable[i] = n.cache[i]
		}
	}
	n.cache, n.intact = n.durable, n.intact && n.w.mut == mutSyncRejoinLossy
}

// replaceable reports whether the user can delete the node's volume, because the record does not rely on it.
func (n *syncNode) replaceable() bool {
	r := &n.w.record
	return n.w.owner != n && r.Target == n.name && r.Synchronous.Status == model.SyncStale && !n.deposed
}

func (n *syncNode) recreate() {
	n.syncDisk, n.isReplica, n.volumeID = syncDisk{}, true, strconv.Itoa(n.w.next())
	n.serving, n.hasOrphanedWrites, n.fallback = nil, false, nil
}

func (n *syncNode) until(done func() bool, then func()) {
	if done() {
		then()
		return
	}
	n.w.after(10*time.Millisecond, &n.agent, func() { n.until(done, then) })
}

// reconcile is the agent's loop.
func (n *syncNode) reconcile() {
	w, v := n.w, n.vm
	var migration time.Duration
	if v != nil {
		migration = v.intent
		if n.step == "" && !n.locked { // a new agent adopts the guest
			n.run(replica.First(w.record, n.name, v.attached || w.mut == mutSyncRejoinUnchecked))
		}
	}
	n.read(func(s syncStore, ok bool) {
		switch {
		case !ok:
		case n.deposed && !w.injectsFault(60):
			w.trace(n.name, "learns that it was deposed")
			n.exit(replica.Crashed)
			n.stopAgent()
			n.agent.begin()
			n.deposed = false
		case s.owner != n:
			if n.fallback != nil && s.revision == w.revision && !replica.NeedsFallback(s.record, n.name) {
				n.fallback = nil // the node's lock prevents a new fallback snapshot between the read and this deletion
			}
			if n.lossy && !n.isReplica && n.replaceable() && !w.injectsFault(90) {
				w.count(n, "disks-freed")
				n.recreate()
			}
		case s.intent != 0 && w.now > s.intent+syncMigrationTimeout:
			n.request(func() bool {
				if w.intent == s.intent {
					w.intent = 0
				}
				return true
			}, func(bool) {})
		case migration != 0 && s.intent != migration:
			v.intent, v.halt = 0, nil
		case n.vm == nil && n.step == "" && !n.locked && !w.injectsFault(50):
			n.start(w.injectsFault(20))
		}
		w.after(w.rng.between(0, syncTimeout), &n.agent, n.reconcile)
	})
}

// start starts the guest, or rolls its disk back while it is stopped.
func (n *syncNode) start(rollback bool) {
	w := n.w
	n.locked = true
	then := func(r replica.Result, before replica.Record) {
		n.locked = false
		switch s := before.Synchronous; {
		case r != replica.Done:
		case rollback:
			w.count(n, "rollback")
			n.cache[w.rng.n(len(n.cache))] = w.next()
			n.durable = n.cache
			n.confirm(n.durable)
		default:
			n.launch(allBlocks)
			if s.Clean || w.mut == mutSyncUncleanTrusted && s.Status == model.SyncInSync {
				n.vm.dirty = 0
			}
			if !replica.Current(before, n.name) {
				n.run(replica.Next(replica.MarkStale, r))
			} else if w.mut == mutSyncStartUnmarked {
				n.run(replica.Release)
			} else {
				w.count(n, "start-in-sync")
				n.vm.starting = w.mut != mutSyncStartUnchecked
				n.vm.unwritten = true
				n.run(replica.Rejoin)
			}
		}
	}
	switch {
	case rollback && w.mut == mutSyncRollbackUnmarked && w.record.Source == n.name:
		then(replica.Done, w.record)
	case rollback:
		n.markStale(then)
	default:
		n.commitAsPrimary(func(r replica.Record) replica.Record {
			if replica.Current(r, n.name) {
				return replica.Started(r)
			}
			return replica.Stale(r, n.name, n.peer.name, w.unix())
		}, then)
	}
}

// promote turns the replica into the guest's own disk.
func (n *syncNode) promote(r replica.Record) {
	if f := n.fallback; f != nil && r.Synchronous.Partial && n.w.mut != mutSyncFallbackUnused {
		n.w.count(n, "fallback")
		n.cache, n.durable = *f, *f
	}
	if r.Target == n.name && r.Synchronous.Since != 0 && n.isReplica &&
		n.volumeID == r.Synchronous.Replicas[syncVolume] &&
		!n.w.consistent(n.cache) {
		n.w.violate(ruleSyncConsistent, "%s promotes %v, which mixes old and new blocks", n.name, n.cache)
	}
	n.isReplica, n.fallback, n.intact = false, nil, false
	if n.w.mut != mutSyncPromoteConnected {
		n.serving = nil
	}
}

// commit reads the record and replaces it, comparing its revision and the owner. then receives the record as read.
func (n *syncNode) commit(change func(replica.Record) replica.Record, cancelMigration bool,
	then func(replica.Result, replica.Record),
) {
	w := n.w
	n.read(func(s syncStore, ok bool) {
		switch {
		case !ok:
			then(replica.Failed, s.record)
			return
		case s.owner != n:
			then(replica.Deposed, s.record)
			return
		}
		next := change(s.record)
		n.request(func() bool {
			if w.revision != s.revision || w.owner != n {
				return false
			}
			w.record, w.revision = next, w.revision+1
			w.trace("store", "%s to %s: %+v", next.Source, next.Target, next.Synchronous)
			if cancelMigration {
				w.intent = 0
			}
			return true
		}, func(ok bool) { then(resultOf(ok), s.record) })
	})
}

func resultOf(ok bool) replica.Result {
	if ok {
		return replica.Done
	}
	return replica.Failed
}

// markStale records the replica as stale.
func (n *syncNode) markStale(then func(replica.Result, replica.Record)) {
	n.commitAsPrimary(func(r replica.Record) replica.Record {
		return replica.Stale(r, n.name, n.peer.name, n.w.unix())
	}, then)
}

// commitAsPrimary applies change to the record. If the guest has moved to its replica's node, it first commits
// replica.Swap, which reverses the direction.
func (n *syncNode) commitAsPrimary(
	change func(replica.Record) replica.Record, then func(replica.Result, replica.Record),
) {
	w := n.w
	n.commit(func(r replica.Record) replica.Record {
		n.promote(r)
		if r.Target != n.name {
			return change(r)
		}
		r = replica.Swap(r, w.unix())
		r.Synchronous.Former = r.Synchronous.Former && w.mut != mutSyncFormerNever || w.mut == mutSyncFormerAfterLoss
		return r
	}, w.mut != mutSyncMigrationKept, func(r replica.Result, before replica.Record) {
		if r == replica.Done && before.Target == n.name {
			n.commitAsPrimary(change, then)
			return
		}
		then(r, before)
	})
}

// run is the primary: it performs step s, and then the steps that [replica.Next] returns.
func (n *syncNode) run(s replica.Step) { n.perform(n.vm, s) }

func (n *syncNode) perform(v *syncVM, s replica.Step) {
	w := n.w
	if s != n.step {
		w.trace(n.name, "%s", s)
	}
	n.step = s
	done := func(r replica.Result) {
		if v.exit != "" {
			r = v.exit
		}
		if r == replica.Crashed && w.mut == mutSyncCrashClean {
			r = replica.Stopped
		}
		next := replica.Next(s, r)
		if w.mut == mutSyncUnconfirmedUnmarked && r == replica.Failed && s == replica.MarkInSync {
			next = replica.Release
		}
		if r == replica.Failed && v.conn == nil && w.rng.chance(70) { // the other 30 % stand for timeouts and errors
			if again := replica.Next(s, replica.Disconnected); again == replica.Rejoin {
				next = again
			}
		}
		n.perform(v, next)
	}
	committed := func(r replica.Result, _ replica.Record) { done(r) }
	switch s {
	case replica.MarkStale:
		v.conn, v.blocked = nil, 0
		if w.mut == mutSyncReleaseEarly {
			v.release()
		}
		n.markStale(committed)
	case replica.Release:
		v.starting = false
		v.release()
		done(replica.Done)
	case replica.Connect, replica.Rejoin:
		v.conn, v.blocked = nil, 0
		n.connect(v, s == replica.Rejoin, done)
	case replica.MarkSyncing:
		copies := map[string]string{syncVolume: v.conn.volumeID}
		n.commit(func(r replica.Record) replica.Record {
			r = replica.Syncing(r, copies)
			v.full = r.Synchronous.Since == 0 && w.mut != mutSyncRecreatedTrusted
			return r
		}, false, committed)
	case replica.Copy, replica.Recheck:
		n.resync(v, done)
	case replica.MarkInSync:
		v.attached, v.starting, v.full = true, false, false
		n.commit(func(r replica.Record) replica.Record {
			return replica.InSync(r, []string{syncVolume}, []string{"scsi0"}, w.unix())
		}, false, committed)
	case replica.Watch:
		n.watch(v, done)
	case replica.MarkClean:
		n.commit(replica.Clean, false, committed)
	case replica.End:
		v.conn = nil
		n.until(func() bool { return v.exit != "" }, func() { n.step = "" })
	}
}

// connect asks the replica's node for a connection. For a resync, writes continue without the replica until the record
// says Partial. For a rejoin, writes are held, and the longer deadline allows for a restart of the replica's agent.
func (n *syncNode) connect(v *syncVM, rejoin bool, done func(replica.Result)) {
	w, p, c, deadline, asked := n.w, n.peer, &syncConn{}, n.w.now+syncTimeout, false
	want, unflushed := model.SyncStale, rejoin && !v.starting && !v.unwritten
	if rejoin {
		want, deadline = model.SyncInSync, w.now+syncSlowest
	}
	open := func(s syncStore, ok bool) {
		p.locked = false
		state := s.record.Synchronous
		runs := p.vm != nil && w.mut != mutSyncAcceptRunning
		if !ok || s.owner != n || state.Status != want || runs || !p.isReplica && !state.Former ||
			unflushed && !p.intact ||
			w.now > deadline {
			return
		}
		if !p.isReplica {
			p.isReplica, p.volumeID = true, state.Replicas[syncVolume]
		}
		if rejoin {
			w.count(n, "rejoin")
		} else if content := p.cache; replica.Consistent(s.record) || w.mut == mutSyncFallbackReplaced {
			p.fallback = &content
		}
		p.serving, p.intact, c.volumeID = c, true, p.volumeID
	}
	n.until(func() bool {
		if !asked && n.linked() && !p.locked && (p.vm == nil || !rejoin) {
			asked, p.locked = true, true
			p.read(open)
		}
		return p.serving == c || w.now > deadline
	}, func() {
		if p.serving == c {
			v.conn, v.released = c, !rejoin && w.mut != mutSyncForwardEarly
		}
		done(resultOf(p.serving == c))
	})
}

func (n *syncNode) linked() bool {
	return n.peer.agent.up && n.w.linkFaults+n.isolated+n.peer.isolated == 0
}

// send sends a write or a flush to the replica. A failure closes the relay's connection for good, so writes are held.
func (n *syncNode) send(v *syncVM, block, write int, then func(ok bool)) {
	w, p, c, earlier, applied := n.w, n.peer, v.conn, n.w.flushed, false
	requestDelay, responseDelay := w.rng.between(0, 20*time.Millisecond), w.rng.between(0, 10*time.Millisecond)
	if w.injectsFault(1) {
		requestDelay = w.rng.between(0, syncSlowest)
	}
	w.after(requestDelay, nil, func() {
		if w.mut == mutSyncReconnect && v.conn == c && p.serving == nil && p.isReplica && p.agent.up {
			p.serving = c
		}
		if applied = c != nil && p.serving == c && n.linked(); !applied {
			return
		}
		switch s := w.record.Synchronous; {
		case block == syncFlush || p.cache[block] == write:
		case p.vm != nil:
			w.violate(ruleSyncDeposed, "%s writes to the disk of the guest that runs on %s", n.name, p.name)
		case p.hasOrphanedWrites:
			w.violate(ruleSyncKept, "%s overwrites the writes that only %s has", n.name, p.name)
		case s.Since != 0 && !s.Partial && !p.cache.has(earlier):
			w.violate(ruleSyncPartial, "%s gets write %d without %v, but is not partial", p.name, write, earlier)
		}
		p.apply(block, write)
	})
	w.after(min(requestDelay+responseDelay, syncTimeout), &n.agent, func() {
		switch {
		case c == nil || v.conn != c:
			then(false)
		case !applied && w.mut == mutSyncReconnect && !p.agent.up:
			n.send(v, block, write, then)
		case !applied:
			v.conn = nil
			then(false)
		default:
			then(true)
		}
	})
}

// drain blocks new writes to the blocks in mask, and calls then when their requests in flight are complete, the
// connection has failed or the guest has exited.
func (n *syncNode) drain(v *syncVM, mask int, then func()) {
	v.blocked = mask
	pending := func(r *syncRequest) bool { return r.block != syncFlush && mask&(1<<r.block) != 0 }
	n.until(func() bool { return v.exit != "" || v.conn == nil || !slices.ContainsFunc(v.requests, pending) }, then)
}

// resync begins to forward writes. It copies the dirty blocks, each while the guest does not write to it, and flushes
// the replica.
func (n *syncNode) resync(v *syncVM, done func(replica.Result)) {
	v.released, v.unwritten = false, false
	for _, r := range v.requests {
		if !r.remote {
			n.forward(v, r)
		}
	}
	var next func(block, todo int)
	next = func(block, todo int) {
		v.blocked = 0
		switch {
		case v.conn == nil || v.exit != "":
			done(replica.Failed)
		case block == len(n.cache):
			n.send(v, syncFlush, 0, func(ok bool) { done(resultOf(ok)) })
		case todo&(1<<block) == 0 && !v.full:
			next(block+1, todo)
		default:
			n.drain(v, 1<<block, func() { n.send(v, block, n.cache[block], func(bool) { next(block+1, todo) }) })
		}
	}
	if n.w.mut == mutSyncCopyUndrained {
		next(0, v.dirty)
		return
	}
	// a write that bypassed the replica may not have reached the bitmap yet
	n.drain(v, allBlocks, func() { next(0, v.dirty) })
}

// watch waits for a while, and sometimes renews the bitmap.
func (n *syncNode) watch(v *syncVM, done func(replica.Result)) {
	w := n.w
	if w.rng.chance(85) {
		w.after(30*time.Millisecond, &n.agent, func() { done(resultOf(v.conn != nil)) })
		return
	}
	n.drain(v, allBlocks, func() {
		if v.exit == "" && v.conn != nil && n.peer.serving == v.conn && n.cache != n.peer.cache {
			w.violate(ruleSyncIdentical, "the copies are in sync and idle, but are %v and %v", n.cache, n.peer.cache)
		}
		v.blocked, v.nextDirty = 0, 0
		if w.mut == mutSyncRenewUnflushed && v.conn != nil {
			v.dirty = 0
		}
		n.send(v, syncFlush, 0, func(ok bool) {
			if ok {
				v.dirty = v.nextDirty
			}
			done(resultOf(ok))
		})
	})
}

func (v *syncVM) release() {
	v.conn, v.released, v.blocked, v.unwritten = nil, true, 0, false
	for _, r := range slices.Clone(v.requests) {
		r.remote = true
		v.complete(r)
	}
}

func (v *syncVM) extendBasis(on blocks) {
	for i, write := range on {
		v.basis[i] = max(v.basis[i], write)
	}
}

func (v *syncVM) complete(r *syncRequest) {
	if i := slices.Index(v.requests, r); i >= 0 && r.local && r.remote && v.up {
		v.requests = slices.Delete(v.requests, i, i+1)
		r.acknowledge()
	}
}

func (n *syncNode) launch(dirty int) {
	n.w.trace(n.name, "runs the guest")
	n.vm = &syncVM{dirty: dirty}
	for i := range n.cache {
		n.vm.basis[i] = min(n.cache[i], n.durable[i])
	}
	n.vm.begin()
	n.w.after(0, &n.vm.process, n.guestIO)
}

func (n *syncNode) exit(r replica.Result) {
	if v := n.vm; v != nil {
		v.end()
		v.exit, n.vm = r, nil
	}
}

// guestIO issues the guest's random writes and flushes. Like a file system, it has at most one write in flight for each
// block.
func (n *syncNode) guestIO() {
	w, v := n.w, n.vm
	w.after(w.rng.between(0, 60*time.Millisecond), &v.process, n.guestIO)
	block, halt, covered := w.rng.n(len(n.cache)+1)-1, v.halt, v.acked
	switch {
	case v.starting:
	case halt != nil:
		if len(v.requests) == 0 {
			n.issue(syncFlush, 0, func() { n.confirm(covered); halt() })
		}
	case slices.ContainsFunc(v.requests, func(r *syncRequest) bool { return r.block == block }):
	case block == syncFlush:
		n.issue(block, 0, func() {
			n.confirm(covered)
			v.extendBasis(covered)
		})
	case v.blocked&(1<<block) == 0:
		write, superseded := w.next(), n.deposed && !n.lossy && n.peer.vm != nil
		w.dependsOn[write] = v.basis
		n.issue(block, write, func() {
			v.acked[block] = write
			if superseded {
				w.violate(ruleSyncDeposed, "%s acknowledges a write although the guest runs on %s", n.name, n.peer.name)
			}
		})
	}
}

// issue applies a request to the local disk and to the replica independently.
func (n *syncNode) issue(block, write int, acknowledge func()) {
	v := n.vm
	r := &syncRequest{block: block, write: write, remote: v.released, acknowledge: acknowledge}
	v.requests = append(v.requests, r)
	n.w.after(n.w.latency(3), &v.process, func() {
		n.apply(block, write)
		if block != syncFlush {
			v.dirty, v.nextDirty = v.dirty|1<<block, v.nextDirty|1<<block
		}
		r.local = true
		v.complete(r)
	})
	if v.conn != nil && !v.released {
		n.forward(v, r)
	}
}

func (n *syncNode) forward(v *syncVM, r *syncRequest) {
	n.send(v, r.block, r.write, func(ok bool) {
		r.remote = r.remote || ok
		v.complete(r)
	})
}

// confirm records that the guest on n has seen writes flushed.
func (n *syncNode) confirm(writes blocks) {
	if n.lossy {
		n.hasOrphanedWrites = n.hasOrphanedWrites || !n.peer.has(writes)
		return
	}
	for i, write := range writes {
		n.w.flushed[i] = max(n.w.flushed[i], write)
	}
}
