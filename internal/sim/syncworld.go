package sim

import (
	"fmt"
	"io"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/replica"
)

// The model of synchronous replication has individual writes, which the cluster's model lacks, and no leases: a
// failover can happen at any moment, while the old primary keeps running. This file has the store, the faults and the
// invariants; syncnode.go has the nodes, which drive core/replica.

// SyncPrefix begins the names of this model's invariants, faults and mutations.
const SyncPrefix = "sync-"

const (
	ruleSyncLost    Rule = "sync-lost"    // the owner's disk has every flushed write, unless loss was accepted
	ruleSyncCurrent Rule = "sync-current" // a current replica has every flushed write too
	// disk and replica are identical when the record is clean, or in sync and idle
	ruleSyncIdentical Rule = "sync-identical"
	// an old primary acknowledges no write, and never overwrites the disk of a running guest
	ruleSyncDeposed Rule = "sync-deposed"
	// writes that a failover with accepted loss left behind stay on the old primary
	ruleSyncKept    Rule = "sync-kept"
	ruleSyncPartial Rule = "sync-partial" // a replica that mixes old and new blocks is recorded as partial
	// a current or promoted replica that has a write also has the writes on which it depends
	ruleSyncConsistent Rule = "sync-consistent"
	ruleSyncConverged  Rule = "sync-rest" // the pair returns to in-sync
)

// The times are compressed, so that faults often overlap with the protocol's steps.
const (
	syncTimeout          = 150 * time.Millisecond // of a request to the store or the replica
	syncSlowest          = 4 * syncTimeout        // a request can take effect long after its timeout
	syncFaultsEnd        = 15 * time.Second
	syncRunEnd           = syncFaultsEnd + 4*time.Second
	syncMigrationTimeout = time.Second // until a migration is given up
)

// blocks is a disk's content: for each block, the number of the write that it holds. Later writes have higher numbers.
type blocks [4]int

func (b blocks) has(want blocks) bool {
	for i := range b {
		if b[i] < want[i] {
			return false
		}
	}
	return true
}

// syncStore is the store's content, or what a linearizable read returned.
type syncStore struct {
	record   replica.Record
	revision int
	owner    *syncNode
	intent   time.Duration // identifies a migration by when it began; 0 for none
}

type syncWorld struct {
	engine
	syncStore
	mut       mutation
	out       io.Writer
	injected  map[Kind]int
	violation *Violation

	nodes      [2]*syncNode
	linkFaults int    // of the link between them
	serial     int    // numbers writes and volumes
	flushed    blocks // what the guest has seen flushed since loss was last accepted
	// dependsOn has, for each write, the guest's basis when it issued that write.
	dependsOn map[int]blocks
}

// consistent reports whether a power loss could have left a disk with this content.
func (w *syncWorld) consistent(content blocks) bool {
	return !slices.ContainsFunc(content[:], func(write int) bool { return !content.has(w.dependsOn[write]) })
}

// runSync simulates one replicated guest, and adds the faults and operations that took effect to injected.
func runSync(seed uint64, mut mutation, trace io.Writer, injected map[Kind]int) *Violation {
	w := &syncWorld{mut: mut, out: trace, injected: injected, dependsOn: map[int]blocks{}}
	w.rng = newRNG(seed)
	a, b := &syncNode{w: w, name: "a"}, &syncNode{w: w, name: "b"}
	a.peer, b.peer, w.owner, w.nodes = b, a, a, [2]*syncNode{a, b}
	w.trace("world", "synchronous replication")
	b.recreate()
	a.boot()
	b.boot()
	gap := w.rng.between(200*time.Millisecond, 1500*time.Millisecond)
	for at := gap; at < syncFaultsEnd; at += w.rng.between(0, gap) {
		w.at(at, nil, w.inject)
	}
	for w.violation == nil && w.step(syncRunEnd) {
		w.check()
	}
	if !replica.Current(w.record, w.owner.name) || w.owner.vm == nil || w.owner.step != replica.Watch {
		w.violate(ruleSyncConverged, "the replica is %s, and the primary at %q",
			w.record.Synchronous.Status, w.owner.step)
	}
	return w.violation
}

