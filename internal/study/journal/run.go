package journal

import (
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Run is everything that one run measured. Moments are times since its beginning.
type Run struct {
	Begin  time.Time
	Length time.Duration
	Host   Host
	Nodes  []string // names, in order
	// Parameters are the verdicts, in the order in which they are shown.
	Parameters []Parameter
	// Failures are the steps that went wrong; with one of them the run has failed.
	Failures []Failure
	// Warnings are problems that do not affect the verdict, such as a failure of the bare-QMP comparison guest.
	Warnings   []Failure
	Migrations []Migration
	// SetupMigrations are Sauh's live migrations that place a guest before a power cut. They have no bare-QMP twin.
	SetupMigrations []Move
	// LocalMigrations are the live migrations that copy a local disk under the integrity workload.
	LocalMigrations []Move
	Integrity       []IntegrityCheck
	Transfers       []Transfer
	Failovers       []Failover
	Ledger          []LedgerCheck
	Polls           []Poll
	Windows         []Window
	Timeline        []Lane
	Load            []NodeLoad
	// Definitions say exactly what was measured.
	Definitions []Definition
}

// Passed says that every parameter was met and no step failed. A run without parameters has not passed.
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

// Parameter is one of the success parameters.
type Parameter struct {
	Name   string `json:"name"`
	Target string `json:"target"`
	// Measured is the figure that stands for the parameter; nil if it could not be measured.
	Measured *float64 `json:"measured"`
	Unit     string   `json:"unit"`
	What     string   `json:"what"` // is measured, in two or three words
	Pass     bool     `json:"pass"`
	Checks   []Check  `json:"checks"` // what the parameter consists of
	// Decisive is the figure that Target applies to, if that is not Measured.
	Decisive *Figure `json:"decisive,omitempty"`
}

// Figure is a measured value, nil if it could not be measured, and what it is.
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
	// Values are what Measured is the median of, in the order in which they were measured.
	Values []float64 `json:"values,omitempty"`
	// Low and High are the 95 % confidence interval of Measured, if it has one.
	Low  *float64 `json:"low,omitempty"`
	High *float64 `json:"high,omitempty"`
	// Informational checks have no target. Their Pass is always true, even if nothing was measured.
	Informational bool `json:"informational,omitempty"`
	// Reference is a tighter figure that a fast, idle machine reaches. It never affects Pass.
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

// Failure is a step that went wrong.
type Failure struct {
	At     time.Duration `json:"-"`
	Step   string        `json:"step"`
	Reason string        `json:"reason"`
}

// Migration is a pair of moves, one by Sauh and one by hand, made one after the other.
type Migration struct {
	Sauh Move
	Hand Move
	// Tuned is a migration by bare QMP with the CPU priority that Sauh gives to its guests.
	Tuned Move
}

// Move is one live migration of one guest. The zero Move was not made.
type Move struct {
	From, To   string
	Begin, End time.Duration
	// Gap is the longest gap of the echo over the move and GapAt the moment it began.
	Gap, GapAt time.Duration
	Sent, Lost int           // echoes sent during the move, and those never answered
	Downtime   time.Duration // as the source's QEMU counts: from the stop until it has sent everything
	Err        string        // why it failed
	Echo       []Echo
	// Copy is the time for which QEMU copied memory, the downtime included, and Rounds are its passes.
	Copy   time.Duration
	Rounds []model.MigrationRound
}

// Made says that the move was made and went well.
func (m Move) Made() bool { return m.End > 0 && m.Err == "" }

// Total is how long the move took.
func (m Move) Total() time.Duration { return m.End - m.Begin }

// Echo is one echo: when it was sent, and after which time it was answered (negative: never).
type Echo struct {
	At, Trip time.Duration
}

// Transfer is what one stream or one download came to.
type Transfer struct {
	Kind       string // "stream", "download"
	Guest      string
	Begin, End time.Duration
	Bytes      int64
	Stall      time.Duration // the longest time without a byte
	OK         bool          // unbroken, with the right content
	Reason     string        // why not
}

// Lasted is the time from begin to end.
func (t Transfer) Lasted() time.Duration { return t.End - t.Begin }

// Failover is a power cut of a node that runs a guest. Moments are 0 if they did not come.
type Failover struct {
	Kind  string // "worker", "manager and leader"
	Node  string
	To    string // where the guest was started
	Guest string
	Roles string // what the node was when it was cut, for a person
	// Cut, Fenced (as seen by polling), Started (QEMU's process), Answered (the first echo), PowerOn, Member.
	Cut, Fenced, Started, Answered, PowerOn, Member time.Duration
	// Detected is when another node first listed the node as offline.
	Detected time.Duration
	// FencedBy is the method that fenced the node and FenceReason the HA manager's own words; empty if unknown.
	FencedBy    FenceMethod
	FenceReason string
	// StartLimit and AnswerLimit are reference times, counted from the cut; 0 has none. They are not targets.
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

// ToStart is Sauh's part of the recovery, from the cut until QEMU was started elsewhere; false if it was not.
func (f Failover) ToStart() (time.Duration, bool) { return f.Started - f.Cut, f.Started > 0 }

// ToAnswer is the time from the cut until the guest answered; false if it did not.
func (f Failover) ToAnswer() (time.Duration, bool) { return f.Answered - f.Cut, f.Answered > 0 }

// Boot is the guest's part of the recovery, from the start of QEMU until the guest answered; false if it did not.
func (f Failover) Boot() (time.Duration, bool) {
	return f.Answered - f.Started, f.Started > 0 && f.Answered > 0
}

// Bystander is a guest of another node during a failover.
type Bystander struct {
	Guest string
	Node  string
	Gap   time.Duration // longest gap of its echo
}

// LedgerCheck is one comparison of a guest's ledger with what its client was told.
type LedgerCheck struct {
	At           time.Duration
	Guest        string
	After        string // what had happened
	Acknowledged int
	Lost         int
	Wrong        int // another content, written twice, or a broken chain
	Unknown      int // not acknowledged and there: allowed
	Err          string
}

// OK says that nothing is missing or wrong.
func (c LedgerCheck) OK() bool { return c.Err == "" && c.Lost == 0 && c.Wrong == 0 }

// IntegrityCheck is one comparison of a disk with what the integrity workload has acknowledged since the previous one.
type IntegrityCheck struct {
	Guest     string `json:"guest"`
	After     string `json:"after"` // the experiment and trial
	DiskBytes int64  `json:"disk_bytes"`
	// Acknowledged counts writes, and Lost those after the instant that the disk holds.
	Acknowledged int `json:"acknowledged"`
	Lost         int `json:"lost"`
	// Corrupt counts blocks. It is 0 if the disk is as it was at some instant, even if later writes are lost.
	Corrupt int `json:"corrupt"`
	// Detail describes the first corrupt blocks.
	Detail string `json:"detail,omitempty"`
	// Err is why the disk could not be compared. The counts then mean nothing.
	Err string `json:"error,omitempty"`
}

// Poll is one question to a node whether it is quorate.
type Poll struct {
	Node    string
	At      time.Duration
	Took    time.Duration // until the response or the timeout
	Quorate bool
	InFault bool   // it overlaps a Window
	Reason  string // why not quorate
}

// Window is a time in which a fault was made and repaired.
type Window struct {
	From, To time.Duration
	Label    string
}

// Lane is one row of the timeline.
type Lane struct {
	Name  string
	Spans []Span
}

// Span is a part of a lane. Kind is a node's name (where a guest was), or
// "step", "on", "off", "move", "gone".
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

// LoadSample is what a node's processes used: cores over the time since the sample before, and memory.
type LoadSample struct {
	At         time.Duration
	SauhCPU    float64 // cores, of all processes but QEMU
	GuestCPU   float64 // cores, of QEMU
	SauhBytes  int64   // resident and no other's: without the program's own file
	GuestBytes int64
}

// Definition explains a term.
type Definition struct {
	Term, Text string
}
