package api

import (
	"context"

	"sauh.dev/sauh/internal/core/access"
)

// Realm is a row of the list of realms, which login pages show.
type Realm struct {
	Comment string `json:"comment,omitempty"`
	Default int    `json:"default,omitempty"`
	Name    string `json:"realm"`
	Type    string `json:"type"`
}

// Directory is the client of LDAP and Active Directory realms. Its methods return model.ErrUnavailable if no server
// can be used.
type Directory interface {
	// Authenticate returns nil if the directory accepts the password of a user, whose name has no realm.
	Authenticate(ctx context.Context, d access.Directory, name, password string) error
	// Accounts returns the state of the named users by user ID. It omits users whose state the directory cannot
	// determine.
	Accounts(ctx context.Context, d access.Directory, names []string) (map[string]access.DirectoryAccount, error)
	// Check validates the filters and DNs. With connect, it also logs in as bind_dn.
	Check(ctx context.Context, d access.Directory, connect bool) error
	// List returns all users, and optionally all groups, or an error.
	List(ctx context.Context, d access.Directory, withGroups bool) (access.Listing, error)
}

// RealmSyncJob is a scheduled sync of a realm.
type RealmSyncJob struct {
	ID             string `json:"id"`
	Realm          string `json:"realm"`
	Schedule       string `json:"schedule"`
	Enabled        int    `json:"enabled"`
	Comment        string `json:"comment,omitempty"`
	Scope          string `json:"scope,omitempty"`
	RemoveVanished string `json:"remove-vanished,omitempty"`
	EnableNew      *int   `json:"enable-new,omitempty"`
	LastRun        int64  `json:"last-run,omitempty"` // Unix seconds
	NextRun        int64  `json:"next-run,omitempty"`
	// Error says why the job is invalid, or why its last run failed.
	Error string `json:"error,omitempty"`
}

// RealmSync copies the users and groups of directories into the cluster.
type RealmSync interface {
	// SyncRealm starts a task. options has keys of [access.SyncOptionKeys].
	SyncRealm(ctx context.Context, realm string, options map[string]string, dryRun bool) (upid string, err error)
	SyncJobs() ([]RealmSyncJob, error)
	// EditSyncJob changes a job, or with create adds it.
	EditSyncJob(ctx context.Context, id string, e Edit, create bool) error
	RemoveSyncJob(ctx context.Context, id string) error
}
