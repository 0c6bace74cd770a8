package accounts

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Store store.Store
	Cache *storecache.Cache
	*Sessions
}

// Service stores users and permissions in the cluster configuration. It implements api.Access.
type Service struct {
	Deps

	mu        sync.Mutex
	db        *access.Database // guarded by mu
	revisions []int64          // guarded by mu; revisions of the files that db was parsed from
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	return &Service{Deps: d}
}

// AccessDB implements api.Access. It parses the files again when one of them has changed.
func (a *Service) AccessDB() (*access.Database, error) {
	snap := a.Cache.Snapshot()
	files := map[string][]byte{}
	var revisions []int64
	for _, path := range access.Files() {
		kv, _ := snap.Get(model.ConfigPrefix + path)
		files[path], revisions = kv.Value, append(revisions, kv.ModRevision)
	}
	for kv := range snap.All(model.ConfigPrefix + access.RealmSecretsDir) {
		files[strings.TrimPrefix(kv.Key, model.ConfigPrefix)], revisions = kv.Value, append(revisions, kv.ModRevision)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.db != nil && slices.Equal(a.revisions, revisions) {
		return a.db, nil
	}
	db, err := access.ReadDatabase(files)
	if err != nil {
		return nil, err
	}
	a.db, a.revisions = db, revisions
	return db, nil
}

// UpdateAccessDB implements api.Access. It returns once the store cache has the change, so that a newly issued ticket
// is valid at once.
func (a *Service) UpdateAccessDB(ctx context.Context, f func(*access.Database) error) error {
	paths := access.Files()
	// The realms determine which files the database consists of. If it needs more than were read, retry with those.
	errMoreFiles := errors.New("more files")
	extend := func(printed map[string][]byte) (err error) {
		for path := range printed {
			if !slices.Contains(paths, path) {
				paths, err = append(paths, path), errMoreFiles
			}
		}
		return err
	}
	change := func(files map[string][]byte) error {
		db, err := access.ReadDatabase(files)
		if err != nil {
			return err
		}
		before := db.Print()
		if err := extend(before); err != nil {
			return err
		}
		users := maps.Clone(db.Users)
		if err := f(db); err != nil {
			return err
		}
		db.RenewIdentities(users, time.Now())
		db.Realms.HideKeys()
		after := db.Print()
		for path, next := range after {
			if !bytes.Equal(next, before[path]) { // an unchanged file keeps the lines that Sauh does not understand
				files[path] = next
			}
		}
		return extend(after)
	}
	err := errMoreFiles
	for errors.Is(err, errMoreFiles) {
		err = state.EditFiles(ctx, a.Store, "update access control configuration", paths, change)
	}
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, a.Store, a.Cache, state.UserCfgKey)
}

// Since returns the value that distinguishes a user from deleted users with the same name; see access.Config.Since.
func (a *Service) Since(user string) int64 {
	db, err := a.AccessDB()
	if err != nil {
		return 0 // without a readable database, no user can log in
	}
	return db.Since(user)
}

// HostPassword implements api.Access.
func (a *Service) HostPassword(ctx context.Context, name, password string) error {
	a.watchHostPassword(name + "@pam")
	return sys.CheckPassword(ctx, name, password)
}

// ValidateFile rejects new content for one of [access.Files] that cannot be parsed or would lock out all users.
func ValidateFile(path string, old, next []byte) error {
	switch path {
	case access.RealmsFile, access.ClientKeysFile:
		_, err := access.ParseRealms(next)
		return err
	case access.PoolsFile:
		return new(access.Config).ReadPools(next)
	case access.UsersFile:
		return access.CheckEdit(old, next)
	}
	db, err := access.ReadDatabase(map[string][]byte{path: next})
	if err != nil {
		return model.Errorf(model.ErrInvalid, "%s", err)
	}
	// Proxmox VE's format; if it were accepted, its users could log in without a second factor
	if _, foreign := db.Factors["users"]; foreign {
		return model.Errorf(model.ErrInvalid,
			"Sauh cannot read Proxmox VE's priv/tfa.cfg; add the second factors again with `sauh user tfa add`")
	}
	return nil
}

// RemovePermissions adds the removal of all permissions on a guest to txn, so that the next guest with its ID does not
// inherit them.
func RemovePermissions(ctx context.Context, st store.Store, id model.VMID, txn *store.Txn) error {
	kv, err := state.Read(ctx, st, state.UserCfgKey)
	if err != nil {
		return state.WriteError("update guest "+id.String()+" entries in user.cfg", err)
	}
	if c, _ := access.Parse(kv.Value); c.ForgetGuest(id) {
		txn.If = append(txn.If, store.Cond{Key: kv.Key, Revision: kv.ModRevision})
		txn.Then = append(txn.Then, store.Put(kv.Key, c.Print()))
	}
	return nil
}
