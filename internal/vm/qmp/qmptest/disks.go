package qmptest

import (
	"encoding/json"
	"strconv"
	"time"
)

// This file models node-local disks, which QEMU 10 mirrors to another process over NBD. A disk is a single number: the
// latest guest state whose writes it contains.

// diskMirror is a blockdev-mirror job.
type diskMirror struct {
	id              string
	target          *QEMU
	status          string // as in query-jobs
	reason          string
	writeBlocking   bool // its mode is write-blocking
	missesOldWrites bool // only new writes are mirrored, and the target lacks older ones
}

// mirrorDuration is the duration of a mirror's initial pass.
const mirrorDuration = 10 * time.Millisecond

// SetLocal replaces the shared disk with one up-to-date local disk per node.
func (r *Cluster) SetLocal() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.disks = map[string]int{}
	for _, q := range r.qemus {
		r.disks[q.Name] = r.latestState
	}
}

// BreakMirrors fails all disk mirrors as a full storage would. The memory stream is not affected.
func (r *Cluster) BreakMirrors() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, q := range r.qemus {
		if c := q.mirrorLocked(); c != nil && c.status != "concluded" {
			c.status, c.reason = "concluded", "No space left on device"
		}
	}
}

// CatchUp copies the older writes to the target of a sync=none mirror, and reports whether the target was reachable.
func (q *QEMU) CatchUp() bool {
	q.cluster.callHook(q, "changes copied")
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	c := q.mirrorLocked()
	if c == nil || c.status == "concluded" {
		return false
	}
	c.missesOldWrites = false
	return true
}

// Socket gives the process a socket for incoming disks, and returns its port.
func (q *QEMU) Socket() string {
	r := q.cluster
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nextPort++
	port := strconv.Itoa(r.nextPort)
	r.sockets[port] = q
	return port
}

// flushLocked records that the guest has stopped and its writes are on its disk, and on the target of a ready mirror.
func (q *QEMU) flushLocked() {
	r := q.cluster
	if r.disks == nil {
		return
	}
	r.disks[q.Name] = r.latestState
	if c := q.mirrorLocked(); c != nil && c.status == "ready" && !c.missesOldWrites {
		r.disks[c.target.Name] = r.latestState
	}
}

// checkDiskLocked returns the violation, if any, of running the guest on its disk.
func (q *QEMU) checkDiskLocked() string {
	r := q.cluster
	if r.disks == nil {
		return ""
	}
	if r.disks[q.Name] != r.latestState {
		return q.Name + " runs on a disk that lacks what the guest wrote"
	}
	for _, o := range r.qemus {
		if c := o.mirrorLocked(); c != nil && c.status != "concluded" && c.target == q {
			return q.Name + " runs on a disk that " + o.Name + " writes"
		}
	}
	return ""
}

// mirrorLocked returns the disk mirror, after failing it if its connection is broken.
func (q *QEMU) mirrorLocked() *diskMirror {
	c := q.mirror
	if c != nil && c.status != "concluded" &&
		(q.dead || c.target.dead || q.cluster.partitioned || !c.target.servesNBD) {
		c.status, c.reason = "concluded", "Input/output error"
	}
	return c
}

