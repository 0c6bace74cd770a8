package fence

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Reasons for rejecting evidence. [Judge] and the drivers return one of these, unless a driver cannot reach its device.
var (
	// ErrNotOff means that the node is powered on, or that its state is unknown.
	ErrNotOff = errors.New("the node is not off")
	// ErrNotVerified means that "off" was read only once, or that the readings were too close together.
	ErrNotVerified = errors.New("the power-off state was not confirmed by a second reading")
	// ErrWrongMachine means that the device belongs to another machine.
	ErrWrongMachine = errors.New("the BMC belongs to another machine")
	// ErrUnidentified means that the device cannot be matched to a machine.
	ErrUnidentified = errors.New("the BMC cannot be identified")
	// ErrTestFailed means that the method's last fence test failed, or that a required test was never run.
	ErrTestFailed = errors.New("the fence device has not passed a test")
	// ErrAlive means that a sign of life arrived from the node after the evidence.
	ErrAlive = errors.New("the node showed signs of life afterwards")
	// ErrNotCovered means that the method cannot fence any guest of the node.
	ErrNotCovered = errors.New("no guest is covered")
)

// Kind is the mechanism of a fence method.
type Kind string

// Power switches the machine off; Storage blocklists it on the storage.
const (
	Power   Kind = "power"
	Storage Kind = "storage"
)

// PowerState is a machine's power state as reported by its BMC.
type PowerState string

// The power states. Unknown covers everything but on and off, including "powering off".
const (
	Unknown PowerState = "unknown"
	On      PowerState = "on"
	Off     PowerState = "off"
)

// Reading is one power state response from a BMC.
type Reading struct {
	Power PowerState `json:"power"`
	// UUID is the system UUID that the BMC reports, or "".
	UUID string `json:"uuid,omitempty"`
	// Asked is when the request was sent, and Answered when the response arrived.
	Asked    time.Duration `json:"asked_ns"`
	Answered time.Duration `json:"answered_ns"`
}

// Blocklisting is the evidence of a Storage method: the storage has blocklisted the node.
type Blocklisting struct {
	// At is when the entries were seen in the blocklist.
	At time.Duration `json:"at_ns"`
	// Guests are the guests that can no longer write.
	Guests []model.VMID `json:"guests"`
}

// Method is the part of a configured fence method that [Judge] needs.
type Method struct {
	Name string `json:"name"` // the configuration section, such as "redfish: n2-bmc"
	Node string `json:"node"`
	Kind Kind   `json:"kind"`
	// UUID is the system UUID that the BMC must report, or "" if unknown.
	UUID string `json:"uuid,omitempty"`
	// AnyUUID means that the operator has set uuid=any, because the BMC reports no usable UUID. The method is then
	// trusted only after a test that powers the node off.
	AnyUUID bool `json:"any_uuid,omitempty"`
	// MinOffTime is the configured time for which the node must read as off, or 0 for the default; see RequiredOffTime.
	MinOffTime time.Duration `json:"gap_ns"`
	// Digest identifies the configuration, so that a test of a different one does not count.
	Digest string `json:"digest"`
	// LastTest is zero if the method was never tested.
	LastTest TestResult `json:"rehearsal"`
	// UnusableReason says why the method cannot prove anything in this cluster, or is "".
	UnusableReason string `json:"useless,omitempty"`
}

// TestResult is the result of a fence test. It is stored as JSON, where a test is called a rehearsal.
type TestResult struct {
	Method string `json:"method"`
	Digest string `json:"digest"`
	At     int64  `json:"at"` // Unix seconds; 0 if never tested
	// PoweredOff means that the test powered the node off, rather than only querying it, and that the node stopped
	// responding.
	PoweredOff bool `json:"switched,omitempty"`
	// PowerOffFailed means that a power-off test failed after the command was sent. A query cannot show that the fault
	// is repaired, so PowerOffFailed and Failed stay set until a power-off test passes.
	PowerOffFailed bool `json:"refuted,omitempty"`
	// Failed is the reason for the failure, or "".
	Failed string `json:"failed,omitempty"`
	// OffEarlyBy is how long signs of life kept arriving after the first "off" reading.
	OffEarlyBy time.Duration `json:"early_ns,omitempty"`
	// Took is how long the method needed for its proof or response.
	Took time.Duration `json:"took_ns,omitempty"`
}

// Grade tells the operator how far a method can be trusted.
type Grade string

// The grades, best first. An Unusable method proves nothing.
const (
	Tested       Grade = "rehearsed"    // identified, and the last test passed
	Untested     Grade = "untried"      // identified, and never tested in its current configuration
	Unidentified Grade = "unidentified" // trusted because of AnyUUID and a power-off test
	Unusable     Grade = "worthless"
)

