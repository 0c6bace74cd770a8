package doctor

import "time"

// Facts are what was seen. Each part may be missing.
type Facts struct {
	// Cluster is what the node that was asked knows of the whole; nil if it is no member, or its agent does not run.
	Cluster *Cluster
	// Nodes are those that looked at themselves.
	Nodes []Node
	Now   time.Time
}

// Cluster is a cluster as one of its nodes sees it.
type Cluster struct {
	Quorate bool
	// Votes are those of all nodes, Online those of the nodes that are there, Quorum how many are needed.
	Votes, Online, Quorum int
	Members               []Member
	// OneNode: only one member was asked about, so the votes are not judged.
	OneNode bool
	// Departing are former members that still have a vote.
	Departing []string
	// Alarms are about guests that run twice.
	Alarms []string
	// Problems are what high availability complains of, Unseen what could not be looked at.
	Problems []Complaint
	Unseen   []Unseen
	// Fencing are the ways to prove a node dead sooner than its lease does.
	Fencing []Fencing
	// Verdicts are those on the HA resources that are down or unprotected.
	Verdicts []Verdict
	// Tolerance is nil if it is not known.
	Tolerance *Tolerance
	Copies    []Copy
	Replicas  []Replica
}

// Tolerance is how many nodes may be lost, whichever they are, while every protected guest still finds a place and there is a majority.
type Tolerance struct {
	Nodes, Wanted int // Wanted is what a person asked for, 0 if nobody did
	// More: it may be more than Nodes, which was not tried.
	More bool
	// Homeless are protected guests that would find no place without the nodes Failed.
	Failed, Homeless []string
}

// Copy is a replication job that should run by its schedule, or is needless.
type Copy struct {
	Job, From, To string
	// Synced is the moment whose content the copies have, zero if there are none.
	Synced time.Time
	// Due is when the job runs next; it is past if the job should have run. Zero: never, or it runs just now.
	Due    time.Time
	Failed string // why there are no new copies, "" if nothing failed
	// Needless: there is nothing to copy any more.
	Needless bool
}

// Replica is a synchronous replication job whose replica is not in sync.
type Replica struct {
	Job, From, To string
	Status        string
	Since         time.Time // when it was last in sync; zero for never
	Cause         string    // "" during a planned resync
	Paused        bool      // strict mode has paused the guest
}

// Member is a node as the cluster's records have it.
type Member struct {
	Name   string
	Online bool
	Lost   bool // since a recovery
	Local  bool // the node that was asked
	// AwaitsVote: the node is due a vote and has none.
	AwaitsVote bool
	// Silence is the time since the node was heard of last, 0 if that is not known.
	Silence       time.Duration
	Quarantine    string // why it gets no guests, "" if it does
	Unproven      bool   // no method of Fencing is configured for it
	Version, QEMU string // "" where the node has not told
}

// Fencing is one method for one node.
type Fencing struct {
	Node, Method string
	Grade        string // as of core/fence: rehearsed, untried, unidentified or worthless
	Reason       string // why it is worthless
}

