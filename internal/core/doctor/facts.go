package doctor

import "time"

// Facts are the results of the checks. Any part may be missing.
type Facts struct {
	// Cluster is the queried node's view of the cluster. It is nil if that node is not a member or its agent (Sauh's
	// per-node daemon) is not running.
	Cluster *Cluster
	// Nodes are the nodes that ran their own checks.
	Nodes []Node
	Now   time.Time
}

// Cluster is a cluster as one of its nodes sees it.
type Cluster struct {
	Quorate bool
	// Votes counts all votes, Online those of the online nodes, and Quorum those required.
	Votes, Online, Quorum int
	Members               []Member
	// OneNode is set if only one member was checked, so the votes are not evaluated.
	OneNode bool
	// Departing are former members that still have a vote.
	Departing []string
	// Alarms describe the guests that ran on two nodes at once.
	Alarms []string
	// Problems are the problems that HA reports, and Unchecked the checks that could not run.
	Problems  []Issue
	Unchecked []Unchecked
	// Fencing lists the fence methods, which confirm that a node is down before its lease expires.
	Fencing []Fencing
	// Verdicts are the results of `ha check` for the HA resources that are down or would not be recovered.
	Verdicts []Verdict
	// Tolerance is nil if it is not known.
	Tolerance *Tolerance
	Jobs      []ReplicationJob
	Replicas  []Replica
}

// Tolerance is how many arbitrary nodes may fail while the cluster keeps quorum and can still place every HA-managed
// guest.
type Tolerance struct {
	Nodes, Wanted int // Wanted is failures-to-tolerate, or 0 if unset
	// More is set if the tolerance may exceed Nodes, because larger failures were not evaluated.
	More bool
	// Unplaceable are the HA-managed guests that no node could take if the nodes in Failed were lost.
	Failed, Unplaceable []string
}

// ReplicationJob is a scheduled replication job that should be running, or is obsolete.
type ReplicationJob struct {
	Job, From, To string
	// Synced is the time of the replicas' sync point, or zero if there are no replicas.
	Synced time.Time
	// Due is the time of the next run, which is in the past if the job is overdue. It is zero if the job never runs or
	// is running now.
	Due    time.Time
	Failed string // why the last sync failed, or ""
	// Obsolete is set if the job has nothing left to replicate.
	Obsolete bool
}

// Replica is a synchronous replication job whose replica is not in sync.
type Replica struct {
	Job, From, To string
	Status        string
	Since         time.Time // when it was last in sync; zero for never
	Cause         string    // "" during a planned resync
	Paused        bool      // strict mode has paused the guest
}

// Member is a node according to the cluster's records.
type Member struct {
	Name   string
	Online bool
	Lost   bool // has not rejoined since a cluster recovery
	Local  bool // the queried node
	// AwaitsVote is set if the node should have a vote but has none yet.
	AwaitsVote bool
	// SinceSeen is the time since the node was last seen, or 0 if unknown.
	SinceSeen     time.Duration
	Quarantine    string // why it accepts no guests, or ""
	NoFencing     bool   // no fence method is configured for it
	Version, QEMU string // "" if the node has not reported them
}

// Fencing is one fence method of one node.
type Fencing struct {
	Node, Method string
	Grade        string // the API's words for core/fence's grades: rehearsed, untried, unidentified or worthless
	Reason       string // why the method is unusable
}

