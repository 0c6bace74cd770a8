package lab

import (
	"fmt"
	"time"
)

// PowerAction is an operation on a node's power.
type PowerAction string

// PowerOff kills all processes of the node at once, and PowerOn boots it. PowerCycle does both, and PowerReset also
// counts a reset. PowerShutdown and PowerReboot are orderly: the node runs `sauh node down`, as its systemd would, and
// stops its services in order.
const (
	PowerOff   PowerAction = "off"
	PowerOn    PowerAction = "on"
	PowerCycle PowerAction = "cycle"
	PowerReset PowerAction = "reset"

	PowerShutdown PowerAction = "shutdown"
	PowerReboot   PowerAction = "reboot"
)

// Power states of a node.
const (
	StateOn     = "on"
	StateOff    = "off"
	StateFailed = "failed" // the boot failed or init died; see NodeStatus.Why
)

// PowerResult is the result of a power action.
type PowerResult struct {
	Node  string `json:"node"`
	Power string `json:"power"` // the resulting state
	// Changed is false if the node was in that state already.
	Changed bool `json:"changed"`
	// CutAt is when the node lost power; zero if it did not.
	CutAt time.Time `json:"cut_at,omitzero"`
	// Killed is how long it took from CutAt until no process of the node was left.
	Killed time.Duration `json:"killed_ns,omitempty"`
	// Booted is how long it took from power on until the units were started.
	Booted time.Duration `json:"booted_ns,omitempty"`
}

// Partition specifies which packets the switches drop. Partitions accumulate until Heal.
type Partition struct {
	// Groups of nodes: packets between nodes of different groups are dropped, both
	// ways. Nodes in no group keep all their connections.
	Groups [][]string `json:"groups"`
	// OneWay drops only packets from earlier groups to later ones.
	OneWay bool `json:"one_way,omitempty"`
	// Network is Mgmt, Cluster, or AllNetworks (the zero value).
	Network Network `json:"network,omitempty"`
}

// Drop is one direction in which a switch drops packets.
type Drop struct {
	Network Network `json:"network"`
	From    string  `json:"from"`
	To      string  `json:"to"`
}

// ResetRecord is the time and reason of a node's reset.
type ResetRecord struct {
	At  time.Time `json:"at"`
	Why string    `json:"why"`
}

// Status is the current state of a lab.
type Status struct {
	Name   string       `json:"name"`
	Dir    string       `json:"dir"`
	Cgroup string       `json:"cgroup"` // on the host
	PID    int          `json:"pid"`    // of the supervisor (the lab's main process), on the host
	Since  time.Time    `json:"since"`
	Nodes  []NodeStatus `json:"nodes"`
	Drops  []Drop       `json:"drops"`
	// Forward is the address on the host that leads to the API port of the cluster address.
	Forward string `json:"forward,omitempty"`
	// Ports are the cluster's port forwards on the host's loopback.
	Ports []HostPort `json:"ports,omitempty"`
	// Internet is set while the lab has internet access.
	Internet bool `json:"internet,omitempty"`
}

// NodeStatus is the current state of a node.
type NodeStatus struct {
	Node    string        `json:"node"`
	Power   string        `json:"power"`
	Since   time.Time     `json:"since"` // start of this power state
	Why     string        `json:"why,omitempty"`
	Boots   int           `json:"boots"`
	BootID  string        `json:"boot_id,omitempty"`
	Resets  []ResetRecord `json:"resets"`
	Mgmt    bool          `json:"mgmt"` // the management link is up
	Cluster bool          `json:"cluster"`
	// The node's addresses in the two networks.
	MgmtAddress    string `json:"mgmt_address"`
	ClusterAddress string `json:"cluster_address"`
	Watchdog       string `json:"watchdog"`
	// Disks are the node's spare disks, by their paths in the node. DisksError says why some are missing.
	Disks      []string `json:"disks,omitempty"`
	DisksError string   `json:"disks_error,omitempty"`
	// Forward is the address on the host that leads to the node's API port; see Lab.Forward.
	Forward string `json:"forward,omitempty"`
	// BMC is the machine's management controller, which has its own power.
	BMC *BMCStatus `json:"bmc,omitempty"`
	// PID is the node's init and PIDs are all its processes, in the host's pid namespace.
	PID  int   `json:"pid,omitempty"`
	PIDs []int `json:"pids"`
}

// Path is where the host sees a file of the node, until the node loses power.
func (n NodeStatus) Path(file string) string { return fmt.Sprintf("/proc/%d/root%s", n.PID, file) }
