// Package sdnadmin changes the configuration of guest networks in the store. The rules are in core/sdn, and
// agent/cluster/guestnet makes each node follow the result.
//
// Invariant: a change compares every key of [sdn.State] in its transaction, so requests on different nodes are
// validated against each other. Start with [Service.change].
package sdnadmin

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/wait"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node   string
	Log    *slog.Logger
	Store  store.Store
	Cache  *storecache.Cache
	Tasks  *task.List
	Online func(node string) bool
	// Interfaces lists the network interfaces of an online node.
	Interfaces func(ctx context.Context, node string) ([]api.Interface, error)
	// Servers returns the addresses of the storage servers and other machines that the nodes depend on.
	Servers func(context.Context) []netip.Prefix
	// Recoverable refuses networks with which HA could no longer recover a guest.
	Recoverable *recoverable.Checker
}

// Service implements api.SDN and api.GuestNetworks.
type Service struct{ Deps }

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d} }

// SDNState implements api.SDN.
func (s *Service) SDNState() (sdn.State, error) { return stateIn(s.Cache.Snapshot()) }

func fileKey(k sdn.Kind) string { return model.ConfigPrefix + k.File() }

func stateIn(snap storecache.Snapshot) (sdn.State, error) {
	running, runningErr := storecache.Get[sdn.Files](snap, sdn.RunningKey)
	applied, appliedErr := storecache.Get[sdn.Applied](snap, sdn.AppliedKey)
	lock, _ := snap.Get(sdn.LockKey)
	st := sdn.State{Running: running.Value, Applied: applied.Value, Lock: string(lock.Value)}
	for _, k := range sdn.Kinds() {
		file, _ := snap.Get(fileKey(k))
		st.Pending[k] = string(file.Value)
	}
	return st, errors.Join(runningErr, appliedErr)
}

// update is one attempt at a change.
type update struct {
	sdn.State
	snap storecache.Snapshot
	// apply writes the applied record even if it is unchanged, which makes the nodes try again.
	apply bool
	// extraOps holds additional writes.
	extraOps []store.Op
}

// maxTries lets a change succeed although dozens of others are sent at the same time.
const maxTries = 50

// change runs f on the current state and commits the result, and retries if another change came first. It returns the
// revision once the store cache has it.
func (s *Service) change(ctx context.Context, what string, f func(*update) error) (int64, error) {
	for try := range maxTries {
		if err := state.AwaitCached(ctx, s.Store, s.Cache, sdn.LockKey); err != nil {
			return 0, err
		}
		u := update{snap: s.Cache.Snapshot()}
		old, err := stateIn(u.snap)
		if err != nil {
			return 0, err
		}
		u.State = old
		if err := f(&u); err != nil {
			return 0, err
		}
		txn, err := u.transaction(old)
		if err != nil || len(txn.Then) == 0 {
			return u.snap.Revision(), err
		}
		revision, err := s.Store.Txn(ctx, txn)
		if err == nil {
			return revision, s.Cache.Await(ctx, revision)
		}
		if !errors.Is(err, store.ErrConflict) {
			return 0, state.WriteError(what, err)
		}
		wait.Sleep(ctx, rand.N(time.Duration(try+1)*5*time.Millisecond))
	}
	return 0, state.WriteError(what, store.ErrConflict)
}

func (u *update) transaction(old sdn.State) (store.Txn, error) {
	txn, keys := store.Txn{Then: u.extraOps}, []string{sdn.RunningKey, sdn.AppliedKey, sdn.LockKey}
	for _, op := range u.extraOps {
		keys = append(keys, op.Key)
	}
	for _, k := range sdn.Kinds() {
		keys = append(keys, fileKey(k))
		if u.Pending[k] == old.Pending[k] {
			continue
		}
		if err := limits.CheckFile(fileKey(k), []byte(old.Pending[k]), []byte(u.Pending[k])); err != nil {
			return txn, err
		}
		txn.Then = append(txn.Then, store.Put(fileKey(k), []byte(u.Pending[k])))
	}
	if u.apply {
		txn.Then = append(txn.Then,
			store.Put(sdn.RunningKey, state.MustJSON(u.Running)), store.Put(sdn.AppliedKey, state.MustJSON(u.Applied)))
	}
	if u.Lock != old.Lock {
		txn.Then = append(txn.Then, store.Op{Key: sdn.LockKey, Value: []byte(u.Lock), Delete: u.Lock == ""})
	}
	for _, key := range keys {
		kv, _ := u.snap.Get(key)
		txn.If = append(txn.If, store.Cond{Key: key, Revision: kv.ModRevision})
	}
	return txn, nil
}

