package heartbeat

import (
	"fmt"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Alarm says that a guest ran on two nodes at once. It stays until it is acknowledged.
type Alarm struct {
	ID   string     `json:"id"`
	VMID model.VMID `json:"vmid"`
	// Runs are the two runs, sorted by node name unless Found is set.
	Runs [2]Run `json:"runs"`
	// Overlap is the minimum time for which both ran.
	Overlap time.Duration `json:"overlap"`
	// Raised is when the alarm was first raised, and Last the latest time at which both are known to have run. Both are
	// on the clock of the node that raised it.
	Raised time.Duration `json:"raised"`
	Last   time.Duration `json:"last"`
	// Evidence describes the runs for the operator, as of Last.
	Evidence string `json:"evidence"`
	// Found means that the first of Runs is a stray process that was found and killed. The second has only Node set, to
	// the guest's owner. Overlap is 0.
	Found bool `json:"found,omitempty"`
}

// Run is one of the two runs of an Alarm. A run is a period in which a guest ran on one node without interruption.
// Epoch, the node's fencing counter, and Revision are as in [Guest].
type Run struct {
	Node     string `json:"node"`
	Boot     string `json:"boot"`
	Epoch    uint64 `json:"epoch"`
	Revision int64  `json:"revision"`
	// Since is the latest possible start of the run, and Until the earliest possible time of the last sample that saw
	// it. Both are on the clock of the node that raised the alarm, and Clock is their uncertainty. Since is at most a
	// minute old.
	Since time.Duration `json:"since"`
	Until time.Duration `json:"until"`
	Clock time.Duration `json:"clock"`
	Ended bool          `json:"ended"`
}

// pair identifies an alarm by its guest and its two nodes, with a < b.
type pair struct {
	vmid model.VMID
	a, b string
}

func pairOf(id model.VMID, a, b string) pair { return pair{vmid: id, a: min(a, b), b: max(a, b)} }

func (a *Alarm) pair() pair { return pairOf(a.VMID, a.Runs[0].Node, a.Runs[1].Node) }

// String says what happened and what to do.
func (a *Alarm) String() string {
	if a.Found {
		return fmt.Sprintf(
			"guest %d ran on %s although it belongs to %s, so it may have run on both nodes at the same time; "+
				"check its disks, then acknowledge alarm %s (%s)",
			a.VMID, a.Runs[0].Node, a.Runs[1].Node, a.ID, a.Evidence)
	}
	return fmt.Sprintf(
		"guest %d ran on %s and %s at the same time; "+
			"stop it on one node immediately, check its disks, then acknowledge alarm %s (%s)",
		a.VMID, a.Runs[0].Node, a.Runs[1].Node, a.ID, a.Evidence)
}

func (a *Alarm) describe(now time.Duration) {
	a.Evidence = fmt.Sprintf("%s; %s; overlap of at least %v, last seen %v ago",
		a.Runs[0].describe(now), a.Runs[1].describe(now), round(a.Overlap), round(now-a.Last))
}

func (r Run) describe(now time.Duration) string {
	s := fmt.Sprintf("%s: epoch %d, revision %d, running from %v to %v ago",
		r.Node, r.Epoch, r.Revision, round(now-r.Since), round(now-r.Until))
	if r.Clock > 0 {
		s += fmt.Sprintf(" (clock ±%v)", round(r.Clock))
	}
	if r.Ended {
		s += ", then stopped"
	}
	return s
}

func round(d time.Duration) time.Duration { return d.Round(time.Millisecond) }