// executeDiskCommand executes the disk commands. ok is false for other commands.
func (q *QEMU) executeDiskCommand(command string, args json.RawMessage) (out any, ok bool, err error) {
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
	r := q.cluster
	r.mu.Lock()
	defer r.mu.Unlock()
	switch command {
	case "nbd-server-start":
		q.servesNBD = true
	case "nbd-server-stop":
		if !q.servesNBD {
			return nil, true, refuse("NBD server not running")
		}
		q.servesNBD = false
	case "block-export-add":
		if !q.servesNBD {
			return nil, true, refuse("NBD server not running")
		}
	case "blockdev-add":
		target := r.sockets[a.Server.Port]
		if target == nil || target.dead || !target.servesNBD || r.partitioned {
			return nil, true, refuse("Failed to connect: Connection refused")
		}
		q.remote = target
	case "blockdev-del":
		q.remote = nil
	case "query-named-block-nodes":
		disk := map[string]any{"node-name": "drive-virtio0"}
		if q.tracking {
			disk["dirty-bitmaps"] = []any{map[string]any{"name": "sauh-written", "count": 1 << 20}}
		}
		nodes := []any{disk}
		if q.remote != nil {
			nodes = append(nodes, map[string]string{"node-name": "to-drive-virtio0"})
		}
		return nodes, true, nil
	case "block-dirty-bitmap-add":
		q.tracking = true
	case "block-dirty-bitmap-remove":
		q.tracking = false
	case "query-block-exports":
		return []any{}, true, nil
	case "blockdev-mirror":
		q.mirror = &diskMirror{id: a.JobID, target: q.remote, status: "running"}
		if a.Sync == "none" {
			q.mirror.status, q.mirror.missesOldWrites = "ready", true
			break
		}
		if a.Speed != 1 { // speed 1 blocks the job until it is resumed with another speed
			r.wg.Add(1)
			go q.runInitialPass(q.mirror)
		}
	case "blockdev-reopen", "block-job-set-speed":
	case "block-job-change", "query-block-jobs":
		c := q.mirrorLocked()
		if c == nil {
			return []any{}, true, nil
		}
		c.writeBlocking = c.writeBlocking || command == "block-job-change"
		return []any{
			map[string]any{"device": c.id, "actively-synced": c.writeBlocking && c.status == "ready"},
		}, true, nil
	case "job-pause", "job-resume":
		c := q.mirrorLocked()
		if c == nil || c.status == "concluded" {
			return nil, true, refuse("Job '%s' cannot accept the command", a.ID)
		}
		c.status = "paused"
		if command == "job-resume" {
			c.status = "running"
			r.wg.Add(1)
			go q.runInitialPass(c)
		}
	case "query-jobs":
		return q.jobsLocked(), true, nil
	case "block-job-cancel":
		return nil, true, q.cancelMirrorLocked(a.Device, a.Force)
	case "job-dismiss":
		q.mirror = nil
	case "migrate-continue":
		return nil, true, q.continueLocked()
	default:
		return nil, false, nil
	}
	return nil, true, nil
}

func (q *QEMU) jobsLocked() any {
	jobs := []any{}
	if c := q.mirrorLocked(); c != nil {
		job := map[string]any{
			"id": c.id, "type": "mirror", "status": c.status, "current-progress": 1, "total-progress": 2,
		}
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

func (q *QEMU) cancelMirrorLocked(id string, force bool) error {
	c := q.mirrorLocked()
	switch {
	case c == nil || c.id != id || c.status == "concluded":
		return refuse("Block job '%s' not found", id)
	case force || c.status != "ready":
		c.reason = "Operation canceled"
	}
	c.status = "concluded"
	return nil
}

// runInitialPass runs the initial pass of a mirror.
func (q *QEMU) runInitialPass(c *diskMirror) {
	defer q.cluster.wg.Done()
	q.sleep(mirrorDuration)
	q.cluster.mu.Lock()
	if q.mirror == c && q.mirrorLocked().status == "running" {
		c.status = "ready"
		if !c.missesOldWrites {
			q.cluster.disks[c.target.Name] = q.cluster.disks[q.Name]
		}
	}
	q.cluster.mu.Unlock()
	q.cluster.callHook(q, "disk copied")
}

// awaitContinue blocks a source in pre-switchover until migrate-continue or migrate_cancel.
func (q *QEMU) awaitContinue() {
	r := q.cluster
	r.mu.Lock()
	if q.mig.status != "pre-switchover" {
		r.mu.Unlock()
		return
	}
	proceed := q.mig.proceed
	r.mu.Unlock()
	if proceed != nil { // otherwise the command has arrived already
		select {
		case <-proceed:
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

func (q *QEMU) continueLocked() error {
	if q.mig.status != "pre-switchover" || q.mig.cancelled {
		return refuse("Migration not in expected state: pre-switchover")
	}
	q.signalContinueLocked()
	return nil
}

// signalContinueLocked unblocks awaitContinue.
func (q *QEMU) signalContinueLocked() {
	if q.mig.proceed != nil {
		close(q.mig.proceed)
		q.mig.proceed = nil
	}
}
