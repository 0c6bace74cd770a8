package state

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// Releases without container support stored nodes/NODE/lxc/ID.conf like any other unknown file. Such a stray file can
// have a VM's ID and refer to another cluster's volumes, so it is not treated as a container. A real container also has
// a model.VMIDRecord, and is created only if no stray file has its ID.

// GuestAt is model.ParseGuestConfigKey for a key of s, but ok is false for a stray file.
func GuestAt(s storecache.Snapshot, key string) (node string, id model.VMID, ok bool) {
	node, id, ok = model.ParseGuestConfigKey(key)
	if ok && model.KindOfKey(key) == model.CT {
		record, _ := s.Get(model.VMIDPrefix + id.String())
		ok = model.ReservesContainer(record.Value)
	}
	return node, id, ok
}

// IsStray reports whether s has a file under a container's key that is not a container's.
func IsStray(s storecache.Snapshot, key string) bool {
	_, _, named := model.ParseGuestConfigKey(key)
	_, _, isGuest := GuestAt(s, key)
	_, exists := s.Get(key)
	return named && exists && !isGuest
}

// checkNoStray refuses a new container if a stray file has its ID.
func (n NewGuest) checkNoStray(ctx context.Context, st store.Store) error {
	all, _, err := st.List(ctx, NodesPrefix, store.Linearizable)
	if err != nil {
		return n.wrapError(err)
	}
	for _, kv := range all {
		if _, id, ok := model.ParseGuestConfigKey(kv.Key); !ok || id != n.ID || model.KindOfKey(kv.Key) != model.CT {
			continue
		}
		if record, err := Read(ctx, st, model.VMIDPrefix+n.ID.String()); err != nil || record.ModRevision != 0 {
			return n.wrapError(err) // if the ID is taken, the transaction reports that
		}
		return model.Errorf(model.ErrExists, "unable to create CT %s: the unused file %s has that ID; delete it from "+
			"/etc/sauh/cluster, or choose another ID", n.ID, strings.TrimPrefix(kv.Key, model.ConfigPrefix))
	}
	return nil
}