// Node is what a node saw of itself and of the way to others. What is nil was not looked at, and Unseen says why.
type Node struct {
	Name string `json:"node"`
	// Agent: its agent runs. Member: it belongs to a cluster.
	Agent  bool `json:"agent"`
	Member bool `json:"member"`
	// Starting: its agent is about to take its place in the cluster, or to leave it.
	Starting bool `json:"starting,omitempty"`
	// Lab is set if the node runs in a lab, on one host with the others.
	Lab bool `json:"lab,omitempty"`
	// Former says how the node lost its membership, if it did not ask to leave.
	Former string `json:"former,omitempty"`
	// Unseen is what could not be looked at.
	Unseen []Unseen `json:"unseen,omitempty"`

	Clock        *Clock        `json:"clock,omitempty"`
	Offsets      []Offset      `json:"offsets,omitempty"`
	Names        []Name        `json:"names,omitempty"`
	NamesSilent  string        `json:"names_silent,omitempty"` // why no name server answered
	Addresses    []Address     `json:"addresses,omitempty"`
	Paths        []Path        `json:"paths,omitempty"`
	Disks        []Disk        `json:"disks,omitempty"`
	Storages     []Storage     `json:"storages,omitempty"`
	Ceph         *Ceph         `json:"ceph,omitempty"`           // nil where the cluster has none of its own
	CutOff       string        `json:"guests_cut_off,omitempty"` // the guests' network without a way out, and why
	Firewall     string        `json:"firewall,omitempty"`       // why the node's own rules are not in force
	Networks     []string      `json:"networks,omitempty"`       // why guest networks do not work on the node
	QEMU         *QEMU         `json:"qemu,omitempty"`
	Guard        *Guard        `json:"guard,omitempty"`
	KSM          *KSM          `json:"ksm,omitempty"`
	Certificates []Certificate `json:"certificates,omitempty"`
	// Store is what is wrong with the node's copy of the configuration store, or nil.
	Store *Complaint `json:"store,omitempty"`
	// Rivals are the nodes that respond as members of another generation of the cluster.
	Rivals []string `json:"rivals,omitempty"`
	// LVMUnfiltered is set if the node has both OpenZFS and LVM, and LVM scans zvols.
	LVMUnfiltered bool `json:"lvm_unfiltered,omitempty"`
	// Containers is nil if the node did not check them.
	Containers *Containers `json:"containers,omitempty"`
	// DiskFaults are the storage errors of its running guests.
	DiskFaults []Defect `json:"disk_faults,omitempty"`
	// Defects are the QEMU defects that concern its running guests.
	Defects []Defect `json:"qemu_defects,omitempty"`
	// SetAside are the disks that the node has kept after failovers.
	SetAside []Volume `json:"set_aside,omitempty"`
	// Settings are complaints about agent.json, the cluster's files and those of the node's guests.
	Settings []Complaint `json:"settings,omitempty"`
	// Complaints are further problems that the node has found in itself.
	Complaints []Complaint `json:"complaints,omitempty"`
}

// Volume is one on a node's storage.
type Volume struct {
	ID   string `json:"volid"`
	Size int64  `json:"size"` // bytes, as a guest sees it
	Used int64  `json:"used"` // bytes on the storage
}

// Containers says whether a node can run containers.
type Containers struct {
	// Count is the number of containers on the node, and Total that in the cluster.
	Count int `json:"count"`
	Total int `json:"total"`
	// Missing says why no container can start, or is "".
	Missing  string `json:"missing,omitempty"`
	AppArmor bool   `json:"apparmor"`
}

// Unseen is something that could not be looked at, and why.
type Unseen struct {
	What string `json:"what"`
	Why  string `json:"why"`
}

// Clock says who keeps a node's clock right.
type Clock struct {
	Kept bool   `json:"kept"`
	By   string `json:"by"` // "chrony" or "the kernel": who was asked
	// Says is what it said, a part of a sentence.
	Says string `json:"says,omitempty"`
}

// Offset is how far the clock of another node is ahead of this one's; it is exact to Within.
type Offset struct {
	Node   string        `json:"node"`
	Ahead  time.Duration `json:"ahead_ns"`
	Within time.Duration `json:"within_ns"`
}

// Name is a node's name as this node resolves it.
type Name struct {
	Name string `json:"name"`
	// Leads are its addresses, none if nobody knows it; Known those that the node has.
	Leads []string `json:"leads,omitempty"`
	Known []string `json:"known"`
}

// The two networks of a node.
const (
	Management     = "management"
	ClusterNetwork = "cluster"
)

// Address is one of the node's own.
type Address struct {
	Network string `json:"network"` // Management or ClusterNetwork
	Address string `json:"address"`
	// Interface has it; "" if none does.
	Interface string `json:"interface,omitempty"`
	Subnet    string `json:"subnet,omitempty"`
	MTU       int    `json:"mtu,omitempty"`
	Up        bool   `json:"up"`
	// Taken is the hardware address of another machine that has the address, too.
	Taken string `json:"taken,omitempty"`
}