func (w *syncWorld) check() {
	own, other := w.owner, w.owner.peer
	switch {
	case !own.has(w.flushed):
		w.violate(ruleSyncLost, "the guest flushed %v, but its node %s has %v", w.flushed, own.name, own.syncDisk)
	case replica.Current(w.record, own.name) && !other.has(w.flushed):
		w.violate(ruleSyncCurrent, "the guest flushed %v, but its current replica has %v", w.flushed, other.syncDisk)
	case replica.Current(w.record, own.name) && !w.consistent(other.cache):
		w.violate(ruleSyncConsistent, "the current replica has %v, which mixes old and new blocks", other.cache)
	case w.record.Synchronous.Clean && (own.syncDisk != other.syncDisk || own.cache != own.durable):
		w.violate(ruleSyncIdentical, "the record is clean, but the copies are %v and %v", own.syncDisk, other.syncDisk)
	}
}

func (w *syncWorld) violate(r Rule, format string, args ...any) {
	if w.violation == nil {
		w.violation = &Violation{r, w.now, fmt.Sprintf(format, args...)}
	}
}

func (w *syncWorld) trace(who, format string, args ...any) {
	if w.out != nil {
		fmt.Fprintf(w.out, "%11.6f %-5s %s\n", w.now.Seconds(), who, fmt.Sprintf(format, args...))
	}
}

func (w *syncWorld) count(n *syncNode, k Kind) {
	w.injected[SyncPrefix+k]++
	w.trace(n.name, "%s", k)
}

// injectsFault returns true with a probability of percent until the faults end.
func (w *syncWorld) injectsFault(percent int) bool {
	return w.now < syncFaultsEnd && w.rng.chance(percent)
}

// latency is usually short, and long in slowPercent of all cases.
func (w *syncWorld) latency(slowPercent int) time.Duration {
	if w.injectsFault(slowPercent) {
		return w.rng.between(0, syncSlowest)
	}
	return w.rng.between(0, 10*time.Millisecond)
}

func (w *syncWorld) next() int {
	w.serial++
	return w.serial
}

func (w *syncWorld) unix() int64 { return 1 + int64(w.now/time.Second) }

// request sends a transaction to the store. It may be lost, or take effect without a response or after the timeout.
// then receives true only if the transaction is known to have succeeded.
func (n *syncNode) request(txn func() bool, then func(ok bool)) {
	w, ok := n.w, false
	requestDelay, responseDelay := w.latency(8), w.latency(4)
	lost := n.isolated > 0 || w.injectsFault(3)
	if !lost {
		w.after(requestDelay, nil, func() { ok = txn() })
	}
	if lost || requestDelay+responseDelay > syncTimeout || w.injectsFault(3) {
		w.after(syncTimeout, &n.agent, func() { then(false) })
		return
	}
	w.after(requestDelay+responseDelay, &n.agent, func() { then(ok) })
}

func (n *syncNode) read(then func(s syncStore, ok bool)) {
	var s syncStore
	n.request(func() bool { s = n.w.syncStore; return true }, func(ok bool) { then(s, ok) })
}

