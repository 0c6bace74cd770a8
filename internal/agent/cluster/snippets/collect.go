package snippets

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// collectBatch is the number of keys that one transaction deletes. Its commit starts the next round.
const collectBatch = 100

// collect deletes the records that no guest needs, and the content that no record names. Every node does so, because
// a guest's node can be down or gone.
func (s *Service) collect(ctx context.Context, index *state.GuestIndex[user]) error {
	return s.transact(ctx, func(snap storecache.Snapshot) (t store.Txn, err error) {
		set, err := s.Storages.In(snap)
		if err != nil {
			return t, err
		}
		users, _ := index.At(snap)
		used := map[string]bool{}
		for kv := range snap.All(recordPrefix) {
			id, volume := parseRecordKey(kv.Key)
			proof := obsolete(snap, set, users, id, volume)
			if proof == "" || len(t.Then) == collectBatch {
				used[dataPrefix+recordIn(snap, id, volume).Value.Digest] = true
				continue
			}
			if c := unchanged(snap, proof); !slices.Contains(t.If, c) {
				t.If = append(t.If, c)
			}
			write(&t, snap, store.Delete(kv.Key))
		}
		for kv := range snap.All(dataPrefix) {
			if !used[kv.Key] && len(t.Then) < 2*collectBatch {
				write(&t, snap, store.Delete(kv.Key))
			}
		}
		if len(t.Then) > 0 {
			write(&t, snap, store.Put(sequenceKey, []byte(s.Node)))
		}
		return t, nil
	})
}

// obsolete returns the key that shows that a guest no longer needs its copy of a volume, or "" if it may need it.
func obsolete(snap storecache.Snapshot, set storages.Set, users map[string]user, id model.VMID, volume string) string {
	g, exists := state.OwnerIn(snap, id)
	_, orphaned := snap.Get(model.OrphanKey(id))
	switch {
	case orphaned:
		return ""
	case !exists:
		return model.VMIDPrefix + id.String()
	case g.Err != nil || g.Config.Lock() != "": // a restore replaces the configuration in steps
		return ""
	case !slices.Contains(users[g.Key()].volumes, volume):
		return g.Key()
	case localPath(set, volume) == "":
		return state.StorageCfgKey
	}
	return ""
}