// testIsCurrent reports whether the last test used the current configuration.
func (m Method) testIsCurrent() bool { return m.LastTest.At != 0 && m.LastTest.Digest == m.Digest }

// Grade rates the method by its configuration and last test. For Unusable, the error gives the reason.
func (m Method) Grade() (Grade, error) {
	identified := m.Kind == Storage || ValidUUID(m.UUID)
	switch {
	case m.UnusableReason != "":
		return Unusable, fmt.Errorf("%w: %s", ErrNotCovered, m.UnusableReason)
	case m.testIsCurrent() && m.LastTest.Failed != "":
		return Unusable, fmt.Errorf("%w: the last test failed: %s; %s",
			ErrTestFailed, m.LastTest.Failed, m.remedy())
	case identified && m.testIsCurrent():
		return Tested, nil
	case identified:
		return Untested, nil
	case !m.AnyUUID:
		return Unusable, fmt.Errorf(
			"%w: the system UUID of %s is unknown; set uuid in ha/fence.cfg to the UUID that the BMC reports",
			ErrUnidentified, m.Node)
	case m.testIsCurrent() && m.LastTest.PoweredOff:
		return Unidentified, nil
	}
	return Unusable, fmt.Errorf("%w: with uuid any, it is trusted only after a test that powers %s off",
		ErrTestFailed, m.Node)
}

// remedy tells the operator how to make the method usable after a failed test.
func (m Method) remedy() string {
	if m.LastTest.PowerOffFailed {
		return "repair the device and test it by powering " + m.Node + " off"
	}
	return "repair the device and test it again"
}

// The default times for which a node must read as off. Power supplies hold up for about 20 ms, but a BMC may report the
// commanded state instead of the actual one, so the time is long until a power-off test has been run.
const (
	TestedOffTime   = 500 * time.Millisecond // equals core/ha's Params.ConfirmOff, so the manager needs no second query
	UntestedOffTime = 2 * time.Second
)

// RequiredOffTime returns how long the node must read as off: MinOffTime, or else a default. A time shorter than
// UntestedOffTime applies only after a passed test of either kind. A power-off test shortens the default, and sets a
// minimum of twice the time by which the BMC reported "off" too early.
func (m Method) RequiredOffTime() time.Duration {
	passed := m.testIsCurrent() && m.LastTest.Failed == ""
	poweredOff := m.testIsCurrent() && m.LastTest.PoweredOff
	offTime := m.MinOffTime
	switch {
	case offTime > 0 && !passed:
		offTime = max(offTime, UntestedOffTime)
	case offTime > 0:
	case poweredOff:
		offTime = TestedOffTime
	default:
		offTime = UntestedOffTime
	}
	if poweredOff {
		offTime = max(offTime, 2*m.LastTest.OffEarlyBy)
	}
	return offTime
}

// Digest returns a short hash of a method's configuration.
func Digest(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:8])
}

// Evidence is the result of running a method: BMC readings in order, or a blocklisting.
type Evidence struct {
	Readings     []Reading     `json:"readings,omitempty"`
	Blocklisting *Blocklisting `json:"refusal,omitempty"`
}

// SignKind is the source of a sign of life.
type SignKind string

// A heartbeat arrives over the network, a renewal through the store.
const (
	Heartbeat SignKind = "beacon"
	Renewal   SignKind = "renewal"
)

// Sign is a sign of life from a node. Only the newest of each kind matters.
type Sign struct {
	Kind SignKind      `json:"kind"`
	At   time.Duration `json:"at_ns"` // when it arrived
}

// Proof states that guests of a node can no longer write.
type Proof struct {
	Node   string `json:"node"`
	Method string `json:"method"`
	Kind   Kind   `json:"kind"`
	Grade  Grade  `json:"grade"`
	// Since is when the proof begins. A sign of life from then on voids a Power proof.
	Since time.Duration `json:"since_ns"`
	// Lasted is the time between the first and the last "off" reading.
	Lasted time.Duration `json:"lasted_ns,omitempty"`
	// Guests are the covered guests; nil means all guests of the node.
	Guests []model.VMID `json:"guests,omitempty"`
}

// Covers reports whether the proof allows a guest of the node to be started elsewhere.
func (p Proof) Covers(id model.VMID) bool { return p.Kind == Power || slices.Contains(p.Guests, id) }

// VoidedBy reports whether a sign of life contradicts the proof. A powered-off node sends none, but a blocklisted node
// may. Callers must check the newest signs again before they act on a proof.
func (p Proof) VoidedBy(s Sign) bool { return p.Kind == Power && s.At >= p.Since }

