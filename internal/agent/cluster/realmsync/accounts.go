package realmsync

import (
	"context"
	"errors"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/notify"
)

const (
	// CheckPrefix + a realm's name is the key of the record of its latest account check. The node that succeeds in
	// writing a new Since runs the check.
	CheckPrefix = "realm-check/"
	// checkInterval is how long a user who is disabled in the directory can keep a session.
	checkInterval = time.Minute
)

// CheckAccounts queries the directories for their realms' users, unless a node has done so within checkInterval. It
// ends the sessions of users who are disabled or deleted there, or have a new password.
func (s *Service) CheckAccounts(ctx context.Context, now time.Time) error {
	db, err := s.d.Accounts.AccessDB()
	if err != nil {
		return err
	}
	var errs []error
	checked := map[string]bool{}
	for _, realm := range db.Realms.All() {
		d, err := realm.Directory()
		if err != nil || !d.Searchable() {
			continue
		}
		checked[CheckPrefix+d.Realm] = true
		errs = append(errs, s.checkRealm(ctx, db, d, now))
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	snap := s.d.Cache.Snapshot()
	for kv := range snap.All(CheckPrefix) {
		if !checked[kv.Key] {
			errs = append(errs, s.write(ctx, snap, kv.Key, nil))
		}
	}
	return errors.Join(errs...)
}

// checkRealm reports a failure unless the previous check failed too. A failure ends no session.
func (s *Service) checkRealm(ctx context.Context, db *access.Database, d access.Directory, now time.Time) error {
	key, snap := CheckPrefix+d.Realm, s.d.Cache.Snapshot()
	last, _ := storecache.Get[run](snap, key) // a damaged record is replaced
	if now.Sub(time.Unix(last.Value.Since, 0)).Abs() < checkInterval {
		return nil
	}
	var names []string
	for id := range db.Users {
		if name, ok := strings.CutSuffix(id, "@"+d.Realm); ok {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := s.write(ctx, snap, key, &run{Since: now.Unix(), Error: last.Value.Error}); err != nil {
		return err
	}
	next := run{Since: now.Unix()}
	accounts, err := s.d.Directory.Accounts(ctx, d, names)
	switch {
	case err == nil:
		err = s.d.Accounts.SetDirectoryAccounts(ctx, accounts)
	case last.Value.Error != "":
		return nil
	default:
		next.Error = err.Error()
		s.d.Log.Warn("directory cannot be used", "realm", d.Realm, "err", err)
		err = s.d.Post(ctx, notify.Notification{
			Severity: notify.Error, Title: "Directory of realm " + d.Realm + " cannot be used", Message: next.Error,
			Fields: map[string]string{notify.FieldType: notify.RealmSync, notify.FieldHostname: s.d.Node},
		})
	}
	if err != nil || next.Error == last.Value.Error {
		return err
	}
	return s.write(ctx, s.d.Cache.Snapshot(), key, &next)
}
