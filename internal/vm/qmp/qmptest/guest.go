package qmptest

import (
	"encoding/json"
	"maps"
	"net"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/vm/qmp"
)

// migration is the state that query-migrate reports.
type migration struct {
	status            string
	reason            string
	rounds            int
	remaining         int64
	pages             int64
	sent              int64
	cancelled         bool
	postcopyRequested bool
	postcopy          bool // the switch to post-copy has happened
	tunnelBroken      bool // one end of the tunnel is gone
	// proceed is closed when a source in pre-switchover may continue.
	proceed chan struct{}
}

const totalRAM = 256 << 20

// execute is the built-in behaviour of each command.
func (q *QEMU) execute(command string, args json.RawMessage) (any, error) {
	if out, ok, err := q.executeDiskCommand(command, args); ok {
		return out, err
	}
	switch command {
	case "qmp_capabilities", "announce-self", "system_powerdown", "quit", "qom-set", "object-add", "object-del":
		return nil, nil
	case "migrate-start-postcopy":
		return nil, q.startPostcopy()
	case "query-status":
		q.cluster.mu.Lock()
		defer q.cluster.mu.Unlock()
		return map[string]any{"status": q.status, "running": q.status == "running"}, nil
	case "query-version":
		return map[string]any{"qemu": map[string]int{"major": 10, "minor": 0, "micro": 2}, "package": "fake"}, nil
	case "qom-get":
		return true, nil
	case "cont":
		return nil, q.cont()
	case "stop":
		return nil, q.stop()
	case "blockdev-set-active":
		q.cluster.mu.Lock()
		defer q.cluster.mu.Unlock()
		return nil, q.activateLocked()
	case "migrate-set-capabilities":
		return nil, q.setCapabilities(args)
	case "migrate-set-parameters":
		return nil, q.setParameters(args)
	case "query-migrate":
		return q.queryMigrate(), nil
	case "migrate-incoming":
		return nil, q.listen(args)
	case "migrate":
		return nil, q.migrate(args)
	case "migrate_cancel":
		q.cluster.mu.Lock()
		defer q.cluster.mu.Unlock()
		if q.mig.postcopy && q.mig.status != "device" {
			return nil, refuse("Postcopy migration in progress, cannot cancel.")
		}
		q.mig.cancelled = true
		q.signalContinueLocked()
		return nil, nil
	}
	return nil, &qmp.Error{Class: "CommandNotFound", Desc: "The command " + command + " has not been found"}
}

func (q *QEMU) cont() error {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	switch q.status {
	case "running":
		return nil
	case "inmigrate":
		q.autostart = true
		return nil
	case "finish-migrate":
		return refuse("Migration is not finalized yet")
	}
	if q.servesNBD {
		return refuse("Permission conflict on node 'drive-virtio0'")
	}
	if err := q.activateLocked(); err != nil {
		return err
	}
	q.setLocked("running")
	q.eventLocked("RESUME", nil)
	return nil
}

// activateLocked takes the image locks, as an activation of the block devices does.
func (q *QEMU) activateLocked() error {
	for _, o := range q.cluster.qemus {
		if o != q && o.locked && !o.dead {
			return refuse("Failed to get \"write\" lock: Is another process using the image?")
		}
	}
	q.locked = true
	return nil
}

func (q *QEMU) stop() error {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	if q.status == "running" {
		q.setLocked("paused")
		q.eventLocked("STOP", nil)
	}
	return nil
}

func (q *QEMU) setCapabilities(args json.RawMessage) error {
	var a struct {
		Capabilities []struct {
			Capability string `json:"capability"`
			State      bool   `json:"state"`
		} `json:"capabilities"`
	}
	if err := parse(args, &a); err != nil {
		return err
	}
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	for _, c := range a.Capabilities {
		q.caps[c.Capability] = c.State
	}
	return nil
}

func (q *QEMU) setParameters(args json.RawMessage) error {
	var a map[string]any
	if err := parse(args, &a); err != nil {
		return err
	}
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	maps.Copy(q.params, a)
	return nil
}

// Parameter returns a migration parameter as it was last set.
func (q *QEMU) Parameter(name string) any {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	return q.params[name]
}

func (q *QEMU) queryMigrate() any {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	m := map[string]any{}
	if q.mig.status != "" {
		m["status"] = q.mig.status
		m["ram"] = map[string]any{
			"total": totalRAM, "remaining": q.mig.remaining, "transferred": q.mig.sent, "normal": q.mig.pages,
			"dirty-sync-count": q.mig.rounds, "dirty-pages-rate": 100, "page-size": 4096, "mbps": 800.0,
		}
		m["expected-downtime"] = 20
		m["total-time"] = 100
	}
	if q.mig.status == "completed" {
		m["downtime"] = 5
	}
	if q.mig.reason != "" {
		m["error-desc"] = q.mig.reason
	}
	if q.address != "" {
		host, port, _ := net.SplitHostPort(q.address)
		m["socket-address"] = []any{map[string]any{"type": "inet", "host": host, "port": port}}
	}
	return m
}

