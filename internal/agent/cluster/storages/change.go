package storages

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// ChangeStorage implements api.Storages.
func (s *Service) ChangeStorage(ctx context.Context, name string, c api.StorageChange) error {
	if err := checkContent(c.Set); err != nil {
		return err
	}
	set, err := s.Read(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(set.All, func(x pveconf.Storage) bool { return x.ID == name })
	if i < 0 {
		return model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
	}
	old := set.All[i]
	if old.Type == pveconf.TypeKopia {
		return s.changeRepository(ctx, old, c)
	}
	next, err := changed(old, c)
	if err != nil {
		return err
	}
	if err := s.mayChange(ctx, old, &next); err != nil { // before anything is waited for
		return err
	}
	if stillUnsupported := old.Unsupported != "" && next.Unsupported != ""; !next.Disable && !stillUnsupported {
		if err := s.answersChanged(ctx, &old, next); err != nil {
			return err
		}
	}
	if moves(old, next) {
		if err := s.ownDirectory(ctx, next, set.All); err != nil {
			return err
		}
	}
	return s.exchange(ctx, old, next, c.Digest)
}

// answersChanged is answers, but as in Proxmox VE, a storage that stays where it is need not be reachable to be
// enabled or to get other options. old is nil for a new storage.
func (s *Service) answersChanged(ctx context.Context, old *pveconf.Storage, next pveconf.Storage) error {
	err := s.answers(ctx, old, next, s.Timeout())
	if old == nil || !errors.Is(err, storage.ErrAway) {
		return err
	}
	same := *old
	same.Disable, same.Nodes, same.Shared, same.LateWrites = next.Disable, next.Nodes, next.Shared, next.LateWrites
	if same.Mountpoint == next.Mountpoint && sameVolumes(same, next) {
		return nil
	}
	return err
}

// replacement returns an edit of storage.cfg that replaces old by next.
func (s *Service) replacement(
	ctx context.Context, old, next pveconf.Storage, digest string,
) func(file []byte) ([]byte, error) {
	return func(file []byte) ([]byte, error) {
		if err := pveconf.CheckDigest(file, digest); err != nil {
			return nil, err
		}
		all, err := pveconf.ParseStorages(file)
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(all, func(x pveconf.Storage) bool { return x.ID == old.ID })
		if i < 0 || !maps.Equal(keysOf(all[i]), keysOf(old)) {
			return nil, model.Errorf(model.ErrConflict, "storage '%s' was modified concurrently; check its configuration and retry", old.ID)
		}
		all = slices.Delete(all, i, i+1)
		if moves(old, next) {
			if err := besideOthers(next, all); err != nil {
				return nil, err
			}
		}
		if err := s.mayChange(ctx, old, &next); err != nil { // a guest may have been made since
			return nil, err
		}
		if file, err = pveconf.PrintStorages(slices.Insert(all, i, next)); err != nil {
			return nil, err
		}
		return file, s.Recoverable.CheckFile(state.StorageCfgKey, file)
	}
}

// exchange writes what a storage is like from now on.
func (s *Service) exchange(ctx context.Context, old, next pveconf.Storage, digest string) error {
	edit := s.replacement(ctx, old, next, digest)
	keys := []string{state.StorageCfgKey}
	if takesAway(old, &next) {
		keys = append(keys, s.holdKeys()...)
	}
	err := state.EditKeys(ctx, s.Store, "update storage "+old.ID, keys, func(values [][]byte) ([][]byte, error) {
		file, err := edit(values[0])
		return append([][]byte{file}, values[1:]...), err
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, s.Store, s.Mirror, state.StorageCfgKey)
}

// keepsVolumes is like sameVolumes, but allows more nodes, and enabling the storage. An empty list of nodes means all.
func keepsVolumes(old, next pveconf.Storage) bool {
	dropped := func(node string) bool { return !slices.Contains(next.Nodes, node) }
	if len(next.Nodes) == 0 || len(old.Nodes) > 0 && !slices.ContainsFunc(old.Nodes, dropped) {
		old.Nodes = next.Nodes
	}
	old.Disable = old.Disable && next.Disable
	return sameVolumes(old, next)
}

// moves says whether a storage may have another one's volumes after a change. Two that had the same before can still be changed in all else, and be disabled.
func moves(old, next pveconf.Storage) bool { return !next.Disable && !sameVolumes(old, next) }

// changed is a storage after a change of its section.
func changed(old pveconf.Storage, c api.StorageChange) (pveconf.Storage, error) {
	sec := old.Section
	keys := slices.Sorted(maps.Keys(c.Set))
	unknown := slices.DeleteFunc(slices.Clone(c.Delete), func(k string) bool { _, has := sec.Get(k); return has })
	if err := pveconf.CheckStorageKeys(old.Type, append(unknown, keys...)); err != nil {
		return old, err
	}
	for _, k := range c.Delete {
		if _, both := c.Set[k]; both {
			return old, model.Invalidf("delete", "%s cannot be set and deleted at the same time", k)
		}
		sec = sec.Without(k)
	}
	sec = state.WithoutLines(withKeys(sec, keys, c.Set))
	if err := pveconf.CheckStorageValues(sec, keys); err != nil {
		return old, err
	}
	return pveconf.StorageFromSection(sec)
}

// sameVolumes says whether the disks that are there stay where they are, for the same nodes and under the same protection: whether no more changes than what
// new volumes are like, and what else may lie there. A guest that runs goes on as the user of Ceph that has opened its disks, so these can be the nodes' own from its next start on.
func sameVolumes(old, next pveconf.Storage) bool {
	if UsesNodeKeys(next) {
		old.User = next.User
	}
	if sameRepository(old.Repository, next.Repository) {
		old.Repository = next.Repository
	}
	old.Files, old.Mountpoint = next.Files, next.Mountpoint
	old.Blocksize, old.Sparse, old.SafeRemove, old.Content, old.Section = next.Blocksize, next.Sparse, next.SafeRemove, next.Content, next.Section
	return reflect.DeepEqual(old, next)
}

// ValidateFile refuses to take away a storage on which a guest has a volume, and to change more of it than a command may. One that is new, or changed, must be one that
// could be added, unless its type is unsupported: then it stays inactive.
func (s *Service) ValidateFile(ctx context.Context, old, next []byte) error {
	all, err := pveconf.ParseStorages(next)
	if err != nil {
		return err
	}
	before, _ := pveconf.ParseStorages(old) // a file that cannot be read has no storages that anybody uses
	for i, add := range all {
		was := find(before, add.ID)
		if add.Unsupported != "" || was != nil && bytes.Equal(state.SectionText(was.Section), state.SectionText(add.Section)) {
			continue
		}
		stays := was != nil && !moves(*was, add)
		if !stays {
			if err := besideOthers(add, slices.Concat(all[:i], all[i+1:])); err != nil {
				return err
			}
		}
		if err := s.answersChanged(ctx, was, add); err != nil {
			return err
		}
		if stays {
			continue
		}
		if err := s.ownDirectory(ctx, add, all); err != nil {
			return err
		}
	}
	for _, was := range before {
		if err := s.mayChange(ctx, was, find(all, was.ID)); err != nil {
			return err
		}
	}
	return nil
}
