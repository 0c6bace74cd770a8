package repo

import (
	"context"
	"errors"

	"github.com/kopia/kopia/repo/blob"
	"github.com/kopia/kopia/repo/content/index"
	"github.com/kopia/kopia/repo/format"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

// CheckPassword returns backup.ErrPassword if the password does not open the repository, and model.ErrUnavailable if
// there is none. It takes a few requests, however large the repository is.
func CheckPassword(ctx context.Context, at backup.Repository) error {
	return withFormat(ctx, at, defaults(), func(ctx context.Context, s *store) error {
		_, err := s.unlock(ctx, at, s)
		return err
	})
}

// ChangePassword replaces the repository's password atomically. After model.ErrInvalid and backup.ErrPassword the old
// password applies, and after any other error either may. Operations that are running continue.
func ChangePassword(ctx context.Context, at backup.Repository, password string) error {
	if password == "" {
		return model.Invalidf("new-password", "a repository requires a password")
	}
	return withFormat(ctx, at, defaults(), func(ctx context.Context, s *store) error {
		m, err := s.unlock(ctx, at, passwordWriter{s})
		if err != nil {
			return err
		}
		if retention, err := m.BlobCfgBlob(ctx); err != nil {
			return err
		} else if retention.IsRetentionEnabled() || !m.SupportsPasswordChange() {
			return model.Invalidf("new-password", "repository %s has object locking or an old format, so its password "+
				"cannot be changed: create a new repository", s.location)
		}
		return m.ChangePassword(ctx, password)
	})
}

// withFormat runs an operation that needs only the format blob, not the index or a cache. It fails fast, because a user
// is waiting.
func withFormat(ctx context.Context, at backup.Repository, set settings, f func(context.Context, *store) error) error {
	at.FailFast = true
	s, err := newStore(at, set)
	if err != nil {
		return err
	}
	defer s.backend.close()
	return s.run(ctx, func(ctx context.Context) error { return f(ctx, s) })
}

// loadFormat reads the blobs that the password encrypts, and returns the repository's ID. From then on, s serves these
// copies to kopia, which reads the blobs again every 15 minutes and would fail after a change of the password.
func (s *store) loadFormat(ctx context.Context) (id []byte, err error) {
	data, err := s.get(ctx, format.KopiaRepositoryBlobID, 0, -1)
	if errors.Is(err, blob.ErrBlobNotFound) {
		return nil, s.explain(errNoRepository)
	} else if err != nil {
		return nil, err
	}
	header, err := format.ParseKopiaRepositoryJSON(data)
	if err != nil || len(header.UniqueID) != format.UniqueIDLengthBytes {
		return nil, corruptf("the file %s of repository %s is damaged: restore it from a copy",
			format.KopiaRepositoryBlobID, s.location)
	}
	retention, err := s.get(ctx, format.KopiaBlobCfgBlobID, 0, -1)
	if err != nil && !errors.Is(err, blob.ErrBlobNotFound) {
		return nil, err
	}
	s.format = map[blob.ID][]byte{format.KopiaRepositoryBlobID: data, format.KopiaBlobCfgBlobID: retention}
	return header.UniqueID, nil
}

// unlock decrypts the repository's keys. The returned manager writes its changes to the given storage.
func (s *store) unlock(ctx context.Context, at backup.Repository, blobs blob.Storage) (m *format.Manager, err error) {
	if _, err := s.loadFormat(ctx); err != nil {
		return nil, err
	}
	err = s.tryPasswords(at, func(password string) error {
		m, err = format.NewManager(ctx, blobs, "", -1, password, s.settings.now)
		return err
	})
	if err == nil && m.GetCachedMutableParameters().IndexVersion < index.Version2 {
		err = s.explain(errOldFormat)
	}
	return m, err
}

// tryPasswords calls open until kopia accepts a password.
func (s *store) tryPasswords(at backup.Repository, open func(password string) error) error {
	err := open(at.Password)
	if errors.Is(err, format.ErrInvalidPassword) && at.PendingPassword != "" {
		err = open(at.PendingPassword)
	}
	if errors.Is(err, format.ErrInvalidPassword) {
		return model.Errorf(backup.ErrPassword, "wrong password for repository %s: store its current password with "+
			"`sauh storage set NAME --password-file FILE`", s.location)
	}
	return err
}

// passwordWriter wraps the blob storage for kopia's ChangePassword, which writes two blobs and leaves a repository that
// no password opens if it is interrupted between them.
type passwordWriter struct{ *store }

// PutBlob deletes the first of those blobs, the retention configuration, instead of writing it. Its absence means no
// retention mode.
func (w passwordWriter) PutBlob(ctx context.Context, id blob.ID, data blob.Bytes, o blob.PutOptions) error {
	if id == format.KopiaBlobCfgBlobID {
		return w.DeleteBlob(ctx, id)
	}
	return w.store.PutBlob(ctx, id, data, o)
}
