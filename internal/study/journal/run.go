package journal

import (
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Run holds all measurements of one run. Times are offsets from Begin.
type Run struct {
	Begin  time.Time
	Length time.Duration
	Host   Host
	Nodes  []string // names, in order
	// Parameters are the success criteria with their results, in display order.
	Parameters []Parameter
	// Failures are the failed steps. Any failure fails the run.
	Failures []Failure
	// Warnings are problems that do not affect the verdict, such as a failure of the baseline VM, which is migrated
	// with bare QMP commands for comparison.
	Warnings   []Failure
	Migrations []Migration
	// SetupMigrations are Sauh's live migrations that place a guest before a power cut. They have no baseline.
	SetupMigrations []MigrationResult
	// LocalMigrations are the live migrations that copy a local disk under the integrity workload (verified parallel
	// disk writes).
	LocalMigrations []MigrationResult
	Integrity       []IntegrityCheck
	Transfers       []Transfer
	Failovers       []Failover
	Ledger          []LedgerCheck
	Polls           []Poll
	Windows         []Window
	Timeline        []Lane
	Load            []NodeLoad
	// Definitions describe exactly what was measured.
	Definitions []Definition
}

// Passed reports whether every parameter was met and no step failed. A run without parameters has not passed.
func (r *Run) Passed() bool {
	unmet := func(p Parameter) bool { return !p.Pass }
	return len(r.Parameters) > 0 && len(r.Failures) == 0 && !slices.ContainsFunc(r.Parameters, unmet)
}

// Host describes the machine that everything ran on.
type Host struct {
	Name      string  `json:"name"`
	System    string  `json:"system"` // distribution
	Kernel    string  `json:"kernel"`
	CPU       string  `json:"cpu"`
	Cores     int     `json:"cores"`
	MemoryMiB int64   `json:"memory_mib"`
	LoadBegin float64 `json:"load_begin"` // one-minute load average when the run began
	LoadEnd   float64 `json:"load_end"`
	QEMU      string  `json:"qemu"`
	Accel     string  `json:"accel"` // how guests run: kvm or tcg
	Sauh      string  `json:"sauh"`
	Commit    string  `json:"commit"`
	Go        string  `json:"go"`
}

// Parameter is one success criterion with its result.
type Parameter struct {
	Name   string `json:"name"`
	Target string `json:"target"`
	// Measured is the parameter's headline value, or nil if it could not be measured.
	Measured *float64 `json:"measured"`
	Unit     string   `json:"unit"`
	What     string   `json:"what"` // what is measured, in two or three words
	Pass     bool     `json:"pass"`
	Checks   []Check  `json:"checks"` // the parameter's conditions
	// Decisive is the figure that Target applies to, if that is not Measured.
	Decisive *Figure `json:"decisive,omitempty"`
}

// Figure is a labeled value. Measured is nil if it could not be measured.
type Figure struct {
	What     string   `json:"what"`
	Measured *float64 `json:"measured"`
	Unit     string   `json:"unit"`
}

// Check is one condition of a parameter. Pass is false only if the check fails its parameter.
type Check struct {
	Name     string   `json:"name"`
	Target   string   `json:"target"`
	Measured *float64 `json:"measured"`
	Unit     string   `json:"unit"`
	Pass     bool     `json:"pass"`
	Note     string   `json:"note,omitempty"`
	// Values are the samples whose median is Measured, in the order of measurement.
	Values []float64 `json:"values,omitempty"`
	// Low and High are the 95 % confidence interval of Measured, if it has one.
	Low  *float64 `json:"low,omitempty"`
	High *float64 `json:"high,omitempty"`
	// Informational checks have no target. Their Pass is always true, even if nothing was measured.
	Informational bool `json:"informational,omitempty"`
	// Reference is a stricter value than Target, which a fast, idle machine reaches. It never affects Pass.
	Reference string `json:"reference,omitempty"`
	// WithinReference is nil without a reference or without a measurement.
	WithinReference *bool `json:"within_reference,omitempty"`
}

// ReferenceText is the reference for display, marked if the measurement is above it.
func (c Check) ReferenceText() string {
	if c.WithinReference != nil && !*c.WithinReference {
		return c.Reference + " (exceeded)"
	}
	return c.Reference
}

// Failure is a failed step.
type Failure struct {
	At     time.Duration `json:"-"`
	Step   string        `json:"step"`
	Reason string        `json:"reason"`
}

// Migration compares consecutive migrations by Sauh and by bare QMP.
type Migration struct {
	Sauh MigrationResult
	Bare MigrationResult `json:"Hand"` // run.json keeps the released name
	// Tuned is a migration by bare QMP with the CPU priority that Sauh gives to its guests.
	Tuned MigrationResult
}

// MigrationResult is one live migration of one guest. The zero value means that it did not run.
type MigrationResult struct {
	From, To   string
	Begin, End time.Duration
	// LongestPingGap is the longest time between echo replies during the migration, and GapAt is when that gap began.
	// run.json keeps the released name.
	LongestPingGap time.Duration `json:"Gap"`
	GapAt          time.Duration
	Sent, Lost     int           // echo requests sent during the migration, and those without a reply
	Downtime       time.Duration // as reported by the source's QEMU: from the stop until everything was sent
	Err            string        // why it failed
	Echo           []Echo
	// CopyTime is how long QEMU copied memory, including the downtime, and Rounds are its passes.
	CopyTime time.Duration `json:"Copy"`
	Rounds   []model.MigrationRound
}

// Succeeded reports whether the migration ran and succeeded.
func (m MigrationResult) Succeeded() bool { return m.End > 0 && m.Err == "" }

// Total returns the duration of the migration.
func (m MigrationResult) Total() time.Duration { return m.End - m.Begin }

// Echo is one echo request: when it was sent, and its round-trip time, which is negative without a reply.
type Echo struct {
	At, Trip time.Duration
}

// Transfer is the result of one stream or download.
type Transfer struct {
	Kind       string // "stream", "download"
	Guest      string
	Begin, End time.Duration
	Bytes      int64
	Stall      time.Duration // the longest time without a byte
	OK         bool          // uninterrupted, with the right content
	Reason     string        // why it is not OK
}

// Duration returns the time from Begin to End.
func (t Transfer) Duration() time.Duration { return t.End - t.Begin }

// Failover is a power loss of a node with a running guest. The time of a step that was not reached is 0.
type Failover struct {
	Kind  string // "worker", "manager and leader"
	Node  string
	To    string // where the guest was started
	Guest string
	Roles string // the node's roles at the time of the fault, for display
	// Fault is when the node failed. run.json keeps the released name.
	Fault time.Duration `json:"Cut"`
	// The times of the steps. Fenced is seen by polling, Started is the start of QEMU, and Answered the guest's first
	// echo reply. PowerOn is when the repair began, and Member when the node was a healthy cluster member again.
	Fenced, Started, Answered, PowerOn, Member time.Duration
	// Detected is when another node first listed the node as offline.
	Detected time.Duration
	// FencedBy is the method that fenced the node, and FenceReason the reason in the HA manager's log; empty if
	// unknown.
	FencedBy    FenceMethod
	FenceReason string
	// StartLimit and AnswerLimit are reference times, counted from the fault; 0 means none. They are not targets.
	StartLimit, AnswerLimit time.Duration
	Echo                    []Echo
	Bystanders              []Bystander
}

// FenceMethod is how the cluster proved that a node no longer runs its guests.
type FenceMethod string

// The fence methods, as they appear in summary.json.
const (
	FencedByBMC   FenceMethod = "bmc"
	FencedByLease FenceMethod = "lease"
	FencedByCeph  FenceMethod = "ceph"
)

// String is the method's name for display.
func (m FenceMethod) String() string {
	switch m {
	case FencedByBMC:
		return "BMC"
	case FencedByLease:
		return "lease"
	case FencedByCeph:
		return "Ceph"
	}
	return "unknown"
}

// TimeToStart returns Sauh's part of the recovery, from the fault until QEMU was started on another node. It returns
// false if QEMU was not started.
func (f Failover) TimeToStart() (time.Duration, bool) { return f.Started - f.Fault, f.Started > 0 }

// TimeToResponse returns the time from the fault until the guest responded, or false if it did not.
func (f Failover) TimeToResponse() (time.Duration, bool) { return f.Answered - f.Fault, f.Answered > 0 }

// BootTime returns the guest's part of the recovery, from the start of QEMU until the guest responded, or false if it
// did not.
func (f Failover) BootTime() (time.Duration, bool) {
	return f.Answered - f.Started, f.Started > 0 && f.Answered > 0
}

// Bystander is a guest of another node during a failover.
type Bystander struct {
	Guest string
	Node  string
	Gap   time.Duration // longest gap between its echo replies
}

// LedgerCheck is one comparison of a guest's ledger, the numbered records that a client has written to its disk, with
// the writes that the guest acknowledged.
type LedgerCheck struct {
	At           time.Duration
	Guest        string
	After        string // the preceding event
	Acknowledged int
	Lost         int
	Wrong        int // wrong content, written twice, or a break in the chain of records that reveals a second writer
	Unknown      int // present but not acknowledged, which is allowed
	Err          string
}

// OK reports whether the check completed and found no lost or wrong records.
func (c LedgerCheck) OK() bool { return c.Err == "" && c.Lost == 0 && c.Wrong == 0 }

// IntegrityCheck is one comparison of a disk with what the integrity workload has acknowledged since the previous one.
type IntegrityCheck struct {
	Guest     string `json:"guest"`
	After     string `json:"after"` // the experiment and trial
	DiskBytes int64  `json:"disk_bytes"`
	// Acknowledged counts writes. Lost counts those that were acknowledged after the point in time to which the disk's
	// content corresponds.
	Acknowledged int `json:"acknowledged"`
	Lost         int `json:"lost"`
	// Corrupt counts blocks. It is 0 if the disk is as it was at some instant, even if later writes are lost.
	Corrupt int `json:"corrupt"`
	// Detail describes the first corrupt blocks.
	Detail string `json:"detail,omitempty"`
	// Err is why the disk could not be compared. The counts then mean nothing.
	Err string `json:"error,omitempty"`
}

// Poll is one query of a node's quorum state.
type Poll struct {
	Node    string
	At      time.Duration
	Took    time.Duration // until the response or the timeout
	Quorate bool
	InFault bool   // it overlaps a Window
	Reason  string // why not quorate
}

// Window is the period from the injection of a fault until its repair.
type Window struct {
	From, To time.Duration
	Label    string
}

// Lane is one row of the timeline.
type Lane struct {
	Name  string
	Spans []Span
}

// Span is a period in a lane. Kind is the name of the node on which a guest ran, or "step", "on", "off", "move" or
// "gone".
type Span struct {
	From, To time.Duration
	Kind     string
	Label    string
}

// NodeLoad is a node's use of the machine over the run.
type NodeLoad struct {
	Node    string
	Samples []LoadSample
}

// LoadSample is the usage of a node's processes: CPU cores since the previous sample, and memory.
type LoadSample struct {
	At         time.Duration
	SauhCPU    float64 // cores, of all processes but QEMU
	GuestCPU   float64 // cores, of QEMU
	SauhBytes  int64   // private resident memory, without the executable
	GuestBytes int64
}

// Definition explains a term.
type Definition struct {
	Term, Text string
}