type channels struct {
	Channels []struct {
		Addr struct {
			Host  string `json:"host"`
			Port  string `json:"port"`
			Name  string `json:"str"` // name of a passed socket
			MPTCP bool   `json:"mptcp"`
		} `json:"addr"`
	} `json:"channels"`
}

func (c channels) address(port func() string) (string, error) {
	if len(c.Channels) != 1 {
		return "", refuse("Channel list must have exactly one entry")
	}
	if name := c.Channels[0].Addr.Name; name != "" {
		return name, nil
	}
	if c.Channels[0].Addr.MPTCP {
		return "", refuse("Parameter 'mptcp' is unexpected") // like a QEMU built without MPTCP
	}
	p := c.Channels[0].Addr.Port
	if p == "0" {
		p = port()
	}
	return net.JoinHostPort(c.Channels[0].Addr.Host, p), nil
}

func (q *QEMU) listen(args json.RawMessage) error {
	var a channels
	if err := parse(args, &a); err != nil {
		return err
	}
	r := q.cluster
	r.mu.Lock()
	defer r.mu.Unlock()
	if q.status != "inmigrate" {
		return refuse("'-incoming' was not specified on the command line")
	}
	if q.mig.status == "setup" {
		return refuse("The incoming migration has already been started")
	}
	addr, err := a.address(func() string { r.nextPort++; return strconv.Itoa(r.nextPort) })
	if err != nil {
		return err
	}
	if a.Channels[0].Addr.Name == "" {
		q.address = addr
		r.listening[addr] = q
	}
	q.migrationLocked("setup")
	return nil
}

func (q *QEMU) migrationLocked(status string) {
	q.mig.status = status
	if q.caps["events"] {
		q.eventLocked("MIGRATION", map[string]string{"status": status})
	}
}

func (q *QEMU) migrate(args json.RawMessage) error {
	var a channels
	if err := parse(args, &a); err != nil {
		return err
	}
	addr, err := a.address(func() string { return "0" })
	if err != nil {
		return err
	}
	r := q.cluster
	r.mu.Lock()
	defer r.mu.Unlock()
	if q.mig.status == "active" || q.mig.status == "setup" {
		return refuse("There's a migration process in progress")
	}
	q.mig = migration{}
	q.migrationLocked("setup")
	r.wg.Add(1)
	to := r.listening[addr]
	if a.Channels[0].Addr.Name != "" {
		to = q.tunnel
	}
	go q.transfer(to)
	return nil
}

// transfer is the source's migration thread.
func (q *QEMU) transfer(target *QEMU) {
	r := q.cluster
	defer r.wg.Done()
	q.sleep(time.Millisecond)
	if !q.connect(target) {
		return
	}
	r.callHook(q, "migrating")
	for {
		r.mu.Lock()
		timing := r.timing
		r.mu.Unlock()
		q.sleep(timing.Round)
		if again := q.round(target, timing); !again {
			break
		}
	}
	r.callHook(q, "stopped")
	q.awaitContinue()
	r.mu.Lock()
	timing := r.timing
	r.mu.Unlock()
	q.sleep(timing.Switch)
	if q.inPostcopy() {
		q.runPostcopy(target, timing)
		return
	}
	if q.lastByte(target) {
		q.complete(target, timing)
	}
}

func (q *QEMU) inPostcopy() bool {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	return q.mig.postcopy
}

// sleep waits for d, or until the process exits.
func (q *QEMU) sleep(d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-q.quit:
	}
}

func (q *QEMU) connect(target *QEMU) bool {
	r := q.cluster
	q.waitOutPartition(target)
	r.mu.Lock()
	defer r.mu.Unlock()
	if target == nil || q.brokenLocked(target) {
		q.failLocked(target, "Failed to connect: Connection refused")
		return false
	}
	q.migrationLocked("active")
	target.migrationLocked("active")
	return true
}

// brokenLocked reports whether the migration stream from q is broken.
func (q *QEMU) brokenLocked(target *QEMU) bool {
	return q.dead || target.dead || q.cluster.partitioned || q.mig.cancelled || q.mig.tunnelBroken
}

