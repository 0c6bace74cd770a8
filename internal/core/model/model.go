// Package model defines Sauh's domain types: nodes, liveness records, guest ownership, migration records and tasks. It
// is pure data, with no I/O, clock or goroutines.
//
// Each type documents its invariants. The store keys are in keys.go, and the errors shared between packages in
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

// VMID identifies a guest cluster-wide. It ranges from 100 to 999999999, as in Proxmox VE.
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

// String returns the ID in decimal.
func (id VMID) String() string { return strconv.Itoa(int(id)) }

// SID is the name of an HA resource, "vm:100".
func (id VMID) SID() string { return "vm:" + id.String() }

var nodeName = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// ValidateNodeName checks that s is a valid node name: a lowercase DNS label.
func ValidateNodeName(s string) error {
	if !nodeName.MatchString(s) {
		return Invalidf("node", "invalid node name %q; use at most 63 lowercase letters, digits and '-'", s)
	}
	return nil
}

// ValidateClusterName checks that s is a valid cluster name.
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
	// ID is the node's number, starting at 1. It is unique among the current members.
	ID int `json:"nodeid"`
	// Mgmt and Cluster are the node's IP addresses in its two networks.
	Mgmt    string `json:"mgmt"`
	Cluster string `json:"cluster"`
	// Aliases are further addresses of the node, separated by spaces: those to which it is changing, and former ones
	// that it still uses. Firewalls admit them, and fencing blocks them.
	Aliases string `json:"aliases,omitempty"`
	Votes   int    `json:"votes"`
	// MemberID is the node's etcd member ID in hexadecimal. It is empty until the node is a voter.
	MemberID string `json:"member_id,omitempty"`
	Joined   int64  `json:"joined"` // Unix seconds
	// Rack and Site are the node's failure domains as labelled by the operator, or "".
	Rack string `json:"rack,omitempty"`
	Site string `json:"site,omitempty"`
	// Leaving means that the node is about to leave the cluster. It accepts no guests and no changes.
	Leaving bool `json:"leaving,omitempty"`
	// Joining means that the node was admitted without a vote, and has not confirmed its join yet.
	Joining bool `json:"joining,omitempty"`
	// Lost means that the cluster was recovered or restored without the node. It keeps its name and guests until it
	// rejoins.
	Lost bool `json:"lost,omitempty"`
	// Suspended means that the node's store member is stopped until its disk has space, so its vote is missing.
	Suspended bool `json:"suspended,omitempty"`
	// Witness means that the node only votes, and runs no guests.
	Witness bool `json:"witness,omitempty"`
	// The following fields were detected at the node's last start.
	MemoryMiB int64  `json:"memory_mib,omitempty"`
	CPUs      int    `json:"cpus,omitempty"`
	Version   string `json:"version,omitempty"`
	QEMU      string `json:"qemu,omitempty"`  // version, "10.0.2"
	Accel     string `json:"accel,omitempty"` // "kvm" or "tcg"
	// CPUFeatures lists the cpu.Features available to guests with Accel, separated by spaces; "" if not reported.
	CPUFeatures string `json:"cpu_features,omitempty"`
	// UUID is the system UUID from the firmware, or "".
	UUID string `json:"uuid,omitempty"`
	// Certificate is the SHA-256, in hexadecimal, of the certificate that the node presents to clients that connect by
	// IP address; "" if not reported.
	Certificate string `json:"certificate,omitempty"`
	// PublicKey is the SHA-256, in hexadecimal, of the key in the node's certificates. Sauh 0.1.0a stored none.
	PublicKey string `json:"public_key,omitempty"`
	// WebURL is the origin at which browsers reach the node, from agent.json; "" means port 8006 of Mgmt.
	WebURL string `json:"web_url,omitempty"`
	// Level is the compatibility level (ha.Level) of the node's last agent.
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

// Live is a node's liveness record. The node rewrites it at every lease renewal, comparing the revision of its last
// write. A node that fences it sets Fenced and raises Epoch under the same kind of comparison, so only one of two
// racing writes succeeds.
type Live struct {
	BootID string `json:"boot_id"`
	// Epoch rises each time the node is fenced. It never decreases.
	Epoch uint64 `json:"epoch"`
	// Seq rises with each renewal attempt, committed or not, and tells the agent which attempt was committed. It never
	// falls behind the boot clock in microseconds, so a restarted agent continues above it.
	Seq uint64 `json:"seq"`
	// Fenced means that the node must kill its HA-managed guests and register again before it may run any.
	Fenced bool `json:"fenced,omitempty"`
	// By is the node that fenced this one.
	By string `json:"by,omitempty"`
	// Covers lists the guests ("100,101") that the fence covers because their storage has blocklisted the node. The
	// others may be taken over only when the lease has expired. "" means all guests. It applies only while Fenced is
	// set.
	Covers string `json:"covers,omitempty"`
	// Online is when this incarnation of the node registered, in Unix seconds by its own clock.
	Online int64 `json:"online"`
	// OnlineSeq is the same time on the boot clock, in microseconds like Seq. Earlier releases do not write it.
	OnlineSeq uint64 `json:"online_seq,omitempty"`
	// CleanShutdown means that the node shut down gracefully, with no running guests.
	CleanShutdown bool `json:"left,omitempty"`
}

// CoversGuests returns the Live.Covers value for a fence that covers only these guests.
func CoversGuests(ids []VMID) string {
	var names []string
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		names = append(names, id.String())
	}
	return strings.Join(names, ",")
}