// inject applies a random fault or operation, if the state allows it.
func (w *syncWorld) inject() {
	n, own := w.nodes[w.rng.n(2)], w.owner
	lasts := w.rng.between(0, time.Second)
	switch x := w.rng.n(14); {
	case x < 2 && n.agent.up:
		w.count(n, "power-loss")
		n.exit(replica.Crashed)
		n.loseCache()
		n.stopAgent()
		w.after(lasts, nil, n.boot)
	case x == 2 && n.agent.up:
		w.count(n, "agent-restart")
		if n.serving != nil && w.rng.chance(30) { // its storage daemon is killed with what it has cached
			n.loseCache()
		}
		n.stopAgent()
		w.after(lasts, nil, n.boot)
	case x == 3:
		w.count(n, "isolation")
		n.isolated++
		w.after(lasts, nil, func() { n.isolated-- })
	case x == 4:
		w.count(n, "link-cut")
		w.linkFaults++
		w.after(lasts, nil, func() { w.linkFaults-- })
	case x == 5 && own.peer.serving != nil:
		w.count(own.peer, "disk-error")
		own.peer.serving = nil
		own.peer.loseCache()
	case x == 6 && own.vm != nil:
		w.count(own, "qemu-crash")
		own.exit(replica.Crashed)
	case x == 7 && own.vm != nil && own.vm.halt == nil && own.vm.intent == 0:
		w.count(own, "stop")
		own.vm.halt = func() { own.exit(replica.Stopped) }
	case x == 8 && own.peer.isReplica && own.peer.replaceable():
		w.count(own.peer, "replica-recreated")
		own.peer.recreate()
	case x == 9 || x == 10:
		own.migrate()
	case x > 10:
		own.peer.failOver(w.rng.chance(30))
	}
}

// failOver moves the guest to n. HA and the user do not need the old primary to be dead.
func (n *syncNode) failOver(acceptLoss bool) {
	w := n.w
	n.read(func(s syncStore, ok bool) {
		lossy := !replica.Current(s.record, n.peer.name)
		if !ok || lossy && !acceptLoss {
			return
		}
		n.request(func() bool {
			changed := w.revision != s.revision && w.mut != mutSyncFailoverUncompared
			if changed || w.owner == n || w.intent != 0 || n.deposed {
				return false
			}
			if lossy {
				w.count(n, "failover-with-loss")
				n.peer.hasOrphanedWrites, w.flushed = !n.has(w.flushed), blocks{}
			} else {
				w.count(n, "failover")
			}
			n.becomeOwner(lossy)
			return true
		}, func(bool) {})
	})
}

// becomeOwner makes n the owner.
func (n *syncNode) becomeOwner(lossy bool) {
	n.w.owner, n.lossy, n.hasOrphanedWrites = n, false, false
	n.peer.deposed, n.peer.lossy = true, lossy
}

// migrate begins a live migration from n to the replica. [syncNode.reconcile] cleans up after one that fails.
func (n *syncNode) migrate() {
	w, v, target, id := n.w, n.vm, n.peer, n.w.now
	if v == nil || v.intent != 0 {
		return
	}
	n.request(func() bool {
		if w.owner != n || w.intent != 0 {
			return false
		}
		w.intent = id
		return true
	}, func(ok bool) {
		if ok && v.intent == 0 && v.halt == nil && target.agent.up && !target.locked && target.vm == nil {
			v.intent = id
			target.receive(v, id)
		}
	})
}

// receive is the target's side of the migration with the given id. v is the source's process.
func (n *syncNode) receive(v *syncVM, id time.Duration) {
	w, sent := n.w, false
	n.locked = true
	commit := func() bool {
		if !sent || w.intent != id || n.deposed {
			return false
		}
		w.count(n, "migration")
		w.intent = 0
		w.record, w.revision = replica.Migrated(w.record, w.unix()), w.revision+1
		n.becomeOwner(false)
		return true
	}
	arrive := func(ok bool) { // if the outcome is unknown, the owner's reconcile loop starts the guest again
		n.locked = false
		if ok {
			n.promote(w.record)
			n.launch(0)
			n.vm.attached, n.vm.unwritten = true, true
			n.vm.released = w.mut == mutSyncArrivalUnheld
			n.run(replica.Rejoin)
		}
	}
	n.read(func(s syncStore, ok bool) {
		if !ok || s.intent != id || !replica.Current(s.record, n.peer.name) {
			n.locked = false
			return
		}
		w.after(w.rng.between(0, syncMigrationTimeout/2), &v.process, func() { // the memory is copied
			if v.intent == id {
				v.halt = func() { sent = true }
			}
		})
		n.until(func() bool { return sent || w.now > id+syncMigrationTimeout }, func() { n.request(commit, arrive) })
	})
}
