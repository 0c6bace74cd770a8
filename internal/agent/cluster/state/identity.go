package state

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

const userIdentitiesKey = model.ConfigPrefix + access.IdentitiesFile

// Former is the record of a destroyed guest that may still have backups. A guest's identity is the UID that
// distinguishes it from other guests that have had the same VMID.
type Former struct {
	model.Identity
	Kind   model.GuestKind     `json:"kind"`
	Owners access.FormerOwners `json:"owners"`
	// Seen is when the guest was destroyed, or a node last found its backups, in Unix seconds.
	Seen int64 `json:"seen"`
	// Traits are the configuration values by which the guest can be recognized. They are set if only its configuration
	// file was deleted, so that writing the file again restores its identity; see [NewGuest].
	Traits pveconf.Traits `json:"traits,omitempty"`
}

// FormersIn returns the destroyed guests with an ID.
func FormersIn(s storecache.Snapshot, id model.VMID) []Former {
	return storecache.Values[Former](s, model.FormerKey(id, ""))
}

func newIdentity() model.Identity {
	return model.Identity{UID: rand.Text(), Assigned: time.Now().Unix()}
}

// IdentityIn returns the identity that is recorded for an ID, or the zero value.
func IdentityIn(s storecache.Snapshot, id model.VMID) model.Identity {
	record, _ := s.Get(model.VMIDPrefix + id.String())
	return model.IdentityOfRecord(record.Value)
}

// IdentityOf returns the identity of an existing guest. For a guest that has none yet, it returns the one that it would
// get now, without a UID.
func IdentityOf(s storecache.Snapshot, id model.VMID, conf *pveconf.Guest) model.Identity {
	if i := IdentityIn(s, id); i.UID != "" {
		return i
	}
	// Older marks a guest that predates its identity. Since, set below, is the time from which the ID is known to have
	// been this guest's.
	i := model.Identity{Assigned: time.Now().Unix(), Older: true}
	record, reserved := s.Get(model.VMIDPrefix + id.String())
	deleted, anyDeleted := s.Get(model.DeletedKey(id))
	// after a cluster recovery or restore, the store may not know all earlier guests with this ID
	_, restored := s.Get(generation.Key)
	if restored || anyDeleted && (!reserved || deleted.CreateRevision <= record.CreateRevision) {
		return i
	}
	cluster, _ := storecache.Get[model.Cluster](s, model.ClusterKey)
	i.Since = max(cluster.Value.Created, creationTime(conf), 1)
	return i
}

// creationTime returns the time that a VM's configuration records, or 0.
func creationTime(conf *pveconf.Guest) int64 {
	meta, _ := conf.Get("meta")
	for option := range strings.SplitSeq(meta, ",") {
		if text, ok := strings.CutPrefix(option, "ctime="); ok {
			unix, _ := strconv.ParseInt(text, 10, 64)
			return unix
		}
	}
	return 0
}

// IdentifyForBackup returns the UID for a guest's backups, once the store cache has it. It records that there may be
// such backups, and gives a guest of an earlier release its identity. Errors: model.ErrNotFound, model.ErrNoQuorum.
func IdentifyForBackup(ctx context.Context, st store.Store, cache *storecache.Cache, id model.VMID) (string, error) {
	key := model.VMIDPrefix + id.String()
	for range EditTries {
		if err := AwaitCached(ctx, st, cache, key); err != nil {
			return "", err
		}
		s := cache.Snapshot()
		g, exists := OwnerIn(s, id)
		if !exists {
			return "", NoGuest(id)
		}
		i := IdentityOf(s, id, g.Config)
		if i.BackedUp {
			return i.UID, nil
		}
		if i.BackedUp = true; i.UID == "" {
			i.UID = rand.Text()
		}
		record, _ := s.Get(key)
		_, err := st.Txn(ctx, store.Txn{
			If:   []store.Cond{{Key: key, Revision: record.ModRevision}, {Key: g.Key(), Revision: g.Revision}},
			Then: []store.Op{store.Put(key, g.Kind().IdentifiedRecord(g.Node, i))},
		})
		if err == nil {
			return i.UID, AwaitCached(ctx, st, cache, key)
		} else if !errors.Is(err, store.ErrConflict) {
			return "", WriteError("record the identity of guest "+id.String(), err)
		}
	}
	return "", WriteError("record the identity of guest "+id.String(), store.ErrConflict)
}

// Retirement returns the writes that must accompany the deletion of a guest. They record its ID as used and, if it has
// backups, create the [Former] record through which its owners keep access to them.
func Retirement(s storecache.Snapshot, id model.VMID, conf *pveconf.Guest) []model.KeyChange {
	deleted, _ := s.Get(model.DeletedKey(id))
	changes := []model.KeyChange{{Key: model.DeletedKey(id), Value: model.WithDeleted(deleted.Value, id)}}
	i := IdentityIn(s, id)
	if !i.BackedUp {
		return changes
	}
	users, _ := s.Get(UserCfgKey)
	identities, _ := s.Get(userIdentitiesKey)
	c, _ := access.Parse(users.Value)
	c.ReadIdentities(identities.Value)
	f := Former{Identity: i, Kind: conf.Kind(), Owners: c.OwnersOf(id), Seen: time.Now().Unix()}
	if conf.Lock() != pveconf.LockDestroyed {
		f.Traits = conf.Traits()
	}
	return append(changes, model.KeyChange{Key: model.FormerKey(id, i.UID), Value: MustJSON(f)})
}

// identity returns the identity for the new guest. If a Former record matches n.Traits, it reuses that identity and
// deletes the record in txn.
func (n NewGuest) identity(ctx context.Context, st store.Store, txn *store.Txn) (model.Identity, error) {
	if len(n.Traits) == 0 {
		return newIdentity(), nil
	}
	records, _, err := st.List(ctx, model.FormerKey(n.ID, ""), store.Linearizable)
	for _, kv := range records {
		var f Former
		if json.Unmarshal(kv.Value, &f) == nil && f.Kind.Type() == n.Kind.Type() && f.Traits.Match(n.Traits) {
			txn.If = append(txn.If, store.Cond{Key: kv.Key, Revision: kv.ModRevision})
			txn.Then = append(txn.Then, store.Delete(kv.Key))
			return f.Identity, nil
		}
	}
	return newIdentity(), err
}

// Retire adds the [Retirement] of a guest to the transaction that deletes it.
func Retire(ctx context.Context, st store.Store, id model.VMID, conf *pveconf.Guest, txn *store.Txn) error {
	keys := []string{model.VMIDPrefix + id.String(), model.DeletedKey(id), UserCfgKey, userIdentitiesKey}
	var kvs []store.KV
	for _, key := range slices.Sorted(slices.Values(keys)) {
		if kv, err := Read(ctx, st, key); err != nil {
			return err
		} else if kv.ModRevision != 0 {
			kvs = append(kvs, kv)
		}
	}
	s := storecache.SnapshotOf(kvs, 0)
	for _, c := range Retirement(s, id, conf) {
		old, _ := s.Get(c.Key)
		txn.If = append(txn.If, store.Cond{Key: c.Key, Revision: old.ModRevision})
		txn.Then = append(txn.Then, store.Put(c.Key, c.Value))
	}
	return nil
}
