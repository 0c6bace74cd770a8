package clustertest

import (
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// firstPID is above the kernel's highest process ID, so that nothing is ever done to a real process.
const firstPID = 1 << 23

// processes are the fake processes of all guests on all nodes. Each guest has a room, which sees when two of them run.
type processes struct {
	mu    sync.Mutex
	rooms map[model.VMID]*qmptest.Room
	all   []process
}

type process struct {
	*qmptest.QEMU
	id       model.VMID
	pid      int
	started  time.Time
	incoming bool
}

// start adds a process that runs, or with incoming one that waits for a live migration.
func (ps *processes) start(n *Node, id model.VMID, incoming bool) (process, error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !n.IsOn() {
		return process{}, errNoPower
	}
	start := ps.roomLocked(id).Start
	if incoming {
		start = ps.roomLocked(id).StartIncoming
	}
	p := process{QEMU: start(n.Name), id: id, pid: firstPID + len(ps.all), started: time.Now(), incoming: incoming}
	ps.all = append(ps.all, p)
	return p, nil
}

func (ps *processes) room(id model.VMID) *qmptest.Room {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.roomLocked(id)
}

func (ps *processes) roomLocked(id model.VMID) *qmptest.Room {
	if ps.rooms == nil {
		ps.rooms = map[model.VMID]*qmptest.Room{}
	}
	if ps.rooms[id] == nil {
		ps.rooms[id] = qmptest.NewRoom()
	}
	return ps.rooms[id]
}

func (ps *processes) list() []process {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.Clone(ps.all)
}

func (ps *processes) killAll(node string) {
	for _, p := range ps.list() {
		if p.Name == node {
			p.Die()
		}
	}
}

func (ps *processes) close() {
	for _, p := range ps.list() {
		ps.room(p.id).Close()
	}
}

// RunsOn returns the node on which a guest runs, or "".
func (c *Cluster) RunsOn(id model.VMID) string {
	if nodes := c.processes.room(id).Running(); len(nodes) > 0 {
		return nodes[0]
	}
	return ""
}

// Starts lists the nodes on which a guest was started, in order. A live migration is no start.
func (c *Cluster) Starts(id model.VMID) (nodes []string) {
	for _, p := range c.processes.list() {
		if p.id == id && !p.incoming {
			nodes = append(nodes, p.Name)
		}
	}
	return nodes
}

// Violations describes each instant at which a guest ran twice, or with memory that is older than its disks.
func (c *Cluster) Violations(id model.VMID) []string { return c.processes.room(id).Violations() }
