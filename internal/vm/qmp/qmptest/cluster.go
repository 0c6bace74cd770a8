package qmptest

import (
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"sauh.dev/sauh/internal/vm/qmp"
)

// Cluster is the environment that several fakes share: their network, the disk of their one guest, and an ordered log.
type Cluster struct {
	wg sync.WaitGroup

	mu          sync.Mutex
	qemus       []*QEMU
	listening   map[string]*QEMU // by address
	nextPort    int
	partitioned bool // the network between the fakes is partitioned
	ticks       int  // clock for event timestamps
	latestState int  // the number of the guest state that ran last; each stop of the guest creates a new state
	states      int
	running     int
	log         []string
	violations  []string
	hook        func(q *QEMU, point string)
	timing      Timing
	disks       map[string]int   // by node, or nil with a shared disk; see SetLocal
	sockets     map[string]*QEMU // by port
}

// Timing describes the duration and convergence of migrations.
type Timing struct {
	Round    time.Duration // one pre-copy round
	Rounds   int           // minimum number of rounds, regardless of the downtime limit
	Downtime time.Duration // minimum downtime limit for a switch-over
	Switch   time.Duration // from the source's stop to the last byte
	Load     time.Duration // from the last byte until the first side completes
	Slack    time.Duration // between the completions of the two sides; if negative, the source is first
}

// NewCluster returns an empty Cluster whose migrations take three rounds of 20 ms.
func NewCluster() *Cluster {
	return &Cluster{
		listening: map[string]*QEMU{},
		sockets:   map[string]*QEMU{},
		nextPort:  40000,
		timing: Timing{
			Round: 20 * time.Millisecond, Rounds: 3, Switch: 5 * time.Millisecond, Load: time.Millisecond,
			Slack: time.Millisecond,
		},
	}
}

// SetTiming changes the timing of migrations from the next round on.
func (r *Cluster) SetTiming(p Timing) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.timing = p
}

// SetHook registers f to be called, with no lock held, at each hook point of each fake: "command NAME" before a command
// is executed, "answer NAME" before its response, and migration steps such as "migrating", "stopped", "received",
// "target completed" and "source completed".
func (r *Cluster) SetHook(f func(q *QEMU, point string)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hook = f
}

func (r *Cluster) callHook(q *QEMU, point string) {
	r.mu.Lock()
	f := r.hook
	r.mu.Unlock()
	if f != nil {
		f(q, point)
	}
}

// Partition partitions or heals the network between the fakes. During a partition, running migrations fail and new ones
// cannot connect.
func (r *Cluster) Partition(partitioned bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.partitioned = partitioned
}

// Start adds a process with a running guest.
func (r *Cluster) Start(name string) *QEMU {
	q := r.add(name)
	r.mu.Lock()
	defer r.mu.Unlock()
	q.locked = true
	q.setLocked("running")
	return q
}

// StartIncoming adds a process started with -S -incoming defer.
func (r *Cluster) StartIncoming(name string) *QEMU {
	q := r.add(name)
	r.mu.Lock()
	defer r.mu.Unlock()
	q.booted = false
	q.setLocked("inmigrate")
	return q
}

func (r *Cluster) add(name string) *QEMU {
	q := &QEMU{
		Name: name, cluster: r, quit: make(chan struct{}), clients: map[*client]bool{}, handlers: map[string]Handler{},
		caps: map[string]bool{}, params: map[string]any{"downtime-limit": 300.0}, booted: true,
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.qemus = append(r.qemus, q)
	return q
}

// Close kills all processes and waits for their goroutines.
func (r *Cluster) Close() {
	r.mu.Lock()
	all := append([]*QEMU(nil), r.qemus...)
	r.mu.Unlock()
	for _, q := range all {
		q.Die()
	}
	r.wg.Wait()
}

// Log returns one line per run state change.
func (r *Cluster) Log() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]string(nil), r.log...)
}

// Violations lists every instant at which two guests ran, or one ran with memory older than its disk.
func (r *Cluster) Violations() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return append([]string(nil), r.violations...)
}

// Running returns the names of the processes whose guest is running.
func (r *Cluster) Running() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var names []string
	for _, q := range r.qemus {
		if !q.dead && q.status == "running" {
			names = append(names, q.Name)
		}
	}
	return names
}

// Alive returns the names of the live processes.
func (r *Cluster) Alive() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var names []string
	for _, q := range r.qemus {
		if !q.dead {
			names = append(names, q.Name)
		}
	}
	return names
}

// setLocked changes the run state and checks the invariants.
func (q *QEMU) setLocked(status string) {
	r := q.cluster
	was := q.status
	if q.dead || was == status {
		return
	}
	q.status = status
	r.log = append(r.log, q.Name+" "+status)
	if was == "running" {
		r.running--
		r.states++
		q.memory, r.latestState = r.states, r.states
		q.flushLocked()
	}
	if status == "running" {
		r.running++
		if r.running > 1 {
			r.violations = append(r.violations, fmt.Sprintf("%s runs while another one does", q.Name))
		}
		if !q.booted && q.memory != r.latestState {
			r.violations = append(r.violations, fmt.Sprintf("%s runs with memory older than its disk", q.Name))
		}
		if wrong := q.checkDiskLocked(); wrong != "" {
			r.violations = append(r.violations, wrong)
		}
		q.booted = false
	}
}

// Die kills the process immediately, like SIGKILL.
func (q *QEMU) Die() {
	r := q.cluster
	r.mu.Lock()
	defer r.mu.Unlock()
	if q.dead {
		return
	}
	q.setLocked("gone")
	q.dead = true
	q.locked = false
	delete(r.listening, q.address)
	for c := range q.clients {
		q.dropLocked(c)
	}
	close(q.quit)
}

func asError(err error) *qmp.Error {
	if e, ok := errors.AsType[*qmp.Error](err); ok {
		return e
	}
	return &qmp.Error{Class: "GenericError", Desc: err.Error()}
}

func refuse(format string, args ...any) error {
	return &qmp.Error{Class: "GenericError", Desc: fmt.Sprintf(format, args...)}
}

func parse(args json.RawMessage, v any) error {
	if len(args) == 0 {
		return nil
	}
	if err := json.Unmarshal(args, v); err != nil {
		return refuse("Invalid parameter type: %v", err)
	}
	return nil
}
