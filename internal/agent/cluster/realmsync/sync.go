// Package realmsync copies the users and groups of LDAP and Active Directory realms into user.cfg, on request and on a
// schedule. A sync reads the whole directory first and then writes one transaction, so a failed one changes nothing.
// It also checks every minute which users a directory has disabled; see [Service.CheckAccounts].
package realmsync

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/notify"
)

// syncTimeout aborts a sync with a server that sends pages forever.
const syncTimeout = 30 * time.Minute

// Deps are the dependencies of [Service].
type Deps struct {
	Node      string
	Log       *slog.Logger
	Store     store.Store
	Cache     *storecache.Cache
	Tasks     *task.List
	Accounts  api.Access
	Directory api.Directory
	Post      func(context.Context, notify.Notification) error
}

// Service implements api.RealmSync.
type Service struct{ d Deps }

// New returns a [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{d} }

// request is a validated sync.
type request struct {
	realm   access.Realm
	dir     access.Directory
	options access.SyncOptions
}

func (s *Service) prepare(realm string, options map[string]string) (r request, err error) {
	db, err := s.d.Accounts.AccessDB()
	if err == nil {
		r.realm, err = db.Realms.Realm(realm)
	}
	if err == nil {
		r.dir, err = r.realm.Directory()
	}
	if err == nil {
		r.options, err = access.ParseSyncOptions(options, r.dir.SyncDefaults)
	}
	return r, err
}

// SyncRealm implements api.RealmSync.
func (s *Service) SyncRealm(ctx context.Context, realm string, options map[string]string, dryRun bool) (string, error) {
	r, err := s.prepare(realm, options)
	if err != nil {
		return "", err
	}
	typ := "auth-realm-sync"
	if dryRun {
		typ += "-test"
	}
	return s.d.Tasks.Start(ctx, typ, realm, func(ctx context.Context, t *task.Task) error {
		return s.sync(ctx, t, r, dryRun)
	})
}

func (s *Service) sync(ctx context.Context, t *task.Task, r request, dryRun bool) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	listing, err := s.d.Directory.List(ctx, r.dir, r.options.Groups)
	if err != nil {
		return fmt.Errorf("%w; nothing was changed", err)
	}
	t.Logf("read %d users and %d groups from the directory", len(listing.Users), len(listing.Groups))
	var changes []string
	discard := errors.New("dry run")
	err = s.d.Accounts.UpdateAccessDB(ctx, func(b *access.Database) (err error) {
		if now, err := b.Realms.Realm(r.realm.Name); err != nil || !maps.Equal(now.Options, r.realm.Options) {
			return fmt.Errorf("realm '%s' was changed during the sync; start it again", r.realm.Name)
		}
		if changes, err = b.Sync(r.dir, listing, r.options); err == nil && dryRun {
			return discard
		}
		return err
	})
	if err != nil && !errors.Is(err, discard) {
		return err
	}
	for _, line := range changes {
		t.Logf("%s", line)
	}
	if dryRun {
		t.Logf("this was a dry run; nothing was changed")
	} else {
		t.Logf("realm '%s' is synchronized", r.realm.Name)
	}
	return nil
}
