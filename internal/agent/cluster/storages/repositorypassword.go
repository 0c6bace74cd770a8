package storages

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// A password is changed in three steps, so that the cluster always has one that works:
//
//  1. Store the new password as pending. Nodes try it after the current one, and it excludes other changes.
//  2. Replace the repository's format blob, which is atomic.
//  3. Make the pending password the current one.
//
// After an interruption, [Service.RecoverPassword] keeps the one that opens the repository.

// newPasswordParam is the parameter that changes the password of the repository itself.
const newPasswordParam = "new-password"

// pendingPassword is the record of step 1.
type pendingPassword struct {
	Password string `json:"password"`
	Started  int64  `json:"started"` // Unix seconds
}

func pendingPasswordKey(id string) string { return secretKey(id, "pending-pw") }

// pendingPassword returns the record of a storage, and the file that has it, or nil.
func (s *Service) pendingPassword(id string) (p pendingPassword, file []byte) {
	kv, _ := s.Cache.Snapshot().Get(pendingPasswordKey(id))
	_ = json.Unmarshal(kv.Value, &p) // a damaged record has no password, and counts as expired
	return p, kv.Value
}

// changeTimeout is how long after step 1 a change may still write to the repository. It allows for differing clocks.
func (s *Service) changeTimeout() time.Duration {
	return s.Profile.Stretch(connectTimeout) + 2*time.Minute
}

// takeNewPassword removes the new password from params. It returns "" if there is none.
func takeNewPassword(params map[string]string) (string, error) {
	password, given := params[newPasswordParam]
	delete(params, newPasswordParam)
	password = strings.TrimRight(password, "\r\n")
	switch {
	case !given:
		return "", nil
	case password == "":
		return "", model.Invalidf(newPasswordParam, "must not be empty: a repository requires a password")
	case strings.ContainsAny(password, "\r\n\x00"):
		return "", model.Invalidf(newPasswordParam, "must be a single line of text")
	}
	return password, nil
}

// checkPasswordChangeable refuses a storage that is a separate repository on each of several nodes.
func (s *Service) checkPasswordChangeable(st pveconf.Storage) error {
	if st.Repository.Backend != pveconf.BackendDir || st.Shared {
		return nil
	}
	users := slices.DeleteFunc(state.Roster{Cache: s.Cache}.Hosts(), func(n model.Node) bool {
		return len(st.Nodes) > 0 && !slices.Contains(st.Nodes, n.Name)
	})
	if len(users) > 1 {
		return model.Invalidf(newPasswordParam, "storage %s is a separate repository on each of %d nodes, whose "+
			"passwords cannot be changed together; add another storage with the new password", st.ID, len(users))
	}
	return nil
}

// changePassword changes the password of a repository, and then the stored one.
func (s *Service) changePassword(ctx context.Context, st pveconf.Storage, password string) error {
	if err := s.RecoverPassword(ctx, st, time.Now()); err != nil {
		return err
	}
	keys := s.storedSecrets(st.ID)
	if err := keys.check(st, "; specify the option %s"); err != nil {
		return err
	}
	if _, file := s.pendingPassword(st.ID); file != nil {
		return s.errPasswordChanging(st.ID)
	}
	if err := s.connect(ctx, st, keys, false); errors.As(err, new(wrongPassword)) {
		return model.Invalidf(secretPassword, "the stored password does not open the repository of storage %s; store "+
			"the current one first, with `sauh storage set %[1]s --password-file FILE`", st.ID)
	} else if err != nil || password == keys[secretPassword] {
		return err
	}

	// A client that disconnects must not interrupt the change, and the change must end within changeTimeout even if the
	// store is slow.
	ctx = context.WithoutCancel(ctx)
	changing, cancel := context.WithTimeout(ctx, s.Profile.Stretch(connectTimeout))
	defer cancel()
	record := state.MustJSON(pendingPassword{Password: password, Started: time.Now().Unix()})
	err := s.editPassword(changing, st.ID, func(current, pending []byte) ([][]byte, error) {
		if pending != nil || secretIn(current) != keys[secretPassword] {
			return nil, s.errPasswordChanging(st.ID)
		}
		return [][]byte{current, record}, nil
	})
	if err != nil {
		return err
	}
	err = s.Engine().ChangePassword(changing, repositoryAt(st, keys, ""), password)
	switch {
	case err == nil:
		if err = s.finishPassword(ctx, st.ID, record, password); err == nil {
			return nil
		}
	case errors.Is(err, model.ErrInvalid), errors.Is(err, backup.ErrPassword):
		return errors.Join(err, s.finishPassword(ctx, st.ID, record, keys[secretPassword]))
	}
	return fmt.Errorf("the change of the password of storage %s was interrupted: %w; backups continue to work: "+
		"keep both passwords, and repeat the change in a few minutes", st.ID, err)
}

func (s *Service) errPasswordChanging(id string) error {
	return model.Errorf(model.ErrBusy, "another change of the password of storage %s is running or was interrupted; "+
		"retry in %.0f minutes", id, s.changeTimeout().Minutes()+1)
}

// RecoverPassword completes or rolls back a change of a repository's password that has exceeded changeTimeout at the
// time now.
func (s *Service) RecoverPassword(ctx context.Context, st pveconf.Storage, now time.Time) error {
	p, record := s.pendingPassword(st.ID)
	if st.Type != pveconf.TypeKopia || record == nil || now.Sub(time.Unix(p.Started, 0)).Abs() < s.changeTimeout() {
		return nil
	}
	keys := s.storedSecrets(st.ID)
	err := s.connect(ctx, st, keys, false)
	if errors.As(err, new(wrongPassword)) && p.Password != "" {
		keys[secretPassword] = p.Password
		err = s.connect(ctx, st, keys, false)
	}
	if err != nil {
		return err
	}
	return s.finishPassword(ctx, st.ID, record, keys[secretPassword])
}

// finishPassword replaces a pending record with the password that opens the repository.
func (s *Service) finishPassword(ctx context.Context, id string, record []byte, password string) error {
	return s.editPassword(ctx, id, func(current, pending []byte) ([][]byte, error) {
		switch {
		case bytes.Equal(pending, record):
			return [][]byte{[]byte(password + "\n"), nil}, nil
		case secretIn(current) == password: // another node has finished it
			return [][]byte{current, pending}, nil
		}
		return nil, model.Errorf(model.ErrConflict, "storage %s was removed or modified concurrently", id)
	})
}

func (s *Service) editPassword(
	ctx context.Context, id string, edit func(current, pending []byte) ([][]byte, error),
) error {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	files := []string{secretKey(id, secretPassword), pendingPasswordKey(id)}
	err := state.EditKeys(ctx, s.Store, "update storage "+id, files, func(old [][]byte) ([][]byte, error) {
		return edit(old[0], old[1])
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, s.Store, s.Cache, files[0])
}

// RefreshPasswords returns a location of [Service.BackupLocation] with the passwords that are stored now. It returns
// any other location unchanged.
func (s *Service) RefreshPasswords(at backup.Location) backup.Location {
	set, _ := s.Cached() // after an error, the location is returned unchanged
	st := find(set.All, at.Storage)
	if at.Repository == nil || st == nil || at.Repository.Cache != s.cacheOf(*st) {
		return at
	}
	// Read the pending password first, so that one of the two works even if a change finishes between the reads.
	r := *at.Repository
	pending, _ := s.pendingPassword(st.ID)
	r.Password, r.PendingPassword = s.storedSecrets(st.ID)[secretPassword], pending.Password
	at.Repository = &r
	return at
}
