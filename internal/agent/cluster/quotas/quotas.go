// Package quotas enforces the limits of resource pools, which package core/quota defines.
//
// An operation that grows a guest first writes a claim, a record that reserves the guest's future usage. It deletes the
// claim when the guest's configuration has the change. A guest counts with the larger of its configured and its claimed
// usage. The claim's transaction compares one key per pool, so concurrent requests on any nodes see each other, and a
// request is refused before its first write to a storage. Recovery, migration and cleanup write no claim, and so cannot
// be refused. Start reading with [Service.Reserve].
package quotas

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
)

// reserveTimeout is how long a claim is retried while others conflict with it.
const reserveTimeout = 30 * time.Second

// Deps are the dependencies of [Service].
type Deps struct {
	Node     string
	Log      *slog.Logger
	Store    store.Store
	Cache    *storecache.Cache
	Storages *storages.Service
}

// Service implements api.Quotas, and quota.Enforcer, through which operations check and reserve their usage.
type Service struct {
	Deps

	mu        sync.Mutex
	held      map[string]bool // the keys of the claims of operations in progress
	config    *access.Config
	revisions [2]int64 // of the files that config was read from
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{Deps: d, held: map[string]bool{}} }

// configIn returns the pools with their limits. The caller must not modify them.
func (s *Service) configIn(snap storecache.Snapshot) *access.Config {
	users, _ := snap.Get(usersKey)
	pools, _ := snap.Get(poolsKey)
	s.mu.Lock()
	defer s.mu.Unlock()
	if revisions := [2]int64{users.ModRevision, pools.ModRevision}; s.config == nil || s.revisions != revisions {
		s.config, s.revisions = readConfig(users.Value, pools.Value), revisions
	}
	return s.config
}

func readConfig(users, pools []byte) *access.Config {
	c, _ := access.Parse(users)
	_ = c.ReadPools(pools) // the file was validated when it was written
	return c
}

// inUse reports whether any pool may have limits. If none does, quota checks send no requests to the store.
func (s *Service) inUse() bool {
	kv, _ := s.Cache.Snapshot().Get(poolsKey)
	return len(kv.Value) > 0
}

// current returns a snapshot with all writes that were acknowledged so far.
func (s *Service) current(ctx context.Context) (storecache.Snapshot, error) {
	err := state.AwaitCached(ctx, s.Store, s.Cache, poolsKey)
	return s.Cache.Snapshot(), err
}

// PoolUsage implements api.Quotas.
func (s *Service) PoolUsage(pools []string) map[string]quota.Usage {
	snap := s.Cache.Snapshot()
	l, out := newUsageView(snap, s.configIn(snap)), map[string]quota.Usage{}
	for _, name := range pools {
		out[name] = total(l.members(name))
	}
	return out
}

// CapsCores reports whether a new guest, which joins pool unless that is "", comes under a cores limit.
func (s *Service) CapsCores(id model.VMID, pool string) bool {
	if !s.inUse() {
		return false
	}
	c := s.configIn(s.Cache.Snapshot())
	return c.IsLimited(cmp.Or(pool, c.PoolOf(id)), quota.Cores)
}

// Check implements quota.Enforcer.
func (s *Service) Check(ctx context.Context, c quota.Change) error {
	_, err := s.admit(ctx, &request{Change: c})
	return err
}

// Reserve implements quota.Enforcer.
func (s *Service) Reserve(ctx context.Context, c quota.Change) (release func(), err error) {
	r := &request{Change: c, key: claimPrefix + s.Node + "/" + rand.Text()}
	s.setHeld(r.key, true)
	for end := time.Now().Add(reserveTimeout); ; {
		var txn store.Txn
		if txn, err = s.admit(ctx, r); err == nil && len(txn.Then) > 0 {
			_, err = s.Store.Txn(ctx, txn)
			err = state.WriteError("reserve quota for guest "+c.ID.String(), err)
		}
		if !errors.Is(err, store.ErrConflict) || time.Now().After(end) {
			break
		}
	}
	if err != nil {
		s.setHeld(r.key, false) // if the claim was written and only the response was lost, Sweep deletes it
		return nil, err
	}
	return func() { s.release(context.WithoutCancel(ctx), r) }, nil
}

// ReserveTemporary is Reserve for a temporary guest that is derived from the guest source. It counts against that
// guest's pool, unless the user may create guests outside of pools.
func (s *Service) ReserveTemporary(ctx context.Context, source model.VMID, c quota.Change) (release func(), err error) {
	config := s.configIn(s.Cache.Snapshot())
	c.Pool = config.PoolOf(source)
	if c.Pool == "" || config.Privileges(api.UserOf(ctx)).Has("/vms/"+c.ID.String(), "VM.Allocate") {
		return func() {}, nil
	}
	return s.Reserve(ctx, c)
}

func (s *Service) setHeld(key string, held bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held[key] = true; !held {
		delete(s.held, key)
	}
}

