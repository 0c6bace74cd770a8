package api

import (
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
)

// The verdicts on whether HA could recover a resource.
const (
	HAProtected   = "protected"   // it would be recovered if its node failed
	HAUnprotected = "unprotected" // it would stay down
	HADown        = "down"        // it is requested to run, and does not
	HAInactive    = "inactive"    // it is not requested to run
)

// HACheck is what `ha check` prints.
type HACheck struct {
	Guests []HAProtection `json:"guests"`
	// Unchecked are the online nodes that have not reported which guests they could start.
	Unchecked []string `json:"unchecked,omitempty"`
}

// HAProtection is the verdict on one HA resource: what would happen to it if its node failed now.
type HAProtection struct {
	SID     string     `json:"sid"`
	VMID    model.VMID `json:"vmid"`
	Node    string     `json:"node"`
	Verdict string     `json:"verdict"`
	// Reason explains every verdict except HAProtected.
	Reason string `json:"reason,omitempty"`
	// To is the node that would recover the guest, if the verdict is HAProtected.
	To string `json:"to,omitempty"`
	// Replica is set if it would start from replicas. It would then lose at most LossSeconds of writes.
	Replica     bool    `json:"replica,omitempty"`
	LossSeconds float64 `json:"loss_seconds,omitempty"`
	// Without describes what the recovery would omit, such as a CD, an unused volume or the guest's pending changes.
	Without []string `json:"without,omitempty"`
	// Left lists what earlier recoveries have omitted.
	Left []LeftBehind `json:"left,omitempty"`
}

// Fails reports whether the guest is down, or would stay down after a failure of its node.
func (p HAProtection) Fails() bool { return p.Verdict == HAUnprotected || p.Verdict == HADown }

// Finding converts a failing verdict to the form that `sauh doctor` and the notifications use.
func (p HAProtection) Finding() doctor.Verdict {
	return doctor.Verdict{SID: p.SID, VMID: p.VMID, Node: p.Node, Down: p.Verdict == HADown, Reason: p.Reason}
}

// LeftBehind is a line of a guest's configuration, such as a CD or an unused volume, that was dropped when the guest
// was recovered on another node.
type LeftBehind struct {
	// Node is the node that has the volume, if the volume is on a local storage.
	Node   string `json:"node"`
	Key    string `json:"key"`
	Volume string `json:"volume"`
	Value  string `json:"value"`
}