// failLocked fails the migration on both sides. As in QEMU, the source unconditionally resumes a guest that was
// running.
func (q *QEMU) failLocked(target *QEMU, reason string) {
	if !q.dead {
		status := "failed"
		if q.mig.cancelled {
			status, reason = "cancelled", ""
		}
		q.mig.reason = reason
		if q.status == "finish-migrate" && q.wasRunning {
			q.locked = true
			q.setLocked("running")
			q.eventLocked("RESUME", nil)
		} else if q.status == "finish-migrate" {
			q.locked = true
			q.setLocked("paused")
		}
		q.migrationLocked(status)
	}
	if target != nil && !target.dead && target.mig.status == "active" {
		target.mig.reason = "load of migration failed: Input/output error"
		target.migrationLocked("failed")
	}
}

func (q *QEMU) round(target *QEMU, timing Timing) (again bool) {
	r := q.cluster
	q.waitOutPartition(target)
	r.mu.Lock()
	defer r.mu.Unlock()
	if q.brokenLocked(target) {
		q.failLocked(target, "Unable to write to socket: Connection reset by peer")
		return false
	}
	q.mig.rounds++
	q.mig.pages += q.mig.remaining / 4096
	q.mig.sent += totalRAM / int64(1+q.mig.rounds)
	q.mig.remaining = totalRAM / int64(1+q.mig.rounds)
	paused := q.status != "running"
	if timing.Downtime > 0 && !paused { // this guest writes as fast as it is copied
		q.mig.remaining = totalRAM / 2
	}
	if q.caps["events"] {
		q.eventLocked("MIGRATION_PASS", map[string]int{"pass": q.mig.rounds})
	}
	if q.mig.postcopyRequested {
		q.switchToPostcopyLocked()
		return false
	}
	limit, _ := q.params["downtime-limit"].(float64)
	if q.mig.rounds < timing.Rounds || !paused && time.Duration(limit)*time.Millisecond < timing.Downtime {
		return true
	}
	q.wasRunning = q.status == "running"
	q.setLocked("finish-migrate")
	if q.wasRunning {
		q.eventLocked("STOP", nil)
	}
	if q.caps["pause-before-switchover"] {
		q.mig.proceed = make(chan struct{})
		q.migrationLocked("pre-switchover")
		return false
	}
	q.migrationLocked("device")
	q.locked = false // QEMU releases its images before the last byte
	return false
}

// lastByte delivers the last byte of the stream, after which the target has the complete state.
func (q *QEMU) lastByte(target *QEMU) bool {
	r := q.cluster
	q.waitOutPartition(target)
	r.mu.Lock()
	if q.mig.status != "device" && q.mig.status != "pre-switchover" {
		r.mu.Unlock()
		return false
	}
	if q.brokenLocked(target) {
		q.failLocked(target, "Unable to write to socket: Connection reset by peer")
		r.mu.Unlock()
		return false
	}
	target.memory = q.memory
	r.mu.Unlock()
	r.callHook(q, "received")
	return true
}

func (q *QEMU) complete(target *QEMU, timing Timing) {
	target.sleep(timing.Load)
	if timing.Slack < 0 {
		q.completeSource(target)
		q.sleep(-timing.Slack)
		target.completeTarget(q)
		return
	}
	target.completeTarget(q)
	target.sleep(timing.Slack)
	q.completeSource(target)
}

// completeSource finishes the migration on the source. With a return path, the source needs the target's
// acknowledgement. Without that it fails and resumes, although the target has the complete state.
func (q *QEMU) completeSource(target *QEMU) {
	q.waitOutPartition(target)
	q.cluster.mu.Lock()
	if q.dead {
		q.cluster.mu.Unlock()
		return
	}
	if q.caps["postcopy-ram"] && (q.cluster.partitioned || target.dead || q.mig.tunnelBroken) {
		q.failLocked(nil, "Unable to read from socket: Connection reset by peer")
	} else if q.mig.cancelled {
		// A cancel that comes between the last byte and here makes QEMU resume, although the target has everything.
		q.failLocked(nil, "")
	} else {
		q.setLocked("postmigrate")
		q.mig.remaining = 0
		q.migrationLocked("completed")
	}
	q.cluster.mu.Unlock()
	q.cluster.callHook(q, "source completed")
}

func (q *QEMU) completeTarget(source *QEMU) {
	q.cluster.mu.Lock()
	if q.dead {
		q.cluster.mu.Unlock()
		return
	}
	if !q.caps["late-block-activate"] || q.autostart {
		q.locked = true
	}
	if q.autostart && source.wasRunning {
		q.setLocked("running")
	} else {
		q.setLocked("paused")
	}
	q.migrationLocked("completed")
	q.cluster.mu.Unlock()
	q.cluster.callHook(q, "target completed")
}
