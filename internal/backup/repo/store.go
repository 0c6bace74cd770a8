package repo

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/kopia/kopia/repo/blob"
	"github.com/kopia/kopia/repo/format"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

const (
	storeType = "sauh"
	// attempts is how often a request is made. The pause between attempts doubles.
	attempts = 4
	// uploads limits the concurrent writes, each of which holds a copy of a pack.
	uploads = 2

	// reserveBlob occupies space that a deletion or maintenance can use when the target is full. kopia ignores it.
	reserveBlob blob.ID = "reserve"
	// reserveSize holds the index entries that mark about 30 GiB of chunks as deleted.
	reserveSize = 8 << 20
)

// backend is a place for blobs. Its methods make one attempt and return in bounded time. Their errors are
// blob.ErrBlobNotFound, blob.ErrInvalidRange for a blob that is too short, storage.ErrNoSpace, a refusal, or transient.
type backend interface {
	// get returns the whole blob if length is negative.
	get(ctx context.Context, id blob.ID, offset, length int64) ([]byte, error)
	stat(ctx context.Context, id blob.ID) (blob.Metadata, error)
	list(ctx context.Context, prefix blob.ID) ([]blob.Metadata, error)
	// put replaces a blob atomically and durably. It may read data after it has returned an error.
	put(ctx context.Context, id blob.ID, data []byte) error
	// remove succeeds if the blob does not exist.
	remove(ctx context.Context, id blob.ID) error
	// create writes the format blob into an empty place. It returns blob.ErrBlobAlreadyExists if there is one.
	create(ctx context.Context, data []byte) error
	// sweep deletes what interrupted writes left before a time.
	sweep(ctx context.Context, before time.Time) error
	close()
}

// refusal is an error that another attempt would not change. Its text includes the remedy.
type refusal struct{ error }

func (r refusal) Unwrap() error { return r.error }

func refusef(format string, args ...any) error {
	return refusal{model.Errorf(model.ErrUnavailable, format, args...)}
}

func errNoRepository() error {
	return refusef("the repository is missing: check that the location is correct and that its file system is mounted")
}

func errNotEmpty(entry string) error {
	return refusal{model.Errorf(model.ErrExists,
		"the location contains %q but no repository: choose an empty directory or prefix", entry)}
}

func isPackOrSession(id blob.ID) bool { return id != "" && strings.ContainsRune("pqs", rune(id[0])) }

// isIndex covers both of kopia's index formats.
func isIndex(id blob.ID) bool { return id != "" && strings.ContainsRune("xn", rune(id[0])) }

// store is a backend as kopia's blob.Storage, with retries and the errors of backup.Target.
type store struct {
	blob.DefaultProviderImplementation
	backend  backend
	location string
	settings settings
	// slots limits the uploads, and decoders the reads that decrypt at once, for which kopia takes 8 MiB each.
	slots, decoders chan struct{}
}

// request makes attempts until one has a result. If none has, it ends the operation.
func (s *store) request(ctx context.Context, attempt func() error) error {
	var firstFailure time.Time
	for n := 1; ; n++ {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		err := attempt()
		switch {
		case err == nil, errors.Is(err, blob.ErrBlobNotFound), errors.Is(err, blob.ErrInvalidRange),
			errors.Is(err, blob.ErrBlobAlreadyExists):
			storage.Advanced(ctx)
			return err
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case n == 1:
			firstFailure = time.Now()
		}
		final := errors.Is(err, storage.ErrNoSpace) || errors.As(err, new(refusal))
		if final || n == attempts || time.Since(firstFailure) >= s.settings.timeout {
			err = s.explain(err)
			operationOf(ctx).fail(err)
			return err
		}
		select {
		case <-ctx.Done():
		case <-time.After(s.settings.pause << (n - 1)):
		}
	}
}

func (s *store) explain(err error) error {
	switch {
	case errors.Is(err, storage.ErrNoSpace):
		return model.Errorf(storage.ErrNoSpace, "no space left for repository %s: add space, or delete backups "+
			"(maintenance frees their space over several days)", s.location)
	case errors.As(err, new(refusal)):
		return fmt.Errorf("repository %s: %w", s.location, err)
	default:
		return model.Errorf(model.ErrUnavailable, "repository %s is not available: %v; "+
			"check the target and the connection to it, then retry", s.location, err)
	}
}

