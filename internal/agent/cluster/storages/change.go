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
	next, err := applyChange(old, c)
	if err != nil {
		return err
	}
	if err := s.checkChange(ctx, old, &next); err != nil { // fail fast, before the slow checks
		return err
	}
	if stillUnsupported := old.Unsupported != "" && next.Unsupported != ""; !next.Disable && !stillUnsupported {
		if err := s.checkReachableAfterChange(ctx, &old, next); err != nil {
			return err
		}
	}
	if relocates(old, next) {
		if err := s.checkOwnDirectory(ctx, next, set.All); err != nil {
			return err
		}
	}
	return s.commitChange(ctx, old, next, c.Digest)
}

// checkReachableAfterChange is checkReachable for a changed storage. As in Proxmox VE, a storage whose location stays
// the same need not be reachable to be enabled or to get other options. old is nil for a new storage.
func (s *Service) checkReachableAfterChange(ctx context.Context, old *pveconf.Storage, next pveconf.Storage) error {
	err := s.checkReachable(ctx, old, next, s.Timeout())
	if old == nil || !errors.Is(err, storage.ErrUnreachable) {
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
			return nil, model.Errorf(model.ErrConflict,
				"storage '%s' was modified concurrently; check its configuration and retry", old.ID)
		}
		all = slices.Delete(all, i, i+1)
		if relocates(old, next) {
			if err := checkDistinct(next, all); err != nil {
				return nil, err
			}
		}
		if err := s.checkChange(ctx, old, &next); err != nil { // a guest may have been created meanwhile
			return nil, err
		}
		if file, err = pveconf.PrintStorages(slices.Insert(all, i, next)); err != nil {
			return nil, err
		}
		return file, s.Recoverable.CheckFile(state.StorageCfgKey, file)
	}
}

// commitChange writes a storage's new configuration.
func (s *Service) commitChange(ctx context.Context, old, next pveconf.Storage, digest string) error {
	edit := s.replacement(ctx, old, next, digest)
	keys := []string{state.StorageCfgKey}
	if mayHarmGuests(old, &next) {
		keys = append(keys, s.holdKeys()...)
	}
	err := state.EditKeys(ctx, s.Store, "update storage "+old.ID, keys, func(values [][]byte) ([][]byte, error) {
		file, err := edit(values[0])
		return append([][]byte{file}, values[1:]...), err
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, s.Store, s.Cache, state.StorageCfgKey)
}

// keepsVolumes is like sameVolumes, but also allows adding nodes and enabling the storage. An empty list of nodes means
// all.
func keepsVolumes(old, next pveconf.Storage) bool {
	dropped := func(node string) bool { return !slices.Contains(next.Nodes, node) }
	if len(next.Nodes) == 0 || len(old.Nodes) > 0 && !slices.ContainsFunc(old.Nodes, dropped) {
		old.Nodes = next.Nodes
	}
	old.Disable = old.Disable && next.Disable
	return sameVolumes(old, next)
}

// relocates reports whether a change could make a storage overlap with another one. Two storages that already overlap
// can still be changed in other ways, or be disabled.
func relocates(old, next pveconf.Storage) bool { return !next.Disable && !sameVolumes(old, next) }

// applyChange returns a storage with a change applied to its section.
func applyChange(old pveconf.Storage, c api.StorageChange) (pveconf.Storage, error) {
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

// sameVolumes reports whether a change keeps the existing volumes in place, for the same nodes and with the same
// fencing settings. Such a change affects only new volumes and the content types. Switching to per-node Ceph users is
// allowed too, because a running guest keeps its old user until its next start.
func sameVolumes(old, next pveconf.Storage) bool {
	if UsesNodeKeys(next) {
		old.User = next.User
	}
	if sameRepository(old.Repository, next.Repository) {
		old.Repository = next.Repository
	}
	old.Files, old.Mountpoint = next.Files, next.Mountpoint
	old.Blocksize, old.Sparse, old.SafeRemove, old.Content, old.Section = next.Blocksize, next.Sparse, next.SafeRemove,
		next.Content, next.Section
	return reflect.DeepEqual(old, next)
}

// ValidateFile checks an edit of storage.cfg by the same rules as the commands, so a storage that guests use cannot be
// removed or relocated. A new or changed storage must pass the checks for adding it, unless its type is unsupported, in
// which case it stays inactive.
func (s *Service) ValidateFile(ctx context.Context, old, next []byte) error {
	all, err := pveconf.ParseStorages(next)
	if err != nil {
		return err
	}
	before, _ := pveconf.ParseStorages(old) // an unparsable file has no storages in use
	for i, add := range all {
		was := find(before, add.ID)
		if add.Unsupported != "" ||
			was != nil && bytes.Equal(state.SectionText(was.Section), state.SectionText(add.Section)) {
			continue
		}
		stays := was != nil && !relocates(*was, add)
		if !stays {
			if err := checkDistinct(add, slices.Concat(all[:i], all[i+1:])); err != nil {
				return err
			}
		}
		if err := s.checkReachableAfterChange(ctx, was, add); err != nil {
			return err
		}
		if stays {
			continue
		}
		if err := s.checkOwnDirectory(ctx, add, all); err != nil {
			return err
		}
	}
	for _, was := range before {
		if err := s.checkChange(ctx, was, find(all, was.ID)); err != nil {
			return err
		}
	}
	return nil
}