// CoversGuest reports whether the fence covers a guest.
func (l Live) CoversGuest(id VMID) bool {
	return l.Covers == "" || slices.Contains(strings.Split(l.Covers, ","), id.String())
}

// Blocklists reports whether a guest of the node is fenced only by a blocklist entry on its storage. The guest's
// process on the node cannot write, but may run until the node's lease expires.
func (l Live) Blocklists(id VMID) bool { return l.Fenced && l.Covers != "" && l.CoversGuest(id) }

// Protected is a guest's protection record. It states that every process of the guest on Node is registered with the
// guard (the node's self-fencing daemon), so the guest may be taken over when Node's lease has expired. It is written
// only by Node, after its guard has confirmed, or by the transaction that assigns the guest to Node.
type Protected struct {
	Node string `json:"node"`
}

// Intent is the migration record. It is written before a live migration begins, and deleted by the transaction that
// ends it. While it exists, nothing else starts, stops or reassigns the guest.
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
	Reason    string `json:"reason,omitempty"`    // why the status is unknown, if its node reports that
	QMPStatus string `json:"qmpstatus,omitempty"` // QEMU's run state: "running", "paused", "inmigrate" …
	Lock      string `json:"lock,omitempty"`
	PID       int    `json:"pid,omitempty"`
	MemoryMiB int64  `json:"memory_mib,omitempty"`
	CPUs      int    `json:"cpus,omitempty"`
	Uptime    int64  `json:"uptime,omitempty"` // seconds
	Frozen    bool   `json:"frozen,omitempty"`
	HA        string `json:"hastate,omitempty"`
	Tags      string `json:"tags,omitempty"`
	Template  bool   `json:"template,omitempty"`
	Agent     bool   `json:"agent,omitempty"`   // the guest agent is enabled in the configuration
	Machine   string `json:"machine,omitempty"` // machine type of the running QEMU
	QEMU      string `json:"qemu,omitempty"`    // version of the running QEMU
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
	// BalloonMiB is the memory that the balloon leaves to the guest; 0 without a balloon, or if unknown.
	BalloonMiB int64 `json:"balloon_mib,omitempty"`
	// DiskSize is the configured size of the first boot disk in bytes, or 0.
	DiskSize int64 `json:"disk_size,omitempty"`
	// MovingTo is the volume to which a disk of the running guest is being moved.
	MovingTo string `json:"moving_to,omitempty"`
	// Unenforced lists, separated by commas, the limits of a running container for which its node has no cgroup
	// controller.
	Unenforced string `json:"unenforced,omitempty"`
	// Use is the resource usage of a running guest.
	Use GuestUse `json:"use,omitzero"`
}

// GuestUse is the measured resource usage of a guest's process. Values that could not be read are 0.
type GuestUse struct {
	CPU    float64 `json:"cpu,omitempty"`    // in CPUs, averaged over the last seconds
	Memory int64   `json:"memory,omitempty"` // host memory, in bytes
	// Disk and Swap are the bytes in use of a container's root file system and swap.
	Disk int64 `json:"disk,omitempty"`
	Swap int64 `json:"swap,omitempty"`
	// Disk and network I/O in bytes since the process started.
	DiskRead  int64 `json:"disk_read,omitempty"`
	DiskWrite int64 `json:"disk_write,omitempty"`
	NetIn     int64 `json:"net_in,omitempty"`
	NetOut    int64 `json:"net_out,omitempty"`
}

// Task is a running or finished operation. Its UPID has the Proxmox VE format.
type Task struct {
	UPID  string `json:"upid"`
	Node  string `json:"node"`
	Type  string `json:"type"`
	ID    string `json:"id"`
	User  string `json:"user"`
	Start int64  `json:"starttime"`
	// End is 0 while the task runs.
	End int64 `json:"endtime,omitempty"`
	// ExitStatus is "OK", "WARNINGS: 2" or an error message once the task has finished.
	ExitStatus string `json:"exitstatus,omitempty"`
	// Former means that the ID of the task's guest now belongs to another guest.
	Former bool `json:"former,omitempty"`
	// Subject is the disk that the task moves, or the backup that it verifies.
	Subject string `json:"subject,omitempty"`
	// Progress is the current step of a long task, or its last transfer after its end. Rounds are a migration's.
	Progress *Progress        `json:"progress,omitempty"`
	Rounds   []MigrationRound `json:"rounds,omitempty"`
}

// TaskFailed reports whether an ExitStatus means failure. A task with warnings has succeeded.
func TaskFailed(exitStatus string) bool {
	return exitStatus != "OK" && !strings.HasPrefix(exitStatus, "WARNINGS: ")
}

// UPID formats a task ID as UPID:<node>:<pid>:<pstart>:<starttime>:<type>:<id>:<user>:
func UPID(node string, pid int, pstart uint32, start time.Time, typ, id, user string) string {
	return fmt.Sprintf("UPID:%s:%08X:%08X:%08X:%s:%s:%s:", node, pid, pstart, start.Unix(), typ, id, user)
}

// UserOfTask returns the user in a UPID, or "".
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

// TaskEvent announces the start or end of a task to the other nodes.
type TaskEvent struct {
	UPID  string `json:"upid"`
	Ended bool   `json:"ended,omitempty"`
	// ExitStatus is that of the finished Task, possibly truncated.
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
