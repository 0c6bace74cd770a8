package repo

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kopia/kopia/repo/blob"
	"github.com/kopia/kopia/repo/format"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

const (
	storeType = "sauh"
	// minAttempts is the number of attempts for a request that fails immediately, even without settings.waitOutOutages.
	minAttempts = 4
	// transferPiece is the part of a large blob after which progress is reported.
	transferPiece = 4 << 20
	// uploads limits the concurrent writes, each of which holds a copy of a pack.
	uploads = 2

	// reserveBlob occupies space that a deletion or maintenance can use when the target is full. kopia ignores it.
	reserveBlob blob.ID = "reserve"
	// reserveSize holds the index entries that mark about 30 GiB of chunks as deleted.
	reserveSize = 8 << 20
)

// backend stores blobs. Its methods make one attempt, which fails if it stalls. Their errors are blob.ErrBlobNotFound,
// blob.ErrInvalidRange for a blob that is too short, storage.ErrNoSpace, a permanentError, or transient.
type backend interface {
	// get returns the whole blob if length is negative.
	get(ctx context.Context, id blob.ID, offset, length int64) ([]byte, error)
	stat(ctx context.Context, id blob.ID) (blob.Metadata, error)
	list(ctx context.Context, prefix blob.ID) ([]blob.Metadata, error)
	// put replaces a blob atomically and durably. It may read data after it has returned an error. It reports each
	// transferPiece, or smaller parts, with storage.ResetStallTimeout.
	put(ctx context.Context, id blob.ID, data []byte) error
	// remove succeeds if the blob does not exist.
	remove(ctx context.Context, id blob.ID) error
	// create writes the format blob into an empty location. It returns blob.ErrBlobAlreadyExists if there is one.
	create(ctx context.Context, data []byte) error
	// sweep deletes the temporary files of interrupted writes that are older than the given time.
	sweep(ctx context.Context, before time.Time) error
	close()
}

// permanentError is an error that a retry would not change. Its text includes the remedy.
type permanentError struct{ error }

func (r permanentError) Unwrap() error { return r.error }

func permanentErrorf(format string, args ...any) error {
	return permanentError{model.Errorf(model.ErrUnavailable, format, args...)}
}

var (
	errNoRepository = permanentErrorf(
		"the repository is missing: check that the location is correct and that its file system is mounted",
	)
	errOldFormat = permanentErrorf("its format is too old: create a new repository")
)

func errNotEmpty(entry string) error {
	return permanentError{model.Errorf(model.ErrExists,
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
	// uploadSlots limits the concurrent uploads, and decoders the concurrent decryptions, for which kopia takes 8 MiB
	// each.
	uploadSlots, decoders chan struct{}
	// failFast is backup.Repository.FailFast, and reached is set once the target has responded.
	failFast bool
	reached  atomic.Bool
	// format has the blobs that loadFormat has read; nil is a missing one.
	format map[blob.ID][]byte
	// largeIndexes has the lengths of the listed index blobs that exceed transferPiece. They never change.
	largeIndexes sync.Map
}

// request retries attempt until it returns a definite result. If it gives up, it fails the whole operation.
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
			s.reached.Store(true)
			storage.ResetStallTimeout(ctx)
			return err
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case n == 1:
			firstFailure = time.Now()
		}
		if !s.shouldRetry(err, n, time.Since(firstFailure)) {
			err = s.explain(err)
			operationOf(ctx).fail(err)
			return err
		}
		wait.Sleep(ctx, s.settings.retryDelay<<(min(n, minAttempts)-1))
	}
}

// shouldRetry reports whether to retry a request, given its number of attempts and how long it has been failing.
func (s *store) shouldRetry(err error, attempts int, failing time.Duration) bool {
	reached := s.reached.Load()
	remounting := reached && errors.Is(err, errNoRepository)
	switch {
	case errors.Is(err, storage.ErrNoSpace), errors.As(err, new(permanentError)) && !remounting,
		failing >= s.settings.timeout:
		return false
	case attempts < minAttempts:
		return true
	}
	return s.settings.waitOutOutages && (reached || !s.failFast)
}

func (s *store) explain(err error) error {
	switch {
	case errors.Is(err, storage.ErrNoSpace):
		return model.Errorf(storage.ErrNoSpace, "no space left for repository %s: add space, or delete backups "+
			"(maintenance frees their space over several days)", s.location)
	case errors.As(err, new(permanentError)):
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
	operationOf(ctx).addTransferred(ctx, len(data))
	return data, err
}

func (s *store) GetBlob(ctx context.Context, id blob.ID, offset, length int64, out blob.OutputBuffer) error {
	out.Reset()
	if data, loaded := s.format[id]; loaded {
		if data == nil {
			return blob.ErrBlobNotFound
		}
		_, err := out.Write(data)
		return err
	}
	read := func(offset, length int64) error {
		data, err := s.get(ctx, id, offset, length)
		if err == nil {
			_, err = out.Write(data)
		}
		return err
	}
	large, ok := s.largeIndexes.Load(id)
	if !ok || length >= 0 {
		return read(offset, length)
	}
	// An index blob can have hundreds of MiB. Each piece is progress, and an outage repeats only one.
	for at, size := int64(0), large.(int64); at < size; at += transferPiece {
		if err := read(at, min(transferPiece, size-at)); err != nil {
			return err
		}
	}
	return nil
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
		if m := all[i]; isIndex(m.BlobID) && m.Length > transferPiece && m.Length <= maxBlobSize {
			s.largeIndexes.Store(m.BlobID, m.Length)
		}
		err = visit(all[i])
	}
	return err
}

func (s *store) PutBlob(ctx context.Context, id blob.ID, data blob.Bytes, o blob.PutOptions) error {
	if o.HasRetentionOptions() || o.DoNotRecreate {
		err := s.explain(permanentErrorf("object locking is not supported: disable the repository's retention mode"))
		operationOf(ctx).fail(err)
		return err
	}
	if !o.SetModTime.IsZero() {
		return blob.ErrSetTimeUnsupported
	}
	s.uploadSlots <- struct{}{}
	defer func() { <-s.uploadSlots }()
	// kopia reuses its buffer when this returns, but a write that timed out may continue.
	own := bytes.NewBuffer(make([]byte, 0, data.Length()))
	if _, err := data.WriteTo(own); err != nil {
		return err
	}
	operationOf(ctx).recordWrite(id, own.Len())
	err := s.request(ctx, func() error { return s.backend.put(ctx, id, own.Bytes()) })
	if err != nil {
		return err
	}
	operationOf(ctx).addTransferred(ctx, own.Len())
	if o.GetModTime == nil {
		return nil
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

// creator is a store for kopia's Initialize, which it reduces to one exclusive write of the format blob. It omits the
// retention configuration, whose absence means no retention mode.
type creator struct{ *store }

// GetBlob always reports a missing blob. The exclusive write detects an existing repository.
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
