// Package qemubug is the table of upstream QEMU defects on the paths that Sauh uses, by version. Safe settings,
// sauh doctor and the manual all derive from it. A branch without a confirmed fix counts as affected.
package qemubug

import (
	"fmt"
	"slices"
)

// Defect is one upstream defect.
type Defect struct {
	// Effect and Trigger form the phrase "EFFECT when TRIGGER".
	Effect, Trigger string
	// Since is the first affected version; zero if every supported version before the fix is affected.
	Since Version
	// Fixed lists the releases with the fix in ascending order. A stable release covers the rest of its branch, and
	// an X.Y.0 release covers all later branches too.
	Fixed []Version
	// Commit is the hash of the fix in QEMU's repository, or else its subject or the file that it changes.
	Commit string
	// Workaround is what Sauh does on an affected version; empty if it can only report the defect.
	Workaround string
	// Partial means that the workaround removes only some of the triggers.
	Partial bool
	// Minor means that the defect damages no data, and needs a coincidence or another failure.
	Minor bool
}

// Affects reports whether version v has the defect.
func (d *Defect) Affects(v Version) bool {
	if !v.Known() {
		return true
	}
	return v.Compare(d.Since) >= 0 && !slices.ContainsFunc(d.Fixed, func(f Version) bool {
		return v.Compare(f) >= 0 && (f.Micro == 0 || f.Major == v.Major && f.Minor == v.Minor)
	})
}

// State says whether a guest is protected from a defect.
type State int

// The states.
const (
	Open    State = iota // there is no safe setting
	Avoided              // a safe setting replaces the configured one
)

// Exposure is a defect that concerns a running guest.
type Exposure struct {
	Defect *Defect
	QEMU   Version
	Disk   string // empty for the whole guest
	State  State
}

// String describes the defect and names the next version with the fix.
func (e Exposure) String() string {
	d := e.Defect
	fix := "no fix is confirmed for this branch"
	helps := func(f Version) bool { // an upgrade must also end the override
		return f.Compare(e.QEMU) > 0 && (d.Workaround != noIOThread || !PauseLosesInterrupt.Affects(f))
	}
	if i := slices.IndexFunc(d.Fixed, helps); i >= 0 {
		fix = "fixed in " + d.Fixed[i].String()
	}
	if e.State == Avoided {
		return fmt.Sprintf("Sauh %s because of a defect in QEMU %s (%s; %s)", d.Workaround, e.QEMU, d.Effect, fix)
	}
	return fmt.Sprintf("%s when %s (QEMU %s; %s)", d.Effect, d.Trigger, e.QEMU, fix)
}
