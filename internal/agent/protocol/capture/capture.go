// Package capture presents the disks of a guest as they are at one instant, so that a backup can read them while the
// guest runs.
//
// Invariant: the guest never waits for the reader, and never sees an error because of it. What the guest overwrites
// during a capture is first copied to a local scratch image (fleecing). If that copy fails, the guest's write succeeds
// and the capture fails.
//
// Start reading with [Capturer].
package capture

import (
	"context"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Capturer captures one kind of guest, running or stopped.
type Capturer interface {
	// Begin starts a capture. The caller holds the guest's lock. Nothing is left after an error.
	Begin(ctx context.Context, r Request) (*Capture, error)
	// Release removes what an interrupted capture has left, and thaws the guest. It is idempotent.
	Release(ctx context.Context, id model.VMID) error
}

// Request asks for a capture of the disks that Config.BackupDisks lists.
type Request struct {
	ID     model.VMID
	Config *pveconf.Guest
	// Track is the storage for which changes are tracked from one backup to the next, or "" for none.
	Track string
	// Tree asks for a container's files instead of its images.
	Tree bool
	// Fleecing is the storage for the scratch images. "" selects a default.
	Fleecing string
	// Pause pauses the guest while its disks are captured, as in vzdump's suspend mode.
	Pause bool
	Logf  func(format string, args ...any)
}

// Capture is a guest's data at one instant.
type Capture struct {
	Disks   []backup.Disk
	Exports map[string]backup.Export
	Tree    *backup.Tree
	// Complete, if it is set, fills in the fields above and ImageSizes. It can take long, so the caller first lets the
	// guest and its replication continue.
	Complete func(ctx context.Context) error
	// ImageSizes has, for each subvolume in Tree, the size of an image that can hold its files, by key.
	ImageSizes map[string]int64
	// Aborted is closed when the backup must stop, for the reason that Check returns. It may be nil.
	Aborted <-chan struct{}
	// Confirm is called after the last read. The backup may be committed only if it returns nil. It may be nil.
	Confirm func(ctx context.Context) error
	// Check is called with the error of a failed backup, before End. It replaces the error with its cause if the
	// capture broke. It may be nil.
	Check func(ctx context.Context, err error) error
	// End ends the capture and closes its files. stored reports whether the backup is complete, in which case the next
	// one may build on it.
	End func(ctx context.Context, stored bool) error
}
