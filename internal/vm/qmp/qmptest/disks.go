package qmptest

import (
	"encoding/json"
	"strconv"
	"time"
)

// A disk that each node has for itself, as QEMU 10 copies it to another process over NBD. In the room it is one number: which state of the guest
// was the last whose writes it has.

// diskCopy is a blockdev-mirror.
type diskCopy struct {
	id     string
	target *QEMU
	status string // as query-jobs says
	reason string
	blocks bool // its mode is write-blocking
	lacks  bool // it copies what is written from now on, and the target lacked something
}

// copyTakes is how long a disk is copied until what is left is what the guest writes.
const copyTakes = 10 * time.Millisecond

// SetLocal gives each node a disk of its own, where there was one for all. All are of the present.
func (r *Room) SetLocal() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.disks = map[string]int{}
	for _, q := range r.qemus {
		r.disks[q.Name] = r.head
	}
}

// BreakCopies ends all copies of disks as a full storage does. What else goes over is not touched.
func (r *Room) BreakCopies() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, q := range r.qemus {
		if c := q.copyLocked(); c != nil && c.status != "concluded" {
			c.status, c.reason = "concluded", "No space left on device"
		}
	}
}

// CatchUp gives the target of a mirror of new writes the older ones, and reports whether it could be reached.
func (q *QEMU) CatchUp() bool {
	q.room.at(q, "changes copied")
	q.room.mu.Lock()
	defer q.room.mu.Unlock()
	c := q.copyLocked()
	if c == nil || c.status == "concluded" {
		return false
	}
	c.lacks = false
	return true
}

// Socket gives the process a socket for disks that come, and returns its port.
func (q *QEMU) Socket() string {
	r := q.room
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nextPort++
	port := strconv.Itoa(r.nextPort)
	r.sockets[port] = q
	return port
}

// wroteLocked: the guest has stopped, and its disk has what it wrote; so has the copy, if there is one.
func (q *QEMU) wroteLocked() {
	r := q.room
	if r.disks == nil {
		return
	}
	r.disks[q.Name] = r.head
	if c := q.copyLocked(); c != nil && c.status == "ready" && !c.lacks {
		r.disks[c.target.Name] = r.head
	}
}

// checkDiskLocked says what is wrong with the disk of a guest that begins to run.
func (q *QEMU) checkDiskLocked() string {
	r := q.room
	if r.disks == nil {
		return ""
	}
	if r.disks[q.Name] != r.head {
		return q.Name + " runs on a disk that lacks what the guest wrote"
	}
	for _, o := range r.qemus {
		if c := o.copyLocked(); c != nil && c.status != "concluded" && c.target == q {
			return q.Name + " runs on a disk that " + o.Name + " writes"
		}
	}
	return ""
}

// copyLocked is the copy of the disk as it is now; it has broken off if nothing can go over any more.
func (q *QEMU) copyLocked() *diskCopy {
	c := q.copy
	if c != nil && c.status != "concluded" && (q.dead || c.target.dead || q.room.cut || !c.target.takes) {
		c.status, c.reason = "concluded", "Input/output error"
	}
	return c
}