func (s *store) get(ctx context.Context, id blob.ID, offset, length int64) (data []byte, err error) {
	err = s.request(ctx, func() error {
		data, err = s.backend.get(ctx, id, offset, length)
		return err
	})
	return data, err
}

func (s *store) GetBlob(ctx context.Context, id blob.ID, offset, length int64, out blob.OutputBuffer) error {
	out.Reset()
	data, err := s.get(ctx, id, offset, length)
	if id == format.KopiaRepositoryBlobID && errors.Is(err, blob.ErrBlobNotFound) {
		err = s.explain(errNoRepository())
		operationOf(ctx).fail(err)
	}
	if err != nil {
		return err
	}
	_, err = out.Write(data)
	return err
}

func (s *store) GetMetadata(ctx context.Context, id blob.ID) (m blob.Metadata, err error) {
	err = s.request(ctx, func() error {
		m, err = s.backend.stat(ctx, id)
		return err
	})
	return m, err
}

func (s *store) ListBlobs(ctx context.Context, prefix blob.ID, visit func(blob.Metadata) error) error {
	var all []blob.Metadata
	err := s.request(ctx, func() (err error) {
		all, err = s.backend.list(ctx, prefix)
		return err
	})
	for i := 0; err == nil && i < len(all); i++ {
		err = visit(all[i])
	}
	return err
}

func (s *store) PutBlob(ctx context.Context, id blob.ID, data blob.Bytes, o blob.PutOptions) error {
	if o.HasRetentionOptions() || o.DoNotRecreate {
		err := s.explain(refusef("object locking is not supported: disable the repository's retention mode"))
		operationOf(ctx).fail(err)
		return err
	}
	if !o.SetModTime.IsZero() {
		return blob.ErrSetTimeUnsupported
	}
	s.slots <- struct{}{}
	defer func() { <-s.slots }()
	// kopia reuses its buffer when this returns, but a write that timed out may continue.
	own := bytes.NewBuffer(make([]byte, 0, data.Length()))
	if _, err := data.WriteTo(own); err != nil {
		return err
	}
	operationOf(ctx).writing(id, own.Len())
	err := s.request(ctx, func() error { return s.backend.put(ctx, id, own.Bytes()) })
	if err != nil || o.GetModTime == nil {
		return err
	}
	m, err := s.GetMetadata(ctx, id)
	*o.GetModTime = m.Timestamp
	return err
}

func (s *store) DeleteBlob(ctx context.Context, id blob.ID) error {
	err := s.request(ctx, func() error { return s.backend.remove(ctx, id) })
	if isPackOrSession(id) {
		// kopia's deletion of packs deadlocks if its workers fail. The operation has ended with the error.
		return nil
	}
	return err
}

func (s *store) ConnectionInfo() blob.ConnectionInfo {
	return blob.ConnectionInfo{Type: storeType, Config: &struct{}{}}
}

func (s *store) DisplayName() string { return s.location }

// reserve creates reserveBlob if it is missing.
func (s *store) reserve(ctx context.Context) error {
	if _, err := s.GetMetadata(ctx, reserveBlob); !errors.Is(err, blob.ErrBlobNotFound) {
		return err
	}
	data := make([]byte, reserveSize)
	_, _ = rand.Read(data) // never fails; zeroes would take no space on a compressing file system
	return s.request(ctx, func() error { return s.backend.put(ctx, reserveBlob, data) })
}

// creator is a store for kopia's Initialize, which it reduces to one exclusive write. It omits the other blob, whose
// absence means no retention mode.
type creator struct{ *store }

// GetBlob leaves the check for an existing repository to that write.
func (creator) GetBlob(context.Context, blob.ID, int64, int64, blob.OutputBuffer) error {
	return blob.ErrBlobNotFound
}

func (c creator) PutBlob(ctx context.Context, id blob.ID, data blob.Bytes, _ blob.PutOptions) error {
	if id != format.KopiaRepositoryBlobID {
		return nil
	}
	var own bytes.Buffer
	if _, err := data.WriteTo(&own); err != nil {
		return err
	}
	return c.request(ctx, func() error { return c.backend.create(ctx, own.Bytes()) })
}
