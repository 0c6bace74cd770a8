package ha

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// FailoversKey is the store key of [Failovers].
const FailoversKey = "ha/failovers"

// The limits keep the record below about 128 KiB.
const (
	// MaxFailovers is how many failovers the history holds.
	MaxFailovers = 20
	// MaxRecoveries is how many guests it holds, over all failovers.
	MaxRecoveries = 500
	// maxReason limits one reason, and maxReasons all of them together, in bytes.
	maxReason, maxReasons = 600, 32 << 10
)

// Failovers is the history of node failures, oldest first. No decision depends on it. Its methods are idempotent, and
// all times are Unix milliseconds.
type Failovers []Failover

// Failover is one fencing of a node, and the guests that were recovered after it. Epoch is the node's epoch, a counter
// that rises each time it is fenced.
type Failover struct {
	Node  string `json:"node"`
	Epoch uint64 `json:"epoch"`
	// LastSeenMS and FencedMS are 0 if the fencing was not recorded.
	LastSeenMS int64 `json:"last_seen_ms,omitempty"`
	FencedMS   int64 `json:"fenced_ms,omitempty"`
	// Method is a fence device, or "" for the lease.
	Method    string     `json:"method,omitempty"`
	Shutdown  bool       `json:"shutdown,omitempty"`
	Guests    []Recovery `json:"guests,omitempty"`
	Down      []Stranded `json:"down,omitempty"`
	Truncated bool       `json:"truncated,omitempty"`
}

// Has reports whether the failover lists a guest, as recovered or as down.
func (f *Failover) Has(id model.VMID) bool {
	return slices.ContainsFunc(f.Guests, func(r Recovery) bool { return r.VMID == id }) ||
		slices.ContainsFunc(f.Down, func(s Stranded) bool { return s.VMID == id })
}

func (f *Failover) size() int { return len(f.Guests) + len(f.Down) }

// Stranded is an HA guest that was requested to run, and stayed on its fenced node.
type Stranded struct {
	VMID    model.VMID `json:"vmid"`
	Kind    string     `json:"kind,omitempty"` // as in Guest
	SinceMS int64      `json:"since_ms"`
	Reason  string     `json:"reason,omitempty"`
}

// SID is the name of the resource.
func (s Stranded) SID() string { return sid(s.Kind, s.VMID) }

// Recovery is one guest's part of a failover.
type Recovery struct {
	VMID model.VMID `json:"vmid"`
	Kind string     `json:"kind,omitempty"` // as in Guest
	To   string     `json:"to"`
	// Revision is that of the transaction that reassigned the guest. It identifies the recovery.
	Revision    int64   `json:"revision"`
	RecoveredMS int64   `json:"recovered_ms"`
	Outcome     Outcome `json:"outcome,omitempty"`
	OutcomeMS   int64   `json:"outcome_ms,omitempty"`
	Reason      string  `json:"reason,omitempty"` // of OutcomeError
	Replica     bool    `json:"replica,omitempty"`
	LostSeconds float64 `json:"lost_seconds,omitempty"`
}

// SID is the name of the recovered resource.
func (r Recovery) SID() string { return sid(r.Kind, r.VMID) }

// Outcome is how a recovery ended. It is "" while the guest has yet to start.
type Outcome string

// The outcomes of a recovery.
const (
	OutcomeStarted Outcome = "started"
	OutcomeStopped Outcome = "stopped" // it is not requested to run
	OutcomeError   Outcome = "error"
	OutcomeRemoved Outcome = "removed" // it left HA before it started
)

// Clone returns a copy that shares nothing with h.
func (h *Failovers) Clone() Failovers {
	out := slices.Clone(*h)
	for i := range out {
		out[i].Guests, out[i].Down = slices.Clone(out[i].Guests), slices.Clone(out[i].Down)
	}
	return out
}

// Fenced records the fencing of f.Node. Recoveries that were recorded before it are kept.
func (h *Failovers) Fenced(f Failover) {
	// Epochs start over when a node is removed and joins again.
	if old := h.Last(f.Node, f.Epoch); old != nil && (old.FencedMS == 0 || old.FencedMS == f.FencedMS) {
		f.Guests, f.Down, f.Truncated = old.Guests, old.Down, old.Truncated
		*old = f
		return
	}
	*h = append(*h, f)
	h.trim()
}

// Recovered records that a guest was taken from a node that is fenced in the given epoch.
func (h *Failovers) Recovered(node string, epoch uint64, r Recovery) {
	if h.Last(node, epoch) == nil {
		*h = append(*h, Failover{Node: node, Epoch: epoch})
	}
	f := h.Last(node, epoch)
	f.Down = slices.DeleteFunc(f.Down, func(s Stranded) bool { return s.VMID == r.VMID })
	switch {
	case h.recovery(r.Revision) != nil:
	case f.size() >= MaxRecoveries:
		f.Truncated = true
	default:
		f.Guests = append(f.Guests, r)
	}
	h.trim()
}

// StayedDown records that a guest was not taken from a node that is fenced in the given epoch. A later recovery
// replaces the entry.
func (h *Failovers) StayedDown(node string, epoch uint64, s Stranded) {
	switch f := h.Last(node, epoch); {
	case f == nil || f.Has(s.VMID):
	case f.size() >= MaxRecoveries:
		f.Truncated = true
	default:
		s.Reason = shortReason(strings.TrimPrefix(s.Reason, cannotRecover(Guest{VMID: s.VMID, Kind: s.Kind}, "")))
		f.Down = append(f.Down, s)
		h.trim()
	}
}

// Ended records the first outcome of the recovery with the given revision, the node on which it was reached and, for
// an error, the reason.
func (h *Failovers) Ended(revision int64, outcome Outcome, node, reason string, unixMS int64) {
	if r := h.recovery(revision); r != nil && r.Outcome == "" {
		r.Outcome, r.To, r.OutcomeMS = outcome, node, max(unixMS, r.RecoveredMS)
		if outcome == OutcomeError {
			r.Reason = shortReason(reason)
			h.trim()
		}
	}
}

func shortReason(text string) string {
	if len(text) <= maxReason {
		return text
	}
	return strings.ToValidUTF8(text[:maxReason], "") + "…"
}

// Last returns the failover of a node in an epoch, or nil.
func (h *Failovers) Last(node string, epoch uint64) *Failover {
	for i := len(*h) - 1; i >= 0; i-- {
		if f := &(*h)[i]; f.Node == node && f.Epoch == epoch {
			return f
		}
	}
	return nil
}

func (h *Failovers) recovery(revision int64) *Recovery {
	for _, f := range *h {
		if i := slices.IndexFunc(f.Guests, func(r Recovery) bool { return r.Revision == revision }); i >= 0 {
			return &f.Guests[i]
		}
	}
	return nil
}

// trim drops the oldest failovers, and then their reasons, until the history is within its limits.
func (h *Failovers) trim() {
	guests := 0
	for _, f := range *h {
		guests += f.size()
	}
	for len(*h) > MaxFailovers || guests > MaxRecoveries {
		guests -= (*h)[0].size()
		*h = (*h)[1:]
	}
	space := maxReasons
	fit := func(reason *string) {
		if space -= len(*reason); space < 0 {
			*reason = ""
		}
	}
	for _, f := range slices.Backward(*h) {
		for i := range f.Down {
			fit(&f.Down[i].Reason)
		}
		for i := range f.Guests {
			fit(&f.Guests[i].Reason)
		}
	}
}
