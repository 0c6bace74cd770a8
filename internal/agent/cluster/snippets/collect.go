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

// collectBatch is the number of keys that one transaction deletes. Committing one batch triggers the next round.
const collectBatch = 100

// collect garbage-collects the stored copies of snippets: the records that no guest needs, and the content that no
// record refers to. Every node does so, because a guest's node can be down or removed.
func (s *Service) collect(ctx context.Context, index *state.GuestIndex[snippetUser]) error {
	return s.transact(ctx, func(snap storecache.Snapshot) (t store.Txn, err error) {
		set, err := s.Storages.In(snap)
		if err != nil {
			return t, err
		}
		users, _ := index.At(snap)
		used := map[string]bool{}
		for kv := range snap.All(recordPrefix) {
			id, volume := parseRecordKey(kv.Key)
			evidenceKey := obsoletedBy(snap, set, users, id, volume)
			if evidenceKey == "" || len(t.Then) == collectBatch {
				used[dataPrefix+recordIn(snap, id, volume).Value.Digest] = true
				continue
			}
			if c := unchanged(snap, evidenceKey); !slices.Contains(t.If, c) {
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

// obsoletedBy returns "" if a guest may still need its copy of a volume. Otherwise it returns the store key whose state
// makes the copy obsolete, which the deleting transaction must compare.
func obsoletedBy(
	snap storecache.Snapshot, set storages.Set, users map[string]snippetUser, id model.VMID, volume string,
) string {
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
