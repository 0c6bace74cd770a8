package model

import "strconv"

// The phases of tasks, besides those of a live migration.
const (
	PhaseCopy        = "copy"
	PhaseAllocate    = "allocate"
	PhaseSnapshot    = "snapshot"
	PhaseRollback    = "rollback"
	PhaseSaveMemory  = "save-memory"
	PhaseDelete      = "delete"
	PhaseReplicate   = "replicate"
	PhaseApplyLog    = "apply-log"
	PhaseLoadIndex   = "load-index"
	PhaseBackup      = "backup"
	PhaseRestore     = "restore"
	PhaseVerify      = "verify"
	PhaseBootTest    = "boot-test"
	PhaseMaintenance = "maintenance"
	PhaseDownload    = "download"
)

// Progress is the progress of any long task. The rounds, the dirty rate and the downtime belong to live
// migrations.
type Progress struct {
	Phase            string `json:"phase"` // a Phase constant of this package or of core/migrate
	Round            int    `json:"round"` // pre-copy rounds, counted from 1
	TransferredBytes int64  `json:"transferred_bytes"`
	RemainingBytes   int64  `json:"remaining_bytes"`
	TotalBytes       int64  `json:"total_bytes"`
	DirtyBytesPerSec int64  `json:"dirty_bytes_per_sec"`
	BytesPerSec      int64  `json:"bytes_per_sec"`
	// SecondsLeft estimates the rest of the phase. It is 0 if the total or the rate is unknown.
	SecondsLeft int64 `json:"seconds_left,omitempty"`
	// ExpectedDowntimeMS and DowntimeMS are QEMU's expected-downtime and downtime.
	ExpectedDowntimeMS int64 `json:"expected_downtime_ms"`
	DowntimeMS         int64 `json:"downtime_ms,omitempty"`
	TotalMS            int64 `json:"total_ms,omitempty"`
}

// MigrationRound is one pre-copy pass over a guest's memory, the final transfer while the guest is paused, or the
// post-copy phase.
type MigrationRound struct {
	// Round counts from 1; Phase is precopy, switchover or postcopy.
	Round int    `json:"round"`
	Phase string `json:"phase"`
	// LastRound is set if the entry covers the rounds from Round to LastRound, because they were too short to be
	// measured separately.
	LastRound int `json:"last_round,omitempty"`
	// RemainingBytes is the memory that was left to copy at the end of the round.
	RemainingBytes int64 `json:"remaining_bytes,omitempty"`
	// Pages and Bytes are the amounts sent, including zero pages.
	Pages int64 `json:"pages"`
	Bytes int64 `json:"bytes"`
	// DirtyBytesPerSec is the dirty rate that QEMU reported at the end of the round.
	DirtyBytesPerSec int64 `json:"dirty_bytes_per_sec"`
	// MS is the duration in milliseconds.
	MS int64 `json:"ms"`
}

// Number is the round's number, or a range such as "3-4".
func (r MigrationRound) Number() string {
	if r.LastRound > r.Round {
		return strconv.Itoa(r.Round) + "-" + strconv.Itoa(r.LastRound)
	}
	return strconv.Itoa(r.Round)
}
