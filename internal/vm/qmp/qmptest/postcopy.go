package qmptest

import "time"

// Post-copy as QEMU 10 does it: the source stops, the target has the guest at once and stands still because of -S, and the rest of the memory
// follows. From the switch on the source never goes on again. A process that dies breaks the connection, and so does an end of the tunnel that is lost; a cut network only
// stalls it.

// Tunnel is a socket for q that leads to the process which has a port by Socket.
func (q *QEMU) Tunnel(port string) {
	q.room.mu.Lock()
	defer q.room.mu.Unlock()
	q.tunnel = q.room.sockets[port]
}

// Snap loses an end of each tunnel.
func (r *Room) Snap() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, q := range r.qemus {
		q.mig.snapped = q.tunnel != nil
	}
}

// outlast waits for a network that is cut, where there is a tunnel, which does that for a minute.
func (q *QEMU) outlast(target *QEMU) {
	for start := time.Now(); time.Since(start) < time.Minute; q.sleep(time.Second) {
		q.room.mu.Lock()
		waits := q.tunnel != nil && q.room.cut && !q.dead && !target.dead && !q.mig.cancelled && !q.mig.snapped
		q.room.mu.Unlock()
		if !waits {
			return
		}
	}
}

// rests is how many steps the rest of the memory takes.
const rests = 3

// startPostcopy only asks for the switch: a copy that ends before QEMU gets to it ends without one, and nobody says so.
func (q *QEMU) startPostcopy() error {
	q.room.mu.Lock()
	defer q.room.mu.Unlock()
	if !q.caps["postcopy-ram"] || q.mig.status == "" || q.mig.status == "none" {
		return refuse("Start postcopy after migration has been started")
	}
	q.mig.leap = true
	return nil
}

// leapLocked stops the source for the switch.
func (q *QEMU) leapLocked() {
	q.wasRunning = q.status == "running"
	q.setLocked("finish-migrate")
	if q.wasRunning {
		q.eventLocked("STOP", nil)
	}
	q.migrationLocked("device")
	q.locked = false
	q.mig.leapt = true
}

// land gives the target the guest, and then its memory.
func (q *QEMU) land(target *QEMU, pace Pace) {
	r := q.room
	q.outlast(target)
	r.mu.Lock()
	if q.brokenLocked(target) {
		q.failLocked(target, "postcopy_start: Migration stream errored")
		r.mu.Unlock()
		return
	}
	target.memory, target.source, q.target = q.memory, q, target
	q.migrationLocked("postcopy-active")
	r.mu.Unlock()
	r.at(q, "received")
	target.sleep(pace.Load)
	r.mu.Lock()
	if !target.dead {
		target.setLocked("paused")
		target.migrationLocked("postcopy-active")
		target.hollow = true
	}
	r.mu.Unlock()
	r.at(target, "target landed")
	for sent := 0; sent < rests; {
		q.sleep(pace.Round)
		moved, over := q.rest()
		if over {
			return
		}
		if moved {
			sent++
			r.at(q, "page")
		}
	}
	q.landed()
}

// rest sends a part of what is missing, if the two are connected.
func (q *QEMU) rest() (moved, over bool) {
	q.room.mu.Lock()
	defer q.room.mu.Unlock()
	if q.dead || q.target.dead || q.mig.snapped {
		q.pauseLocked()
		return false, true
	}
	if q.room.cut {
		return false, false
	}
	q.mig.sent += totalRAM / 100
	return true, false
}

// pauseLocked breaks the connection of a post-copy, on both sides that live.
func (q *QEMU) pauseLocked() {
	for _, side := range []*QEMU{q, q.source, q.target} {
		if side != nil && !side.dead && side.mig.status == "postcopy-active" {
			side.migrationLocked("postcopy-paused")
		}
	}
}

// landed: the target has everything, and says so on the return path.
func (q *QEMU) landed() {
	r, target := q.room, q.target
	r.mu.Lock()
	if !target.dead {
		target.hollow = false
		target.migrationLocked("completed")
	}
	r.mu.Unlock()
	r.at(target, "target whole")
	q.outlast(target)
	r.mu.Lock()
	switch {
	case q.dead:
	case r.cut || target.dead || q.mig.snapped: // what is lost among the last pages is a failure to QEMU, and no pause
		q.setLocked("paused")
		q.migrationLocked("failed")
	default:
		q.setLocked("postmigrate")
		q.migrationLocked("completed")
	}
	r.mu.Unlock()
	r.at(q, "source whole")
}

// Hollow names the living processes whose guest lacks memory that nobody can send any more.
func (r *Room) Hollow() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var names []string
	for _, q := range r.qemus {
		if !q.dead && q.hollow && q.source.dead {
			names = append(names, q.Name)
		}
	}
	return names
}