// Node is the result of a node's checks of itself and of its connections to the others. A nil field was not checked,
// and Unchecked has the reason. Several JSON names keep older words, for compatibility.
type Node struct {
	Name string `json:"node"`
	// Agent is set if its agent is running, and Member if it belongs to a cluster.
	Agent  bool `json:"agent"`
	Member bool `json:"member"`
	// Starting is set while its agent is rejoining or leaving the cluster.
	Starting bool `json:"starting,omitempty"`
	// Lab is set if the node runs in a lab, a simulated cluster on one host.
	Lab bool `json:"lab,omitempty"`
	// Former describes how the node lost its membership, if it did not leave on request.
	Former string `json:"former,omitempty"`
	// Unchecked lists the checks that could not run.
	Unchecked []Unchecked `json:"unseen,omitempty"`

	Clock        *Clock        `json:"clock,omitempty"`
	Offsets      []Offset      `json:"offsets,omitempty"`
	Names        []Name        `json:"names,omitempty"`
	DNSError     string        `json:"names_silent,omitempty"` // why no name server responded
	Addresses    []Address     `json:"addresses,omitempty"`
	Paths        []Path        `json:"paths,omitempty"`
	Disks        []Disk        `json:"disks,omitempty"`
	Storages     []Storage     `json:"storages,omitempty"`
	Ceph         *Ceph         `json:"ceph,omitempty"`           // nil unless Sauh manages a Ceph cluster
	NoUplink     string        `json:"guests_cut_off,omitempty"` // the guest network that has no uplink, and why
	Firewall     string        `json:"firewall,omitempty"`       // why the node's own rules are not in effect
	Networks     []string      `json:"networks,omitempty"`       // why guest networks do not work on the node
	QEMU         *QEMU         `json:"qemu,omitempty"`
	Guard        *Guard        `json:"guard,omitempty"`
	KSM          *KSM          `json:"ksm,omitempty"`
	Certificates []Certificate `json:"certificates,omitempty"`
	// Store is what is wrong with the node's copy of the configuration store (the cluster's etcd), or nil.
	Store *Issue `json:"store,omitempty"`
	// OtherGenerationNodes are the nodes that respond as members of another generation of the cluster. Each `sauh
	// cluster recover` or `restore` begins a new generation, and nodes that missed it keep the old one.
	OtherGenerationNodes []string `json:"rivals,omitempty"`
	// LVMUnfiltered is set if the node has both OpenZFS and LVM, and LVM scans zvols.
	LVMUnfiltered bool `json:"lvm_unfiltered,omitempty"`
	// Containers is nil if the node did not check them.
	Containers *Containers `json:"containers,omitempty"`
	// DiskFaults are the storage errors of its running guests.
	DiskFaults []Defect `json:"disk_faults,omitempty"`
	// Defects are the QEMU defects that concern its running guests.
	Defects []Defect `json:"qemu_defects,omitempty"`
	// SetAside are the node's old disks of guests that have failed over to a replica. They hold unreplicated writes.
	SetAside []Volume `json:"set_aside,omitempty"`
	// Settings are problems in agent.json, the cluster's files and the configurations of the node's guests.
	Settings []Issue `json:"settings,omitempty"`
	// Issues are further problems that the node has found in itself.
	Issues []Issue `json:"complaints,omitempty"`
}

// Volume is a volume on a node's storage.
type Volume struct {
	ID   string `json:"volid"`
	Size int64  `json:"size"` // virtual size in bytes
	Used int64  `json:"used"` // bytes on the storage
}

// Containers describes whether a node can run containers.
type Containers struct {
	// Count is the number of containers on the node, and Total that in the cluster.
	Count int `json:"count"`
	Total int `json:"total"`
	// Missing is the reason why no container can start, or "".
	Missing  string `json:"missing,omitempty"`
	AppArmor bool   `json:"apparmor"`
}

// Unchecked is a check that could not run, with the reason.
type Unchecked struct {
	What string `json:"what"`
	Why  string `json:"why"`
}

// Clock is the state of a node's time synchronization.
type Clock struct {
	Synchronized bool   `json:"kept"`
	By           string `json:"by"` // who reported it: "chrony" or "the kernel"
	// Status is the reported state, as a sentence fragment.
	Status string `json:"says,omitempty"`
}

// Offset is how far another node's clock is ahead of this node's, with an error of at most Uncertainty.
type Offset struct {
	Node        string        `json:"node"`
	Ahead       time.Duration `json:"ahead_ns"`
	Uncertainty time.Duration `json:"within_ns"`
}

// Name is a node's name as this node resolves it.
type Name struct {
	Name string `json:"name"`
	// Resolved are the addresses that the name resolves to, if any. Known are the node's actual addresses.
	Resolved []string `json:"leads,omitempty"`
	Known    []string `json:"known"`
}

// The two networks of a node.
const (
	Management     = "management"
	ClusterNetwork = "cluster"
)

// Address is one of the node's own addresses.
type Address struct {
	Network string `json:"network"` // Management or ClusterNetwork
	Address string `json:"address"`
	// Interface is the interface that has the address, or "".
	Interface string `json:"interface,omitempty"`
	Subnet    string `json:"subnet,omitempty"`
	MTU       int    `json:"mtu,omitempty"`
	Up        bool   `json:"up"`
	// DuplicateMAC is the MAC address of another machine that also uses the address.
	DuplicateMAC string `json:"taken,omitempty"`
}