// Path is the way to another node in one network.
type Path struct {
	To      string `json:"to"`
	Network string `json:"network"`
	Lost    bool   `json:"lost,omitempty"` // no packet came back
	// RoundTrip is the median.
	RoundTrip time.Duration `json:"round_trip_ns,omitempty"`
	// MTU is this node's, Passes the longest packet tried that came back, in bytes.
	MTU    int `json:"mtu,omitempty"`
	Passes int `json:"passes,omitempty"`
}

// Disk is one on which something was written and read back.
type Disk struct {
	Name string `json:"name"` // what it is for: "/var/lib/sauh", "storage nas"
	// Failed is why it could not be written, "" if it could.
	Failed string `json:"failed,omitempty"`
	// Took is the median time until a block was kept for good and read back, 0 if that is not known.
	Took time.Duration `json:"took_ns,omitempty"`
	// Total and Available are bytes; 0 and 0 if they are not known.
	Total     int64 `json:"total,omitempty"`
	Available int64 `json:"available,omitempty"`
}

// Storage is one that this node is to use.
type Storage struct {
	Name   string `json:"name"`
	Failed string `json:"failed,omitempty"` // why it cannot be used
	Total  int64  `json:"total,omitempty"`
	// Available are the bytes left.
	Available int64 `json:"available,omitempty"`
	// NeedsBlock: the guard must block the connections of guests on it, or else reset the node.
	NeedsBlock bool `json:"needs_block,omitempty"`
	// Took is as that of a Disk.
	Took time.Duration `json:"took_ns,omitempty"`
}

// Ceph is the cluster's own, as it answers this node.
type Ceph struct {
	// Health is "HEALTH_OK", "HEALTH_WARN" or "HEALTH_ERR", "" if it does not answer.
	Health  string   `json:"health,omitempty"`
	Reasons []string `json:"reasons,omitempty"`
	// Filling are those of the reasons that say that room runs out.
	Filling []string `json:"filling,omitempty"`
}

// QEMU is what starts guests here.
type QEMU struct {
	Version string `json:"version,omitempty"` // "" if there is none
	Accel   string `json:"accel,omitempty"`   // "kvm" or "tcg"; "" if no guest can be started
	// Reason says why it is that.
	Reason string `json:"reason,omitempty"`
	// Undecided says that the accelerator probe is still running.
	Undecided bool `json:"undecided,omitempty"`
	// Vhost is nil without KVM.
	Vhost *Vhost `json:"vhost,omitempty"`
}

// Vhost is the kernel's backend for virtio NICs.
type Vhost struct {
	// Regions is how many memory regions it takes from a guest, 0 if it cannot be opened. Wanted is enough for any guest.
	Regions int `json:"regions"`
	Wanted  int `json:"wanted"`
}

// KSM is the kernel's merging of equal memory.
type KSM struct {
	There bool `json:"there"`
}

// Guard is the fencing guard of the node.
type Guard struct {
	Answers bool   `json:"answers"`
	Grade   string `json:"grade,omitempty"` // of its watchdog: hardware, software or none
	// Weak lists what it lacks.
	Weak []string `json:"weak,omitempty"`
	// CannotBlock says why it cannot block a guest's connections; "" if it can.
	CannotBlock string `json:"cannot_block,omitempty"`
}

// Certificate is the node's own, or that of the CA which signed it.
type Certificate struct {
	Name string    `json:"name"`
	Ends time.Time `json:"ends,omitzero"`
	// Bad is why others refuse it, "" if they do not.
	Bad string `json:"bad,omitempty"`
	// Own: somebody gave it to the node, for browsers that ask for it by a name in a domain.
	Own bool `json:"own,omitempty"`
}
