// Package model holds Sauh's nouns: nodes, liveness records, guests' owners,
// migration intents, tasks. It is pure data: no I/O, no clock, no goroutine.
//
// The invariants of each noun stand at its type; the keys under which the
// store keeps them are in keys.go; the errors that cross package borders are in
// errors.go. Start reading with [Node], [Live] and [Intent].
package model

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// VMID identifies a guest in the whole cluster, 100 to 999999999 as in Proxmox VE.
type VMID int

// Limits of a VMID, from the parameter pve-vmid of the Proxmox VE API.
const (
	MinVMID VMID = 100
	MaxVMID VMID = 999999999
)

// ParseVMID reads a decimal VMID and checks its range.
func ParseVMID(s string) (VMID, error) {
	n, err := strconv.Atoi(s)
	if err != nil || VMID(n) < MinVMID || VMID(n) > MaxVMID || strconv.Itoa(n) != s {
		return 0, Invalidf("vmid", "invalid guest ID %q; use a number from %d to %d", s, MinVMID, MaxVMID)
	}
	return VMID(n), nil
}

// String prints the id in decimal.
func (id VMID) String() string { return strconv.Itoa(int(id)) }

// SID is the name of an HA resource, "vm:100".
func (id VMID) SID() string { return "vm:" + id.String() }

var nodeName = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// ValidateNodeName reports whether s can name a node: a DNS label in lower case.
func ValidateNodeName(s string) error {
	if !nodeName.MatchString(s) {
		return Invalidf("node", "invalid node name %q; use at most 63 lowercase letters, digits and '-'", s)
	}
	return nil
}

// ValidateClusterName reports whether s can name a cluster.
func ValidateClusterName(s string) error {
	if !clusterName.MatchString(s) {
		return Invalidf("clustername",
			"%q is not a valid cluster name; use 1 to 15 letters, digits and '-', without '-' at the start", s)
	}
	return nil
}

