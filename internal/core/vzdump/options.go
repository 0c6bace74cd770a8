// Package vzdump describes backups as Proxmox VE does: their options, jobs, names and retention.
//
// It has no I/O and no clock. Start reading with [Options].
package vzdump

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Mode is how a running guest is captured.
type Mode string

// The modes.
const (
	// Snapshot captures the guest while it runs.
	Snapshot Mode = "snapshot"
	// Suspend pauses the guest for the instant of the capture.
	Suspend Mode = "suspend"
	// Stop shuts the guest down first, and starts it again.
	Stop Mode = "stop"
)

// Selection names the guests of a backup run. At most one of VMIDs, Pool and All is set.
type Selection struct {
	VMIDs   []model.VMID
	Pool    string
	All     bool
	Exclude []model.VMID
}

// Options are the validated settings of a backup run, with the defaults applied.
type Options struct {
	Selection
	// Storage, DumpDir or Stream is the target. [ParseOptions] sets exactly one. Stream is the path of a socket; see
	// [StreamPrefix].
	Storage, DumpDir, Stream string
	Mode                     Mode
	// Compression is "zstd", "gzip", "lzo" or "" for none, and Threads is 0 for the default.
	Compression string
	Threads     int
	// BandwidthKiB limits reading per second. It is nil if the storage's and the datacenter's limits apply.
	BandwidthKiB *int64
	// IONice is the best-effort I/O priority from 0 to 7, or 8 for idle.
	IONice int
	// Fleecing is the storage for scratch images, or "" for the default.
	Fleecing string
	// ExcludePaths includes the standard exclusions, unless they are turned off.
	ExcludePaths  []string
	NotesTemplate string
	Protected     bool
	// Remove prunes the guest's older backups by Prune, which is the text of prune-backups. If Prune is "", the
	// storage's setting applies.
	Remove bool
	Prune  string
	// LockWait bounds the wait for another backup run on the node, and StopWait the wait for a shutdown.
	LockWait, StopWait time.Duration
	// Script is a hook script on the node.
	Script string
	// JobID is the job that started the run, or "".
	JobID string
	// Cluster also backs up the cluster's configuration.
	Cluster bool
	// StopRunning first stops the backup run in progress on the node. The selection may then be empty.
	StopRunning bool
	Notification
	// Warnings name the parameters that have no effect, with the reason. They belong in the task's log.
	Warnings []string
	// Command is the result of [CommandLine], for the task's log.
	Command string
	// Elsewhere are the guests that were named, but are on other nodes.
	Elsewhere []model.VMID
}

// Notification specifies who is notified of the result of a run.
type Notification struct {
	// NotificationMode is "auto", "legacy-sendmail" or "notification-system".
	NotificationMode string
	// MailTo get an email through the node's sendmail, in addition to the notification.
	MailTo []string
	// FailureOnly is mailnotification=failure.
	FailureOnly bool
}

// Outcome is the result of one backup in a run.
type Outcome struct {
	// VMID is 0 for the cluster's configuration.
	VMID     model.VMID
	Name     string
	Volume   string
	Size     int64 // bytes
	Duration time.Duration
	// Omitted describes each of the guest's disks and mount points that the backup does not contain.
	Omitted []string
	// Error is "" if the backup succeeded.
	Error string
}