// Judge returns the proof that the evidence amounts to, given the node's latest signs of life. Its errors wrap the
// sentinels of this package.
func Judge(m Method, ev Evidence, signs []Sign) (Proof, error) {
	grade, err := m.Grade()
	if err != nil {
		return Proof{}, err
	}
	p := Proof{Node: m.Node, Method: m.Name, Kind: m.Kind, Grade: grade}
	if m.Kind == Storage {
		err = p.checkBlocklisting(ev.Blocklisting)
	} else {
		err = p.checkOff(m, ev.Readings)
	}
	if err != nil {
		return Proof{}, err
	}
	for _, s := range signs {
		if p.VoidedBy(s) {
			return Proof{}, fmt.Errorf("%w: a %s from %s arrived %v after it was reported off",
				ErrAlive, s.Kind, m.Node, s.At-p.Since)
		}
	}
	return p, nil
}

func (p *Proof) checkBlocklisting(r *Blocklisting) error {
	if r == nil {
		return fmt.Errorf("%w: %s can still access the storage", ErrNotOff, p.Node)
	}
	if len(r.Guests) == 0 {
		return fmt.Errorf("%w: no guest on %s has all its writable disks on that storage", ErrNotCovered, p.Node)
	}
	p.Since, p.Guests = r.At, slices.Clone(r.Guests)
	return nil
}

// checkOff requires that all readings come from the right machine, and that they end with a run of "off" readings that
// spans m.RequiredOffTime.
func (p *Proof) checkOff(m Method, readings []Reading) error {
	if len(readings) == 0 {
		return fmt.Errorf("%w: the power state was not read", ErrNotOff)
	}
	for _, r := range readings {
		if err := m.Identify(r.UUID); err != nil {
			return err
		}
	}
	first := len(readings)
	for first > 0 && readings[first-1].Power == Off {
		first--
	}
	if first == len(readings) {
		return fmt.Errorf("%w: its power state is %s", ErrNotOff, readings[len(readings)-1].Power)
	}
	p.Since = readings[first].Asked
	if p.Lasted = readings[len(readings)-1].Asked - readings[first].Answered; p.Lasted < m.RequiredOffTime() ||
		first == len(readings)-1 {
		return fmt.Errorf("%w: the readings must be at least %v apart", ErrNotVerified, m.RequiredOffTime())
	}
	return nil
}

// Verified reports whether the readings suffice: they end with at least two "off" readings that span m.RequiredOffTime.
func Verified(m Method, readings []Reading) bool {
	p := Proof{}
	return p.checkOff(m, readings) == nil
}

// Identify compares the UUID that a BMC reports with the node's. It returns nil if they match or no comparison is
// required, and otherwise ErrWrongMachine or ErrUnidentified.
func (m Method) Identify(uuid string) error {
	switch {
	case m.Kind == Storage || m.AnyUUID && !ValidUUID(m.UUID):
		return nil
	case !ValidUUID(m.UUID) && ValidUUID(uuid):
		return fmt.Errorf(
			"%w: the system UUID of %s is unknown, and the BMC reports %s; if this is the BMC of %s, set uuid=%s",
			ErrUnidentified, m.Node, uuid, m.Node, uuid)
	case !ValidUUID(m.UUID):
		return fmt.Errorf(
			"%w: the system UUID of %s is unknown, and the BMC reports none; "+
				"set uuid=any, which takes effect after a test that powers %s off",
			ErrUnidentified, m.Node, m.Node)
	case !ValidUUID(uuid):
		return fmt.Errorf("%w: the BMC reports no system UUID, but %s has %s", ErrUnidentified, m.Node, m.UUID)
	case !SameSystem(m.UUID, uuid):
		return fmt.Errorf("%w: it reports system UUID %s, but %s has %s; check the address and cabling",
			ErrWrongMachine, uuid, m.Node, m.UUID)
	}
	return nil
}

// Disk is the part of a guest's disk that matters for storage fencing.
type Disk struct {
	Storage  string
	Writable bool
	// Image is the RBD image as "pool/name", or "" on other storage types.
	Image string
}

// Guest is a guest of a node with its disks.
type Guest struct {
	VMID  model.VMID
	Disks []Disk
}

// Dead states that a node's guests are dead: the node killed them or was powered off, and then registered with a newer
// epoch (a counter that rises each time the node is fenced). Construct it only from the record that this registration
// wrote.
type Dead struct {
	Node  string
	Epoch uint64
}

// AllOn reports whether blocking access to the given storages stops a guest from writing: it has a writable disk, and
// all its writable disks are on them. Every check for "all writable disks are on RBD" must use it.
func AllOn(storages []string, disks []Disk) bool {
	writable := 0
	for _, d := range disks {
		if !d.Writable {
			continue
		}
		writable++
		if !slices.Contains(storages, d.Storage) {
			return false
		}
	}
	return writable > 0
}
