// Package guesttest replaces the guests' processes and the guard (the node's self-fencing daemon) of a wired agent, so
// that the real start path runs without root. A VM is only a QMP monitor, and a container only a run state. Only tests
// import it.
//
// Invariant: nothing here touches a real process. Start reading with [Processes.Install].
package guesttest

import (
	"errors"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// ErrNoPower is the error of a node that is off.
var ErrNoPower = errors.New("the node has no power")

// firstPID is above the kernel's highest process ID, so that nothing is ever done to a real process.
const firstPID = 1 << 23

// Processes are the fake processes of all guests on all nodes. A checker for each guest detects when two of its
// processes run at once.
type Processes struct {
	// Store is a view of the store that never loses its quorum.
	Store store.Store

	mu       sync.Mutex
	checkers map[model.VMID]*qmptest.Cluster
	all      []process
}

type process struct {
	*qmptest.QEMU
	id       model.VMID
	pid      int
	started  time.Time
	incoming bool
}

// start adds a running process or, with incoming, one that waits for a live migration.
func (ps *Processes) start(n Host, id model.VMID, incoming bool) (process, error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !n.IsOn() {
		return process{}, ErrNoPower
	}
	start := ps.checkerLocked(id).Start
	if incoming {
		start = ps.checkerLocked(id).StartIncoming
	}
	p := process{QEMU: start(n.Name), id: id, pid: firstPID + len(ps.all), started: time.Now(), incoming: incoming}
	ps.all = append(ps.all, p)
	return p, nil
}

func (ps *Processes) checker(id model.VMID) *qmptest.Cluster {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.checkerLocked(id)
}

func (ps *Processes) checkerLocked(id model.VMID) *qmptest.Cluster {
	if ps.checkers == nil {
		ps.checkers = map[model.VMID]*qmptest.Cluster{}
	}
	if ps.checkers[id] == nil {
		ps.checkers[id] = qmptest.NewCluster()
	}
	return ps.checkers[id]
}

func (ps *Processes) list() []process {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.Clone(ps.all)
}

// KillAll kills the processes of a node.
func (ps *Processes) KillAll(node string) {
	for _, p := range ps.list() {
		if p.Name == node {
			p.Die()
		}
	}
}

// Close kills all processes.
func (ps *Processes) Close() {
	for _, p := range ps.list() {
		ps.checker(p.id).Close()
	}
}

// RunsOn returns the node on which a guest runs, or "".
func (ps *Processes) RunsOn(id model.VMID) string {
	if nodes := ps.checker(id).Running(); len(nodes) > 0 {
		return nodes[0]
	}
	return ""
}

// Starts lists the nodes on which a guest was started, in order. A live migration does not count as a start.
func (ps *Processes) Starts(id model.VMID) (nodes []string) {
	for _, p := range ps.list() {
		if p.id == id && !p.incoming {
			nodes = append(nodes, p.Name)
		}
	}
	return nodes
}

// Violations describes each instant at which a guest ran twice, or with memory that is older than its disks.
func (ps *Processes) Violations(id model.VMID) []string { return ps.checker(id).Violations() }

// QEMU returns the newest process of a guest that was started.
func (ps *Processes) QEMU(id model.VMID) (newest *qmptest.QEMU) {
	for _, p := range ps.list() {
		if p.id == id {
			newest = p.QEMU
		}
	}
	return newest
}
