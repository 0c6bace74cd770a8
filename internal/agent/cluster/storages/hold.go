package storages

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// While a volume is being created, no guest's configuration refers to it yet. So each node lists such operations,
// called holds, in a store key of its own. A transaction that removes, relocates or disables a storage compares the
// keys of all nodes. Either it sees the hold and refuses, or it commits first and the operation no longer finds the
// storage. A key is emptied and never deleted, so that a hold that was taken and released also changes its revision.

// hold is one operation that creates volumes on a storage.
type hold struct {
	Storage string `json:"storage"`
	What    string `json:"what"`
}

// holds lists this node's holds. The zero value is ready to use.
type holds struct {
	writing sync.Mutex // held while the key is written; each write is bounded by Timeout

	mu  sync.Mutex
	all []*hold
}

func (h *holds) edit(f func([]*hold) []*hold) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = f(h.all)
}

func (h *holds) record() []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.all) == 0 {
		return []byte(noHolds)
	}
	return state.MustJSON(h.all)
}

const noHolds = "[]"

// Hold keeps all nodes from removing, relocating or disabling the named storages until release is called. what names
// the operation, such as "creation of guest 100". The caller opens its drivers afterwards, and calls release once a
// guest's configuration refers to the new volumes. Empty names are skipped. Errors: model.ErrNoQuorum.
func (s *Service) Hold(ctx context.Context, what string, names ...string) (release func(), err error) {
	var own []*hold
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if name != "" {
			own = append(own, &hold{name, what})
		}
	}
	if len(own) == 0 {
		return func() {}, nil
	}
	s.holds.edit(func(all []*hold) []*hold { return append(all, own...) })
	drop := func() {
		s.holds.edit(func(all []*hold) []*hold {
			return slices.DeleteFunc(all, func(h *hold) bool { return slices.Contains(own, h) })
		})
	}
	if err := s.publishHolds(ctx, what); err != nil {
		drop()
		return nil, err
	}
	release = func() {
		drop()
		_ = s.publishHolds(context.WithoutCancel(ctx), what) // dropStaleHolds retries
	}
	if err := state.AwaitCached(ctx, s.Store, s.Cache, state.StorageCfgKey); err != nil {
		release()
		return nil, err
	}
	s.admitHeld(ctx, own)
	return release, nil
}

// admitHeld gives this node access to storages that another node has added a moment ago. Otherwise that happens in the
// background, some seconds later.
func (s *Service) admitHeld(ctx context.Context, held []*hold) {
	set, err := s.Cached()
	if err != nil || s.Admit == nil {
		return
	}
	for _, h := range held {
		if st := find(set.All, h.Storage); st != nil && st.OnNode(s.Node) {
			_ = s.Admit(ctx, *st) // the node may have access already; if not, the operation reports the error
		}
	}
}

// publishHolds brings this node's key up to date.
func (s *Service) publishHolds(ctx context.Context, what string) error {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	s.holds.writing.Lock()
	defer s.holds.writing.Unlock()
	keys := []string{model.StorageUsePrefix + s.Node}
	return state.EditKeys(ctx, s.Store, what, keys, func([][]byte) ([][]byte, error) {
		return [][]byte{s.holds.record()}, nil
	})
}

// dropStaleHolds removes from the store the holds from before a restart of the agent, and those that were released
// without quorum.
func (s *Service) dropStaleHolds(ctx context.Context) {
	kv, ok := s.Cache.Snapshot().Get(model.StorageUsePrefix + s.Node)
	if ok && !bytes.Equal(kv.Value, s.holds.record()) && s.Quorate() {
		_ = s.publishHolds(ctx, "release storages") // the next round retries
	}
}

// holdKeys returns the hold keys of all members, whether they exist or not.
func (s *Service) holdKeys() []string {
	keys := []string{model.StorageUsePrefix + s.Node}
	for _, n := range (state.Roster{Cache: s.Cache}).Nodes() {
		if n.Name != s.Node {
			keys = append(keys, model.StorageUsePrefix+n.Name)
		}
	}
	return keys
}

// findHold returns the first hold that matches, and its node; "" if there is none.
func (s *Service) findHold(matches func(node string, h hold) bool) (string, hold) {
	snap := s.Cache.Snapshot()
	for _, key := range s.holdKeys() {
		var all []hold
		if kv, ok := snap.Get(key); !ok || json.Unmarshal(kv.Value, &all) != nil {
			continue
		}
		for _, h := range all {
			if node := key[len(model.StorageUsePrefix):]; matches(node, h) {
				return node, h
			}
		}
	}
	return "", hold{}
}

// HeldElsewhere returns another node that holds a storage for the operation what, or "".
func (s *Service) HeldElsewhere(what string) string {
	node, _ := s.findHold(func(node string, h hold) bool { return node != s.Node && h.What == what })
	return node
}

// These holds name the operations that create a volume without holding the lock of its guest. copyHold is followed by
// the source volume's ID.
const (
	allocationHold = "allocation of a volume"
	copyHold       = "copy of "
)

// CheckNoLooseVolume returns model.ErrBusy while a node creates a volume on the storage without its guest's lock.
func (s *Service) CheckNoLooseVolume(name string) error {
	node, h := s.findHold(func(_ string, h hold) bool {
		return h.Storage == name && (h.What == allocationHold || strings.HasPrefix(h.What, copyHold))
	})
	if node != "" {
		return model.Errorf(model.ErrBusy, "storage '%s' is in use by the %s on node %s", name, h.What, node)
	}
	return nil
}

// checkNotHeld refuses a storage on which a node is creating volumes.
func (s *Service) checkNotHeld(name string) error {
	if node, h := s.findHold(func(_ string, h hold) bool { return h.Storage == name }); node != "" {
		return model.Errorf(model.ErrBusy, "storage '%s' is in use by the %s on node %s; wait for that to finish, "+
			"or if the node is down, start it or remove it from the cluster", name, h.What, node)
	}
	return nil
}

// FileConditions returns the comparisons that a transaction needs to change storage.cfg from old to next. Call it
// before ValidateFile.
func (s *Service) FileConditions(old, next []byte) []store.Cond {
	before, _ := pveconf.ParseStorages(old)
	after, _ := pveconf.ParseStorages(next)
	if !slices.ContainsFunc(before, func(was pveconf.Storage) bool { return mayHarmGuests(was, find(after, was.ID)) }) {
		return nil
	}
	var conds []store.Cond
	snap := s.Cache.Snapshot()
	for _, key := range s.holdKeys() {
		kv, _ := snap.Get(key)
		conds = append(conds, store.Cond{Key: key, Revision: kv.ModRevision})
	}
	return conds
}

// find returns the storage of that name, or nil.
func find(all []pveconf.Storage, name string) *pveconf.Storage {
	if i := slices.IndexFunc(all, func(x pveconf.Storage) bool { return x.ID == name }); i >= 0 {
		return &all[i]
	}
	return nil
}
