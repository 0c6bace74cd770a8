package qmptest

import "time"

// This file models post-copy as in QEMU 10: the source stops, the target takes over the guest immediately and stays
// paused because of -S, and the remaining memory follows. After the switch, the source never resumes. The death of a
// process or the loss of a tunnel end breaks the connection; a network partition only stalls it.

// Tunnel gives q a socket that leads to the process whose Socket returned port.
func (q *QEMU) Tunnel(port string) {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	q.tunnel = q.cluster.sockets[port]
}

// BreakTunnels destroys one end of each tunnel.
func (r *Cluster) BreakTunnels() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, q := range r.qemus {
		q.mig.tunnelBroken = q.tunnel != nil
	}
}

// waitOutPartition waits up to a minute for a network partition to heal, as a tunnel does. Without a tunnel it returns
// immediately.
func (q *QEMU) waitOutPartition(target *QEMU) {
	for start := time.Now(); time.Since(start) < time.Minute; q.sleep(time.Second) {
		q.cluster.mu.Lock()
		waits := q.tunnel != nil && q.cluster.partitioned && !q.dead && !target.dead && !q.mig.cancelled &&
			!q.mig.tunnelBroken
		q.cluster.mu.Unlock()
		if !waits {
			return
		}
	}
}

// postcopySteps is the number of steps in which the remaining memory is sent.
const postcopySteps = 3

// startPostcopy only requests the switch. If pre-copy converges first, the migration silently completes without it.
func (q *QEMU) startPostcopy() error {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	if !q.caps["postcopy-ram"] || q.mig.status == "" || q.mig.status == "none" {
		return refuse("Start postcopy after migration has been started")
	}
	q.mig.postcopyRequested = true
	return nil
}

// switchToPostcopyLocked stops the source for the switch.
func (q *QEMU) switchToPostcopyLocked() {
	q.wasRunning = q.status == "running"
	q.setLocked("finish-migrate")
	if q.wasRunning {
		q.eventLocked("STOP", nil)
	}
	q.migrationLocked("device")
	q.locked = false
	q.mig.postcopy = true
}

// runPostcopy transfers the device state to the target, and then the remaining memory.
func (q *QEMU) runPostcopy(target *QEMU, timing Timing) {
	r := q.cluster
	q.waitOutPartition(target)
	r.mu.Lock()
	if q.brokenLocked(target) {
		q.failLocked(target, "postcopy_start: Migration stream errored")
		r.mu.Unlock()
		return
	}
	target.memory, target.source, q.target = q.memory, q, target
	q.migrationLocked("postcopy-active")
	r.mu.Unlock()
	r.callHook(q, "received")
	target.sleep(timing.Load)
	r.mu.Lock()
	if !target.dead {
		target.setLocked("paused")
		target.migrationLocked("postcopy-active")
		target.incomplete = true
	}
	r.mu.Unlock()
	r.callHook(target, "target landed")
	for sent := 0; sent < postcopySteps; {
		q.sleep(timing.Round)
		moved, over := q.sendPages()
		if over {
			return
		}
		if moved {
			sent++
			r.callHook(q, "page")
		}
	}
	q.completePostcopy()
}

// sendPages sends part of the remaining memory, if source and target are connected.
func (q *QEMU) sendPages() (sent, stopped bool) {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	if q.dead || q.target.dead || q.mig.tunnelBroken {
		q.pauseLocked()
		return false, true
	}
	if q.cluster.partitioned {
		return false, false
	}
	q.mig.sent += totalRAM / 100
	return true, false
}

// pauseLocked pauses a post-copy migration on each surviving side.
func (q *QEMU) pauseLocked() {
	for _, side := range []*QEMU{q, q.source, q.target} {
		if side != nil && !side.dead && side.mig.status == "postcopy-active" {
			side.migrationLocked("postcopy-paused")
		}
	}
}

// completePostcopy completes the target, which acknowledges that on the return path.
func (q *QEMU) completePostcopy() {
	r, target := q.cluster, q.target
	r.mu.Lock()
	if !target.dead {
		target.incomplete = false
		target.migrationLocked("completed")
	}
	r.mu.Unlock()
	r.callHook(target, "target whole")
	q.waitOutPartition(target)
	r.mu.Lock()
	switch {
	case q.dead:
	case r.partitioned || target.dead || q.mig.tunnelBroken:
		// QEMU treats a loss during the last pages as a failure, not as a pause
		q.setLocked("paused")
		q.migrationLocked("failed")
	default:
		q.setLocked("postmigrate")
		q.migrationLocked("completed")
	}
	r.mu.Unlock()
	r.callHook(q, "source whole")
}

// MissingMemory returns the names of the live post-copy targets whose source died before sending all memory.
func (r *Cluster) MissingMemory() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var names []string
	for _, q := range r.qemus {
		if !q.dead && q.incomplete && q.source.dead {
			names = append(names, q.Name)
		}
	}
	return names
}
