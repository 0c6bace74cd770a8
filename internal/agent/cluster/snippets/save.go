package snippets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// pollInterval is how long an edited file can go unnoticed.
	pollInterval = 2 * time.Second
	// storeTimeout bounds a request to the store and the wait for its result in the store cache.
	storeTimeout = 5 * time.Second
	// attempts is how often a write is tried while other nodes or an editor interfere. The next round tries again.
	attempts = 5
)

// snippetUser is a guest that uses snippets.
type snippetUser struct {
	state.Guest
	volumes []string
}

func newIndex() *state.GuestIndex[snippetUser] {
	return &state.GuestIndex[snippetUser]{Derive: func(g state.Guest) (snippetUser, bool) {
		volumes := volumesOf(g.Config)
		return snippetUser{g, volumes}, len(volumes) > 0
	}}
}

// Run keeps the store's copies of this node's snippet files current, and deletes unused copies, until ctx is done.
func (s *Service) Run(ctx context.Context) {
	changed, stop := s.Cache.Subscribe(Prefix, state.NodesPrefix, state.StorageCfgKey, model.OrphanPrefix)
	defer stop()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	index, collect, logged := newIndex(), true, ""
	for {
		if s.Quorate() {
			var err error
			if collect {
				err = s.collect(ctx, index)
				collect = err != nil
			}
			err = errors.Join(err, s.saveAll(ctx, index))
			if text := fmt.Sprint(err); text != logged && ctx.Err() == nil && !errors.Is(err, store.ErrConflict) {
				if logged = text; err != nil {
					s.Log.Warn("cannot update the copies of snippets", "err", err)
				}
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
			collect = true
		case <-tick.C:
		}
	}
}

// Sync does one round of [Service.Run].
func (s *Service) Sync(ctx context.Context) error {
	index := newIndex()
	return errors.Join(s.saveAll(ctx, index), s.collect(ctx, index))
}

// Save updates the copies of one guest now, so that a guest that is about to leave has the latest edit. A failure is
// only logged: the guest may not need the copy, and Run tries again.
func (s *Service) Save(ctx context.Context, id model.VMID) {
	g, ok := state.GuestOn(s.Cache.Snapshot(), s.Node, id)
	if !ok || !s.Quorate() {
		return
	}
	for _, volume := range volumesOf(g.Config) {
		if err := s.save(ctx, id, volume); err != nil {
			s.Log.Warn("cannot update the copy of a snippet", "vmid", id, "err", err)
		}
	}
}

// saveAll saves the snippets that have changed. It looks at each file once, however many guests use it.
func (s *Service) saveAll(ctx context.Context, index *state.GuestIndex[snippetUser]) error {
	snap := s.Cache.Snapshot()
	users, _ := index.At(snap)
	set, err := s.Storages.In(snap)
	if err != nil {
		return err
	}
	files, failed := map[string]file{}, map[string]error{}
	for _, g := range users {
		for _, volume := range g.volumes {
			if !s.affectsCopy(snap, set, g.Guest, volume) {
				continue
			}
			local, seen := files[volume]
			if !seen {
				local, failed[volume] = s.inspect(ctx, set, volume)
				files[volume] = local
			}
			if _, _, due := s.plan(snap, g.Guest, volume, local); due && failed[volume] == nil {
				failed[volume] = s.save(ctx, g.ID, volume)
			}
		}
	}
	for _, volume := range slices.Sorted(maps.Keys(failed)) {
		if failed[volume] != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", volume, failed[volume]))
		}
	}
	return err
}

// affectsCopy reports whether this node's file can affect a guest's copy.
func (s *Service) affectsCopy(snap storecache.Snapshot, set storages.Set, g state.Guest, volume string) bool {
	return (g.Node == s.Node || recordIn(snap, g.ID, volume).Value.Source == s.Node) && localPath(set, volume) != ""
}

// plan returns a guest's next record, whether this node's file is to be stored, and whether anything is to be written.
func (s *Service) plan(
	snap storecache.Snapshot, g state.Guest, volume string, local file,
) (next record, upload, due bool) {
	next = s.desiredRecord(snap, g.ID, volume, g.Node == s.Node, local)
	if local.exists() && local.content == next.content && !local.tooLarge() && !isStored(snap, next.content) {
		total := usedBytes(snap) + local.Size
		upload = total <= maxUnmanaged || total <= maxTotal && isResource(snap, g.ID)
	}
	return next, upload, upload || next.Source != "" && next != recordIn(snap, g.ID, volume).Value
}

// save updates one record, together with its content.
func (s *Service) save(ctx context.Context, id model.VMID, volume string) error {
	return s.transact(ctx, func(snap storecache.Snapshot) (t store.Txn, err error) {
		g, ok := state.OwnerIn(snap, id)
		set, err := s.Storages.In(snap)
		if err != nil || !ok || !slices.Contains(volumesOf(g.Config), volume) || !s.affectsCopy(snap, set, g, volume) {
			return t, err
		}
		local, err := s.inspect(ctx, set, volume)
		if err != nil {
			return t, err
		}
		next, upload, due := s.plan(snap, g, volume, local)
		if !due {
			return t, nil
		}
		t.If = []store.Cond{unchanged(snap, g.Key())}
		write(&t, snap, store.Put(recordKey(id, volume), state.MustJSON(next)))
		if upload {
			data, err := onStorage(ctx, s, set, volume, readFile)
			if err != nil {
				return t, err
			}
			if digest(data) != next.Digest { // it is being edited
				return t, store.ErrConflict
			}
			write(&t, snap, store.Put(dataPrefix+next.Digest, data))
		}
		if upload || next.Digest != recordIn(snap, id, volume).Value.Digest {
			write(&t, snap, store.Put(sequenceKey, []byte(s.Node)))
		}
		return t, nil
	})
}

// transact commits the transaction that build derives from the store cache, unless it is empty, and waits until the
// cache has it.
func (s *Service) transact(ctx context.Context, build func(storecache.Snapshot) (store.Txn, error)) (err error) {
	for range attempts {
		var t store.Txn
		if t, err = build(s.Cache.Snapshot()); err == nil && len(t.Then) > 0 {
			err = s.commit(ctx, t)
		}
		if !errors.Is(err, store.ErrConflict) {
			break
		}
	}
	return err
}

func (s *Service) commit(ctx context.Context, t store.Txn) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	revision, err := s.Store.Txn(ctx, t)
	if err == nil {
		return s.Cache.Await(ctx, revision)
	}
	if errors.Is(err, store.ErrConflict) {
		return cmp.Or(state.AwaitCached(ctx, s.Store, s.Cache, sequenceKey), err)
	}
	return err
}

func unchanged(snap storecache.Snapshot, key string) store.Cond {
	kv, _ := snap.Get(key)
	return store.Cond{Key: key, Revision: kv.ModRevision}
}

func write(t *store.Txn, snap storecache.Snapshot, op store.Op) {
	t.If, t.Then = append(t.If, unchanged(snap, op.Key)), append(t.Then, op)
}
