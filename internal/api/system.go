package api

import (
	"context"
	"time"
)

// NodeSystem manages the operating system of this node.
type NodeSystem interface {
	SystemServices
	SystemSettings
	SystemPackages
	// Journal returns log entries, oldest first.
	Journal(ctx context.Context, q JournalQuery) ([]JournalEntry, error)
	// Report describes the node as text. With cluster, it includes what requires Sys.Audit on "/".
	Report(ctx context.Context, cluster bool) (string, error)
}

// SystemServices shows and controls a fixed list of services.
type SystemServices interface {
	Services(ctx context.Context) ([]Service, error)
	// ControlService starts a task for an action: start, stop, restart or reload. It refuses an action that could
	// fence the node or make it unreachable.
	ControlService(ctx context.Context, name, action string) (upid string, err error)
}

// SystemSettings are the time zone and the hosts file.
type SystemSettings interface {
	Time() (NodeTime, error)
	SetTimeZone(name string) error
	Hosts() (text, digest string, err error)
	// SetHosts replaces the file. A digest other than "" or the file's is model.ErrConflict.
	SetHosts(text, digest string) error
}

// SystemPackages reads the package database.
type SystemPackages interface {
	// Versions lists the installed packages that Sauh depends on.
	Versions(ctx context.Context) ([]Package, error)
	// Updates lists what an upgrade would install, according to the last downloaded package index.
	Updates(ctx context.Context) ([]Package, error)
	// RefreshPackages starts a task that downloads the package index. It installs nothing. With announce,
	// it sends a notification about the updates that no earlier one has listed.
	RefreshPackages(ctx context.Context, announce bool) (upid string, err error)
	Repositories() ([]RepositoryFile, error)
}

// Service is the state of a service, in systemd's terms.
type Service struct {
	Name        string `json:"service"`
	Description string `json:"desc"`
	State       string `json:"state"`        // such as "running" or "dead"
	ActiveState string `json:"active-state"` // such as "active" or "failed"
	UnitState   string `json:"unit-state"`   // such as "enabled" or "not-found"; "unknown" without systemd
	// Actions are those that apply in this state and are never refused for this service.
	Actions []string `json:"actions"`
}

// NodeTime is a node's clock.
type NodeTime struct {
	Time         int64  `json:"time"`      // Unix seconds
	LocalTime    int64  `json:"localtime"` // Time plus the zone's offset
	TimeZone     string `json:"timezone"`
	Synchronized int    `json:"synchronized"` // 1 if the kernel reports that the clock is synchronized
}

// MaxJournalEntries is the most entries that one query returns.
const MaxJournalEntries = 10000

// JournalQuery selects the newest Limit entries that match, or with After the oldest. It has either one cursor or
// times.
type JournalQuery struct {
	Service       string    // "" for all
	After, Before string    // cursors, exclusive
	Since, Until  time.Time // inclusive; zero for no bound
	Limit         int       // 1 to MaxJournalEntries
}

// JournalEntry is one log message.
type JournalEntry struct {
	Cursor string
	Text   string // time, host, program and message
}

// Package is a Debian package. Version is the available version of an update, and otherwise the installed one.
type Package struct {
	Package      string `json:"Package"`
	Title        string `json:"Title"`
	Description  string `json:"Description"`
	Version      string `json:"Version"`
	OldVersion   string `json:"OldVersion,omitempty"` // installed
	Arch         string `json:"Arch"`
	Origin       string `json:"Origin"`
	Section      string `json:"Section"`
	Priority     string `json:"Priority"`
	CurrentState string `json:"CurrentState,omitempty"`
}

// RepositoryFile is one of APT's source files.
type RepositoryFile struct {
	Path         string
	Type         string // "list" or "sources"
	Digest       []byte
	Repositories []Repository
	Error        string // why the file could not be read; "" if it was
}

// Repository is an entry of a [RepositoryFile]. Its URIs have no credentials.
type Repository struct {
	Types, URIs, Suites, Components []string
	Enabled                         bool
}
