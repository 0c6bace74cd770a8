package accounts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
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
	"sauh.dev/sauh/internal/host/wait"
)

// RevocationsKey holds the cluster's [access.Revocations].
const RevocationsKey = "revocations"

const (
	// stepInterval is how long the other nodes may take to learn of a changed system password.
	stepInterval = 2 * time.Second
	// saveTimeout is how long a logout or a login waits for the store.
	saveTimeout = 5 * time.Second
	// maxUnsaved bounds the memory for logouts while there is no quorum.
	maxUnsaved = 4096
)

// SessionsDeps are the dependencies of [Sessions].
type SessionsDeps struct {
	Node   string
	Log    *slog.Logger
	Store  store.Store
	Cache  *storecache.Cache
	Shadow *Shadow
	// File keeps the logouts that the store does not have yet.
	File string
}

// Sessions ends sessions on all nodes. It implements api.Sessions.
//
// A revocation takes effect on this node at once, and stays in memory until it has been written to the store. An
// unsaved logout is also kept in a file. The other revocations follow from a changed password or directory account,
// which a restarted agent detects again.
type Sessions struct {
	SessionsDeps
	saving chan struct{} // semaphore held during a save

	mu       sync.Mutex
	unsaved  []revocation
	logouts  []access.Session    // the content of File
	view     *access.Revocations // the stored record with unsaved applied; nil if it is outdated
	revision int64               // of that record
}

// revocation modifies the revocation record. It must be idempotent, because it may be applied to a record that already
// contains it.
type revocation func(*access.Revocations)

// NewSessions returns a new [Sessions] with the logouts in the file. It starts nothing.
func NewSessions(d SessionsDeps) *Sessions {
	s := &Sessions{SessionsDeps: d, saving: make(chan struct{}, 1)}
	data, err := os.ReadFile(d.File)
	if err == nil {
		err = json.Unmarshal(data, &s.logouts)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.Log.Warn("cannot read the logouts that the cluster does not know yet", "file", d.File, "err", err)
	}
	for _, session := range s.logouts {
		s.unsaved = append(s.unsaved, logOut(session))
	}
	return s
}

func logOut(session access.Session) revocation {
	now := time.Now()
	return func(r *access.Revocations) { r.LogOut(session, now) }
}

func parseRevocations(data []byte) *access.Revocations {
	r := new(access.Revocations)
	_ = json.Unmarshal(data, r) // a damaged record must not lock out all users, and is replaced
	return r
}

// Revocations implements api.Sessions. It also notices changed system passwords.
func (s *Sessions) Revocations() *access.Revocations {
	s.mu.Lock()
	defer s.mu.Unlock()
	digests := s.Shadow.Digests()
	for user, nodes := range s.current().Hosts {
		if old, watched := nodes[s.Node]; watched && digests != nil && old != digests[user] {
			s.addHostPassword(user, digests[user])
		}
	}
	return s.current()
}

// current returns the view. s.mu is held.
func (s *Sessions) current() *access.Revocations {
	if kv, _ := s.Cache.Snapshot().Get(RevocationsKey); s.view == nil || kv.ModRevision != s.revision {
		s.view, s.revision = parseRevocations(kv.Value), kv.ModRevision
		for _, apply := range s.unsaved {
			apply(s.view)
		}
	}
	return s.view
}

// addHostPassword records the digest of a password on this node. s.mu is held.
func (s *Sessions) addHostPassword(user, digest string) {
	now := time.Now()
	s.unsaved = append(s.unsaved, func(r *access.Revocations) { r.SetHostPassword(user, s.Node, digest, now) })
	s.view = nil
}

// watchHostPassword makes later changes of a user's password on this node end the user's sessions.
func (s *Sessions) watchHostPassword(user string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	digest, exists := s.Shadow.Digests()[user]
	if _, watched := s.current().Hosts[user][s.Node]; exists && !watched {
		s.addHostPassword(user, digest)
	}
}

// EndSession implements api.Sessions.
func (s *Sessions) EndSession(ctx context.Context, session access.Session) error {
	if err := s.record(ctx, logOut(session)); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.unsaved) == 0 {
		return nil
	}
	s.logouts = append(s.logouts, session)
	if err := sys.WriteFile(s.File, state.MustJSON(s.logouts)); err != nil {
		return fmt.Errorf("the session has ended only on this node, and until its agent restarts: %w", err)
	}
	return nil
}