// changeIn is [Service.change] for a change that requires the token of the SDN lock, and is validated against the
// cluster's nodes, interfaces and guests (sdn.Environment).
func (s *Service) changeIn(
	ctx context.Context, what, token string, f func(*update, sdn.Environment) error,
) (int64, error) {
	interfaces := s.interfaces(ctx)
	return s.change(ctx, what, func(u *update) error {
		if err := u.CheckLock(token); err != nil {
			return err
		}
		env := s.environmentIn(u.snap)
		env.Interfaces = interfaces
		return f(u, env)
	})
}

// EditSDN implements api.SDN.
func (s *Service) EditSDN(ctx context.Context, token string, k sdn.Kind, id string, edit func(*sdn.Files) error) error {
	_, err := s.changeIn(ctx, "update "+k.File(), token, func(u *update, env sdn.Environment) error {
		return u.Edit(env, k, id, edit)
	})
	return err
}

// ApplySDN implements api.SDN.
func (s *Service) ApplySDN(ctx context.Context, token string, unlock bool) (string, error) {
	var unused []sdn.Problem
	revision, err := s.changeIn(ctx, "apply the SDN configuration", token, func(u *update, env sdn.Environment) error {
		if u.apply = true; unlock {
			u.Lock = ""
		}
		if err := u.Apply(env); err != nil {
			return err
		}
		unused = u.Running.WithoutEffect()
		return s.Recoverable.CheckNetworks(u.Applied)
	})
	if err != nil {
		return "", err
	}
	return s.Tasks.Start(ctx, "reloadnetworkall", "", func(ctx context.Context, t *task.Task) error {
		for _, p := range unused {
			t.Logf("NOTE: %s", p)
		}
		return s.report(ctx, revision, t.Logf)
	})
}

// RollBackSDN implements api.SDN.
func (s *Service) RollBackSDN(ctx context.Context, token string, unlock bool) error {
	_, err := s.change(ctx, "roll back the SDN configuration", func(u *update) error {
		err := u.CheckLock(token)
		if u.Pending = u.Running; unlock {
			u.Lock = ""
		}
		return err
	})
	return err
}

// LockSDN implements api.SDN.
func (s *Service) LockSDN(ctx context.Context, allowPending bool) (string, error) {
	token := uuid.New().String()
	_, err := s.change(ctx, "lock the SDN configuration", func(u *update) error {
		return u.Acquire(token, allowPending)
	})
	return token, err
}

// UnlockSDN implements api.SDN.
func (s *Service) UnlockSDN(ctx context.Context, token string, force bool) error {
	_, err := s.change(ctx, "unlock the SDN configuration", func(u *update) error {
		if err := u.CheckLock(token); err != nil && !force {
			return err
		}
		u.Lock = ""
		return nil
	})
	return err
}

// SDNProblems implements api.SDN.
func (s *Service) SDNProblems() ([]sdn.Problem, error) {
	snap := s.Cache.Snapshot()
	st, err := stateIn(snap)
	if err != nil || st.Pending == st.Running {
		return nil, err
	}
	_, problems, err := sdn.Resolve(st.Pending, st.Applied, s.environmentIn(snap))
	return problems, err
}

// Warnings returns the options in a configuration file that have no effect, and the problems that prevent its pending
// changes from being applied.
func (s *Service) Warnings(file string) (out []string) {
	k, isSDN := sdn.KindOfFile(file)
	if !isSDN {
		return nil
	}
	problems, err := s.SDNProblems()
	if err != nil {
		return []string{"the pending changes cannot be applied: " + err.Error()}
	}
	st, _ := stateIn(s.Cache.Snapshot()) // SDNProblems has reported the error
	for _, p := range st.Pending.WithoutEffect() {
		if p.Kind == k {
			out = append(out, p.String())
		}
	}
	for _, p := range problems {
		if p.Kind == k {
			out = append(out, "the pending changes cannot be applied: "+p.String())
		}
	}
	return out
}