// Path is the connection to another node over one network.
type Path struct {
	To      string `json:"to"`
	Network string `json:"network"`
	Lost    bool   `json:"lost,omitempty"` // no reply arrived
	// RoundTrip is the median.
	RoundTrip time.Duration `json:"round_trip_ns,omitempty"`
	// MTU is this node's MTU, and LargestReply the largest tested packet that got a reply, in bytes.
	MTU          int `json:"mtu,omitempty"`
	LargestReply int `json:"passes,omitempty"`
}

// Disk is the result of a write and read-back test of a file system.
type Disk struct {
	Name string `json:"name"` // its purpose: "/var/lib/sauh", "storage nas"
	// Failed is the write error, or "".
	Failed string `json:"failed,omitempty"`
	// Took is the median time to write a block durably and read it back, or 0 if unknown.
	Took time.Duration `json:"took_ns,omitempty"`
	// Total and Available are in bytes; both are 0 if unknown.
	Total     int64 `json:"total,omitempty"`
	Available int64 `json:"available,omitempty"`
}

// Storage is a storage that is enabled on this node.
type Storage struct {
	Name   string `json:"name"`
	Failed string `json:"failed,omitempty"` // why it cannot be used
	Total  int64  `json:"total,omitempty"`
	// Available is the free space in bytes.
	Available int64 `json:"available,omitempty"`
	// NeedsBlock means that the storage can receive late writes, which arrive after their guest was frozen or killed.
	// When the node's HA lease expires, the guard (the node's self-fencing daemon) must therefore block the network
	// connections of guests on this storage, or else reset the node.
	NeedsBlock bool `json:"needs_block,omitempty"`
	// Took is the latency, as in Disk.
	Took time.Duration `json:"took_ns,omitempty"`
}

// Ceph is the state of the Ceph cluster that Sauh manages, as this node sees it.
type Ceph struct {
	// Health is "HEALTH_OK", "HEALTH_WARN" or "HEALTH_ERR", or "" if Ceph does not respond.
	Health  string   `json:"health,omitempty"`
	Reasons []string `json:"reasons,omitempty"`
	// SpaceWarnings are those of Reasons that concern low free space.
	SpaceWarnings []string `json:"filling,omitempty"`
}

// QEMU describes the node's QEMU installation.
type QEMU struct {
	Version string `json:"version,omitempty"` // "" if there is none
	Accel   string `json:"accel,omitempty"`   // "kvm" or "tcg"; "" if no guest can be started
	// Reason explains the value of Accel.
	Reason string `json:"reason,omitempty"`
	// Undecided is set while the accelerator probe is running.
	Undecided bool `json:"undecided,omitempty"`
	// Vhost is nil without KVM.
	Vhost *Vhost `json:"vhost,omitempty"`
}

// Vhost is the kernel's backend for virtio NICs.
type Vhost struct {
	// Regions is how many memory regions it takes from a guest, 0 if it cannot be opened. Wanted is enough for any
	// guest.
	Regions int `json:"regions"`
	Wanted  int `json:"wanted"`
}

// KSM is the state of kernel samepage merging.
type KSM struct {
	Available bool `json:"there"`
}

// Guard is the state of the guard, the node's self-fencing daemon, which holds the watchdog and freezes HA-managed
// guests when the node's lease expires.
type Guard struct {
	Responds bool   `json:"answers"`
	Grade    string `json:"grade,omitempty"` // of its watchdog: hardware, software or none
	// Weak lists the ways in which the guard is degraded.
	Weak []string `json:"weak,omitempty"`
	// CannotBlock is the reason why it cannot block a guest's connections, or "".
	CannotBlock string `json:"cannot_block,omitempty"`
}

// Certificate is the node's certificate, or that of the CA which signed it.
type Certificate struct {
	Name    string    `json:"name"`
	Expires time.Time `json:"ends,omitzero"`
	// Invalid is the reason why other nodes reject it, or "".
	Invalid string `json:"bad,omitempty"`
	// Custom is set for a certificate that was installed for browsers, which request it by its domain name.
	Custom bool `json:"own,omitempty"`
}