var clusterName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9-]{0,14}$`)

// Node is a member of the cluster, as recorded when it joined.
type Node struct {
	Name string `json:"name"`
	// ID is the node's number in the cluster, counted from 1, never used again while the node is a member.
	ID int `json:"nodeid"`
	// Mgmt and Cluster are the node's IP addresses in its two networks.
	Mgmt    string `json:"mgmt"`
	Cluster string `json:"cluster"`
	// Aliases are further addresses of the node, separated by spaces: those to which it is changing, and former ones
	// that it still uses. Firewalls admit them, and fencing blocks them.
	Aliases string `json:"aliases,omitempty"`
	Votes   int    `json:"votes"`
	// MemberID is the store's own number of the node, in hexadecimal; empty until it is a voter.
	MemberID string `json:"member_id,omitempty"`
	Joined   int64  `json:"joined"` // Unix seconds
	// Rack and Site are the node's failure domains, as a person labelled it; "" if nobody did.
	Rack string `json:"rack,omitempty"`
	Site string `json:"site,omitempty"`
	// Leaving: the node is about to take itself out. No guest goes there, and nothing is changed through it.
	Leaving bool `json:"leaving,omitempty"`
	// Joining: the node was admitted without a vote, and has not confirmed that yet.
	Joining bool `json:"joining,omitempty"`
	// Lost: the cluster was recovered or restored without the node. It keeps its name and guests until it joins again.
	Lost bool `json:"lost,omitempty"`
	// Suspended: the node's store member is stopped until its disk has space, so its vote is missing.
	Suspended bool `json:"suspended,omitempty"`
	// Witness: the node only votes, and runs no guests.
	Witness bool `json:"witness,omitempty"`
	// What the node found out about itself at its last start.
	MemoryMiB int64  `json:"memory_mib,omitempty"`
	CPUs      int    `json:"cpus,omitempty"`
	Version   string `json:"version,omitempty"`
	QEMU      string `json:"qemu,omitempty"`  // version, "10.0.2"
	Accel     string `json:"accel,omitempty"` // "kvm" or "tcg"
	// CPUFeatures are those of cpu.Features that guests can have with that accelerator, by spaces; "" if the node does not tell.
	CPUFeatures string `json:"cpu_features,omitempty"`
	// UUID is the machine's own, as its firmware names it; "" where it names none.
	UUID string `json:"uuid,omitempty"`
	// Certificate is the SHA-256, in hexadecimal, of the certificate that the node shows to who asks for it by its address; "" if it does not tell.
	Certificate string `json:"certificate,omitempty"`
	// PublicKey is the SHA-256, in hexadecimal, of the key in the node's certificates. Sauh 0.1.0a stored none.
	PublicKey string `json:"public_key,omitempty"`
	// WebURL is the origin at which browsers reach the node, from agent.json; "" means port 8006 of Mgmt.
	WebURL string `json:"web_url,omitempty"`
	// Level is the ha.Level of the node's last agent.
	Level int `json:"level,omitempty"`
}

// ActiveVotes returns the votes that the node contributes to the quorum while it is online.
func (n Node) ActiveVotes() int {
	if n.Suspended {
		return 0
	}
	return n.Votes
}

// Addresses returns the cluster address and, unless the node has only one network, the management address.
func (n Node) Addresses() []string {
	if n.Cluster == n.Mgmt {
		return []string{n.Cluster}
	}
	return []string{n.Cluster, n.Mgmt}
}

// Live is a node's liveness record, renewed every R. Its owner writes it with
// a compare on the revision of its own last write; who takes the node's guests
// writes it with Fenced set and Epoch raised, so that exactly one of the two wins.
type Live struct {
	BootID string `json:"boot_id"`
	// Epoch counts the fencings of this node. It never goes down.
	Epoch uint64 `json:"epoch"`
	// Seq rises with each attempt to renew, committed or not, and never falls behind the boot clock in
	// microseconds, so a later life of the agent begins above it. It tells an agent which of its attempts was committed.
	Seq uint64 `json:"seq"`
	// Fenced means that the cut was made: the node must kill its protected guests
	// and register again before it may run any.
	Fenced bool `json:"fenced,omitempty"`
	// By names the node that made the cut.
	By string `json:"by,omitempty"`
	// Covers says which guests the proof behind the cut covers: "" all of them, else those alone that it names ("100,101"), because a storage
	// keeps them from writing; the others may be taken when the lease is over. It means something only while Fenced is set.
	Covers string `json:"covers,omitempty"`
	// Online is when this incarnation of the node registered, Unix seconds by its own clock.
	Online int64 `json:"online"`
	// OnlineSeq is the same moment on the boot clock, in microseconds like Seq. Earlier releases do not write it.
	OnlineSeq uint64 `json:"online_seq,omitempty"`
	// Left means that the node stopped in good order, with no guest running.
	Left bool `json:"left,omitempty"`
}

// CoversGuests is Live.Covers of a proof about these guests alone.
func CoversGuests(ids []VMID) string {
	var names []string
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		names = append(names, id.String())
	}
	return strings.Join(names, ",")
}

// CoversGuest says whether the proof behind the cut covers a guest.
func (l Live) CoversGuest(id VMID) bool {
	return l.Covers == "" || slices.Contains(strings.Split(l.Covers, ","), id.String())
}

// Blocklists reports whether only its storage has fenced a guest of the node. The guest's process there cannot write,
// but may run until the node's lease expires.
func (l Live) Blocklists(id VMID) bool { return l.Fenced && l.Covers != "" && l.CoversGuest(id) }

// Protected says that every QEMU process of a guest on Node runs under the
// guard, so that the guest may be taken over when Node's lease is over. Only
// Node itself writes it, after its guard confirmed, or the transaction that
// moves the guest's file to Node.
type Protected struct {
	Node string `json:"node"`
}

// Intent announces a live migration before anything happens, and is deleted by
// the transaction that ends it. While it exists no other path starts, stops or moves the guest.
type Intent struct {
	VMID   VMID   `json:"vmid"`
	Source string `json:"source"`
	Target string `json:"target"`
	// SourceEpoch and TargetEpoch are the two nodes' epochs when the intent was written.
	SourceEpoch uint64 `json:"source_epoch"`
	TargetEpoch uint64 `json:"target_epoch"`
	Task        string `json:"task"` // UPID
}

// Guest is one row of a list of guests.
type Guest struct {
	VMID      VMID   `json:"vmid"`
	Node      string `json:"node"`
	Name      string `json:"name,omitempty"`
	Status    string `json:"status"`              // "running", "stopped", "unknown"
	Reason    string `json:"reason,omitempty"`    // why the status is unknown, if its node says so
	QMPStatus string `json:"qmpstatus,omitempty"` // QEMU's own: "running", "paused", "inmigrate" …
	Lock      string `json:"lock,omitempty"`
	PID       int    `json:"pid,omitempty"`
	MemoryMiB int64  `json:"memory_mib,omitempty"`
	CPUs      int    `json:"cpus,omitempty"`
	Uptime    int64  `json:"uptime,omitempty"` // seconds
	Frozen    bool   `json:"frozen,omitempty"`
	HA        string `json:"hastate,omitempty"`
	Tags      string `json:"tags,omitempty"`
	Template  bool   `json:"template,omitempty"`
	Agent     bool   `json:"agent,omitempty"`   // the configuration says that a guest agent is inside
	Machine   string `json:"machine,omitempty"` // QEMU's type of the machine that runs
	QEMU      string `json:"qemu,omitempty"`    // the version that runs it
	// Type is "lxc" for a container, and empty for a VM.
	Type string `json:"type,omitempty"`
	// SwapMiB is a container's swap limit.
	SwapMiB int64 `json:"swap_mib,omitempty"`
	// HAStatus is the HA manager's state of the guest, such as "error", whereas HA is the requested state.
	HAStatus string `json:"ha_status,omitempty"`
	// Serial is set if a serial port is configured.
	Serial bool `json:"serial,omitempty"`
	// BalloonMinMiB and Shares are the configured minimum and weight for automatic ballooning; 0 without a minimum.
	BalloonMinMiB int64 `json:"balloon_min_mib,omitempty"`
	Shares        int64 `json:"shares,omitempty"`
	// SPICE is set while the guest serves a SPICE display.
	SPICE bool `json:"spice,omitempty"`
	// BalloonMiB is what its balloon leaves of its memory; 0 if it has none, or does not say.
	BalloonMiB int64 `json:"balloon_mib,omitempty"`
	// DiskSize is that of the first disk from which the guest boots, in bytes, as its configuration says; 0 if it does not.
	DiskSize int64 `json:"disk_size,omitempty"`
	// MovingTo is the volume to which a disk of the running guest is being moved.
	MovingTo string `json:"moving_to,omitempty"`
	// Unenforced names the limits of a running container for which its node has no cgroup controller, by commas.
	Unenforced string `json:"unenforced,omitempty"`
	// Use is what a guest that runs uses.
	Use GuestUse `json:"use,omitzero"`
}

// GuestUse is what a guest's process was seen to use. What could not be read is 0.
type GuestUse struct {
	CPU    float64 `json:"cpu,omitempty"`    // processors, over the last seconds: 1.5 is one and a half
	Memory int64   `json:"memory,omitempty"` // of the node, in bytes
	// Disk and Swap are the bytes in use of a container's root file system and swap.
	Disk int64 `json:"disk,omitempty"`
	Swap int64 `json:"swap,omitempty"`
	// Bytes since the process began: read from and written to disks, received and sent by network cards.
	DiskRead  int64 `json:"disk_read,omitempty"`
	DiskWrite int64 `json:"disk_write,omitempty"`
	NetIn     int64 `json:"net_in,omitempty"`
	NetOut    int64 `json:"net_out,omitempty"`
}

// Task is a running or ended operation. Its UPID has the form that Proxmox VE
// gives it.
type Task struct {
	UPID  string `json:"upid"`
	Node  string `json:"node"`
	Type  string `json:"type"`
	ID    string `json:"id"`
	User  string `json:"user"`
	Start int64  `json:"starttime"`
	// End is 0 while the task runs.
	End int64 `json:"endtime,omitempty"`
	// ExitStatus is "OK", "WARNINGS: 2" or the error's text once the task ended.
	ExitStatus string `json:"exitstatus,omitempty"`
	// Former means that another guest has the ID of the task's guest by now.
	Former bool `json:"former,omitempty"`
	// Subject is the disk that the task moves, or the backup that it verifies.
	Subject string `json:"subject,omitempty"`
	// Progress is the current step of a long task, or its last transfer after its end. Rounds are a migration's.
	Progress *MigrationProgress `json:"progress,omitempty"`
	Rounds   []MigrationRound   `json:"rounds,omitempty"`
}

// TaskFailed tells whether a task that ended with such an ExitStatus failed. One that ended with warnings did what it was to do.
func TaskFailed(exitStatus string) bool {
	return exitStatus != "OK" && !strings.HasPrefix(exitStatus, "WARNINGS: ")
}

// UPID prints a task id in the form UPID:<node>:<pid>:<pstart>:<starttime>:<type>:<id>:<user>:
func UPID(node string, pid int, pstart uint32, start time.Time, typ, id, user string) string {
	return fmt.Sprintf("UPID:%s:%08X:%08X:%08X:%s:%s:%s:", node, pid, pstart, start.Unix(), typ, id, user)
}

// UserOfTask is who began a task, by its UPID; "" if it is none.
func UserOfTask(upid string) string {
	fields := strings.Split(upid, ":")
	return fields[max(len(fields)-2, 0)]
}

// TimeOfTask returns the time in a UPID in Unix seconds, or 0.
func TimeOfTask(upid string) int64 {
	const field = 4
	fields := strings.Split(upid, ":")
	unix, _ := strconv.ParseInt(fields[min(field, len(fields)-1)], 16, 64)
	return unix
}

// TaskNews is the begin of a task, or its end, as its node tells the others.
type TaskNews struct {
	UPID  string `json:"upid"`
	Ended bool   `json:"ended,omitempty"`
	// ExitStatus is that of a Task that ended, or its beginning.
	ExitStatus string `json:"exitstatus,omitempty"`
}

// Version is what `sauh version` prints.
type Version struct {
	Version string `json:"version"`
	Commit  string `json:"repoid"`
	Go      string `json:"go"`
}

// Build is the version with the commit, if that is known, as build metadata: "0.1.0+4968ba6". It tells two builds of
// one version apart.
func (v Version) Build() string {
	if v.Commit == "" || v.Commit == "unknown" {
		return v.Version
	}
	return v.Version + "+" + v.Commit[:min(len(v.Commit), 7)]
}
