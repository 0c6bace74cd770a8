package place

import (
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/rules"
)

// NodeState is what the caller knows of a node's liveness.
type NodeState int

// The states of a node; only Online nodes are chosen.
const (
	Offline NodeState = iota // never registered, or shut down gracefully
	Online
	Suspect     // has missed renewals
	Fenced      // fenced, and not registered again
	Maintenance // running, but its guests move away and return later
	Lost        // assumed to have failed, for planning
)

// Mode is how nodes are ranked.
type Mode int

// The modes, with Proxmox VE's meaning of crs: ha=….
const (
	Basic   Mode = iota // the number of guests
	Static              // configured CPUs and memory
	Dynamic             // measured CPUs and memory
)

// String returns the value used in datacenter.cfg.
func (m Mode) String() string {
	switch m {
	case Static:
		return "static"
	case Dynamic:
		return "dynamic"
	default:
		return "basic"
	}
}

// Node is a candidate node.
type Node struct {
	Name  string
	State NodeState
	// MemoryMiB is the machine's memory. A node that has not reported it has 0, and is never chosen.
	MemoryMiB int64
	// CPUs is the machine's CPU count, which Static and Dynamic need.
	CPUs int
	// Storages are those on which this node can access the volumes of other nodes' guests.
	Storages []string
	// NetworkFaults maps a bridge to its fault on this node. Every other bridge is assumed to work.
	NetworkFaults map[string]NetworkFault
	// Rack and Site are the node's failure domains, or "".
	Rack, Site string
	// UsedCPUs and UsedMiB are the node's last measured usage, including guests, if Measured is set. Dynamic falls back
	// to Static unless all online nodes have them.
	Measured bool
	UsedCPUs float64
	UsedMiB  int64
}

// Guest is a guest and its current node, which may have failed.
type Guest struct {
	VMID model.VMID
	// SID is its name in rules; "" means vm:<VMID>.
	SID string
	// Node is where it is, and Target where it is moving, or "". It counts on both, but only on Target for positive
	// affinity.
	Node, Target string
	// MemoryMiB and CPUs are its configured limits; CPUs 0 means unlimited.
	MemoryMiB int64
	CPUs      float64
	// UsedCPUs and UsedMiB are its measured usage.
	UsedCPUs float64
	UsedMiB  int64
	// Idle means that it is neither running nor starting. It uses nothing, and rules ignore its location.
	Idle bool
	// Starting means that it is being started on Node, whose measurement does not include it yet.
	Starting bool
	// HA marks an HA resource that is requested to run. Only such guests are evaluated, rebalanced and recovered.
	HA bool
	// NoFailback keeps it on an allowed node even if a node of higher priority is available.
	NoFailback bool
	// NoRebalance exempts it from the balancer.
	NoRebalance bool
	// Home is the node that it left for maintenance and returns to when possible, or "".
	Home string
	// Storages are those of its volumes.
	Storages []string
	// MoveStorages, if not nil, replace Storages when the guest migrates rather than being recovered.
	MoveStorages []string
	// Networks are the bridges of its NICs.
	Networks []string
	// Refusals maps a node to its finding that it could not start the guest.
	Refusals map[string]Refusal
}

// needs returns the storages that the guest's next node must have.
func (g Guest) needs(p Preference) []string {
	if p == Stay && g.MoveStorages != nil {
		return g.MoveStorages
	}
	return g.Storages
}

// Name is the guest's SID.
func (g Guest) Name() string {
	if g.SID != "" {
		return g.SID
	}
	return g.VMID.SID()
}

// Cluster is the complete input of a placement.
type Cluster struct {
	Nodes  []Node
	Guests []Guest
	// Memory limits the node memory available to guests.
	Memory Memory
	Mode   Mode
	// Rules are those in effect; nil for none.
	Rules *rules.Set
}

// Preference says how a guest's current node is treated.
type Preference int

// The preferences.
const (
	Best Preference = iota // the best node; for a recovery or a start
	Stay                   // the current node if it is allowed, otherwise the best
	Next                   // a node that was not tried; after a failed start
)

// Request describes a guest to place. If the cluster already lists the guest, it does not count against itself.
type Request struct {
	VMID model.VMID
	// SID is its name in rules; "" means vm:<VMID>.
	SID       string
	MemoryMiB int64
	CPUs      float64  // 0 means unlimited
	Storages  []string // that the node must have
	Networks  []string // bridges that the node must have
	Refusals  map[string]Refusal
	// Planned means that the guest is running and may stay where it is, so nodes on which it might not work are never
	// chosen, not even as a last resort; see [NetworkFault]. Stay implies it.
	Planned bool
	// Exclude maps a node to the reason why it must not be chosen.
	Exclude map[string]string
	// Prefer is the preference. Stay and Next use Node, the guest's current node, and Tried, the nodes where its start
	// failed. The remaining fields are as in [Guest].
	Prefer     Preference
	Node       string
	Tried      []string
	NoFailback bool
	Home       string
}

// Name is the guest's SID.
func (r Request) Name() string {
	if r.SID != "" {
		return r.SID
	}
	return r.VMID.SID()
}

// Request returns the request to place g again.
func (g Guest) Request(p Preference) Request {
	return Request{
		VMID: g.VMID, SID: g.SID, MemoryMiB: g.MemoryMiB, CPUs: g.CPUs, Storages: g.needs(p), Networks: g.Networks,
		Prefer: p, Node: g.Node, NoFailback: g.NoFailback, Home: g.Home, Refusals: g.Refusals,
	}
}