// onDisks carries out the commands about disks; ok is false for others.
func (q *QEMU) onDisks(command string, args json.RawMessage) (out any, ok bool, err error) {
	var a struct {
		ID     string `json:"id"`
		JobID  string `json:"job-id"`
		Device string `json:"device"`
		Force  bool   `json:"force"`
		Speed  int64  `json:"speed"`
		Sync   string `json:"sync"`
		Server struct {
			Port string `json:"port"`
		} `json:"server"`
	}
	if err := parse(args, &a); err != nil {
		return nil, true, err
	}
	r := q.room
	r.mu.Lock()
	defer r.mu.Unlock()
	switch command {
	case "nbd-server-start":
		q.takes = true
	case "nbd-server-stop":
		if !q.takes {
			return nil, true, refuse("NBD server not running")
		}
		q.takes = false
	case "block-export-add":
		if !q.takes {
			return nil, true, refuse("NBD server not running")
		}
	case "blockdev-add":
		target := r.sockets[a.Server.Port]
		if target == nil || target.dead || !target.takes || r.cut {
			return nil, true, refuse("Failed to connect: Connection refused")
		}
		q.remote = target
	case "blockdev-del":
		q.remote = nil
	case "query-named-block-nodes":
		disk := map[string]any{"node-name": "drive-virtio0"}
		if q.noting {
			disk["dirty-bitmaps"] = []any{map[string]any{"name": "sauh-written", "count": 1 << 20}}
		}
		nodes := []any{disk}
		if q.remote != nil {
			nodes = append(nodes, map[string]string{"node-name": "to-drive-virtio0"})
		}
		return nodes, true, nil
	case "block-dirty-bitmap-add":
		q.noting = true
	case "block-dirty-bitmap-remove":
		q.noting = false
	case "query-block-exports":
		return []any{}, true, nil
	case "blockdev-mirror":
		q.copy = &diskCopy{id: a.JobID, target: q.remote, status: "running"}
		if a.Sync == "none" {
			q.copy.status, q.copy.lacks = "ready", true
			break
		}
		if a.Speed != 1 { // which lets nothing through until the job is resumed with another speed
			r.wg.Add(1)
			go q.fill(q.copy)
		}
	case "blockdev-reopen", "block-job-set-speed":
	case "block-job-change", "query-block-jobs":
		c := q.copyLocked()
		if c == nil {
			return []any{}, true, nil
		}
		c.blocks = c.blocks || command == "block-job-change"
		return []any{map[string]any{"device": c.id, "actively-synced": c.blocks && c.status == "ready"}}, true, nil
	case "job-pause", "job-resume":
		c := q.copyLocked()
		if c == nil || c.status == "concluded" {
			return nil, true, refuse("Job '%s' cannot accept the command", a.ID)
		}
		c.status = "paused"
		if command == "job-resume" {
			c.status = "running"
			r.wg.Add(1)
			go q.fill(c)
		}
	case "query-jobs":
		return q.jobsLocked(), true, nil
	case "block-job-cancel":
		return nil, true, q.endCopyLocked(a.Device, a.Force)
	case "job-dismiss":
		q.copy = nil
	case "migrate-continue":
		return nil, true, q.goOnLocked()
	default:
		return nil, false, nil
	}
	return nil, true, nil
}

func (q *QEMU) jobsLocked() any {
	jobs := []any{}
	if c := q.copyLocked(); c != nil {
		job := map[string]any{"id": c.id, "type": "mirror", "status": c.status, "current-progress": 1, "total-progress": 2}
		if c.status == "ready" {
			job["current-progress"] = 2
		}
		if c.reason != "" {
			job["error"] = c.reason
		}
		jobs = append(jobs, job)
	}
	return jobs
}

func (q *QEMU) endCopyLocked(id string, force bool) error {
	c := q.copyLocked()
	switch {
	case c == nil || c.id != id || c.status == "concluded":
		return refuse("Block job '%s' not found", id)
	case force || c.status != "ready":
		c.reason = "Operation canceled"
	}
	c.status = "concluded"
	return nil
}

// fill is the first pass of a copy.
func (q *QEMU) fill(c *diskCopy) {
	defer q.room.wg.Done()
	q.sleep(copyTakes)
	q.room.mu.Lock()
	if q.copy == c && q.copyLocked().status == "running" {
		c.status = "ready"
		if !c.lacks {
			q.room.disks[c.target.Name] = q.room.disks[q.Name]
		}
	}
	q.room.mu.Unlock()
	q.room.at(q, "disk copied")
}

// awaitWord waits where a source has stopped the guest and is not to send the rest by itself.
func (q *QEMU) awaitWord() {
	r := q.room
	r.mu.Lock()
	if q.mig.status != "pre-switchover" {
		r.mu.Unlock()
		return
	}
	word := q.mig.word
	r.mu.Unlock()
	if word != nil { // otherwise the command has arrived already
		select {
		case <-word:
		case <-q.quit:
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !q.dead && !q.mig.cancelled {
		q.migrationLocked("device")
		q.locked = false
	}
}

func (q *QEMU) goOnLocked() error {
	if q.mig.status != "pre-switchover" || q.mig.cancelled {
		return refuse("Migration not in expected state: pre-switchover")
	}
	q.wordLocked()
	return nil
}

// wordLocked ends awaitWord.
func (q *QEMU) wordLocked() {
	if q.mig.word != nil {
		close(q.mig.word)
		q.mig.word = nil
	}
}