// SetDirectoryAccounts implements api.Sessions.
func (s *Sessions) SetDirectoryAccounts(ctx context.Context, accounts map[string]access.DirectoryAccount) error {
	now, known := time.Now(), s.Revocations()
	changed := maps.Clone(accounts)
	maps.DeleteFunc(changed, func(user string, a access.DirectoryAccount) bool {
		return known.HasAccount(user, a, now)
	})
	if len(changed) == 0 {
		return nil
	}
	return s.record(ctx, func(r *access.Revocations) {
		for user, a := range changed {
			r.SetAccount(user, a, now)
		}
	})
}

// record applies a revocation on this node, and tries to store it. [Sessions.Run] tries again.
func (s *Sessions) record(ctx context.Context, r revocation) error {
	s.mu.Lock()
	full := len(s.unsaved) >= maxUnsaved
	if !full {
		s.unsaved, s.view = append(s.unsaved, r), nil
	}
	s.mu.Unlock()
	if full {
		return state.WriteError("end the session", store.ErrNoQuorum)
	}
	if err := s.save(ctx); err != nil {
		s.Log.Warn("sessions have ended only on this node; retrying", "err", err)
	}
	return nil
}

// Run calls [Sessions.Step] until ctx is done.
func (s *Sessions) Run(ctx context.Context, db func() (*access.Database, error)) {
	for ; ctx.Err() == nil; wait.Sleep(ctx, stepInterval) {
		b, err := db()
		if err == nil {
			err = s.Step(ctx, b)
		}
		if err != nil {
			s.Log.Debug("ended sessions not stored; retrying", "err", err)
		}
	}
}

// Step looks for changed system passwords, and writes this node's unsaved revocations to the store.
func (s *Sessions) Step(ctx context.Context, db *access.Database) error {
	for id := range s.Shadow.Digests() {
		// An earlier release did not record the node on which these users logged in, so every node watches their
		// passwords.
		if u := db.Users[id]; u != nil && len(u.LoginTokens()) > 0 {
			s.watchHostPassword(id)
		}
	}
	return s.save(ctx)
}

func (s *Sessions) pending() []revocation {
	s.Revocations()
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.unsaved)
}

// save returns nil when the store has all revocations that this node knew at the call.
func (s *Sessions) save(ctx context.Context) error {
	if len(s.pending()) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	select {
	case s.saving <- struct{}{}:
		defer func() { <-s.saving }()
	case <-ctx.Done():
		return ctx.Err()
	}
	pending, err := s.pending(), store.ErrConflict
	for try := 0; try < state.EditTries && errors.Is(err, store.ErrConflict); try++ {
		var txn store.Txn
		if txn, err = withRevocations(ctx, s.Store, txn, pending); err == nil && len(txn.Then) > 0 {
			_, err = s.Store.Txn(ctx, txn)
		}
	}
	if err == nil {
		err = state.AwaitCached(ctx, s.Store, s.Cache, RevocationsKey)
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsaved, s.view = s.unsaved[len(pending):], nil
	if len(s.unsaved) == 0 && s.logouts != nil {
		s.logouts = nil
		_ = sys.RemoveFile(s.File) // if the file stays, a restarted agent applies its logouts again, which is harmless
	}
	return nil
}

// WithRevocations returns a store in which a transaction that deletes or disables a user, or changes a password, also
// ends that user's sessions. All changes to users must be written through it.
func (s *Sessions) WithRevocations(st store.Store) store.Store { return revokingStore{st, s} }

type revokingStore struct {
	store.Store
	sessions *Sessions
}

// Txn implements store.Store.
func (g revokingStore) Txn(ctx context.Context, txn store.Txn) (int64, error) {
	if slices.ContainsFunc(txn.Then, func(op store.Op) bool {
		path, isFile := strings.CutPrefix(op.Key, model.ConfigPrefix)
		return isFile && slices.Contains(loginFiles(), path)
	}) {
		// Apply the unsaved revocations in this transaction. Applied later, they would delete a login token that txn
		// creates.
		var err error
		if txn, err = withRevocations(ctx, g.Store, txn, g.sessions.pending()); err != nil {
			return 0, err
		}
	}
	return g.Store.Txn(ctx, txn)
}
