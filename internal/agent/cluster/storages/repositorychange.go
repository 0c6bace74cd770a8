package storages

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// connectTimeout bounds creating a repository or checking its password: a key derivation and a few round trips.
const connectTimeout = 25 * time.Second

// addRepository stores a kopia storage and its secrets after it has created the repository or connected to it.
func (s *Service) addRepository(ctx context.Context, name string, params map[string]string) error {
	keys := secrets{}
	params, err := keys.take(params)
	if err != nil {
		return err
	}
	delete(params, "type")
	delete(params, "storage")
	empty := pveconf.Storage{Type: pveconf.TypeKopia, Section: pveconf.Section{Type: pveconf.TypeKopia, ID: name}}
	add, err := s.changedRepository(ctx, empty, api.StorageChange{Set: params}, keys)
	if err != nil {
		return err
	}
	set, err := s.Read(ctx)
	if err != nil {
		return err
	}
	if err := checkDistinct(add, set.All); err != nil {
		return err
	}
	if add, err = withNewDirectory(add); err != nil {
		return err
	}
	if err := s.checkOwnDirectory(ctx, add, set.All); err != nil {
		return err
	}
	if err := s.connect(ctx, add, keys, true); err != nil {
		return err
	}
	leftOver := s.storedSecrets(name)
	err = s.writeRepository(ctx, "add storage "+name, name, leftOver, keys, func(file []byte) ([]byte, error) {
		return editedStorages(file, func(all []pveconf.Storage) ([]pveconf.Storage, error) {
			return append(all, add), checkDistinct(add, all)
		})
	})
	if err == nil && add.Repository.Backend == pveconf.BackendDir {
		s.local.recordRepository(add)
		s.recordMount(ctx, add)
	}
	return err
}

// changeRepository stores new connection settings only if they open the repository, so that a mistake cannot replace
// the only copy of the password.
func (s *Service) changeRepository(ctx context.Context, old pveconf.Storage, c api.StorageChange) error {
	if err := state.AwaitCached(ctx, s.Store, s.Cache, state.StorageCfgKey); err != nil {
		return err
	}
	stored := s.storedSecrets(old.ID)
	keys := maps.Clone(stored)
	c.Delete = slices.DeleteFunc(slices.Clone(c.Delete), func(name string) bool {
		delete(keys, name)
		return slices.Contains(secretNames(), name)
	})
	var err error
	if c.Set, err = keys.take(c.Set); err != nil {
		return err
	}
	newPassword, err := takeNewPassword(c.Set)
	if err != nil {
		return err
	}
	next, err := s.changedRepository(ctx, old, c, keys)
	if err != nil {
		return err
	}
	if err := s.checkChange(ctx, old, &next); err != nil {
		return err
	}
	if newPassword != "" {
		if err := s.checkPasswordChangeable(next); err != nil {
			return err
		}
	}
	if next.Repository != old.Repository || !maps.Equal(keys, stored) {
		// A section that was written into storage.cfg has no password, and may have no repository yet.
		if err := s.connect(ctx, next, keys, stored[secretPassword] == ""); err != nil {
			return err
		}
	}
	err = s.writeRepository(ctx, "update storage "+old.ID, old.ID, stored, keys,
		s.replacement(ctx, old, next, c.Digest))
	if err != nil || newPassword == "" {
		return err
	}
	return s.changePassword(ctx, next, newPassword)
}

// changedRepository is applyChange for a repository. It also resolves the host key.
func (s *Service) changedRepository(
	ctx context.Context, old pveconf.Storage, c api.StorageChange, keys secrets,
) (pveconf.Storage, error) {
	given, newKey := c.Set["host-key"]
	if newKey {
		c.Set["host-key"] = "pending" // a placeholder, because the given key may have several lines
	}
	next, err := applyChange(old, c)
	if err != nil {
		return next, err
	}
	if untouched := old.ID != "" && maps.Equal(keys, s.storedSecrets(old.ID)); !untouched {
		if err := keys.check(next, "; specify the option %s"); err != nil {
			return next, err
		}
	}
	if next.Repository.Backend != pveconf.BackendSFTP || !newKey && next.Repository.HostKey != "" {
		return next, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	key, err := hostKeyOf(ctx, next.Repository, given)
	if err != nil {
		return next, err
	}
	return pveconf.StorageFromSection(next.Section.With("host-key", key))
}

// wrongPassword is the error of connect for a password that does not open the repository.
type wrongPassword struct{ error }

func (e wrongPassword) Unwrap() error { return e.error }

// connect checks that keys open a repository. With create, it creates one that does not exist.
func (s *Service) connect(ctx context.Context, st pveconf.Storage, keys secrets, create bool) error {
	if st.Repository.Backend == pveconf.BackendDir {
		if s.local.isWitness() {
			return state.WitnessError(s.Node)
		}
		if len(st.Nodes) > 0 && !slices.Contains(st.Nodes, s.Node) {
			return repositoryElsewhereError(st)
		}
		if record := s.local.seenFile(st); create && record != "" {
			_ = os.Remove(record) // a record left by an earlier storage, if there is one
		}
		if _, err := s.repositorySpace(ctx, st, create); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, s.Profile.Stretch(connectTimeout))
	defer cancel()
	var err error
	at := repositoryAt(st, keys, "")
	if create {
		err = s.Engine().Init(ctx, at)
	} else {
		err = s.Engine().CheckPassword(ctx, at)
	}
	switch {
	case errors.Is(err, backup.ErrPassword):
		return wrongPassword{model.Invalidf(secretPassword, "wrong password for the existing repository of storage "+
			"%s; use its current password", st.ID)}
	case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		return storage.Unreachablef("the repository of storage %s is not responding; check its server and the network",
			st.ID)
	}
	return err
}

// writeRepository changes storage.cfg and a storage's secrets in one transaction.
func (s *Service) writeRepository(
	ctx context.Context, what, id string, stored, keys secrets, edit func(file []byte) ([]byte, error),
) error {
	files := append([]string{state.StorageCfgKey}, secretKeys(id)...)
	err := state.EditKeys(ctx, s.Store, what, files, func(old [][]byte) ([][]byte, error) {
		file, err := edit(old[0])
		if err != nil {
			return nil, err
		}
		rest, err := keys.files(stored, old[1:])
		return append([][]byte{file}, rest...), err
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, s.Store, s.Cache, state.StorageCfgKey)
}
