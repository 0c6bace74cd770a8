package restore

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/mirror"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// IncompletePrefix and a record's token form the store key that lists the new volumes of a restore on shared
// storage. The commit deletes it, so it never names a restored guest's disk. An older state of the store could, and
// therefore must not bring the key back.
const IncompletePrefix = "restore/"

// minToken is the length of a token. The cleanup removes a guest whose configuration contains its record's token, which
// a shorter text could do by chance.
const minToken = 26

// incomplete is the value of such a key.
type incomplete struct {
	// Node and Joined identify the cluster member that will delete the volumes if the restore fails.
	Node   string     `json:"node"`
	Joined int64      `json:"joined"`
	VMID   model.VMID `json:"vmid"`
	// Volumes has the size of each volume in bytes, by ID. One that may not exist has its short name and size 0.
	Volumes map[string]int64 `json:"volumes"`
}

func (r *record) key() string { return IncompletePrefix + r.Token }

func (s *Service) roster() state.Roster { return state.Roster{Mirror: s.Files.Mirror} }

// claim returns the value with which this node answers for volumes.
func (s *Service) claim(id model.VMID, volumes map[string]int64) ([]byte, error) {
	self, err := s.roster().Node(s.Node)
	return state.MustJSON(incomplete{Node: s.Node, Joined: self.Joined, VMID: id, Volumes: volumes}), err
}

// publish adds a volume that this restore creates on shared storage to its key.
func (s *Service) publish(ctx context.Context, rec *record, v storage.Volume) error {
	if rec.Shared == nil {
		rec.Shared = map[string]int64{}
	}
	delete(rec.Shared, shortName(v.ID))
	rec.Shared[v.ID] = v.Size
	value, err := s.claim(rec.VMID, rec.Shared)
	if err := errors.Join(err, s.save(rec)); err != nil {
		return err
	}
	return s.whenQuorate(ctx, func() error { return s.setKey(ctx, rec, value) })
}

// setKey deletes the key if value is nil.
func (s *Service) setKey(ctx context.Context, rec *record, value []byte) error {
	what := "record the new volumes of guest " + rec.VMID.String()
	return state.EditKeys(ctx, s.Store, what, []string{rec.key()}, func([][]byte) ([][]byte, error) {
		return [][]byte{value}, nil
	})
}

// Disown removes a volume from the keys, because a user deletes it or has created another one under its name.
func (s *Service) Disown(ctx context.Context, id string) error {
	all, _ := mirror.List[incomplete](s.Files.Mirror.Snapshot(), IncompletePrefix) // an unreadable one deletes nothing
	for token, r := range all {
		if !lists(r.Value.Volumes, id) {
			continue
		}
		what, keys := "remove "+id+" from an incomplete restore", []string{IncompletePrefix + token}
		if err := state.EditKeys(ctx, s.Store, what, keys, func(old [][]byte) ([][]byte, error) {
			var now incomplete
			if old[0] != nil {
				if err := json.Unmarshal(old[0], &now); err != nil {
					return nil, err
				}
			}
			maps.DeleteFunc(now.Volumes, func(listed string, _ int64) bool { return shortName(listed) == shortName(id) })
			if len(now.Volumes) == 0 {
				return [][]byte{nil}, nil
			}
			return [][]byte{state.MustJSON(now)}, nil
		}); err != nil {
			return err
		}
	}
	return nil
}

// lists reports whether volumes has one with the short name of id.
func lists(volumes map[string]int64, id string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(volumes)), func(v string) bool {
		return shortName(v) == shortName(id)
	})
}

// forgetDisowned removes the shared volumes that the key no longer lists from those that the cleanup deletes.
func (s *Service) forgetDisowned(ctx context.Context, rec *record) error {
	if rec.Shared == nil || len(rec.New) == 0 {
		return nil
	}
	key, err := mirror.Read[incomplete](ctx, s.Store, rec.key())
	if err != nil {
		return err
	}
	disowned := func(v string) bool { return lists(rec.Shared, v) && !lists(key.Value.Volumes, v) }
	rec.New = slices.DeleteFunc(rec.New, disowned)
	return nil
}

// abandoned returns the keys of restores whose node has been removed from the cluster, and whose guest is on this node
// or on none. A node that is only offline keeps its restores.
func (s *Service) abandoned() map[string]mirror.Record[incomplete] {
	all, _ := mirror.List[incomplete](s.Files.Mirror.Snapshot(), IncompletePrefix) // an unreadable one deletes nothing
	found := map[string]mirror.Record[incomplete]{}
	for token, r := range all {
		node, err := s.roster().Node(r.Value.Node)
		gone := errors.Is(err, model.ErrNotFound) || err == nil && node.Joined != r.Value.Joined
		if r.Value.Node == s.Node { // an adoption was interrupted, or the node's state directory was lost
			_, err := os.Stat(s.pathOf(&record{VMID: r.Value.VMID, Token: token}))
			gone = errors.Is(err, os.ErrNotExist)
		}
		if g, err := s.Files.Owner(r.Value.VMID); gone && (err != nil || g.Node == s.Node) {
			found[token] = r
		}
	}
	return found
}

// adopt gives this node a record of an abandoned restore, so that the usual cleanup deletes its volumes.
func (s *Service) adopt(ctx context.Context, token string, r mirror.Record[incomplete]) error {
	if len(token) < minToken || strings.Contains(token, "/") {
		return errors.New("the key has no valid token")
	}
	rec := &record{VMID: r.Value.VMID, Token: token, Decided: true, Shared: r.Value.Volumes}
	for id, size := range r.Value.Volumes {
		switch left, err := s.isLeftOver(ctx, rec.VMID, id, size); {
		case err != nil:
			return err
		case left:
			rec.New = append(rec.New, shortName(id))
		}
	}
	value, err := s.claim(rec.VMID, rec.Shared)
	if err != nil {
		return err
	}
	if _, err := s.Store.Txn(ctx, store.Txn{ // it fails if the restore was committed, or another node was faster
		If:   []store.Cond{{Key: rec.key(), Revision: r.Revision}},
		Then: []store.Op{store.Put(rec.key(), value)},
	}); err != nil {
		return err
	}
	return s.save(rec)
}

// isLeftOver reports whether a volume of an abandoned restore still exists. It returns an error while that volume must
// be kept.
func (s *Service) isLeftOver(ctx context.Context, guest model.VMID, id string, size int64) (left bool, err error) {
	_, orphaned := s.Files.Mirror.Snapshot().Get(model.OrphanKey(guest))
	if orphaned && s.Volumes.UserOf(id, guest) != "" {
		return false, model.Errorf(model.ErrBusy, "orphaned guest %s has volume %s", guest, id)
	}
	name, _ := state.VolumeStorage(id)
	set, err := s.Storages.Cached()
	if err != nil || !slices.ContainsFunc(set.All, func(st pveconf.Storage) bool { return st.ID == name }) {
		return false, err
	}
	err = s.onStorage(ctx, id, func(ctx context.Context, d storage.Driver) error {
		all, err := d.List(ctx)
		for _, v := range all {
			if v.ID != id || v.Size != size { // one of another size has only reused the name
				continue
			}
			// A removed node may only be cut off, and not every storage has locks that would show its writer.
			if left = true; time.Since(time.Unix(v.Changed, 0)) < storage.StallTimeout {
				return model.Errorf(model.ErrBusy, "volume %s was written recently", id)
			}
		}
		return err
	})
	return left, err
}
