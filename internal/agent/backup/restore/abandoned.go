package restore

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// IncompletePrefix and the token (random ID) of a restore form the store (etcd) key that lists the new volumes of that
// restore on shared storage. The transaction that commits the restored guest deletes the key, so it never names a
// restored guest's disk. The key in an older snapshot of the store could, so recovering the store must not bring it
// back.
const IncompletePrefix = "restore/"

// minTokenLen is the length of a token. The cleanup removes a guest whose configuration contains the token of a record,
// and a shorter string could occur there by chance.
const minTokenLen = 26

// incomplete is the value of a key under IncompletePrefix.
type incomplete struct {
	// Node and Joined (its join time) identify the cluster member that will delete the volumes if the restore fails.
	Node   string     `json:"node"`
	Joined int64      `json:"joined"`
	VMID   model.VMID `json:"vmid"`
	// Volumes has the size of each volume in bytes, by volume ID. Identities has the value that distinguishes each from
	// a later volume with the same name; see storages.Service.Identity.
	Volumes    map[string]int64  `json:"volumes"`
	Identities map[string]string `json:"identities"`
}

func (r *record) key() string { return IncompletePrefix + r.Token }

func (s *Service) roster() state.Roster { return state.Roster{Cache: s.Files.Cache} }

// ownershipValue returns the store value that makes this node responsible for the shared volumes in a restore's record.
func (s *Service) ownershipValue(rec *record) ([]byte, error) {
	self, err := s.roster().Node(s.Node)
	return state.MustJSON(incomplete{
		Node: s.Node, Joined: self.Joined, VMID: rec.VMID, Volumes: rec.Shared, Identities: rec.Identities,
	}), err
}

// recordSharedVolume adds a volume that this restore has created on shared storage to the local record and to the store
// key.
func (s *Service) recordSharedVolume(ctx context.Context, rec *record, v storage.Volume) error {
	if rec.Shared == nil {
		rec.Shared = map[string]int64{}
	}
	rec.Shared[v.ID] = v.Size
	value, err := s.ownershipValue(rec)
	if err := errors.Join(err, s.save(rec)); err != nil {
		return err
	}
	return s.whenQuorate(ctx, func() error { return s.setKey(ctx, rec, value) })
}

// setKey writes the store key of a restore, or deletes it if value is nil.
func (s *Service) setKey(ctx context.Context, rec *record, value []byte) error {
	what := "record the new volumes of guest " + rec.VMID.String()
	return state.EditKeys(ctx, s.Store, what, []string{rec.key()}, func([][]byte) ([][]byte, error) {
		return [][]byte{value}, nil
	})
}

// abandoned returns the store records of restores whose node has been removed from the cluster, and whose guest is on
// this node or does not exist. A node that is only offline stays responsible for its restores.
func (s *Service) abandoned() map[string]storecache.Record[incomplete] {
	// A record that cannot be decoded is skipped, so its volumes are kept.
	all, _ := storecache.List[incomplete](s.Files.Cache.Snapshot(), IncompletePrefix)
	found := map[string]storecache.Record[incomplete]{}
	for token, r := range all {
		node, err := s.roster().Node(r.Value.Node)
		ownerGone := errors.Is(err, model.ErrNotFound) || err == nil && node.Joined != r.Value.Joined
		// the local journal entry is missing if adopt was interrupted, or the node's state directory was lost
		if r.Value.Node == s.Node {
			_, err := os.Stat(s.records().OfRun(r.Value.VMID, token).Path)
			ownerGone = errors.Is(err, os.ErrNotExist)
		}
		if g, err := s.Files.Owner(r.Value.VMID); ownerGone && (err != nil || g.Node == s.Node) {
			found[token] = r
		}
	}
	return found
}

// adopt makes this node responsible for an abandoned restore and creates a local journal entry for it, so that the
// usual cleanup deletes its volumes.
func (s *Service) adopt(ctx context.Context, token string, r storecache.Record[incomplete]) error {
	if !s.Quorate() {
		return journal.ErrPostponed
	}
	if len(token) < minTokenLen || strings.Contains(token, "/") {
		return errors.New("the key has no valid token")
	}
	rec := &record{
		VMID: r.Value.VMID, Token: token, Decided: true, Shared: r.Value.Volumes, Identities: r.Value.Identities,
	}
	for id := range rec.Shared {
		switch left, err := s.isLeftOver(ctx, rec, id); {
		case err != nil:
			return err
		case left:
			rec.New = append(rec.New, shortName(id))
		}
	}
	value, err := s.ownershipValue(rec)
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
// be kept, for example for an orphaned guest (one whose node was removed from the cluster).
func (s *Service) isLeftOver(ctx context.Context, rec *record, id string) (exists bool, err error) {
	guest := rec.VMID
	_, orphaned := s.Files.Cache.Snapshot().Get(model.OrphanKey(guest))
	if orphaned && s.Volumes.UserOf(id, guest) != "" {
		return false, model.Errorf(model.ErrBusy, "orphaned guest %s has volume %s", guest, id)
	}
	name, _ := state.VolumeStorage(id)
	set, err := s.Storages.Cached()
	if err != nil || !slices.ContainsFunc(set.All, func(st pveconf.Storage) bool { return st.ID == name }) {
		return false, err
	}
	err = s.onStorage(ctx, id, func(ctx context.Context, d storage.Driver) error {
		if why, err := s.reasonToKeep(ctx, rec, d, id); err != nil {
			return err
		} else if why != "" {
			s.Log.Warn("keeping a volume of an interrupted restore, because "+why, "volume", id)
			return nil
		}
		all, err := d.List(ctx)
		for _, v := range all {
			if v.ID != id || s.isOverwritten(rec, v) {
				continue
			}
			// A removed node may only be partitioned, and not every storage has locks that would show its writer.
			if exists = true; time.Since(time.Unix(v.Changed, 0)) < storage.StallTimeout {
				return model.Errorf(model.ErrBusy, "volume %s was written recently", id)
			}
		}
		return err
	})
	return exists, err
}