func (s *Service) release(ctx context.Context, r *request) {
	defer s.setHeld(r.key, false)
	if r.hasClaim {
		// Record the sizes before deleting the claim: the configuration may lack them, and a failed resize may still
		// have grown its volume.
		err := s.remeasure(ctx, r.ID)
		err = errors.Join(err, state.EditRecord(ctx, s.Store, "release quota", r.key, func([]byte) ([]byte, error) {
			return nil, nil
		}))
		if err != nil {
			s.Log.Warn("cannot update the quota usage yet", "vmid", r.ID, "err", err)
		}
	}
}

// request is a change together with its measured sizes, so that a retry need not query the storages again.
type request struct {
	quota.Change
	key      string
	hasClaim bool // the last transaction from admit writes a claim

	sized    bool
	added    quota.Usage // of NewVolumes
	attached quota.Sizes // of the existing volumes that are new in Config
}

// admit refuses a request, or returns the transaction that reserves it, which may be empty.
func (s *Service) admit(ctx context.Context, r *request) (txn store.Txn, err error) {
	if r.hasClaim = false; !s.inUse() {
		return txn, nil
	}
	snap, err := s.current(ctx)
	if err != nil {
		return txn, err
	}
	config := s.configIn(snap)
	pool := cmp.Or(r.Pool, config.PoolOf(r.ID))
	limited := config.LimitedPools(pool)
	if len(limited) == 0 {
		return txn, checkCreateOutsidePool(ctx, snap, config, r.ID, pool)
	}
	l := newUsageView(snap, config)
	known := l.knownSizes(r.ID)
	if config.IsLimited(pool, quota.Disk) {
		if err := s.measureRequest(ctx, r, known); err != nil {
			return txn, err
		}
		l.recordSizes(&txn, r.ID, known) // a disk that is detached loses its size in the configuration
	}
	want := l.configured(r.ID)
	if r.Config != nil {
		sizes := maps.Clone(known)
		maps.Copy(sizes, r.attached)
		want = quota.Of(r.ID, r.Config, sizes)
	}
	want = want.Plus(r.added)
	if current := l.configured(r.ID); current.Max(want) == current && config.PoolOf(r.ID) == pool {
		return txn, nil
	}
	for _, name := range limited {
		if err := l.check(name, r, want); err != nil {
			return txn, err
		}
	}
	l.serialize(&txn, limited)
	txn.If = append(txn.If, store.Cond{Key: r.key})
	txn.Then = append(txn.Then, store.Put(r.key, state.MustJSON(claim{VMID: r.ID, Pool: pool, Usage: want})))
	r.hasClaim = true
	return txn, nil
}

// check rejects a request if the guest's resulting usage, want, would exceed a pool's limits.
func (l *usageView) check(pool string, r *request, want quota.Usage) error {
	members := l.members(pool)
	// the volumes come from another guest in the same pool, so its usage does not grow
	if _, ok := members[r.From]; ok {
		return nil
	}
	before, has := total(members), members[r.ID]
	if has.Uncapped > 0 { // the container can already use all cores, so any limit is a reduction
		want.Cores = 0
	}
	members[r.ID] = has.Max(want)
	return l.config.Pools[pool].Limits.Check(pool, before, total(members))
}

// checkCreateOutsidePool repeats the permission check for a new guest without a pool. The API's check may have passed
// because of an earlier guest with this ID, on which the user had privileges through its pool.
func checkCreateOutsidePool(
	ctx context.Context, snap storecache.Snapshot, c *access.Config, id model.VMID, pool string,
) error {
	if _, exists := state.OwnerIn(snap, id); exists || pool != "" {
		return nil
	}
	return c.Privileges(api.UserOf(ctx)).Need("/vms/"+id.String(), "VM.Allocate")
}

// measureRequest queries the storages for the volume sizes that a request's configuration lacks.
func (s *Service) measureRequest(ctx context.Context, r *request, known quota.Sizes) (err error) {
	if r.sized {
		return nil
	}
	if r.NewVolumes != nil {
		sizes, err := r.NewVolumes(ctx)
		if err != nil {
			return err
		}
		r.added = quota.DiskUsage(sizes...)
	}
	if r.Config != nil {
		if r.attached, err = s.measure(ctx, s.unsized(r.ID, r.Config, known)); err != nil {
			return err
		}
	}
	r.sized = true
	return nil
}

// unsized lists the volumes without a size that conf adds to a guest.
func (s *Service) unsized(id model.VMID, conf *pveconf.Guest, known quota.Sizes) []string {
	volumes := quota.Volumes(id, conf)
	var had quota.Sizes
	if g, exists := state.OwnerIn(s.Cache.Snapshot(), id); exists {
		had = quota.Volumes(id, g.Config)
	}
	maps.DeleteFunc(volumes, func(volume string, size int64) bool {
		_, isOld := had[volume]
		return size > 0 || isOld || known[volume] > 0
	})
	return slices.Sorted(maps.Keys(volumes))
}
